"""`holdfast standby unsent`: lists or discards what a former primary had not sent."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

import typer

from node.base.model.quantities import format_count, format_size
from node.base.model.standby import UNSENT_BUCKET, UnsentKind
from node.cli import responses
from node.cli.admin_requests import AdminApi, AsJson, get_response_list, print_json, print_rows
from node.cli.client import decode_response
from node.cli.standby.requests import Yes, confirm, format_time, read_status, send_command
from node.cli.terminal_output import print_line

_MEANINGS = {
    UnsentKind.KEPT: "the object is still in its bucket at this store. Download it, and upload it to the primary",
    UnsentKind.MOVED: f"the object is now {UNSENT_BUCKET}/BUCKET/KEY at this store. Download it as the root user. "
    "A name above 1,024 bytes is cut, and ends with ~ and a hash",
    UnsentKind.UNDONE: "a deletion or another change was undone. Repeat it at the primary",
    UnsentKind.IDENTITY: "a change of a user, key or policy was undone. Repeat it at the primary",
}
_KEPT_AT_PRIMARY = (
    "the object was kept in its bucket, and is an ordinary object since the promotion"
)
_DISCARD_HELP = "Delete the listed objects and the list for good."


def show_unsent(
    api: AdminApi,
    discard: Annotated[bool, typer.Option("--discard", help=_DISCARD_HELP)] = False,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """List the writes that a failover left behind.

    Run it on the former primary, which had accepted them but not sent them yet.
    Only the root user can do this.
    """
    if discard:
        _discard(api, yes)
        return
    status, pages = read_status(api), api.iter_pages("/standby/unsent")
    rows = [row for page in pages for row in get_response_list(page, "entries")]
    if as_json:
        print_json({"entries": rows})
    elif entries := decode_response(list[responses.UnsentWrite], rows):
        _print_entries(entries, is_standby=status.role == "standby")
    else:
        _print_empty_list(status)
    if status.role == "standby" and status.lag_s is None:
        print_line("The list may be incomplete: run `holdfast standby --wait` first.", err=True)


def name_entry(entry: responses.UnsentWrite) -> str:
    return "/".join(filter(None, (entry.bucket, entry.key)))


def _print_entries(entries: Iterable[responses.UnsentWrite], *, is_standby: bool) -> None:
    rows = [
        (
            each.kind,
            name_entry(each),
            each.versions or "",
            format_size(each.size_bytes) if each.versions else "",
            format_time(each.modified_s) if each.modified_s else "",
        )
        for each in entries
    ]
    print_rows(("kind", "name", "versions", "size", "written"), rows)
    kinds = {row[0] for row in rows}
    print_line()
    meanings = _MEANINGS if is_standby else _MEANINGS | {UnsentKind.KEPT: _KEPT_AT_PRIMARY}
    for kind, meaning in meanings.items():
        if kind in kinds:
            print_line(f"{kind}: {meaning}.")
    print_line("When you have what you need, run `holdfast standby unsent --discard`.")


def _print_empty_list(status: responses.Standby) -> None:
    print_line("This store keeps no unsent writes.")
    if status.unsent:
        print_line(f"The standby keeps {status.unsent:,}: run this command there.")


def _discard(api: AdminApi, yes: bool) -> None:
    status = read_status(api)
    if not status.own_unsent:
        _print_empty_list(status)
        return
    writes = format_count(status.own_unsent, "unsent write")
    objects = "their objects" if status.role == "standby" else f"the bucket {UNSENT_BUCKET}"
    print_line(f"This deletes the list of {writes} and {objects}. You cannot get them back.")
    if status.role != "standby":
        print_line("Kept objects stay, because they are ordinary objects at a primary.")
    if status.retained:
        print_line(
            "Locked versions stay in their buckets, and `holdfast standby` lists them as retained."
        )
    confirm("Delete them?", yes)
    while decode_response(responses.DiscardResult, send_command(api, "DELETE", "/unsent")).more:
        pass
    print_line("Discarded the unsent writes.")
