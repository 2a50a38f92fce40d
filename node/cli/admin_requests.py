"""Options and request helpers shared by the commands that call the admin API."""

from __future__ import annotations

import json
from typing import Annotated, Any

import typer

from node.cli.client import AdminClient, RequestFailed, load_client_config
from node.config.sources import environment
from node.limits import ADMIN_PAGE

Endpoint = Annotated[
    str | None, typer.Option(help="S3 endpoint of a node. Default: HOLDFAST_ENDPOINT.")
]
ConsoleOption = Annotated[
    str | None, typer.Option("--console", help="Console endpoint. Default: the S3 port + 1.")
]
AsJson = Annotated[bool, typer.Option("--json", help="Print the response as JSON.")]

_API = "/admin/v1"


def call_api(
    method: str,
    path: str,
    body: object = None,
    *,
    endpoint: str | None,
    console: str | None,
    query: tuple[tuple[str, str], ...] = (),
) -> Any:
    """Calls the admin API and returns the decoded response. Raises RequestFailed or WrongConfig."""
    access = load_client_config(environment(), endpoint=endpoint, console=console)
    return AdminClient(access).request(method, _API + path, query=query, body=body)


def fetch_all_pages(
    path: str, member: str, name: str, *, endpoint: str | None, console: str | None
) -> list[dict[str, Any]]:
    """Returns the rows under `member` from all pages. The field `name` of a page's last row is the cursor."""
    rows: list[dict[str, Any]] = []
    while True:
        query = (("after", str(rows[-1][name])),) if rows else ()
        page = response_rows(
            call_api("GET", path, endpoint=endpoint, console=console, query=query), member
        )
        rows += page
        if len(page) < ADMIN_PAGE:
            return rows


def response_rows(answer: Any, member: str) -> list[dict[str, Any]]:
    """Returns the list of objects under `member`. Raises RequestFailed if the response has no such list."""
    rows = answer.get(member) if isinstance(answer, dict) else answer
    if not isinstance(rows, list) or not all(isinstance(row, dict) for row in rows):
        raise RequestFailed(
            f"the response has no list of {member}; check that the node runs the same version"
        )
    return rows


def print_json(answer: Any) -> None:
    typer.echo(json.dumps(answer, indent=2))
