"""`holdfast policy`: manages policies, and attaches them to users and groups."""

from __future__ import annotations

import json
import shlex
from pathlib import Path
from typing import Annotated, NamedTuple

import typer

from iam.actions import policy_text_warnings
from iam.foreign_policies import as_list
from node.base.config import text_files
from node.base.errors import ConfigError
from node.base.limits import ADMIN_PAGE
from node.cli import responses
from node.cli.admin_requests import (
    AdminApi,
    AsJson,
    Command,
    get_response_list,
    print_json,
    print_rows,
    quote_path_segment,
)
from node.cli.client import RequestFailed, decode_response
from node.cli.terminal_output import print_line

User = Annotated[str, typer.Argument(help="Name of the user.", show_default=False)]
Group = Annotated[str, typer.Option(help="Name of a group, in place of the user.")]
LdapUser = Annotated[str, typer.Option(help="Login name or DN of an LDAP user.")]
LdapGroup = Annotated[str, typer.Option(help="DN of an LDAP group.")]
Policy = Annotated[str, typer.Argument(help="Name of the policy.")]
Document = Annotated[Path, typer.Argument(help="A JSON file, or - for standard input.")]

BUILT_IN = {
    "readonly": "listing and downloading in ALL buckets",
    "readwrite": "everything in ALL buckets, including deleting them and making them public",
    "writeonly": "uploading to ALL buckets, but no listing or downloading",
    "admin": "everything: all buckets, users, drives and nodes",
    "diagnostics": "viewing status, settings and logs, but no objects",
    "AdministratorAccess": "the same as admin",
    "AmazonS3FullAccess": "the same as readwrite",
    "AmazonS3ReadOnlyAccess": "the same as readonly",
    "IAMFullAccess": "managing users, keys and policies, and so granting any permission",
    "IAMReadOnlyAccess": "viewing users, keys and policies",
}
_ONE_BUCKET = "For access to one bucket only, use `holdfast key create --bucket BUCKET`."
_ITEMS_SHOWN = 3


class _Holder(NamedTuple):
    user: str
    group: str
    ldap_user: str
    ldap_group: str


def _list_policies(
    api: AdminApi, as_json: AsJson = False, ldap_user: LdapUser = "", ldap_group: LdapGroup = ""
) -> None:
    """List policies, and what each allows.

    With --ldap-user or --ldap-group, list the policies that apply to that entry.
    """
    if ldap_user or ldap_group:
        _list_ldap_policies(api, ldap_user, ldap_group, as_json)
        return
    if as_json:
        print_json({"policies": api.fetch_all_pages("policies")})
        return
    order = {name: position for position, name in enumerate(BUILT_IN)}
    policies = api.fetch_all(responses.Policy, "policies")
    policies.sort(key=lambda each: order.get(each.name, len(order)))
    rows = [(each.name, each.built_in, _summarize(each)) for each in policies]
    print_rows(("name", "built in", "allows"), rows)
    print_line(_ONE_BUCKET, err=True)


def _list_ldap_policies(api: AdminApi, user: str, group: str, as_json: bool) -> None:
    if user and group:
        raise ConfigError("use either --ldap-user or --ldap-group")
    query = (("kind", "user" if user else "group"), ("name", user or group))
    response = api.request("GET", "/ldap/policies", query=query)
    if as_json:
        print_json(response)
        return
    found = decode_response(responses.LdapPolicies, response)
    print_rows(
        ("kind", "DN", "policies"),
        [(each.kind, each.dn, each.policies) for each in found.mappings],
        if_empty=f"No policy applies to {found.dn}.",
    )


def _show_policy(api: AdminApi, name: Policy) -> None:
    """Print a policy as JSON, in the form that `policy create` reads."""
    found = fetch_by_name(api, "policies", name)
    if found is None:
        raise RequestFailed(
            f"the policy {name} does not exist. `holdfast policy list` shows the policies"
        )
    policy = decode_response(responses.Policy, found)
    if policy.document is None:
        raise RequestFailed(
            "access denied: this access key does not have the permission iam:GetPolicyVersion"
        )
    print_json(policy.document)


def _create_policy(
    api: AdminApi,
    name: Policy,
    document: Document,
    replace: Annotated[
        bool,
        typer.Option(
            "--replace", help="Overwrite a policy of this name, for all users that have it."
        ),
    ] = False,
) -> None:
    """Create a policy from a JSON file."""
    try:
        piped = str(document) == "-"
        content = json.loads(text_files.read_stdin() if piped else text_files.read(document))
    except OSError as error:
        raise ConfigError(f"cannot read {document}: {error.strerror or error}") from error
    except ValueError as error:
        raise ConfigError(f"{document} is not valid JSON: {error}") from error
    query = () if replace else (("replace", "false"),)
    try:
        api.request("POST", "/policies", {"name": name, "document": content}, query=query)
    except RequestFailed as error:
        if error.code != "PolicyExists" or replace:
            raise
        remedy = "Choose another name" if name in BUILT_IN else "To overwrite it, add --replace"
        raise RequestFailed(f"the policy {name} already exists. {remedy} ({error.code})") from error
    if replace:
        print_line(f"Saved the policy {name}.")
    else:
        print_line(f"Created the policy {name}.")
        print_line(f"To give it to a user, run `holdfast policy attach {shlex.quote(name)} USER`.")
    for warning in policy_text_warnings(json.dumps(content)):
        print_line(f"warning: {warning}", err=True)


def _put_policy(api: AdminApi, name: Policy, document: Document) -> None:
    """Create or replace a policy from a JSON file."""
    _create_policy(api, name, document, replace=True)


def _delete_policy(api: AdminApi, name: Policy) -> None:
    """Delete a policy that is not attached to anyone."""
    api.request("DELETE", f"/policies/{quote_path_segment(name)}")
    print_line(f"Deleted the policy {name}.")


def _attach_policy(
    api: AdminApi,
    policy: Policy,
    user: User = "",
    group: Group = "",
    ldap_user: LdapUser = "",
    ldap_group: LdapGroup = "",
) -> None:
    """Give a user or a group the permissions of a policy."""
    holder = _send_attachment(api, "PUT", policy, _Holder(user, group, ldap_user, ldap_group))
    print_line(f"Attached the policy {policy} to {holder}.")
    if "ALL buckets" in BUILT_IN.get(policy, ""):
        print_line(f"Note: {policy} applies to all buckets. {_ONE_BUCKET}", err=True)


def _detach_policy(
    api: AdminApi,
    policy: Policy,
    user: User = "",
    group: Group = "",
    ldap_user: LdapUser = "",
    ldap_group: LdapGroup = "",
) -> None:
    """Take a policy away from a user or a group."""
    holder = _send_attachment(api, "DELETE", policy, _Holder(user, group, ldap_user, ldap_group))
    print_line(f"Detached the policy {policy} from {holder}.")


def _send_attachment(api: AdminApi, method: str, policy: str, holder: _Holder) -> str:
    """Returns a description of the holder."""
    if sum(map(bool, holder)) != 1:
        raise ConfigError(
            "name either a user, or a group with --group, or use one of --ldap-user and --ldap-group"
        )
    kind = "user" if holder.user or holder.ldap_user else "group"
    path = f"policies/{quote_path_segment(policy)}"
    if name := holder.user or holder.group:
        api.request(method, f"/{kind}s/{quote_path_segment(name)}/{path}")
        return f"the {kind} {name}"
    query = (("kind", kind), ("name", holder.ldap_user or holder.ldap_group))
    entry = api.fetch(responses.LdapEntry, method, f"/ldap/{path}", query=query)
    return f"the LDAP {kind} {entry.dn}"


def fetch_by_name(api: AdminApi, collection: str, name: str) -> dict[str, object] | None:
    """Returns a user or policy as the node sent it. The listing is sorted, so it starts just before the name."""
    after = name[:-1]
    while True:
        response = api.request("GET", f"/{collection}", query=(("after", after),))
        page = get_response_list(response, collection)
        found = next((row for row in page if row.get("name") == name), None)
        if found is not None or len(page) < ADMIN_PAGE:
            return found
        after = str(page[-1].get("name"))
        if after > name:
            return None


def _summarize(policy: responses.Policy) -> str | None:
    if policy.built_in and policy.name in BUILT_IN:
        return BUILT_IN[policy.name]
    if not isinstance(policy.document, dict):
        return None
    statements = as_list(policy.document.get("Statement"))
    allows = [
        each for each in statements if isinstance(each, dict) and each.get("Effect") == "Allow"
    ]
    if not allows:
        return "nothing: it only denies"
    if any("NotAction" in each or "NotResource" in each for each in allows):
        return f"see `holdfast policy show {shlex.quote(policy.name)}`"
    actions, resources = (
        _abbreviate([str(item) for each in allows for item in as_list(each.get(element, "*"))])
        for element in ("Action", "Resource")
    )
    has_limits = len(allows) < len(statements) or any("Condition" in each for each in allows)
    return f"{actions} on {resources}" + (", with conditions" if has_limits else "")


def _abbreviate(items: list[str]) -> str:
    names = list(dict.fromkeys(each.removeprefix("arn:aws:s3:::") for each in items))
    more = len(names) - _ITEMS_SHOWN
    return ", ".join(names[:_ITEMS_SHOWN]) + (f" and {more} more" if more > 0 else "")


COMMANDS: dict[str, Command] = {
    "list": _list_policies,
    "show": _show_policy,
    "attach": _attach_policy,
    "detach": _detach_policy,
    "create": _create_policy,
    "delete": _delete_policy,
    "put": _put_policy,
}
