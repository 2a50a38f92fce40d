"""`holdfast drive`: lists drives, and brings refused or damaged ones back into use."""

from __future__ import annotations

from typing import Annotated

import typer

from node.base.errors import ConfigError
from node.cli import responses
from node.cli.admin_requests import (
    AdminApi,
    AsJson,
    Command,
    get_response_list,
    print_json,
)
from node.cli.client import decode_response
from node.cli.drive_choice import choose_drive
from node.cli.layout.commands import add_drives, remove_drive
from node.cli.nodes import ForceDataLoss
from node.cli.salvage import salvage_drive
from node.cli.status_output import print_drives
from node.cli.terminal_output import make_plain_console, print_line

Drive = Annotated[str, typer.Argument(metavar="NODE:PATH", help="Such as node2:9002/data/disk3.")]


def _list_drives(api: AdminApi, as_json: AsJson = False) -> None:
    """List drives with their state and their free, live and reclaimable space.

    Reclaimable space holds deleted data, and the drive frees it automatically.
    """
    nodes = get_response_list(api.request("GET", "/cluster"), "nodes")
    if as_json:
        rows = [
            {"node": node.get("name"), **drive}
            for node in nodes
            for drive in get_response_list(node, "drives")
        ]
        print_json({"drives": rows})
    else:
        print_drives(decode_response(list[responses.Node], nodes), make_plain_console())


def _accept_drive(api: AdminApi, drive: Drive, force: ForceDataLoss = False) -> None:
    """Make a node use a drive that it refused. There are three separate cases.

    Case 1: the path is empty and is not a whole file system, so the node suspects that a disk is not mounted. This
    command formats the directory as a drive and rebuilds it.

    Case 2: the drive lost recent writes (an old snapshot, for example), and too few other drives remain for a rebuild.
    This command uses the outdated data as it is: recent writes can be lost, and deleted objects can reappear.

    Case 3: the drive was replaced, evicted or declared lost, and too few other drives remain. This command uses its
    data again, with the same risks.
    """
    node, path = parse_drive_address(drive)
    body = {"node": node, "path": path} | ({"force": True} if force else {})
    api.request("POST", "/drives/accept", body)
    print_line(f"{node} accepted {path}; repair will restore its missing shards")
    print_line(
        "If it is a former or rolled-back drive, writes that it missed can be lost and deleted objects "
        "can reappear. Keep any drive that replaced it, and run `holdfast heal unreadable --scan`.",
        err=True,
    )


def _rebuild_drive(api: AdminApi, drive: Drive, force: ForceDataLoss = False) -> None:
    """Rebuild a drive from the other drives when its metadata database (catalog) is damaged or missing.

    The old files are moved to retired/ on the same drive, and are deleted a week after a complete rebuild.
    """
    node, path = parse_drive_address(drive)
    body = {"node": node, "path": path} | ({"force": True} if force else {})
    api.request("POST", "/drives/rebuild", body)
    print_line(
        f"{node} is rebuilding what is damaged on {path}. If {path}/retired holds the old contents, "
        "delete it when `holdfast heal --scan` reports that all objects are healthy."
    )


def parse_drive_address(text: str) -> tuple[str, str]:
    """Splits 'node2:9002:/data/disk3' or 'node2:9002/data/disk3' into the node and the path."""
    node, slash, path = text.partition("/")
    if not slash or not node.rstrip(":"):
        raise ConfigError(f"{text!r}: expected NODE:PATH, for example node2:9002:/data/disk3")
    return node.rstrip(":").lower(), f"/{path.rstrip('/')}"


COMMANDS: dict[str, Command] = {
    "list": _list_drives,
    "add": add_drives,
    "remove": remove_drive,
    "accept": _accept_drive,
    "rebuild": _rebuild_drive,
    "salvage": salvage_drive,
    "choose": choose_drive,
}
