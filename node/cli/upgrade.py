"""`holdfast upgrade`: shows whether an upgrade is finalized, and finalizes it."""

from __future__ import annotations

import sys
from collections.abc import Sequence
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
_PIECE_CHECKSUMS_WARNING = (
    "That includes 0.3.0. In return, short ranges of objects written afterwards read less from the "
    "drives. Existing objects are not rewritten."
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

    It cannot be undone. It takes the steps that the store still lacks: segment files (feature level 5), to which the
    drives are converted in the background; the stored layout (7), which adding and removing drives needs; and piece
    checksums (8), with which short ranges of objects written afterwards read less. The last rules out 0.3.0.

    Every node must be online. A step waits until every node runs a version with its level, without a lower
    HOLDFAST_FEATURE_LEVEL; run the command again then.
    """
    if not yes:
        before = api.fetch(responses.Upgrade, "GET", "/upgrade")
        blockers = _list_blockers_of_next_step(before)
        if blockers is None or blockers:
            # As the node responds to --yes: a later step that a feature level rules out is not due.
            is_held = any("feature level" in each for each in blockers or ())
            is_refused = bool(blockers) and not (before.finalized and is_held)
            _print_steps(before, err=is_refused)
            raise typer.Exit(1 if is_refused else 0)
        _require_confirmation(before)
    _print_steps(api.fetch(responses.Upgrade, "POST", "/upgrade/finalize"))


def _list_blockers_of_next_step(upgrade: responses.Upgrade) -> Sequence[str] | None:
    """Returns None if no step is left to begin."""
    if not upgrade.finalized:
        return upgrade.blockers
    if upgrade.layout == "off" or upgrade.layout_blockers:
        return upgrade.layout_blockers
    if upgrade.piece_checksums == "off" or upgrade.piece_checksum_blockers:
        return upgrade.piece_checksum_blockers
    return None


def _print_steps(upgrade: responses.Upgrade, *, err: bool = False) -> None:
    for line in format_upgrade_status(upgrade):
        print_line(line, err=err)


def _require_confirmation(before: responses.Upgrade) -> None:
    print_line(_WARNING, err=True)
    if before.piece_checksums == "off" and not before.piece_checksum_blockers:
        print_line(_PIECE_CHECKSUMS_WARNING, err=True)
    if not sys.stdin.isatty():  # as with `kubectl exec`, where nobody could answer
        print_line("Nothing was changed. To confirm, add --yes.", err=True)
        raise typer.Exit(1)
    typer.confirm("Finalize the upgrade?", abort=True, err=True)


COMMANDS: dict[str, Command] = {"status": _show_upgrade, "finalize": _finalize_upgrade}
