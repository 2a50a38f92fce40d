"""`holdfast user`: manages users."""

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
    quote_path_segment,
)
from node.cli.terminal_output import print_line

User = Annotated[str, typer.Argument(help="Name of the user.", show_default=False)]


def _list_users(api: AdminApi, as_json: AsJson = False) -> None:
    """List users with their policies and access keys."""
    if as_json:
        print_json({"users": api.fetch_all_pages("users")})
        return
    users = api.fetch_all(responses.User, "users")
    print_rows(
        ("name", "enabled", "policies", "keys"),
        [(each.name, each.enabled, each.policies, each.keys) for each in users],
    )


def _add_user(api: AdminApi, name: User) -> None:
    """Create a user. Use `holdfast key create` to add an access key."""
    api.request("POST", "/users", {"name": name})
    print_line(f"created user {name}")


def _remove_user(api: AdminApi, name: User) -> None:
    """Remove a user and its access keys."""
    api.request("DELETE", f"/users/{quote_path_segment(name)}")
    print_line(f"removed user {name}")


COMMANDS: dict[str, Command] = {"list": _list_users, "create": _add_user, "delete": _remove_user}
