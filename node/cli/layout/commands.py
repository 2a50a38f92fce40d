"""Declares the layout commands and their options."""

from __future__ import annotations

from typing import Annotated

import typer

from node.cli import responses
from node.cli.admin_requests import (
    AdminApi,
    AsJson,
    Command,
    print_json,
)
from node.cli.client import decode_response
from node.cli.drive_paths import resolve_drive
from node.cli.layout.confirmation import ChangeOptions, run_change
from node.cli.layout.output import print_layout
from node.cli.layout.progress import LayoutWatcher

Yes = Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")]
Wait = Annotated[
    bool,
    typer.Option(
        "--wait", help="Show progress until the change is complete. Ctrl-C does not cancel it."
    ),
]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Only print the plan.")]
Weaker = Annotated[bool, typer.Option("--weaker", help="Accept less redundancy than now.")]
Lost = Annotated[
    bool,
    typer.Option(
        "--lost",
        help="It has failed for good: give it up, and rebuild its data elsewhere. "
        "With --wait, exits with code 1 if no other drive can take that data.",
    ),
]
Force = Annotated[
    bool,
    typer.Option("--force", help="With --lost: proceed even if it has the only copy of some data."),
]


def _show_layout(
    api: AdminApi, context: typer.Context, wait: Wait = False, as_json: AsJson = False
) -> None:
    """Show or change how objects are spread over the drives.

    Without a command, it shows the erasure code, the capacity, which failures the objects survive, and the progress of
    a change.
    """
    if context.invoked_subcommand is None:
        response = LayoutWatcher(api.config).wait() if wait else api.request("GET", "/layout")
        if as_json:
            print_json(response)
        else:
            print_layout(decode_response(responses.Layout, response))
    elif api.endpoint or api.console or wait or as_json:
        raise typer.BadParameter(f"put the options after `{context.invoked_subcommand}`")


def _set_code(
    api: AdminApi,
    code: Annotated[str, typer.Argument(metavar="K+M", help="Data and parity shards, as in 4+2.")],
    weaker: Weaker = False,
    yes: Yes = False,
    wait: Wait = False,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Set the erasure code, such as 1+1 for a mirror.

    K+M splits each object into K data shards and adds M parity shards, each on another drive. That needs at least K+M
    drives, and objects survive the failure of M of them. Clients keep working during the change.

    A new code rewrites every object. Setting the present code again spreads the objects over unused space.
    """
    run_change(api, "code", {"code": code}, ChangeOptions(yes, wait, dry_run, as_json, weaker))


def _cancel_change(
    api: AdminApi,
    weaker: Weaker = False,
    yes: Yes = False,
    wait: Wait = False,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Cancel the running change, and move the objects back.

    Its current step finishes first. Drives and nodes that were being removed stay, and added drives become spares.
    A removal with --lost cannot be undone.
    """
    run_change(api, "cancel", {}, ChangeOptions(yes, wait, dry_run, as_json, weaker))


def add_drives(
    api: AdminApi,
    drives: Annotated[
        list[str],
        typer.Argument(
            metavar="[NODE:]PATH...",
            help="Empty folders. A relative path works on the node's machine. In a cluster, put NODE: in front.",
        ),
    ],
    yes: Yes = False,
    wait: Wait = False,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Add drives of any size, for more space or redundancy.

    It shows a plan and asks first. A share of the objects then moves to the new drives, with the same erasure code.
    A drive that would add nothing stays an unused spare until more are added, another fails, or `holdfast layout set`
    uses it. To turn one drive into a mirror, add a second and run `holdfast layout set 1+1`.
    """
    drives = [resolve_drive(api, each) for each in drives]
    run_change(api, "drives/add", {"drives": drives}, ChangeOptions(yes, wait, dry_run, as_json))


def remove_drive(
    api: AdminApi,
    drive: Annotated[
        str,
        typer.Argument(metavar="[NODE:]PATH", help="The drive, or its id from `holdfast layout`."),
    ],
    lost: Lost = False,
    force: Force = False,
    weaker: Weaker = False,
    yes: Yes = False,
    wait: Wait = False,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Move a drive's data to other drives, and remove it.

    Keep it connected until the change is complete. If it has failed, add --lost.
    """
    body = {"drive": resolve_drive(api, drive, may_be_id=True), "lost": lost, "force": force}
    run_change(api, "drives/remove", body, ChangeOptions(yes, wait, dry_run, as_json, weaker))


def remove_nodes(
    api: AdminApi,
    nodes: Annotated[
        list[str], typer.Argument(metavar="NODE...", help="A node's id, address or host.")
    ],
    lost: Lost = False,
    force: Force = False,
    weaker: Weaker = False,
    yes: Yes = False,
    wait: Wait = False,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Move a node's data to other nodes, and remove it.

    Keep it running until the change is complete. If it has failed, add --lost.

    If half of the nodes are lost, name them all in one command, and make sure that they stay off.
    """
    body = {"nodes": nodes, "lost": lost, "force": force}
    run_change(api, "nodes/remove", body, ChangeOptions(yes, wait, dry_run, as_json, weaker))


COMMANDS: dict[str, Command] = {"": _show_layout, "set": _set_code, "cancel": _cancel_change}
