"""`holdfast heal scrub`: verifies the checksums of all data on all drives."""

from __future__ import annotations

import time

import typer
from rich.progress import BarColumn, Progress, TaskID, TextColumn, TimeElapsedColumn

from node.base.escaping import escape_line
from node.base.model.quantities import format_size
from node.cli import responses
from node.cli.admin_requests import AdminApi, AsJson, print_json
from node.cli.client import RequestFailed, decode_response
from node.cli.terminal_output import make_plain_console, make_table, make_text

SCRUB_POLL_INTERVAL_S = 1.0
SCRUB_STALL_TIMEOUT_S = 120.0  # the command gives up after this long without progress
EXIT_FAULTS = 1


def run_scrub(api: AdminApi, as_json: AsJson = False) -> None:
    """Verify the checksums of all data on every drive now, and repair any corruption.

    Exits with code 1 if errors were found. The scrub continues if you interrupt this command; see `holdfast
    status`.
    """
    before = api.fetch(responses.ScrubStatus, "POST", "/heal/scrub")
    response = _wait_for_scrub(api, before)
    scrub = decode_response(responses.ScrubStatus, response)
    faults = sum(drive.faults for drive in scrub.drives)
    if as_json:
        print_json(response)
    else:
        _print_scrub_result(scrub, faults, can_repair=not faults or _has_parity(api))
    raise typer.Exit(EXIT_FAULTS if faults else 0)


def _wait_for_scrub(api: AdminApi, before: responses.ScrubStatus) -> object:
    """Polls until each drive has finished a scrub newer than `before`. Shows progress bars on a terminal."""
    ended = {drive.drive: drive.finished_s for drive in before.drives}
    moved_at, seen = time.monotonic(), 0
    columns = (
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        TextColumn("{task.fields[read]}"),
    )
    shown = make_plain_console(err=True)
    with Progress(*columns, TimeElapsedColumn(), console=shown, transient=True) as progress:
        tasks: dict[str, TaskID] = {}
        while True:
            response = api.request("GET", "/heal/scrub")
            drives = decode_response(responses.ScrubStatus, response).drives
            for drive in drives:
                name, keys = drive.drive, drive.keys
                if name not in tasks:
                    tasks[name] = progress.add_task(escape_line(name), total=None, read="")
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
                    f"the scrub is not making progress on {', '.join(left)}; see `holdfast jobs` and `holdfast status`"
                )
            time.sleep(SCRUB_POLL_INTERVAL_S)


def _has_parity(api: AdminApi) -> bool:
    return any(
        each.n > each.k for each in api.fetch(responses.ClusterStatus, "GET", "/cluster").sets
    )


def _print_scrub_result(scrub: responses.ScrubStatus, faults: int, *, can_repair: bool) -> None:
    shown = make_table("drive", "keys", "read", "errors")
    unread = [drive.drive for drive in scrub.drives if not drive.online]
    for drive in scrub.drives:
        shown.add_row(
            make_text(drive.drive),
            f"{drive.keys:,}",
            format_size(drive.size_bytes),
            str(drive.faults),
        )
    terminal = make_plain_console()
    terminal.print(shown)
    if not can_repair:
        terminal.print(
            f"{faults} errors found, which cannot be repaired without parity; reads of the damaged "
            "objects fail until you upload them again"
        )
    elif faults:
        terminal.print(
            f"{faults} errors found and queued for repair, which needs enough intact shards: `holdfast heal` "
            "shows the progress, and `holdfast heal unreadable` what cannot be repaired"
        )
    else:
        terminal.print("no errors found")
    for name in unread:
        terminal.print(f"  skipped because it is offline: {name}")
