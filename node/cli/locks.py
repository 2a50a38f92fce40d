"""`holdfast locks`: lists and releases locks."""

from __future__ import annotations

from typing import Annotated

import typer

from node.base.model.quantities import format_duration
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
    """List the locks that requests hold, oldest first.

    A lock normally lasts for a moment. These locks have nothing to do with S3 Object Lock.
    """
    rows = api.fetch_all_pages("locks", "resource")
    rows.sort(key=lambda row: -decode_response(responses.Lock, row).age_s)
    if as_json:
        print_json({"locks": rows})
        return
    locks = decode_response(list[responses.Lock], rows)
    print_rows(
        ("resource", "held by", "held for", "waiting requests"),
        [(each.resource, each.holder, format_duration(each.age_s), each.waiters) for each in locks],
        if_empty="No locks are held. That is normal: a request holds one only for a moment.",
    )


def _release_lock(
    api: AdminApi,
    resource: Annotated[str, typer.Argument(help="As shown by `holdfast locks list`.")],
) -> None:
    """Release a lock that blocks other requests.

    This cannot corrupt data, because writes stay consistent without locks.
    """
    query = (("resource", resource),)
    api.request("DELETE", "/locks", query=query)
    print_line(f"Released the lock on {resource}.")


COMMANDS: dict[str, Command] = {"list": _list_locks, "release": _release_lock}
