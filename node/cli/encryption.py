"""`holdfast encryption`: manages the master keys for server-side encryption."""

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
from node.cli.rewrap import rewrap_objects, show_key_usage
from node.cli.terminal_output import print_line

MasterKey = Annotated[str, typer.Argument(help="Name of the master key.")]


def _list_master_keys(api: AdminApi, as_json: AsJson = False) -> None:
    """List master keys. Key material is never shown."""
    response = api.request("GET", "/master-keys")
    if as_json:
        print_json(response)
        return
    keys = decode_response(responses.MasterKeys, response).master_keys
    print_rows(("name", "versions"), [(each.name, each.versions) for each in keys])


def _create_master_key(api: AdminApi, name: MasterKey) -> None:
    """Create a named master key for SSE-KMS."""
    api.request("POST", "/master-keys", {"name": name})
    print_line(f"master key {name} is available")


def _rotate_master_key(api: AdminApi, name: MasterKey) -> None:
    """Add a new version of a master key for new objects. Existing objects stay readable."""
    response = api.fetch(responses.MasterKey, "POST", "/master-keys/rotate", {"name": name})
    print_line(f"rotated master key {name}; it now has {response.versions} versions")


COMMANDS: dict[str, Command] = {
    "list": _list_master_keys,
    "create": _create_master_key,
    "rotate": _rotate_master_key,
    "usage": show_key_usage,
    "rewrap": rewrap_objects,
}
