"""Console pages for users, groups, roles, policies and accounts."""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Any, NamedTuple

from fastapi import Request
from fastapi.responses import Response

from iam.errors import NoSuchGroup, NoSuchPolicy, NoSuchRole, NoSuchUser
from iam.model import Holder, canonical_id
from iam.rows import ATTACHED
from iam.tables import Table
from node.api.admin.routes.groups import describe_group, describe_role
from node.api.admin.routes.identities import (
    describe_access_keys,
    describe_page,
    describe_policy,
    describe_user,
)
from node.api.admin.services import get_request_deadline
from node.api.console.pages.openid import add_openid_pages
from node.api.console.pages.rendering import MenuEntry, PageRenderer, PageRouter
from node.api.iam.local_client import AuthorizedDirectory
from node.base import limits

NAVIGATION = (
    MenuEntry(group="Identity", title="Access keys", path="/keys", icon="key", needs_sign_in=True),
    MenuEntry(group="Identity", title="Users", path="/users", icon="users", action="iam:ListUsers"),
    MenuEntry(group="Identity", title="Groups", path="/groups", icon="group", action="iam:ListGroups"),
    MenuEntry(group="Identity", title="Roles", path="/roles", icon="role", action="iam:ListRoles"),
    MenuEntry(group="Identity", title="Policies", path="/policies", icon="shield", action="iam:ListPolicies"),
    MenuEntry(group="Identity", title="Accounts", path="/accounts", icon="key", action="organizations:ListAccounts"),
)  # fmt: skip
_TEMPLATE = {
    "Version": "2012-10-17",
    "Statement": [{"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": ["*"]}],
}


class _Choices(NamedTuple):
    """The names that a form suggests. If there are more, the form also accepts any other name."""

    names: list[str]
    has_more: bool


def _list_choices(allowed: AuthorizedDirectory, action: str, names: Iterable[str]) -> _Choices:
    size = limits.CONSOLE_IDENTITY_PAGE
    found = list(islice(names, size + 1)) if allowed.is_allowed(action) else []
    return _Choices(found[:size], len(found) > size)


def _list_policy_names(allowed: AuthorizedDirectory) -> _Choices:
    return _list_choices(allowed, "iam:ListPolicies", allowed.directory.policy_index)


def _serialize_new_user_choices(allowed: AuthorizedDirectory) -> str:
    """Returns the policies and groups that the Create user form offers, as JSON."""

    def describe(action: str, names: Iterable[str]) -> dict[str, object]:
        found = _list_choices(allowed, action, names)
        return {"names": found.names, "complete": allowed.is_allowed(action) and not found.has_more}

    policies = describe("iam:ListPolicies", allowed.directory.policy_index)
    groups = describe("iam:ListGroups", allowed.directory.group_index)
    return json.dumps({"policies": policies, "groups": groups})


def _find_page_start(start: str) -> str:
    """Returns a text that sorts just before `start`, because the page begins with that name."""
    return start[:-1] + chr(ord(start[-1]) - 1) + "\x7f" if start and start[-1] > " " else start


def _split_page(name: str, found: Sequence[Any], start: str) -> dict[str, Any]:
    """Returns a page's template variables. `found` has one row more than the page if another follows."""
    size = limits.CONSOLE_IDENTITY_PAGE
    following = found[size].name if len(found) > size else ""
    return {name: found[:size], "page_start": start, "next_page": following}


async def _read_page(
    name: str,
    allowed: AuthorizedDirectory,
    describe: Callable[..., Any],
    table: Table[Any],
    start: str,
) -> dict[str, Any]:
    size = limits.CONSOLE_IDENTITY_PAGE + 1
    found = await describe_page(allowed, describe, table, _find_page_start(start), size)
    return _split_page(name, found, start)


def _read_inline_policies(
    allowed: AuthorizedDirectory, kind: str, holder: Holder
) -> dict[str, object]:
    """Returns the inline policies of a "User", "Group" or "Role" that the requester may read, by name."""
    if not allowed.is_allowed(f"iam:Get{kind}Policy", **{f"{kind}Name": holder.name}):
        return {}
    return {policy.name: json.loads(policy.document) for policy in holder.inline}


def _build_trust_policy_templates(allowed: AuthorizedDirectory) -> list[tuple[str, str]]:
    """Returns trust policy templates as (title, JSON): one for this account and one per identity provider."""
    account = allowed.directory.account

    def format_trust(principal: dict[str, str], action: str, **more: object) -> str:
        statement = {"Effect": "Allow", "Principal": principal, "Action": action, **more}
        return json.dumps({"Version": "2012-10-17", "Statement": [statement]}, indent=2)

    found = [
        ("This account", format_trust({"AWS": f"arn:aws:iam::{account}:root"}, "sts:AssumeRole"))
    ]
    if allowed.is_allowed("iam:ListOpenIDConnectProviders"):
        for each in allowed.directory.providers:
            arn = f"arn:aws:iam::{account}:oidc-provider/{each.name}"
            audience = {"StringEquals": {f"{each.name}:aud": list(each.clients)}}
            trust = format_trust(
                {"Federated": arn}, "sts:AssumeRoleWithWebIdentity", Condition=audience
            )
            found.append((f"Web identity: {each.name}", trust))
    return found


def add_pages(router: PageRouter, pages: PageRenderer) -> None:
    access, services = pages.access, pages.services
    add_openid_pages(router, pages)

    @router.page_route("/keys")
    async def own_keys(request: Request) -> Response:
        requester = await access.authenticate(request)
        name, deadline = requester.caller.name, get_request_deadline(request)
        allowed = await access.authorize_iam_action(request, "iam:ListAccessKeys", UserName=name)
        keys = (await describe_access_keys(allowed, services, name, deadline=deadline)).keys
        max_age_s = services.settings.openid_max_age_s
        shown_s = max_age_s if math.isfinite(max_age_s) else 0
        return pages.render(request, "keys.html", requester, keys=keys, max_age_s=shown_s)

    # ---- users ----
    @router.page_route("/users")
    async def users(request: Request, start: str = "") -> Response:
        requester = await access.authenticate(request)
        allowed = await access.authorize_iam_action(request, "iam:ListUsers")
        page = await _read_page(
            "users", allowed, describe_user, allowed.directory.user_index, start
        )
        choices = _serialize_new_user_choices(allowed)
        return pages.render(request, "users.html", requester, choices=choices, **page)

    @router.page_route("/users/{name}")
    async def user(request: Request, name: str) -> Response:
        requester = await access.authenticate(request)
        allowed = await access.authorize_iam_action(request, "iam:GetUser", UserName=name)
        directory = allowed.directory
        if name not in directory.user_index:
            raise NoSuchUser(name)
        keys = None
        if allowed.is_allowed("iam:ListAccessKeys", UserName=name):
            deadline = get_request_deadline(request)
            keys = (await describe_access_keys(allowed, services, name, deadline=deadline)).keys
        groups = _list_choices(allowed, "iam:ListGroups", directory.group_index)
        return pages.render(
            request,
            "user.html",
            requester,
            user=describe_user(allowed, directory.user_index[name]),
            inline=_read_inline_policies(allowed, "User", directory.user_index[name]),
            keys=keys,
            policies=_list_policy_names(allowed),
            groups=groups,
        )

    # ---- groups ----
    @router.page_route("/groups")
    async def groups(request: Request, start: str = "") -> Response:
        requester = await access.authenticate(request)
        allowed = await access.authorize_iam_action(request, "iam:ListGroups")
        table = allowed.directory.group_index
        page = await _read_page("groups", allowed, describe_group, table, start)
        return pages.render(request, "groups.html", requester, **page)

    @router.page_route("/groups/{name}")
    async def group(request: Request, name: str) -> Response:
        requester = await access.authenticate(request)
        allowed = await access.authorize_iam_action(request, "iam:GetGroup", GroupName=name)
        found = allowed.directory.group_index.get(name)
        if found is None:
            raise NoSuchGroup(name)
        users = _list_choices(allowed, "iam:ListUsers", allowed.directory.user_index)
        return pages.render(
            request,
            "group.html",
            requester,
            group=describe_group(allowed, found),
            inline=_read_inline_policies(allowed, "Group", found),
            users=users,
            policies=_list_policy_names(allowed),
        )

    # ---- roles ----
    @router.page_route("/roles")
    async def roles(request: Request, start: str = "") -> Response:
        requester = await access.authenticate(request)
        allowed = await access.authorize_iam_action(request, "iam:ListRoles")
        page = await _read_page(
            "roles", allowed, describe_role, allowed.directory.role_index, start
        )
        trusts = _build_trust_policy_templates(allowed)
        return pages.render(request, "roles.html", requester, trusts=trusts, **page)

    @router.page_route("/roles/{name}")
    async def role(request: Request, name: str) -> Response:
        requester = await access.authenticate(request)
        allowed = await access.authorize_iam_action(request, "iam:GetRole", RoleName=name)
        found = allowed.directory.role_index.get(name)
        if found is None:
            raise NoSuchRole(name)
        return pages.render(
            request,
            "role.html",
            requester,
            role=describe_role(allowed, found),
            inline=_read_inline_policies(allowed, "Role", found),
            policies=_list_policy_names(allowed),
        )

    # ---- policies ----
    @router.page_route("/policies")
    async def policies(request: Request, start: str = "") -> Response:
        requester = await access.authenticate(request)
        allowed = await access.authorize_iam_action(request, "iam:ListPolicies")
        directory = allowed.directory
        page = await _read_page("policies", allowed, describe_policy, directory.policy_index, start)
        holders = {each.name: directory.count(ATTACHED, each.name) for each in page["policies"]}
        return pages.render(request, "policies.html", requester, holders=holders, **page)

    @router.page_route("/policies/edit")
    async def edit(request: Request, name: str = "") -> Response:
        """Renders the editor for the policy `name`, or for a new policy."""
        requester = await access.authenticate(request)
        allowed = await access.authorize_iam_action(request, "iam:ListPolicies")
        policy = allowed.directory.policy_index.get(name)
        if name and policy is None:
            raise NoSuchPolicy(name)
        shown = None if policy is None else describe_policy(allowed, policy)
        users = _list_choices(allowed, "iam:ListUsers", allowed.directory.user_index)
        return pages.render(
            request, "policy.html", requester, policy=shown, template=_TEMPLATE, users=users
        )

    # ---- accounts ----
    @router.page_route("/accounts")
    async def accounts(request: Request, start: str = "") -> Response:
        requester = await access.make_permission_dependency("organizations:ListAccounts")(request)
        directory = await services.identity.get_directory(deadline=get_request_deadline(request))
        later = directory.account_records.iter_after(_find_page_start(start))
        page = _split_page("accounts", list(islice(later, limits.CONSOLE_IDENTITY_PAGE + 1)), start)
        page["accounts"] = [(each, canonical_id(each.name)) for each in page["accounts"]]
        return pages.render(request, "accounts.html", requester, **page)
