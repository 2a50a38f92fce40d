"""`holdfast upgrade`: shows whether an upgrade is finalized, and finalizes it."""

from __future__ import annotations

import sys
from typing import Annotated

import typer

from node.cli import responses
from node.cli.admin_requests import AdminApi, AsJson, Command, print_json
from node.cli.client import decode_response
from node.cli.status_output import format_upgrade_status
from node.cli.terminal_output import print_line

_WARNING = (
    "Finalizing is irreversible: the drives are converted to a format that older versions cannot "
    "read, so a downgrade will no longer be possible."
)


def _show_upgrade(api: AdminApi, as_json: AsJson = False) -> None:
    """Show whether the upgrade is finalized."""
    response = api.request("GET", "/upgrade")
    if as_json:
        print_json(response)
    else:
        _print_steps(decode_response(responses.Upgrade, response))


def _finalize_upgrade(
    api: AdminApi,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
) -> None:
    """Turn on the new version's features, which rules out a downgrade.

    It cannot be undone. It starts the stored layout, which adding and removing drives needs, and converts the drives to
    the new format in the background.

    Every node must be online and run this version, without a lower HOLDFAST_FEATURE_LEVEL. While a node is at
    level 5 or 6, only the drives are converted; run it again later for the layout.
    """
    if not yes:
        before = api.fetch(responses.Upgrade, "GET", "/upgrade")
        can_start_layout = before.layout == "off" and not before.layout_blockers
        if (before.finalized or before.blockers) and not can_start_layout:
            is_refused = _is_refused(before)
            _print_steps(before, err=is_refused)
            raise typer.Exit(1 if is_refused else 0)
        _require_confirmation()
    _print_steps(api.fetch(responses.Upgrade, "POST", "/upgrade/finalize"))


def _is_refused(upgrade: responses.Upgrade) -> bool:
    """Agrees with the node's response to --yes: a step that a node's feature level rules out is not due."""
    blockers = upgrade.layout_blockers
    is_held = any("feature level" in each for each in blockers)
    return not upgrade.finalized or (bool(blockers) and not is_held)


def _print_steps(upgrade: responses.Upgrade, *, err: bool = False) -> None:
    for line in format_upgrade_status(upgrade):
        print_line(line, err=err)


def _require_confirmation() -> None:
    print_line(_WARNING, err=True)
    if not sys.stdin.isatty():  # as with `kubectl exec`, where nobody could answer
        print_line("Nothing was changed. To confirm, add --yes.", err=True)
        raise typer.Exit(1)
    typer.confirm("Finalize the upgrade?", abort=True, err=True)


COMMANDS: dict[str, Command] = {"status": _show_upgrade, "finalize": _finalize_upgrade}
