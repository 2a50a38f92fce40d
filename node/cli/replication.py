"""`holdfast replication`: what waits for a bucket's other endpoints, and having everything sent."""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote

import typer

from node.cli.asking import AsJson, ConsoleOption, Endpoint, ask, print_json
from node.cli.screen import screen
from node.cli.status import age
from node.runtime.system import SystemClock

RESYNC_POLL_S = 2.0  # how often a command asks how far a resync is
RESYNC_PATIENCE_S = 60.0  # with one that makes no progress


def replication_app() -> typer.Typer:
    app = typer.Typer(
        help="Replication of buckets to other S3 endpoints.",
        pretty_exceptions_enable=False,
        no_args_is_help=True,
    )
    app.command("status")(_status)
    app.command("resync")(_resync)
    return app


def _path(bucket: str) -> str:
    return f"/replication/{quote(bucket, safe='-_.~')}"


def _status(
    bucket: str, as_json: AsJson = False, endpoint: Endpoint = None, console: ConsoleOption = None
) -> None:
    """Show how many versions of a bucket wait for each destination, why, and how far a resync is."""
    _show(ask("GET", _path(bucket), endpoint=endpoint, console=console), as_json)


def _resync(
    bucket: str, as_json: AsJson = False, endpoint: Endpoint = None, console: ConsoleOption = None
) -> None:
    """Have all versions sent that the rules want and that are not there: older than the rules, or failed.

    On a terminal it shows the progress. Interrupted, the resync goes on: `replication status` shows it.
    """
    answer = ask("POST", f"{_path(bucket)}/resync", endpoint=endpoint, console=console)
    terminal = screen()
    if terminal.is_terminal and not as_json:
        clock = SystemClock()
        well_at = clock.monotonic()
        with terminal.status("", spinner="line") as line:
            while not answer["resync"]["finished_s"] or _waiting(answer):
                line.update(_progress(answer))
                asyncio.run(clock.sleep(RESYNC_POLL_S))
                answer = ask("GET", _path(bucket), endpoint=endpoint, console=console)
                if not answer.get("problem"):
                    well_at = clock.monotonic()
                elif clock.monotonic() - well_at > RESYNC_PATIENCE_S:
                    break  # it goes on when the other endpoint does
    _show(answer, as_json)


def _waiting(answer: dict[str, Any]) -> int:
    return sum(row["waiting"] for row in answer["destinations"])


def _progress(answer: dict[str, Any]) -> str:
    resync, problem = answer["resync"], answer.get("problem")
    return (
        f"{resync['seen']:,} versions looked at, {resync['lined_up']:,} lined up, {_waiting(answer):,} wait"
        + (f": {problem}" if problem else "")
    )


def _show(answer: dict[str, Any], as_json: bool) -> None:
    if as_json:
        print_json(answer)
        return
    terminal = screen()
    for row in answer["destinations"]:
        oldest = f", the oldest for {age(row['oldest_s'])}" if row["waiting"] else ""
        terminal.print(f"{row['name']}: {row['waiting']:,} versions wait{oldest}", markup=False)
    if answer.get("problem"):
        terminal.print(f"waits: {answer['problem']}", markup=False)
    resync = answer["resync"]
    if resync["begun_s"]:
        what = "resync" if resync["everything"] else "daily look for what is pending"
        state = "finished" if resync["finished_s"] else "under way"
        terminal.print(
            f"{what} {state}: {resync['seen']:,} versions looked at, {resync['lined_up']:,} lined up",
            markup=False,
        )
