"""`holdfast heal scrub`: verifies the checksums of all data on all drives."""

from __future__ import annotations

import time

import typer

from node.base.escaping import escape_line
from node.base.model.quantities import format_count, format_size
from node.cli import responses
from node.cli.admin_requests import AdminApi, AsJson, print_json
from node.cli.client import RequestFailed, decode_response
from node.cli.node_names import Shorten, make_name_shortener
from node.cli.terminal_output import (
    make_plain_console,
    make_progress_console,
    make_table,
)

SCRUB_POLL_INTERVAL_S = 1.0
SCRUB_STALL_TIMEOUT_S = 120.0  # the command gives up after this long without progress
EXIT_FAULTS = 1


def run_scrub(api: AdminApi, as_json: AsJson = False) -> None:
    """Read all data now, and repair any corruption.

    It verifies every checksum on every drive. Exits with code 1 if errors were found. The scrub continues if you
    interrupt this command; see `holdfast status`.
    """
    before = api.fetch(responses.ScrubStatus, "POST", "/heal/scrub")
    shorten = make_name_shortener(api)
    response = _wait_for_scrub(api, before, shorten)
    scrub = decode_response(responses.ScrubStatus, response)
    faults = sum(drive.faults for drive in scrub.drives)
    if as_json:
        print_json(response)
    else:
        _print_scrub_result(scrub, shorten, faults, can_repair=not faults or _has_parity(api))
    raise typer.Exit(EXIT_FAULTS if faults else 0)


def _wait_for_scrub(api: AdminApi, before: responses.ScrubStatus, shorten: Shorten) -> object:
    """Polls until each drive has finished a scrub newer than `before`. Shows progress bars on a terminal."""
    from rich.progress import BarColumn, Progress, TaskID, TextColumn, TimeElapsedColumn

    ended = {drive.drive: drive.finished_s for drive in before.drives}
    moved_at, seen = time.monotonic(), 0
    columns = (
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        TextColumn("{task.fields[read]}"),
    )
    shown = make_progress_console()
    with Progress(
        *columns, TimeElapsedColumn(), console=shown, transient=True, disable=not shown.is_terminal
    ) as progress:
        tasks: dict[str, TaskID] = {}
        while True:
            response = api.request("GET", "/heal/scrub")
            drives = decode_response(responses.ScrubStatus, response).drives
            for drive in drives:
                name, keys = drive.drive, drive.keys
                if name not in tasks:
                    tasks[name] = progress.add_task(escape_line(shorten(name)), total=None, read="")
                total = max(drive.expected, keys, 1)
                read = format_size(drive.size_bytes)
                progress.update(tasks[name], completed=keys, total=total, read=read)
            left = [
                drive.drive
                for drive in drives
                if drive.running or (drive.online and drive.finished_s == ended.get(drive.drive))
            ]
            if not left:
                return response
            done = sum(drive.size_bytes + drive.keys for drive in drives)
            if done != seen:
                moved_at, seen = time.monotonic(), done
            if time.monotonic() - moved_at > SCRUB_STALL_TIMEOUT_S:
                raise RequestFailed(
                    f"the scrub is not making progress on {shorten(', '.join(left))}; "
                    f"see `holdfast jobs` and `holdfast status`"
                )
            time.sleep(SCRUB_POLL_INTERVAL_S)


def _has_parity(api: AdminApi) -> bool:
    return any(
        each.n > each.k for each in api.fetch(responses.ClusterStatus, "GET", "/cluster").sets
    )


def _print_scrub_result(
    scrub: responses.ScrubStatus, shorten: Shorten, faults: int, *, can_repair: bool
) -> None:
    shown = make_table("drive", "keys checked", "data read", "errors")
    unread = [drive.drive for drive in scrub.drives if not drive.online]
    for drive in scrub.drives:
        shown.add_row(
            shorten(drive.drive),
            f"{drive.keys:,}",
            format_size(drive.size_bytes),
            str(drive.faults),
        )
    terminal = make_plain_console()
    terminal.print(shown)
    found = f"{format_count(faults, 'error')} found"
    if not can_repair:
        terminal.print(
            f"{found}, which cannot be repaired without redundancy. Reads of the damaged objects fail until "
            "you upload them again. `holdfast heal unreadable` names them."
        )
    elif faults:
        terminal.print(
            f"{found} and queued for repair. `holdfast heal` shows the progress, and "
            "`holdfast heal unreadable` names what cannot be repaired."
        )
    else:
        terminal.print("The scrub is complete: no errors found.")
    for name in unread:
        terminal.print(f"  skipped because it is offline: {shorten(name)}")
