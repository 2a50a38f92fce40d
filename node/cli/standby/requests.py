"""What all standby commands share: their requests and their confirmation."""

from __future__ import annotations

import sys
from dataclasses import replace
from datetime import UTC, datetime
from typing import Annotated, NoReturn

import typer

from node.base.limits import STANDBY_REQUEST_TIMEOUT_S
from node.cli import responses
from node.cli.admin_requests import AdminApi
from node.cli.client import TIMEOUT_S, AdminClient
from node.cli.terminal_output import print_line

Yes = Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")]


def read_status(api: AdminApi) -> responses.Standby:
    return api.fetch(responses.Standby, "GET", "/standby")


def send_command(api: AdminApi, method: str, path: str, body: object = None) -> object:
    """Sends a request that may wait for the other store."""
    client = AdminClient(replace(api.config, timeout_s=STANDBY_REQUEST_TIMEOUT_S + TIMEOUT_S))
    return client.request(method, f"/admin/v1/standby{path}", body=body)


def confirm(question: str, yes: bool) -> None:
    if yes:
        return
    if not sys.stdin.isatty():
        refuse("To confirm, add --yes.")
    typer.confirm(question, abort=True, err=True)


def refuse(remedy: str) -> NoReturn:
    print_line(f"Nothing was changed. {remedy}", err=True)
    raise typer.Exit(1)


def format_time(time_s: float) -> str:
    return f"{datetime.fromtimestamp(time_s, UTC):%F %T} UTC"
