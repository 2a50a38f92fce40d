"""`holdfast status`: shows the health of the cluster."""

from __future__ import annotations

from typing import Annotated

import typer

from node.cli import responses
from node.cli.admin_requests import (
    AdminApi,
    AsJson,
    print_json,
)
from node.cli.client import RequestFailed, decode_response
from node.cli.status_output import describe_passed_check, list_actions, print_status
from node.cli.terminal_output import make_plain_console, print_line


def _fetch_migrations(
    api: AdminApi, status: responses.ClusterStatus
) -> tuple[responses.Migration, ...]:
    """They are read from the drives, which the status of a failing store must not wait for."""
    if not status.write_ready:
        return ()
    try:
        return api.fetch(responses.Migrations, "GET", "/migrations").migrations
    except RequestFailed:
        return ()  # the caller may not see them


def show_status(
    api: AdminApi,
    as_json: AsJson = False,
    check: Annotated[
        bool,
        typer.Option(
            "--check",
            help="Print only what you have to do, and exit with code 1 if there is anything.",
        ),
    ] = False,
) -> None:
    """Show whether your data is safe, and what needs attention.

    It also shows how full the store is, who is notified of problems, and the state of each drive and node. Exits with
    code 1 if writes are rejected.
    """
    response = api.request("GET", "/cluster")
    if as_json:
        print_json(response)
    status = decode_response(responses.ClusterStatus, response)
    if check and status.actions is None:
        raise RequestFailed(
            "the response has no list of actions; check that the node runs the same version"
        )
    if check and not as_json:
        for line in list_actions(status) or [describe_passed_check(status)]:
            print_line(line)
    elif not as_json:
        print_status(status, make_plain_console(), _fetch_migrations(api, status))
    raise typer.Exit(0 if status.write_ready and not (check and status.actions) else 1)
