"""Console pages for users, groups, roles, policies and accounts."""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Any

from fastapi import Request
from fastapi.responses import RedirectResponse, Response

from iam import bucket_keys
from iam.errors import NoSuchGroup, NoSuchPolicy, NoSuchRole, NoSuchUser
from iam.ldap_mappings import MAPPING_NAME
from iam.model import Holder, canonical_id
from iam.rows import ATTACHED
from iam.session import LDAP
from iam.tables import Table
from node.api.admin.access_control import Requester
from node.api.admin.key_buckets import find_deleted_buckets
from node.api.admin.routes.groups import describe_group, describe_role
from node.api.admin.routes.identities import (
    describe_access_keys,
    describe_page,
    describe_policy,
    describe_user,
)
from node.api.admin.services import get_request_deadline
from node.api.console.offered_actions import is_standby
from node.api.console.pages.identity_controls import Choices, IdentityControls
from node.api.console.pages.openid import add_openid_pages
from node.api.console.pages.rendering import (
    MenuEntry,
    PageRenderer,
    PageRouter,
    is_user,
)
from node.api.iam.local_client import AuthorizedDirectory
from node.base import limits
from node.base.errors import CodedError

NAVIGATION = (
    MenuEntry(
        group="Identity", title="My access keys", path="/keys", icon="key", action="iam:ListAccessKeys",
        on_own_user=True,
    ),
    MenuEntry(group="Identity", title="Users", path="/users", icon="users", action="iam:ListUsers"),
    MenuEntry(group="Identity", title="Groups", path="/groups", icon="group", action="iam:ListGroups"),
    MenuEntry(group="Identity", title="Roles", path="/roles", icon="role", action="iam:ListRoles"),
    MenuEntry(group="Identity", title="Policies", path="/policies", icon="shield", action="iam:ListPolicies"),
    MenuEntry(group="Identity", title="Accounts", path="/accounts", icon="key", action="organizations:ListAccounts"),
)  # fmt: skip
_OWN_KEY_ACTIONS = [
    "iam:ListAccessKeys", "iam:CreateAccessKey", "iam:UpdateAccessKey", "iam:DeleteAccessKey",
    "iam:GetAccessKeyLastUsed",
]  # fmt: skip


def _build_policy_templates(account: str) -> dict[str, object]:
    """Returns the documents that a new policy can start from, by title."""
    bucket = ["arn:aws:s3:::BUCKET", "arn:aws:s3:::BUCKET/*"]
    reads = ["s3:ListBucket", "s3:GetBucketLocation", "s3:GetObject"]
    writes = [
        "s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload", "s3:ListMultipartUploadParts",
    ]  # fmt: skip
    # The second form covers a user with a path.
    own_user = [f"arn:aws:iam::{account}:user/{path}${{aws:username}}" for path in ("", "*/")]
    return {
        title: {
            "Version": "2012-10-17",
            "Statement": [{"Effect": "Allow", "Action": actions, "Resource": resources}],
        }
        for title, actions, resources in (
            ("Read one bucket", reads, bucket),
            ("Read and write one bucket", reads + writes, bucket),
            ("Manage own access keys", _OWN_KEY_ACTIONS, own_user),
        )
    }


def _list_policy_choices(allowed: AuthorizedDirectory, controls: IdentityControls) -> Choices:
    return controls.list_choices("ListPolicies", allowed.directory.policy_index)


def _serialize_new_user_choices(allowed: AuthorizedDirectory, controls: IdentityControls) -> str:
    """Returns what the Create user dialog offers as JSON, or "" if no user may be created."""
    users = controls.list_creatable_names("User")
    if not users:
        return ""

    def describe(listing: str, names: Iterable[str], action: str, field: str) -> dict[str, object]:
        listed = controls.list_choices(listing, names)
        if not controls.may_view(listing):  # names can only be typed
            return {"names": [], "complete": False}
        found = [controls.narrow_choices(listed, action, field, UserName=user) for user in users]
        offered = {name for each in found for name in each.names}
        return {
            "names": [name for name in listed.names if name in offered],
            "complete": not any(each.has_more for each in found),
        }

    directory = allowed.directory
    policies = describe("ListPolicies", directory.policy_index, "AttachUserPolicy", "PolicyName")
    groups = describe("ListGroups", directory.group_index, "AddUserToGroup", "GroupName")
    key = any(map(controls.may_create_key, users))
    return json.dumps({"policies": policies, "groups": groups, "key": key})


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

    async def authorize(
        request: Request, action: str, **given: str
    ) -> tuple[Requester, AuthorizedDirectory, IdentityControls]:
        requester = await access.authenticate(request)
        allowed = await access.authorize_iam_action(request, action, **given)
        own_policies = services.authorizer.list_own_policies(requester.caller)
        read_only = is_standby(services)
        controls = IdentityControls(allowed, requester.caller, own_policies, read_only=read_only)
        return requester, allowed, controls

    @router.page_route("/keys")
    async def own_keys(request: Request) -> Response:
        caller = (await access.authenticate(request)).caller
        if not is_user(caller):
            raise CodedError(
                "NoSuchPage", "Only users have this page. To get an access key, create a user."
            )
        name, deadline = caller.name, get_request_deadline(request)
        requester, allowed, controls = await authorize(request, "iam:ListAccessKeys", UserName=name)
        keys = (await describe_access_keys(allowed, services, name, deadline=deadline)).keys
        max_age_s = services.settings.openid_max_age_s
        shown_s = max_age_s if math.isfinite(max_age_s) else 0
        sign_in = caller.principal.sign_in
        is_ldap = sign_in is not None and sign_in.provider == LDAP
        return pages.render(
            request,
            "keys.html",
            requester,
            controls=controls,
            keys=keys,
            max_age_s=shown_s,
            is_ldap=is_ldap,
        )

    # ---- users ----
    @router.page_route("/users")
    async def users(request: Request, start: str = "") -> Response:
        requester, allowed, controls = await authorize(request, "iam:ListUsers")
        page = await _read_page(
            "users", allowed, describe_user, allowed.directory.user_index, start
        )
        choices = _serialize_new_user_choices(allowed, controls)
        return pages.render(
            request, "users.html", requester, controls=controls, choices=choices, **page
        )

    @router.page_route("/users/{name}")
    async def user(request: Request, name: str) -> Response:
        requester, allowed, controls = await authorize(request, "iam:GetUser", UserName=name)
        directory = allowed.directory
        if name not in directory.user_index:
            raise NoSuchUser(name)
        keys = None
        if allowed.is_allowed("iam:ListAccessKeys", UserName=name):
            deadline = get_request_deadline(request)
            keys = (await describe_access_keys(allowed, services, name, deadline=deadline)).keys
        groups = controls.list_choices("ListGroups", directory.group_index)
        found = directory.user_index[name]
        inline, deleted = _read_inline_policies(allowed, "User", found), None
        if inline:
            deleted = await find_deleted_buckets(services, [found], get_request_deadline(request))
        return pages.render(
            request,
            "user.html",
            requester,
            controls=controls,
            user=describe_user(allowed, directory.user_index[name]),
            inline=inline,
            deleted_buckets=deleted[name] if deleted else (),
            keys=keys,
            is_bucket_key=bucket_keys.is_disposable(directory, directory.user_index[name]),
            policies=_list_policy_choices(allowed, controls),
            groups=groups,
        )

    # ---- groups ----
    @router.page_route("/groups")
    async def groups(request: Request, start: str = "") -> Response:
        requester, allowed, controls = await authorize(request, "iam:ListGroups")
        table = allowed.directory.group_index
        page = await _read_page("groups", allowed, describe_group, table, start)
        return pages.render(request, "groups.html", requester, controls=controls, **page)

    @router.page_route("/groups/{name}")
    async def group(request: Request, name: str) -> Response:
        requester, allowed, controls = await authorize(request, "iam:GetGroup", GroupName=name)
        found = allowed.directory.group_index.get(name)
        if found is None and MAPPING_NAME.fullmatch(name):  # it went with its last policy
            return RedirectResponse("/groups", status_code=303)
        if found is None:
            raise NoSuchGroup(name)
        users = controls.list_choices("ListUsers", allowed.directory.user_index)
        return pages.render(
            request,
            "group.html",
            requester,
            controls=controls,
            group=describe_group(allowed, found),
            inline=_read_inline_policies(allowed, "Group", found),
            users=users,
            policies=_list_policy_choices(allowed, controls),
        )

    # ---- roles ----
    @router.page_route("/roles")
    async def roles(request: Request, start: str = "") -> Response:
        requester, allowed, controls = await authorize(request, "iam:ListRoles")
        page = await _read_page(
            "roles", allowed, describe_role, allowed.directory.role_index, start
        )
        trusts = _build_trust_policy_templates(allowed)
        return pages.render(
            request, "roles.html", requester, controls=controls, trusts=trusts, **page
        )

    @router.page_route("/roles/{name}")
    async def role(request: Request, name: str) -> Response:
        requester, allowed, controls = await authorize(request, "iam:GetRole", RoleName=name)
        found = allowed.directory.role_index.get(name)
        if found is None:
            raise NoSuchRole(name)
        return pages.render(
            request,
            "role.html",
            requester,
            controls=controls,
            role=describe_role(allowed, found),
            inline=_read_inline_policies(allowed, "Role", found),
            policies=_list_policy_choices(allowed, controls),
        )

    # ---- policies ----
    def describe_editor(allowed: AuthorizedDirectory, controls: IdentityControls) -> dict[str, Any]:
        users = controls.list_choices("ListUsers", allowed.directory.user_index).names
        return {
            "controls": controls,
            "templates": _build_policy_templates(allowed.directory.account),
            "users": [name for name in users if controls.may_simulate("user", name)],
        }

    @router.page_route("/policies")
    async def policies(request: Request, start: str = "") -> Response:
        requester, allowed, controls = await authorize(request, "iam:ListPolicies")
        directory = allowed.directory
        page = await _read_page("policies", allowed, describe_policy, directory.policy_index, start)
        holders = {each.name: directory.count(ATTACHED, each.name) for each in page["policies"]}
        editor = describe_editor(allowed, controls)
        return pages.render(request, "policies.html", requester, holders=holders, **page, **editor)

    @router.page_route("/policies/edit")
    async def edit(request: Request, name: str = "") -> Response:
        """Renders the editor for the policy `name`, or for a new policy."""
        requester, allowed, controls = await authorize(request, "iam:ListPolicies")
        policy = allowed.directory.policy_index.get(name)
        if name and policy is None:
            raise NoSuchPolicy(name)
        shown = None if policy is None else describe_policy(allowed, policy)
        editor = describe_editor(allowed, controls)
        return pages.render(request, "policy.html", requester, policy=shown, **editor)

    # ---- accounts ----
    @router.page_route("/accounts")
    async def accounts(request: Request, start: str = "") -> Response:
        requester = await access.make_permission_dependency("organizations:ListAccounts")(request)
        directory = await services.identity.get_directory(deadline=get_request_deadline(request))
        later = directory.account_records.iter_after(_find_page_start(start))
        page = _split_page("accounts", list(islice(later, limits.CONSOLE_IDENTITY_PAGE + 1)), start)
        page["accounts"] = [(each, canonical_id(each.name)) for each in page["accounts"]]

        def may(action: str) -> bool:
            return access.is_allowed(request, requester, f"organizations:{action}")

        return pages.render(request, "accounts.html", requester, may=may, **page)
