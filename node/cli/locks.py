"""`holdfast locks`: lists and releases locks."""

from __future__ import annotations

from typing import Annotated

import typer

from node.cli import responses
from node.cli.admin_requests import (
    AdminApi,
    AsJson,
    Command,
    print_json,
    print_rows,
)
from node.cli.client import decode_response
from node.cli.terminal_output import print_line


def _list_locks(api: AdminApi, as_json: AsJson = False) -> None:
    """List held locks, oldest first."""
    rows = api.fetch_all_pages("locks", "resource")
    rows.sort(key=lambda row: -decode_response(responses.Lock, row).age_s)
    if as_json:
        print_json({"locks": rows})
        return
    locks = decode_response(list[responses.Lock], rows)
    print_rows(
        ("resource", "holder", "age_s", "waiters"),
        [(each.resource, each.holder, each.age_s, each.waiters) for each in locks],
    )


def _release_lock(
    api: AdminApi,
    resource: Annotated[str, typer.Argument(help="As shown by `holdfast locks list`.")],
) -> None:
    """Force the release of a lock. This cannot corrupt data, because commits do not rely on locks."""
    query = (("resource", resource),)
    api.request("DELETE", "/locks", query=query)
    print_line(f"released {resource}")


COMMANDS: dict[str, Command] = {"list": _list_locks, "release": _release_lock}
