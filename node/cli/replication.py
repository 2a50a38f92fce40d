"""`holdfast replication`: shows a bucket's replication backlog and starts a resync."""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote

from node.cli.admin_requests import AsJson, ConsoleOption, Endpoint, call_api, print_json
from node.cli.status import format_duration
from node.cli.terminal_output import plain_console
from node.runtime.system_resources import SystemClock

RESYNC_POLL_S = 2.0
RESYNC_STALL_TIMEOUT_S = 60.0  # the command stops following a resync that is blocked for this long


def _path(bucket: str) -> str:
    return f"/replication/{quote(bucket, safe='-_.~')}"


def _status(
    bucket: str, as_json: AsJson = False, endpoint: Endpoint = None, console: ConsoleOption = None
) -> None:
    """Show the pending versions for each destination, any error, and the progress of a resync."""
    _show(call_api("GET", _path(bucket), endpoint=endpoint, console=console), as_json)


def _resync(
    bucket: str, as_json: AsJson = False, endpoint: Endpoint = None, console: ConsoleOption = None
) -> None:
    """Queue all versions that match the rules but are not replicated, such as older or failed versions.

    Shows progress on a terminal. The resync continues if you interrupt this command; see `replication status`.
    """
    answer = call_api("POST", f"{_path(bucket)}/resync", endpoint=endpoint, console=console)
    terminal = plain_console()
    if terminal.is_terminal and not as_json:
        clock = SystemClock()
        progressed_at = clock.monotonic()
        with terminal.status("", spinner="line") as line:
            while not answer["resync"]["finished_s"] or _waiting(answer):
                line.update(_progress(answer))
                asyncio.run(clock.sleep(RESYNC_POLL_S))
                answer = call_api("GET", _path(bucket), endpoint=endpoint, console=console)
                if not answer.get("problem"):
                    progressed_at = clock.monotonic()
                elif clock.monotonic() - progressed_at > RESYNC_STALL_TIMEOUT_S:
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
        terminal.print(f"{row['name']}: {row['waiting']:,} versions pending{oldest}", markup=False)
    if answer.get("problem"):
        terminal.print(f"blocked: {answer['problem']}", markup=False)
    resync = answer["resync"]
    if resync["begun_s"]:
        what = "resync" if resync["everything"] else "daily scan for pending versions"
        state = "finished" if resync["finished_s"] else "in progress"
        terminal.print(
            f"{what} {state}: {resync['seen']:,} versions scanned, {resync['lined_up']:,} queued",
            markup=False,
        )


COMMANDS = {"status": _status, "resync": _resync}
