"""`holdfast replication`: shows a bucket's replication backlog and starts a resync."""

from __future__ import annotations

import time
from typing import Any

from node.cli.admin_requests import AdminApi, AsJson, Command, print_json, quote_segment
from node.cli.status import format_duration
from node.cli.terminal_output import plain_console

RESYNC_POLL_S = 2.0
RESYNC_STALL_TIMEOUT_S = 60.0  # the command stops following a resync that is blocked for this long


def _path(bucket: str) -> str:
    return f"/replication/{quote_segment(bucket)}"


def _status(api: AdminApi, bucket: str, as_json: AsJson = False) -> None:
    """Show the pending versions for each destination, any error, and the progress of a resync."""
    _show(api.request("GET", _path(bucket)), as_json)


def _resync(api: AdminApi, bucket: str, as_json: AsJson = False) -> None:
    """Queue all versions that match the rules but are not replicated, such as older or failed versions.

    Shows progress on a terminal. The resync continues if you interrupt this command; see `replication status`.
    """
    answer = api.request("POST", f"{_path(bucket)}/resync")
    terminal = plain_console()
    if terminal.is_terminal and not as_json:
        progressed_at = time.monotonic()
        with terminal.status("", spinner="line") as line:
            while not answer["resync"]["finished_s"] or _waiting(answer):
                line.update(_progress(answer))
                time.sleep(RESYNC_POLL_S)
                answer = api.request("GET", _path(bucket))
                if not answer.get("problem"):
                    progressed_at = time.monotonic()
                elif time.monotonic() - progressed_at > RESYNC_STALL_TIMEOUT_S:
                    break  # the resync continues when the remote target recovers
    _show(answer, as_json)


def _waiting(answer: dict[str, Any]) -> int:
    return sum(row["waiting"] for row in answer["destinations"])


def _progress(answer: dict[str, Any]) -> str:
    resync, problem = answer["resync"], answer.get("problem")
    return (
        f"{resync['seen']:,} versions scanned, {resync['lined_up']:,} queued, {_waiting(answer):,} pending"
        + (f": {problem}" if problem else "")
    )


def _show(answer: dict[str, Any], as_json: bool) -> None:
    if as_json:
        print_json(answer)
        return
    terminal = plain_console()
    for row in answer["destinations"]:
        oldest = f", oldest {format_duration(row['oldest_s'])}" if row["waiting"] else ""
        terminal.print(f"{row['name']}: {row['waiting']:,} versions pending{oldest}")
    if answer.get("problem"):
        terminal.print(f"blocked: {answer['problem']}")
    resync = answer["resync"]
    if resync["begun_s"]:
        what = "resync" if resync["everything"] else "daily scan for pending versions"
        state = "finished" if resync["finished_s"] else "in progress"
        terminal.print(
            f"{what} {state}: {resync['seen']:,} versions scanned, {resync['lined_up']:,} queued"
        )


COMMANDS: dict[str, Command] = {"status": _status, "resync": _resync}
