"""`holdfast drive`: lists drives, and brings refused or damaged ones back into use."""

from __future__ import annotations

from typing import Annotated

import typer

from node.base.model.single_node import SINGLE_NODE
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
from node.cli.drive_paths import locate_drive
from node.cli.layout.commands import add_drives, remove_drive
from node.cli.nodes import ForceDataLoss
from node.cli.salvage import salvage_drive
from node.cli.status_tables import print_drives
from node.cli.terminal_output import make_plain_console, print_line

Drive = Annotated[
    str,
    typer.Argument(
        metavar="[NODE:]PATH",
        help="The drive's folder. Name its node if several nodes have this path.",
    ),
]


def _list_drives(api: AdminApi, as_json: AsJson = False) -> None:
    """List the drives with their state and space.

    "data" is the space in use. "being freed" holds deleted data, which the drive frees automatically. A scrub reads all
    data to find corruption.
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
    """Use a drive that the node has refused.

    Run it when `holdfast status` tells you to. What it does depends on why the drive was refused:

    The folder is empty and is not a mount point, so the node suspects that a disk is not mounted. The command makes
    the folder a drive, and rebuilds its data from the other drives.

    The drive has lost recent writes (it is an old snapshot, for example), and too few other drives remain for a
    rebuild. The command uses the outdated data as it is: recent writes can be lost, and deleted objects can reappear.

    The drive was replaced, taken out of use or declared lost, and too few other drives remain. The command uses its
    data again, with the same risks.
    """
    node, path = locate_drive(api, drive)
    body = {"node": node, "path": path} | ({"force": True} if force else {})
    api.request("POST", "/drives/accept", body)
    print_line(
        f"Accepted {path}{_name_node(node)}. What it lacks is now rebuilt from the other drives; "
        "`holdfast heal status` shows the progress."
    )
    print_line(
        "If this drive held older data, writes that it missed can be lost and deleted objects "
        "can reappear. Keep any drive that replaced it, and run `holdfast heal unreadable --scan`.",
        err=True,
    )


def _rebuild_drive(api: AdminApi, drive: Drive, force: ForceDataLoss = False) -> None:
    """Rebuild a damaged drive from the other drives.

    Use it when the drive's metadata database (catalog) is damaged or missing. The old files are moved to retired/ on
    the same drive, and are deleted a week after a complete rebuild.
    """
    node, path = locate_drive(api, drive)
    body = {"node": node, "path": path} | ({"force": True} if force else {})
    api.request("POST", "/drives/rebuild", body)
    print_line(f"Rebuilding {path}{_name_node(node)}; `holdfast heal status` shows the progress.")
    print_line(
        f"If {path}/retired holds the old contents, "
        "delete it when `holdfast heal --scan` reports that all objects are healthy."
    )


def _name_node(node: str) -> str:
    return "" if node == SINGLE_NODE else f" on {node}"


COMMANDS: dict[str, Command] = {
    "list": _list_drives,
    "add": add_drives,
    "remove": remove_drive,
    "accept": _accept_drive,
    "rebuild": _rebuild_drive,
    "salvage": salvage_drive,
    "choose": choose_drive,
}
