"""Declares the layout commands and their options."""

from __future__ import annotations

from typing import Annotated

import typer

from node.cli import responses
from node.cli.admin_requests import (
    AdminApi,
    AsJson,
    add_commands,
    add_connection_options,
    print_json,
)
from node.cli.client import decode_response
from node.cli.layout.confirmation import ChangeOptions, run_change
from node.cli.layout.output import print_layout
from node.cli.layout.progress import LayoutWatcher

Yes = Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")]
Wait = Annotated[
    bool,
    typer.Option("--wait", help="Show progress until the change ends. Ctrl-C does not cancel it."),
]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Only print the plan.")]
Weaker = Annotated[bool, typer.Option("--weaker", help="Accept a lower fault tolerance.")]
Lost = Annotated[
    bool,
    typer.Option(
        "--lost",
        help="It has failed for good: give it up, and rebuild its data elsewhere. "
        "With --wait, exits with code 1 if that data fits nowhere, once any running change has ended.",
    ),
]
Force = Annotated[
    bool,
    typer.Option("--force", help="With --lost: proceed even if it has the only copy of some data."),
]


def build_layout_app() -> typer.Typer:
    app = typer.Typer(
        help="Show the capacity, what limits it and the progress of a change, or change the erasure code.",
        pretty_exceptions_enable=False,
        invoke_without_command=True,
    )
    app.callback()(add_connection_options(_show_layout))
    add_commands(app, {"set": _set_code, "cancel": _cancel_change})
    return app


def _show_layout(
    api: AdminApi, context: typer.Context, wait: Wait = False, as_json: AsJson = False
) -> None:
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
    """Spread the objects over all drives by their size, online and with this erasure code.

    It needs at least K+M drives, and tolerates M failed ones. Another code rewrites every object. The present code
    moves only what puts unused space to use.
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
    """Cancel the running change. Its current step ends first, and then the objects move back.

    Leaving drives and nodes stay, and added drives become spares. --lost cannot be undone.
    """
    run_change(api, "cancel", {}, ChangeOptions(yes, wait, dry_run, as_json, weaker))


def add_drives(
    api: AdminApi,
    drives: Annotated[
        list[str],
        typer.Argument(
            metavar="[NODE:]PATH...",
            help="Absolute paths of empty directories. In a cluster, name the node.",
        ),
    ],
    yes: Yes = False,
    wait: Wait = False,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Add drives of any size, and move a share of the objects to them.

    The erasure code stays, and the tolerance never falls. A drive that would add nothing stays a spare until more
    are added, another fails, or `holdfast layout set` uses it.
    """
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
    """Move a drive's data to other drives, and remove it. Keep it connected until the change has ended."""
    body = {"drive": drive, "lost": lost, "force": force}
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
    """Move a node's data to other nodes, and remove it. Keep it running until the change has ended.

    If half of the nodes are lost, name them all in one command, and make sure that they stay off.
    """
    body = {"nodes": nodes, "lost": lost, "force": force}
    run_change(api, "nodes/remove", body, ChangeOptions(yes, wait, dry_run, as_json, weaker))
