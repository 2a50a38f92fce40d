"""`holdfast policy`: manages policies, and attaches them to users and groups."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Annotated

import typer

from iam.actions import policy_text_warnings
from node.base.config import text_files
from node.base.errors import ConfigError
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
Group = Annotated[str, typer.Option(help="Name of a group, in place of the user.")]
Policy = Annotated[str, typer.Argument(help="Name of the policy.")]


def _list_policies(api: AdminApi, as_json: AsJson = False) -> None:
    """List policies."""
    if as_json:
        print_json({"policies": api.fetch_all_pages("policies")})
        return
    policies = api.fetch_all(responses.Policy, "policies")
    print_rows(("name",), [(each.name,) for each in policies])


def _put_policy(
    api: AdminApi,
    name: Policy,
    document: Annotated[Path, typer.Argument(help="JSON file, or `-`.")],
) -> None:
    """Create or replace a policy from a JSON file, or from standard input if DOCUMENT is "-"."""
    try:
        piped = str(document) == "-"
        content = json.loads(text_files.read_stdin() if piped else text_files.read(document))
    except (OSError, ValueError) as error:
        raise ConfigError(f"{document} is not a valid policy document: {error}") from error
    body = {"name": name, "document": content}
    api.request("POST", "/policies", body)
    print_line(f"saved policy {name}")
    for warning in policy_text_warnings(json.dumps(content)):
        print_line(f"warning: {warning}", err=True)


def _remove_policy(api: AdminApi, name: Policy) -> None:
    """Remove a policy."""
    api.request("DELETE", f"/policies/{quote_path_segment(name)}")
    print_line(f"removed policy {name}")


def _attach_policy(api: AdminApi, policy: Policy, user: User = "", group: Group = "") -> None:
    """Attach a policy to a user or a group."""
    api.request("PUT", _attachment_path(policy, user, group))
    print_line(f"attached policy {policy} to {user or f'group {group}'}")


def _detach_policy(api: AdminApi, policy: Policy, user: User = "", group: Group = "") -> None:
    """Detach a policy from a user or a group."""
    api.request("DELETE", _attachment_path(policy, user, group))
    print_line(f"detached policy {policy} from {user or f'group {group}'}")


def _attachment_path(policy: str, user: str, group: str) -> str:
    if bool(user) == bool(group):
        raise ConfigError("name either a user, or a group with --group")
    collection = "groups" if group else "users"
    return (
        f"/{collection}/{quote_path_segment(user or group)}/policies/{quote_path_segment(policy)}"
    )


COMMANDS: dict[str, Command] = {
    "list": _list_policies,
    "create": _put_policy,
    "delete": _remove_policy,
    "attach": _attach_policy,
    "detach": _detach_policy,
    "put": _put_policy,
}
