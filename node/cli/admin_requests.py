"""Options and request helpers shared by the commands that call the admin API."""

from __future__ import annotations

import inspect
import json
import os
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property, wraps
from typing import Annotated
from urllib.parse import quote

import typer
from msgspec import Struct

from node.base.limits import ADMIN_PAGE
from node.cli.client import (
    AdminClient,
    ClientConfig,
    RequestFailed,
    decode_response,
    load_client_config,
)
from node.cli.terminal_output import make_plain_console, make_table, print_document

Command = Callable[..., None]
Query = tuple[tuple[str, str], ...]
AsJson = Annotated[bool, typer.Option("--json", help="Print JSON, for scripts.")]

_CONNECTION_OPTIONS = {
    "endpoint": typer.Option(
        None, help="S3 address of a node. Default: HOLDFAST_ENDPOINT, or the node on this machine."
    ),
    "console": typer.Option(
        None, "--console", help="Address of its console. Default: the S3 port + 1."
    ),
}


class _Page(Struct):
    next_after: str | None = None


@dataclass(frozen=True)
class AdminApi:
    """The admin API of the node that a command's --endpoint and --console options select."""

    endpoint: str | None
    console: str | None

    @cached_property
    def config(self) -> ClientConfig:
        """Read once, because the local node's credentials cannot be found while it restarts."""
        return load_client_config(os.environ, endpoint=self.endpoint, console=self.console)

    def request(self, method: str, path: str, body: object = None, *, query: Query = ()) -> object:
        """Returns the JSON as the node sent it. Raises RequestFailed or InvalidConfig."""
        client = AdminClient(self.config)
        return client.request(method, f"/admin/v1{path}", query=query, body=body)

    def fetch[T](
        self, model: type[T], method: str, path: str, body: object = None, *, query: Query = ()
    ) -> T:
        """Sends a request, and returns its response as a class of `responses`."""
        return decode_response(model, self.request(method, path, body, query=query))

    def iter_pages(self, path: str) -> Iterator[object]:
        """Yields the responses of a route whose pages end with `next_after`."""
        page = self.request("GET", path)
        yield page
        while after := decode_response(_Page, page).next_after:
            page = self.request("GET", path, query=(("after", after),))
            yield page

    def fetch_all[T](self, model: type[T], collection: str, cursor_field: str = "name") -> list[T]:
        return [
            decode_response(model, row) for row in self.fetch_all_pages(collection, cursor_field)
        ]

    def fetch_all_pages(
        self, collection: str, cursor_field: str = "name"
    ) -> list[dict[str, object]]:
        """Returns the rows of a collection as the node sent them."""
        rows: list[dict[str, object]] = []
        after = ""
        while True:
            query = (("after", after),) if after else ()
            response = self.request("GET", f"/{collection}", query=query)
            page = get_response_list(response, collection)
            rows += page
            # A page of buckets is short if one was deleted while it was read, and then names its own end.
            following = decode_response(_Page, response).next_after
            if not following and len(page) < ADMIN_PAGE:
                return rows
            after = following or decode_response(str, page[-1].get(cursor_field))


def add_connection_options(command: Command) -> Command:
    """Returns a command that takes --endpoint and --console in place of its first parameter, an `AdminApi`."""

    @wraps(command)
    def run(endpoint: str | None, console: str | None, **arguments: object) -> None:
        command(AdminApi(endpoint, console), **arguments)

    _, *parameters = inspect.signature(command, eval_str=True).parameters.values()
    parameters += [
        inspect.Parameter(
            name, inspect.Parameter.KEYWORD_ONLY, default=option, annotation=str | None
        )
        for name, option in _CONNECTION_OPTIONS.items()
    ]
    run.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]  # read by Typer
    return run


def quote_path_segment(text: str) -> str:
    return quote(text, safe="")


def get_response_list(answer: object, member: str) -> list[dict[str, object]]:
    """Returns the objects under `member` as the node sent them. Raises RequestFailed if there is no such list."""
    rows = answer.get(member) if isinstance(answer, dict) else answer
    if not isinstance(rows, list) or not all(isinstance(row, dict) for row in rows):
        raise RequestFailed(
            f"the response has no list of {member}; check that the node runs the same version"
        )
    return rows


def print_json(answer: object) -> None:
    print_document(json.dumps(answer, indent=2) + "\n")


def print_rows(
    columns: tuple[str, ...], rows: Iterable[tuple[object, ...]], *, if_empty: str = ""
) -> None:
    shown = make_table(*columns)
    for row in rows:
        shown.add_row(*(_format_cell(cell) for cell in row))
    make_plain_console().print(if_empty if if_empty and not shown.row_count else shown)


def _format_cell(value: object) -> str:
    if value is None:
        return "?"  # unknown, or the caller may not see it
    if isinstance(value, tuple):
        return ", ".join(str(item) for item in value)
    if isinstance(value, bool):
        return "yes" if value else "no"
    return f"{value:.1f}" if isinstance(value, float) else str(value)
