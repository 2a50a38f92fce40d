"""`holdfast user`: manages users."""

from __future__ import annotations

import shlex
from typing import Annotated

import typer

from node.cli import responses
from node.cli.access_keys import format_time, print_user_keys
from node.cli.admin_requests import (
    AdminApi,
    AsJson,
    Command,
    print_json,
    print_rows,
    quote_path_segment,
)
from node.cli.client import RequestFailed, decode_response
from node.cli.ldap_names import explaining_ldap_name, warn_of_ldap_namesake
from node.cli.policies import fetch_by_name
from node.cli.terminal_output import print_line

User = Annotated[str, typer.Argument(help="Name of the user.", show_default=False)]


def _list_users(api: AdminApi, as_json: AsJson = False) -> None:
    """List users with their policies, groups and access keys."""
    if as_json:
        print_json({"users": api.fetch_all_pages("users")})
        return
    rows = [
        (_format_name(each), each.enabled, _list_policies(each), each.groups, each.keys)
        for each in api.fetch_all(responses.User, "users")
    ]
    if rows:
        print_rows(("name", "enabled", "policies", "groups", "access keys"), rows)
    else:
        print_line(
            "No users yet, apart from the root user. Create one with `holdfast user create NAME`."
        )


def _show_user(api: AdminApi, name: User, as_json: AsJson = False) -> None:
    """Show a user's policies, groups and access keys."""
    found = fetch_by_name(api, "users", name)
    if found is None:
        message = f"the user {name} does not exist. `holdfast user list` shows the users"
        with explaining_ldap_name(api, name):
            raise RequestFailed(message, code="NoSuchUser")
    if as_json:
        print_json(found)
        return
    user = decode_response(responses.User, found)
    print_line(f"User      {_format_name(user)}, created {format_time(user.created_s)}")
    is_enabled = user.enabled and not user.ldap_revoked
    print_line(f"State     {'enabled' if is_enabled else 'disabled: its access keys are refused'}")
    print_line(f"Policies  {_format_names(_list_policies(user))}")
    if user.ldap_dn:
        command = f"holdfast policy list --ldap-user {shlex.quote(user.ldap_dn)}"
        print_line(f"          For those of the DN and its LDAP groups, run `{command}`.")
    print_line(f"Groups    {_format_names(user.groups)}")
    if user.keys is not None:
        print_line()
        print_user_keys(api, name)


def _create_user(api: AdminApi, name: User) -> None:
    """Create a user, which has no permissions and no key yet.

    An application that needs one bucket needs no user: see `holdfast key create --bucket`.
    """
    api.request("POST", "/users", {"name": name})
    typed = shlex.quote(name)
    print_line(f"Created the user {name}. It has no permissions and no access key yet.")
    print_line(f"Next: `holdfast policy attach POLICY {typed}` and `holdfast key create {typed}`.")


def _disable_user(api: AdminApi, name: User) -> None:
    """Block a user's access keys and logins, but delete nothing."""
    with explaining_ldap_name(api, name):
        api.request("PATCH", _user_path(name), {"enabled": False})
    print_line(f"Disabled the user {name}: its access keys and logins are refused.")
    print_line(f"To undo this, run `holdfast user enable {shlex.quote(name)}`.")
    warn_of_ldap_namesake(api, name)


def _enable_user(api: AdminApi, name: User) -> None:
    """Let a disabled user work again."""
    with explaining_ldap_name(api, name):
        api.request("PATCH", _user_path(name), {"enabled": True})
    print_line(f"Enabled the user {name}.")


def _delete_user(api: AdminApi, name: User) -> None:
    """Delete a user and its access keys. Its objects are kept."""
    with explaining_ldap_name(api, name):
        api.request("DELETE", _user_path(name))
    print_line(f"Deleted the user {name} and its access keys. Its buckets and objects are kept.")


def _user_path(name: str) -> str:
    return f"/users/{quote_path_segment(name)}"


def _format_name(user: responses.User) -> str:
    if user.ldap_dn:
        state = "; removed or disabled in the directory" if user.ldap_revoked else ""
        return f"{user.name} (LDAP: {user.person}, {user.ldap_dn}{state})"
    return f"{user.name} (OpenID: {user.person})" if user.person else user.name


def _list_policies(user: responses.User) -> tuple[str, ...] | None:
    if user.policies is None:
        return None
    return (*user.policies, *(f"{name} (inline)" for name in user.inline_policies or ()))


def _format_names(names: tuple[str, ...] | None) -> str:
    if names is None:
        return "unknown: this access key may not list them"
    return ", ".join(names) or "none"


COMMANDS: dict[str, Command] = {
    "list": _list_users,
    "show": _show_user,
    "create": _create_user,
    "disable": _disable_user,
    "enable": _enable_user,
    "delete": _delete_user,
}
