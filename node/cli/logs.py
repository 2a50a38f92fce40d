"""`holdfast logs` and `holdfast trace`: show a node's recent log lines and S3 requests."""

from __future__ import annotations

import enum
import json
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Annotated

import typer
from msgspec import Struct

from node.base.limits import FOLLOW_INTERVAL_S
from node.cli import responses
from node.cli.admin_requests import AdminApi, AsJson, Query, get_response_list, print_json
from node.cli.client import decode_response
from node.cli.terminal_output import print_line

FOLLOW_TIMEOUT_S = 3600.0

NodeOption = Annotated[
    str,
    typer.Option(
        "--node", help="In a cluster, the node to show. Default: the one that you connect to."
    ),
]
Follow = Annotated[
    bool, typer.Option("--follow", help="Keep printing new entries, for up to one hour.")
]

_COMMON_FIELDS = ("timestamp", "level", "logger", "event", "node")  # fields that every line has


class _Page(Struct):
    next_after: int


class LogLevel(enum.StrEnum):
    DEBUG = "debug"
    INFO = "info"
    WARNING = "warning"
    ERROR = "error"


def show_logs(
    api: AdminApi,
    level: Annotated[LogLevel, typer.Option(help="Lowest level to show.")] = LogLevel.DEBUG,
    node: NodeOption = "",
    follow: Follow = False,
    as_json: AsJson = False,
) -> None:
    """Show a node's recent log lines."""

    def show(answer: object) -> None:
        for line in get_response_list(answer, "lines"):  # each event has its own fields
            extra = (key for key in line if key not in _COMMON_FIELDS)
            more = (f"{key}={_format_log_field(line[key])}" for key in extra)
            head = (_format_log_field(line.get(key, "-")) for key in _COMMON_FIELDS[:3])
            event = str(line.get("event", ""))
            shown = event if event.isprintable() else _format_log_field(event)
            print_line(" ".join((*head, shown, *more)))

    query = (("level", str(level)), ("node", node))
    for response in _poll_recent_entries(api, "/logs", "lines", query, follow):
        print_json(response) if as_json else show(response)
        if not (as_json or follow or get_response_list(response, "lines")):
            print_line(f"There are no recent log lines at the level {level} or above.", err=True)


def show_recent_requests(
    api: AdminApi,
    failed: Annotated[bool, typer.Option("--failed", help="Show failed requests.")] = False,
    slow: Annotated[bool, typer.Option("--slow", help="Show slow requests.")] = False,
    node: NodeOption = "",
    follow: Follow = False,
    as_json: AsJson = False,
) -> None:
    """Show a node's recent S3 requests.

    The columns are: end time, status, duration, operation, bucket, error, client and request ID.
    """

    def show(answer: object) -> None:
        for row in decode_response(responses.RecentRequests, answer).requests:
            finished = datetime.fromtimestamp(row.finished_s, UTC)
            ended = finished.isoformat(timespec="milliseconds")
            fields = (row.bucket, row.code, row.client, row.request_id)
            words = (_format_log_field(field or "-") for field in fields)
            print_line(
                f"{ended} {row.status or '-':>3} {row.seconds:8.3f} s {row.operation} "
                + " ".join(words)
            )

    query = (("failed", str(failed)), ("slow", str(slow)), ("node", node))
    for response in _poll_recent_entries(api, "/trace", "requests", query, follow):
        print_json(response) if as_json else show(response)
        if not (as_json or follow or get_response_list(response, "requests")):
            print_line(f"There are no recent {'such ' * (failed or slow)}requests.", err=True)


def _poll_recent_entries(
    api: AdminApi, path: str, member: str, query: Query, follow: bool
) -> Iterator[object]:
    """Yields the latest page and, with `follow`, each later non-empty page until FOLLOW_TIMEOUT_S has passed."""
    until = time.monotonic() + FOLLOW_TIMEOUT_S
    response = api.request("GET", path, query=query)
    yield response
    while follow and time.monotonic() < until:
        time.sleep(FOLLOW_INTERVAL_S)
        after = ("after", str(decode_response(_Page, response).next_after))
        response = api.request("GET", path, query=(*query, after))
        if get_response_list(response, member):
            yield response


def _format_log_field(value: object) -> str:
    """Formats a value as one word. Uses JSON if it is empty or contains spaces or control characters."""
    text = value if isinstance(value, str) else json.dumps(value)
    return text if text and " " not in text and text.isprintable() else json.dumps(value)
