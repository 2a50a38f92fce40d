"""The pages of identities: users, groups, roles, policies and accounts."""

from __future__ import annotations

import json
from typing import Any

from fastapi import Request
from fastapi.responses import Response

from iam.errors import NoSuchGroup, NoSuchPolicy, NoSuchRole, NoSuchUser
from iam.model import Holder, canonical_id
from node.admin_api.ports import Allowed
from node.admin_api.routes.groups import group_of, role_of
from node.admin_api.routes.identities import keys_of, policies_of, policy_of, user_of, users_of
from node.admin_api.services import deadline_of
from node.console.pages.frame import Link, PageRouter, Pages
from node.console.pages.openid import add_openid_pages

NAVIGATION = (
    Link(group="Identity", title="Users", path="/users", icon="users", action="iam:ListUsers"),
    Link(group="Identity", title="Groups", path="/groups", icon="group", action="iam:ListGroups"),
    Link(group="Identity", title="Roles", path="/roles", icon="role", action="iam:ListRoles"),
    Link(group="Identity", title="Policies", path="/policies", icon="shield", action="iam:ListPolicies"),
    Link(group="Identity", title="Accounts", path="/accounts", icon="key", action="organizations:ListAccounts"),
)  # fmt: skip
_TEMPLATE = {
    "Version": "2012-10-17",
    "Statement": [{"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": ["*"]}],
}


def add_pages(router: PageRouter, pages: Pages) -> None:
    _add_users(router, pages)
    _add_groups(router, pages)
    _add_roles(router, pages)
    _add_policies(router, pages)
    _add_accounts(router, pages)
    add_openid_pages(router, pages)


def _policy_names(allowed: Allowed) -> list[str]:
    """That may be attached, for who may know them."""
    return sorted(allowed.directory.policy_index) if allowed.may("iam:ListPolicies") else []


def _inline_documents(allowed: Allowed, kind: str, holder: Holder) -> dict[str, object]:
    """Returns the inline policies of a "User", "Group" or "Role" that the visitor may read, by name."""
    if not allowed.may(f"iam:Get{kind}Policy", **{f"{kind}Name": holder.name}):
        return {}
    return {policy.name: json.loads(policy.document) for policy in holder.inline}


# ---- users and groups -------------------------------------------------------------------------------
def _add_users(router: PageRouter, pages: Pages) -> None:
    access, services = pages.access, pages.services

    @router.page("/users")
    async def users(request: Request) -> Response:
        visitor = await access.visitor(request)
        allowed = await access.identities(request, "iam:ListUsers")
        return pages.render(request, "users.html", visitor, users=users_of(allowed))

    @router.page("/users/{name}")
    async def user(request: Request, name: str) -> Response:
        visitor = await access.visitor(request)
        allowed = await access.identities(request, "iam:GetUser", UserName=name)
        directory = allowed.directory
        if name not in directory.user_index:
            raise NoSuchUser(name)
        keys: Any = None
        if allowed.may("iam:ListAccessKeys", UserName=name):
            keys = (await keys_of(allowed, services, name, deadline=deadline_of(request))).keys
        groups = sorted(directory.group_index) if allowed.may("iam:ListGroups") else []
        return pages.render(
            request,
            "user.html",
            visitor,
            user=user_of(allowed, directory.user_index[name]),
            inline=_inline_documents(allowed, "User", directory.user_index[name]),
            keys=keys,
            policies=_policy_names(allowed),
            groups=groups,
        )


def _add_groups(router: PageRouter, pages: Pages) -> None:
    access = pages.access

    @router.page("/groups")
    async def groups(request: Request) -> Response:
        visitor = await access.visitor(request)
        allowed = await access.identities(request, "iam:ListGroups")
        found = sorted(allowed.directory.groups, key=lambda each: each.name)
        return pages.render(
            request, "groups.html", visitor, groups=[group_of(allowed, each) for each in found]
        )

    @router.page("/groups/{name}")
    async def group(request: Request, name: str) -> Response:
        visitor = await access.visitor(request)
        allowed = await access.identities(request, "iam:GetGroup", GroupName=name)
        found = allowed.directory.group_index.get(name)
        if found is None:
            raise NoSuchGroup(name)
        users = sorted(allowed.directory.user_index) if allowed.may("iam:ListUsers") else []
        return pages.render(
            request,
            "group.html",
            visitor,
            group=group_of(allowed, found),
            inline=_inline_documents(allowed, "Group", found),
            users=users,
            policies=_policy_names(allowed),
        )


# ---- roles ------------------------------------------------------------------------------------------
def _add_roles(router: PageRouter, pages: Pages) -> None:
    access = pages.access

    @router.page("/roles")
    async def roles(request: Request) -> Response:
        visitor = await access.visitor(request)
        allowed = await access.identities(request, "iam:ListRoles")
        found = sorted(allowed.directory.roles, key=lambda each: each.name)
        return pages.render(
            request,
            "roles.html",
            visitor,
            roles=[role_of(allowed, each) for each in found],
            trusts=_trusts(allowed),
        )

    @router.page("/roles/{name}")
    async def role(request: Request, name: str) -> Response:
        visitor = await access.visitor(request)
        allowed = await access.identities(request, "iam:GetRole", RoleName=name)
        found = allowed.directory.role_index.get(name)
        if found is None:
            raise NoSuchRole(name)
        return pages.render(
            request,
            "role.html",
            visitor,
            role=role_of(allowed, found),
            inline=_inline_documents(allowed, "Role", found),
            policies=_policy_names(allowed),
        )


def _trusts(allowed: Allowed) -> list[tuple[str, str]]:
    """Trust policies to begin with: for this account, and for each identity provider that it has."""
    account = allowed.directory.account

    def written(principal: dict[str, str], action: str, **more: Any) -> str:
        statement = {"Effect": "Allow", "Principal": principal, "Action": action, **more}
        return json.dumps({"Version": "2012-10-17", "Statement": [statement]}, indent=2)

    found = [
        ("Users of this account whose policies allow it",
         written({"AWS": f"arn:aws:iam::{account}:root"}, "sts:AssumeRole")),
    ]  # fmt: skip
    if allowed.may("iam:ListOpenIDConnectProviders"):
        for each in allowed.directory.providers:
            arn = f"arn:aws:iam::{account}:oidc-provider/{each.name}"
            meant = {"StringEquals": {f"{each.name}:aud": list(each.clients)}}
            trust = written({"Federated": arn}, "sts:AssumeRoleWithWebIdentity", Condition=meant)
            found.append((f"Whoever logs in with {each.name}", trust))
    return found


# ---- policies ---------------------------------------------------------------------------------------
def _add_policies(router: PageRouter, pages: Pages) -> None:
    access = pages.access

    @router.page("/policies")
    async def policies(request: Request) -> Response:
        visitor = await access.visitor(request)
        allowed = await access.identities(request, "iam:ListPolicies")
        directory = allowed.directory
        holders = {
            name: sum(name in holder.policies for holder in directory.holders)
            for name in directory.policy_index
        }
        return pages.render(
            request, "policies.html", visitor, policies=policies_of(allowed), holders=holders
        )

    @router.page("/policies/edit")
    async def edit(request: Request, name: str = "") -> Response:
        """Of the policy `name`, or of a new one."""
        visitor = await access.visitor(request)
        allowed = await access.identities(request, "iam:ListPolicies")
        policy = allowed.directory.policy_index.get(name)
        if name and policy is None:
            raise NoSuchPolicy(name)
        return pages.render(
            request,
            "policy.html",
            visitor,
            policy=None if policy is None else policy_of(allowed, policy),
            begun=_TEMPLATE,
            users=sorted(allowed.directory.user_index) if allowed.may("iam:ListUsers") else [],
        )


# ---- accounts ---------------------------------------------------------------------------------------
def _add_accounts(router: PageRouter, pages: Pages) -> None:
    access, services = pages.access, pages.services

    @router.page("/accounts")
    async def accounts(request: Request) -> Response:
        visitor = await access.admin("organizations:ListAccounts")(request)
        directory = await services.identity.directory(deadline=deadline_of(request))
        found = [
            (each, canonical_id(each.name))
            for each in sorted(directory.accounts, key=lambda each: each.name)
        ]
        return pages.render(request, "accounts.html", visitor, accounts=found)
