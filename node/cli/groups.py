"""`holdfast group`: manages groups and their members. `holdfast policy attach --group` grants them permissions."""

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
from node.cli.client import RequestFailed
from node.cli.terminal_output import print_line

Group = Annotated[str, typer.Argument(help="Name of the group.")]
User = Annotated[str, typer.Argument(help="Name of the user.")]


def _list_groups(api: AdminApi, as_json: AsJson = False) -> None:
    """List groups with their policies and members."""
    if as_json:
        print_json({"groups": api.fetch_all_pages("groups")})
        return
    groups = api.fetch_all(responses.Group, "groups")
    print_rows(
        ("name", "policies", "members"),
        [(_format_name(each), each.policies, each.members) for each in groups],
        if_empty="There are no groups. Create one with `holdfast group create NAME`.",
    )


def _format_name(group: responses.Group) -> str:
    return (
        f"{group.name} (LDAP {group.ldap_kind}: {group.ldap_dn})" if group.ldap_dn else group.name
    )


def _create_group(api: AdminApi, name: Group) -> None:
    """Create a group. Use `holdfast policy attach --group` to grant permissions to its members."""
    api.request("POST", "/groups", {"name": name})
    print_line(f"Created group {name}. It has no members or permissions yet:")
    print_line(f"  holdfast group add-member {name} USER")
    print_line(f"  holdfast policy attach POLICY --group {name}")


def _delete_group(api: AdminApi, name: Group) -> None:
    """Delete a group that has no members."""
    api.request("DELETE", f"/groups/{quote_path_segment(name)}")
    print_line(f"Deleted group {name}.")


def _list_members(api: AdminApi, group: Group, as_json: AsJson = False) -> None:
    """List the members of a group, one on each line."""
    groups = api.fetch_all(responses.Group, "groups")
    found = next((row for row in groups if row.name == group), None)
    if found is None:
        raise RequestFailed(
            f"group {group} does not exist. `holdfast group list` shows the groups."
        )
    if found.members is None:
        raise RequestFailed(f"listing the members of {group} requires the permission iam:GetGroup")
    if as_json:
        print_json({"members": found.members})
        return
    if found.ldap_dn:
        print_line(
            f"Group {_format_name(found)} only holds policies, and has no members.", err=True
        )
    elif not found.members:
        advice = f"Add one with `holdfast group add-member {group} USER`."
        print_line(f"Group {group} has no members. {advice}", err=True)
    for member in found.members:
        print_line(member)


def _add_member(api: AdminApi, group: Group, user: User) -> None:
    """Add a user to a group."""
    api.request("PUT", _member_path(group, user))
    print_line(f"Added {user} to group {group}.")


def _remove_member(api: AdminApi, group: Group, user: User) -> None:
    """Remove a user from a group."""
    api.request("DELETE", _member_path(group, user))
    print_line(f"Removed {user} from group {group}.")


def _member_path(group: str, user: str) -> str:
    return f"/groups/{quote_path_segment(group)}/members/{quote_path_segment(user)}"


COMMANDS: dict[str, Command] = {
    "list": _list_groups,
    "create": _create_group,
    "members": _list_members,
    "add-member": _add_member,
    "remove-member": _remove_member,
    "delete": _delete_group,
}
