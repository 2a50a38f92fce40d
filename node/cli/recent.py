"""`holdfast logs` and `holdfast trace`: what a node logged and answered last."""

from __future__ import annotations

import asyncio
import enum
import json
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Annotated, Any

import typer

from node.cli.asking import AsJson, ConsoleOption, Endpoint, ask, print_json, rows_of
from node.limits import FOLLOW_INTERVAL_S
from node.runtime.system import SystemClock

FOLLOW_MOST_S = 3600.0  # and for how long

NodeOption = Annotated[
    str, typer.Option("--node", help="Another node than the one that is asked: node3:9002.")
]
Follow = Annotated[bool, typer.Option("--follow", help="Go on with what comes, for an hour.")]

_FIRST = ("timestamp", "level", "logger", "event", "node")  # what all lines have


class Level(enum.StrEnum):
    DEBUG = "debug"
    INFO = "info"
    WARNING = "warning"
    ERROR = "error"


def logs(
    level: Annotated[Level, typer.Option(help="The lowest to show.")] = Level.DEBUG,
    node: NodeOption = "",
    follow: Follow = False,
    as_json: AsJson = False,
    endpoint: Endpoint = None,
    console: ConsoleOption = None,
) -> None:
    """Show the last log lines of a node."""

    def show(answer: Any) -> None:
        for line in rows_of(answer, "lines"):
            more = (f"{key}={_word(value)}" for key, value in line.items() if key not in _FIRST)
            head = (_word(line.get(key, "-")) for key in _FIRST[:3])
            event = str(line.get("event", ""))
            typer.echo(" ".join((*head, event if event.isprintable() else _word(event), *more)))

    query = (("level", str(level)), ("node", node))
    for answer in _pages("/logs", "lines", query, follow, endpoint, console):
        print_json(answer) if as_json else show(answer)


def trace(
    failed: Annotated[bool, typer.Option("--failed", help="Those that failed.")] = False,
    slow: Annotated[bool, typer.Option("--slow", help="Those that were slow.")] = False,
    node: NodeOption = "",
    follow: Follow = False,
    as_json: AsJson = False,
    endpoint: Endpoint = None,
    console: ConsoleOption = None,
) -> None:
    """Show the last S3 requests of a node: end, status, seconds, operation, bucket, error, client, id."""

    def show(answer: Any) -> None:
        for row in rows_of(answer, "requests"):
            ended = datetime.fromtimestamp(row["finished_s"], UTC).isoformat(
                timespec="milliseconds"
            )
            words = (_word(row[name] or "-") for name in ("bucket", "code", "client", "request_id"))
            typer.echo(
                f"{ended} {row['status'] or '-':>3} {row['seconds']:8.3f} s {row['operation']} "
                + " ".join(words)
            )

    query = (("failed", str(failed)), ("slow", str(slow)), ("node", node))
    for answer in _pages("/trace", "requests", query, follow, endpoint, console):
        print_json(answer) if as_json else show(answer)


def _pages(
    path: str,
    member: str,
    query: tuple[tuple[str, str], ...],
    follow: bool,
    endpoint: str | None,
    console: str | None,
) -> Iterator[Any]:
    """The last page; with `follow` those that come after it and hold something, until FOLLOW_MOST_S are over."""
    clock = SystemClock()
    until = clock.monotonic() + FOLLOW_MOST_S
    answer = ask("GET", path, endpoint=endpoint, console=console, query=query)
    yield answer
    while follow and clock.monotonic() < until:
        asyncio.run(clock.sleep(FOLLOW_INTERVAL_S))
        after = ("after", str(answer["next_after"]))
        answer = ask("GET", path, endpoint=endpoint, console=console, query=(*query, after))
        if rows_of(answer, member):
            yield answer


def _word(value: Any) -> str:
    """One word; what is none, or would steer the terminal, as JSON."""
    text = value if isinstance(value, str) else json.dumps(value)
    return text if text and " " not in text and text.isprintable() else json.dumps(value)
