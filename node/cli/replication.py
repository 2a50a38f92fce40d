"""`holdfast replication`: shows the state of a bucket's copies, compares them, and starts a resync."""

from __future__ import annotations

import math
import sys
import time
from typing import Annotated

import typer

from node.cli import replication_add, responses
from node.cli.admin_requests import AdminApi, AsJson, Command, print_json, quote_path_segment
from node.cli.client import decode_response
from node.cli.replication_overview import show_overview
from node.cli.replication_report import describe_status, is_copy_complete
from node.cli.terminal_output import make_progress_console, make_text, print_line

RESYNC_POLL_S = 1.0
# A command stops waiting after this long without progress, or while deliveries fail too.
RESYNC_STALL_TIMEOUT_S, RESYNC_ERROR_TIMEOUT_S = 60.0, 10.0
Bucket = Annotated[str, typer.Argument(help="Source bucket.")]
Content = Annotated[
    bool,
    typer.Option(
        "--content", help="Download every version, and compare its bytes, tags and protection."
    ),
]


def _replication_url_path(bucket: str) -> str:
    return f"/replication/{quote_path_segment(bucket)}"


def _show_status(
    api: AdminApi,
    bucket: Annotated[str, typer.Argument(help="Source bucket. Default: an overview of all.")] = "",
    as_json: AsJson = False,
) -> None:
    """Show which buckets are copied, and whether the copies are complete.

    For one bucket, it shows what is not sent yet, what has failed or is missing, and what to do about it.
    """
    if bucket:
        _print_status(api.request("GET", _replication_url_path(bucket)), as_json)
    else:
        show_overview(api, as_json)


def _verify(
    api: AdminApi, bucket: Bucket, content: Content = False, as_json: AsJson = False
) -> None:
    """Check that a bucket's copies are complete.

    It compares the bucket with the listing of each destination, and waits for the result.

    Exits with code 0 if every version that was written before the command began is there, and 1 otherwise. It waits
    for pending versions, unless none arrives for a minute. The comparison continues if you interrupt this command.
    """
    started = _start_scan(api, bucket, "verify", content)
    response, is_delivered = _follow_scan(api, started)
    _print_status(response, as_json)
    begun_s = decode_response(responses.ReplicationStatus, started).resync.begun_s or 0.0
    status = decode_response(responses.ReplicationStatus, response)
    if not (is_delivered and is_copy_complete(status, since_s=begun_s, content=content)):
        raise typer.Exit(1)


def _start_resync(
    api: AdminApi, bucket: Bucket, content: Content = False, as_json: AsJson = False
) -> None:
    """Send whatever a bucket's copies lack.

    It compares the bucket with its destinations, sends what is missing, and compares again.
    That includes failed versions, those older than the rules, and those that were deleted at a destination. Shows
    progress on a terminal. The resync continues if you interrupt this command; see `replication status`.
    """
    response = _start_scan(api, bucket, "resync", content)
    if sys.stdout.isatty() and not as_json:
        response, _ = _follow_scan(api, response)
    _print_status(response, as_json)


def _start_scan(api: AdminApi, bucket: str, kind: str, content: bool) -> object:
    query = (("content", "true"),) if content else ()
    return api.request("POST", f"{_replication_url_path(bucket)}/{kind}", query=query)


def _follow_scan(api: AdminApi, response: object) -> tuple[object, bool]:
    """Waits for the scan, and for the versions that were queued at its end.

    Returns the last status, and False if it has stopped waiting. The work then continues once the cause is gone.
    """
    status = decode_response(responses.ReplicationStatus, response)
    progressed_at = scanning_at = time.monotonic()
    fewest = math.inf
    with make_progress_console().status("", spinner="line") as line:
        # During a migration, a resync lasts until the operator finishes that.
        while not (status.migrating and status.resync.everything):
            now, pending = time.monotonic(), _count_pending(status)
            if not status.resync.finished_s:
                scanning_at = now
            elif all((row.oldest_s or 0.0) <= now - scanning_at for row in status.destinations):
                return response, True
            timeout_s = RESYNC_ERROR_TIMEOUT_S if status.problem else RESYNC_STALL_TIMEOUT_S
            if pending < fewest or not (status.resync.finished_s or status.resync.blocked):
                fewest, progressed_at = pending, now
            elif now - progressed_at > timeout_s:
                break
            line.update(make_text(_format_progress(status)))
            time.sleep(RESYNC_POLL_S)
            response = api.request("GET", _replication_url_path(status.bucket))
            status = decode_response(responses.ReplicationStatus, response)
    return response, False


def _count_pending(status: responses.ReplicationStatus) -> int:
    return sum(row.waiting for row in status.destinations)


def _format_progress(status: responses.ReplicationStatus) -> str:
    scan, problem = status.resync, status.resync.blocked or status.problem
    return (
        f"{scan.seen:,} versions scanned, {scan.lined_up:,} queued, "
        f"{_count_pending(status):,} pending" + (f": {problem}" if problem else "")
    )


def _print_status(response: object, as_json: bool) -> None:
    if as_json:
        print_json(response)
        return
    for line in describe_status(
        decode_response(responses.ReplicationStatus, response), time.time()
    ):
        print_line(line)


COMMANDS: dict[str, Command] = {
    "status": _show_status,
    **replication_add.COMMANDS,
    "verify": _verify,
    "resync": _start_resync,
}
