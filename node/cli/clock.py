"""`holdfast clock`: shows the trusted time, and confirms a jump of the system clock."""

from __future__ import annotations

import sys
from datetime import UTC, datetime
from typing import Annotated

import typer

from node.base.model.quantities import format_duration
from node.cli import responses
from node.cli.admin_requests import AdminApi, AsJson, Command, print_json
from node.cli.client import decode_response
from node.cli.node_names import make_name_shortener
from node.cli.terminal_output import print_line

_KEEP_AGES_HELP = "The clock was behind ever since the store was created: make no object older."


def _show_clock(api: AdminApi, as_json: AsJson = False) -> None:
    """Show the trusted time and each node's clock.

    Lifecycle rules and Object Lock use the trusted time. It does not follow a sudden jump of the system clock until you
    confirm that, so that a wrong clock expires nothing early.
    """
    response = api.request("GET", "/clock")
    if as_json:
        print_json(response)
        return
    status = decode_response(responses.ClockStatus, response)
    _print_times(api, status)
    if status.jumped:
        print_line("The clock has jumped. Set it, or run `holdfast clock confirm` if it is right.")
    else:
        print_line("The clock has not jumped. There is nothing to do.")


def _confirm_clock(
    api: AdminApi,
    keep_ages: Annotated[bool, typer.Option("--keep-ages", help=_KEEP_AGES_HELP)] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
) -> None:
    """Confirm that the system clock is right after a jump. Objects and retentions that are then due expire."""
    before = api.fetch(responses.ClockStatus, "GET", "/clock")
    _print_times(api, before)
    if before.jumped and not yes:
        _require_confirmation(before.system_s - before.trusted_s, keep_ages)
    wanted = {"time_s": before.system_s, "keep_ages": keep_ages}
    after = api.fetch(responses.ClockStatus, "POST", "/clock/confirm", wanted)
    if after.moved_s:
        print_line(f"The trusted time is now {_format_time(after.trusted_s)}.")
    else:
        print_line("There is no jump to confirm.")


def _require_confirmation(gap_s: float, keep_ages: bool) -> None:
    gap = format_duration(abs(gap_s))
    if gap_s < 0:
        warning = (
            f"The trusted time goes back by {gap}. If that is wrong, new objects expire early."
        )
    else:
        warning = (
            f"The trusted time advances by {gap}. What expires as a result cannot be restored."
        )
        if not keep_ages:
            warning += " If the clock was behind ever since the store was created, add --keep-ages."
    print_line(warning, err=True)
    if not sys.stdin.isatty():
        print_line("Nothing was changed. To confirm, add --yes.", err=True)
        raise typer.Exit(1)
    typer.confirm("Is the system clock right?", abort=True, err=True)


def _print_times(api: AdminApi, status: responses.ClockStatus) -> None:
    print_line(
        f"{_format_time(status.trusted_s)}  trusted time, for lifecycle rules and Object Lock"
    )
    shorten = make_name_shortener(api)
    for node, clock_s in status.nodes.items():
        print_line(f"{_format_time(clock_s)}  system clock of {shorten(node)}")


def _format_time(time_s: float) -> str:
    return f"{datetime.fromtimestamp(time_s, UTC):%F %T} UTC"


COMMANDS: dict[str, Command] = {"status": _show_clock, "confirm": _confirm_clock}
