"""The `mc admin` commands that create identities, and the queries that scripts use as conditions."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Annotated, Any

import typer

from node.cli.admin_requests import Command
from node.cli.client import RequestFailed
from node.cli.mc.aliases import read_json_object, resolve_server
from node.cli.terminal_output import print_document, print_line


def add_user(context: typer.Context, alias: str, user: str, secret: str) -> None:
    """Create a user, or change its secret key."""
    body = {"secretKey": secret, "status": "enabled"}
    server = resolve_server(context, alias)
    server.call_admin_encrypted("PUT", "add-user", (("accessKey", user),), body)
    print_line(f"Added user `{user}` successfully.")


def show_user(context: typer.Context, alias: str, user: str) -> None:
    """Show a user's status and policies."""
    server = resolve_server(context, alias)
    found = json.loads(server.call_admin("GET", "user-info", (("accessKey", user),)))
    print_line(f"AccessKey: {user}")
    print_line(f"Status: {found['status']}")
    print_line(f"PolicyName: {found.get('policyName', '')}")


def add_group(context: typer.Context, alias: str, group: str, members: list[str]) -> None:
    """Add users to a new or existing group."""
    body = json.dumps({"group": group, "members": members, "isRemove": False}).encode()
    resolve_server(context, alias).call_admin("PUT", "update-group-members", data=body)
    print_line(f"Added {', '.join(members)} to the group `{group}`.")


def create_policy(context: typer.Context, alias: str, name: str, file: Path) -> None:
    """Create or replace a policy."""
    body = json.dumps(read_json_object(file)).encode()
    resolve_server(context, alias).call_admin("PUT", "add-canned-policy", (("name", name),), body)
    print_line(f"Created policy `{name}` successfully.")


def show_policy(context: typer.Context, alias: str, name: str) -> None:
    """Show a policy."""
    query = (("name", name), ("v", "2"))
    found = resolve_server(context, alias).call_admin("GET", "info-canned-policy", query)
    # In JSON, a literal tab or carriage return can only be white space.
    print_document(found.decode(errors="replace").replace("\r", "").expandtabs(4) + "\n")


def attach_policies(
    context: typer.Context,
    alias: str,
    policies: list[str],
    user: Annotated[str, typer.Option("--user", "-u")] = "",
    group: Annotated[str, typer.Option("--group", "-g")] = "",
) -> None:
    """Attach policies to a user or a group."""
    server, body = (
        resolve_server(context, alias),
        {"policies": policies, "user": user, "group": group},
    )
    try:
        server.call_admin_encrypted("POST", "idp/builtin/policy/attach", body=body)
    except RequestFailed as error:
        if error.code != "XMinioAdminPolicyChangeAlreadyApplied":
            raise
    print_line(f"Attached {', '.join(policies)} to `{user or group}`.")


def create_access_key(
    context: typer.Context,
    alias: str,
    user: Annotated[str, typer.Argument()] = "",
    access_key: str = "",
    secret_key: str = "",
    name: str = "",
    description: str = "",
    policy: Path | None = None,
) -> None:
    """Create an access key, by default for the caller."""
    body: dict[str, Any] = {
        "targetUser": user,
        "accessKey": access_key,
        "secretKey": secret_key,
        "name": name,
        "description": description,
    }
    if policy:
        body["policy"] = read_json_object(policy)
    server = resolve_server(context, alias)
    key = server.call_admin_encrypted("PUT", "add-service-account", body=body)["credentials"]
    print_line(f"Access Key: {key['accessKey']}")
    print_line(f"Secret Key: {key['secretKey']}")


def show_access_key(context: typer.Context, alias: str, access_key: str) -> None:
    """Show an access key's user and status."""
    server = resolve_server(context, alias)
    found = server.call_admin_encrypted("GET", "info-service-account", (("accessKey", access_key),))
    print_line(f"AccessKey: {access_key}")
    print_line(f"ParentUser: {found['parentUser']}")
    print_line(f"Status: {found['accountStatus']}")


def show_servers(context: typer.Context, alias: str) -> None:
    """Show the state of each node."""
    for node in json.loads(resolve_server(context, alias).call_admin("GET", "info"))["servers"]:
        print_line(f"{node['endpoint']}: {node['state']}")


COMMANDS: dict[str, Command] = {
    "admin info": show_servers,
    "admin user add": add_user,
    "admin user info": show_user,
    "admin user svcacct add": create_access_key,
    "admin user svcacct info": show_access_key,
    "admin accesskey create": create_access_key,
    "admin accesskey info": show_access_key,
    "admin group add": add_group,
    "admin policy create": create_policy,
    "admin policy info": show_policy,
    "admin policy attach": attach_policies,
}
