"""`holdfast logs` and `holdfast trace`: show a node's recent log lines and S3 requests."""

from __future__ import annotations

import asyncio
import enum
import json
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Annotated, Any

import typer

from node.cli.admin_requests import (
    AsJson,
    ConsoleOption,
    Endpoint,
    call_api,
    print_json,
    response_rows,
)
from node.limits import FOLLOW_INTERVAL_S
from node.runtime.system_resources import SystemClock

FOLLOW_TIMEOUT_S = 3600.0

NodeOption = Annotated[
    str, typer.Option("--node", help="Show another node than the endpoint's, such as node3:9002.")
]
Follow = Annotated[
    bool, typer.Option("--follow", help="Keep printing new entries, for up to one hour.")
]

_COMMON_FIELDS = ("timestamp", "level", "logger", "event", "node")  # fields that every line has


class LogLevel(enum.StrEnum):
    DEBUG = "debug"
    INFO = "info"
    WARNING = "warning"
    ERROR = "error"


def logs(
    level: Annotated[LogLevel, typer.Option(help="Lowest level to show.")] = LogLevel.DEBUG,
    node: NodeOption = "",
    follow: Follow = False,
    as_json: AsJson = False,
    endpoint: Endpoint = None,
    console: ConsoleOption = None,
) -> None:
    """Show a node's recent log lines."""

    def show(answer: Any) -> None:
        for line in response_rows(answer, "lines"):
            more = (
                f"{key}={_word(value)}" for key, value in line.items() if key not in _COMMON_FIELDS
            )
            head = (_word(line.get(key, "-")) for key in _COMMON_FIELDS[:3])
            event = str(line.get("event", ""))
            typer.echo(" ".join((*head, event if event.isprintable() else _word(event), *more)))

    query = (("level", str(level)), ("node", node))
    for answer in _pages("/logs", "lines", query, follow, endpoint, console):
        print_json(answer) if as_json else show(answer)


def trace(
    failed: Annotated[bool, typer.Option("--failed", help="Show failed requests.")] = False,
    slow: Annotated[bool, typer.Option("--slow", help="Show slow requests.")] = False,
    node: NodeOption = "",
    follow: Follow = False,
    as_json: AsJson = False,
    endpoint: Endpoint = None,
    console: ConsoleOption = None,
) -> None:
    """Show a node's recent S3 requests: end time, status, duration, operation, bucket, error, client and ID."""

    def show(answer: Any) -> None:
        for row in response_rows(answer, "requests"):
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
    """Yields the latest page and, with `follow`, each later non-empty page until FOLLOW_TIMEOUT_S has passed."""
    clock = SystemClock()
    until = clock.monotonic() + FOLLOW_TIMEOUT_S
    answer = call_api("GET", path, endpoint=endpoint, console=console, query=query)
    yield answer
    while follow and clock.monotonic() < until:
        asyncio.run(clock.sleep(FOLLOW_INTERVAL_S))
        after = ("after", str(answer["next_after"]))
        answer = call_api("GET", path, endpoint=endpoint, console=console, query=(*query, after))
        if response_rows(answer, member):
            yield answer


def _word(value: Any) -> str:
    """Formats a value as one word. Uses JSON if it is empty or contains spaces or control characters."""
    text = value if isinstance(value, str) else json.dumps(value)
    return text if text and " " not in text and text.isprintable() else json.dumps(value)
