"""`holdfast replication`: shows a bucket's replication backlog and starts a resync."""

from __future__ import annotations

import time
from typing import Annotated

import typer

from node.base.model.quantities import format_duration
from node.cli import replication_add, responses
from node.cli.admin_requests import AdminApi, AsJson, Command, print_json, quote_path_segment
from node.cli.client import decode_response
from node.cli.terminal_output import make_plain_console, make_text

RESYNC_POLL_S = 2.0
RESYNC_STALL_TIMEOUT_S = 60.0  # the command stops following a resync that is blocked for this long
Bucket = Annotated[str, typer.Argument(help="Source bucket.")]


def _replication_url_path(bucket: str) -> str:
    return f"/replication/{quote_path_segment(bucket)}"


def _show_status(api: AdminApi, bucket: Bucket, as_json: AsJson = False) -> None:
    """Show the pending versions for each destination, any error, and the progress of a resync."""
    _print_status(api.request("GET", _replication_url_path(bucket)), as_json)


def _start_resync(api: AdminApi, bucket: Bucket, as_json: AsJson = False) -> None:
    """Queue all versions that match the rules but are not replicated, such as older or failed versions.

    Shows progress on a terminal. The resync continues if you interrupt this command; see `replication status`.
    """
    response = api.request("POST", f"{_replication_url_path(bucket)}/resync")
    terminal = make_plain_console()
    if terminal.is_terminal and not as_json:
        status = decode_response(responses.ReplicationStatus, response)
        progressed_at = time.monotonic()
        with terminal.status("", spinner="line") as line:
            while _is_resync_busy(status):
                line.update(make_text(_format_resync_progress(status)))
                time.sleep(RESYNC_POLL_S)
                response = api.request("GET", _replication_url_path(bucket))
                status = decode_response(responses.ReplicationStatus, response)
                if not status.problem:
                    progressed_at = time.monotonic()
                elif time.monotonic() - progressed_at > RESYNC_STALL_TIMEOUT_S:
                    break  # the resync continues when the remote target recovers
    _print_status(response, as_json)


def _is_resync_busy(status: responses.ReplicationStatus) -> bool:
    """During a migration, a resync lasts until the operator finishes that."""
    is_done = status.resync.finished_s and not _count_pending_versions(status)
    return not (is_done or status.migrating)


def _count_pending_versions(status: responses.ReplicationStatus) -> int:
    return sum(row.waiting for row in status.destinations)


def _format_resync_progress(status: responses.ReplicationStatus) -> str:
    resync, problem = status.resync, status.problem
    return (
        f"{resync.seen:,} versions scanned, {resync.lined_up:,} queued, "
        f"{_count_pending_versions(status):,} pending" + (f": {problem}" if problem else "")
    )


def _print_status(response: object, as_json: bool) -> None:
    if as_json:
        print_json(response)
        return
    status = decode_response(responses.ReplicationStatus, response)
    terminal = make_plain_console()
    for row in status.destinations:
        oldest = f", oldest {format_duration(row.oldest_s)}" if row.waiting else ""
        terminal.print(f"{row.name}: {row.waiting:,} versions pending{oldest}")
    if status.problem:
        terminal.print(f"blocked: {status.problem}")
    resync = status.resync
    if resync.begun_s:
        what = "resync" if resync.everything else "daily scan for pending versions"
        state = "finished" if resync.finished_s else "in progress"
        terminal.print(
            f"{what} {state}: {resync.seen:,} versions scanned, {resync.lined_up:,} queued"
        )
    if status.migrating:
        terminal.print(
            "The bucket is being migrated, and what is not copied yet is not counted. "
            + (
                "The resync repeats until the migration is finished."
                if resync.everything and not resync.finished_s
                else f"To replicate the copies, run `holdfast replication resync {status.bucket}`."
            )
        )


COMMANDS: dict[str, Command] = replication_add.COMMANDS | {
    "status": _show_status,
    "resync": _start_resync,
}
