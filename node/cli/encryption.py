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
    """List the master keys by name. The keys themselves are never shown."""
    response = api.request("GET", "/master-keys")
    if as_json:
        print_json(response)
        return
    keys = decode_response(responses.MasterKeys, response).master_keys
    print_rows(
        ("name", "versions"),
        [(each.name, each.versions) for each in keys],
        if_empty="There are no master keys. Create one with `holdfast encryption create NAME`.",
    )


def _create_master_key(api: AdminApi, name: MasterKey) -> None:
    """Create a master key.

    A bucket or an upload selects it by name, with S3's server-side encryption (SSE-KMS). An existing key is kept.
    """
    api.request("POST", "/master-keys", {"name": name})
    print_line(
        f"Master key {name} is ready. To encrypt with it, give {name} as the SSE-KMS key ID of a bucket or upload."
    )


def _rotate_master_key(api: AdminApi, name: MasterKey) -> None:
    """Add a new version of a master key. New objects use it, and existing objects stay readable."""
    response = api.fetch(responses.MasterKey, "POST", "/master-keys/rotate", {"name": name})
    print_line(
        f"Master key {name} now has {response.versions} versions. "
        "New objects use the newest, and existing objects stay readable."
    )


COMMANDS: dict[str, Command] = {
    "list": _list_master_keys,
    "create": _create_master_key,
    "rotate": _rotate_master_key,
    "usage": show_key_usage,
    "rewrap": rewrap_objects,
}
