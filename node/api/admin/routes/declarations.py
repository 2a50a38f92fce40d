"""Admin API routes behind `holdfast config export` and `apply`, for the identities of the caller's account."""

from __future__ import annotations

from typing import Any, Literal

import msgspec
from fastapi import APIRouter, Request

from iam.errors import AccessKeyExists
from iam.model import Directory
from iam.tables import Table
from node.api.admin.access_control import AccessControl
from node.api.admin.declared_grants import bind_declared_grants, export_inline_policies
from node.api.admin.models.base import ApiModel
from node.api.admin.services import RouteServices, get_request_deadline
from node.api.iam.local_client import AuthorizedDirectory
from node.base import limits
from node.base.errors import CodedError
from node.services.identity.declarations import (
    KINDS,
    MAX_APPLY_BYTES,
    MAX_APPLY_STEPS,
    Declaration,
    Declarations,
    declare_entity,
)
from node.services.identity.declared_changes import list_steps
from node.services.identity.steps import iter_in_steps

_NAME_PARAMETERS = {"policies": "PolicyName", "groups": "GroupName", "users": "UserName"}
# The actions that read a field. The other fields come with the listing.
_READ_ACTIONS = {
    "policies": (("document", "iam:GetPolicyVersion"),),
    "groups": (
        ("policies", "iam:ListAttachedGroupPolicies"),
        ("inline_policies", "iam:ListGroupPolicies"),
        ("inline_policies", "iam:GetGroupPolicy"),
    ),
    "users": (
        ("policies", "iam:ListAttachedUserPolicies"),
        ("inline_policies", "iam:ListUserPolicies"),
        ("inline_policies", "iam:GetUserPolicy"),
        ("boundary", "iam:GetUser"),
        ("groups", "iam:ListGroupsForUser"),
        ("tags", "iam:ListUserTags"),
        ("keys", "iam:ListAccessKeys"),
    ),
}


class DeclarationPage(ApiModel):
    """Entities by name, without the fields that the caller may not read. `version` changes with the identities."""

    account: str
    version: int
    entities: dict[str, dict[str, Any]]
    next_after: str
    store: str = ""  # the cluster's id


class AppliedDeclarations(ApiModel):
    done: tuple[str, ...]


def add_declaration_routes(
    router: APIRouter, services: RouteServices, access: AccessControl
) -> None:
    @router.get("/identities/declarations")
    async def list_declarations(
        request: Request,
        kind: Literal["policies", "groups", "users"] = "users",
        after: str = "",
        secrets: bool = False,
    ) -> DeclarationPage:
        """Lists entities with all of their restrictions. `secrets` needs iam:CreateAccessKey on each user."""
        allowed = await access.authorize_iam_action(request, f"iam:List{kind.capitalize()}")
        page = await _read_page(allowed, kind, after, secrets and kind == "users")
        if kind == "users":
            shown = (
                name for name, fields in page.entities.items() if fields.get("inline_policies")
            )
            users = [allowed.directory.user_index[name] async for name in iter_in_steps(shown)]
            portable = await export_inline_policies(services, users, get_request_deadline(request))
            for name, policies in portable.items():
                page.entities[name]["inline_policies"] = policies
        return page

    @router.post("/identities/apply")
    async def apply_declarations(request: Request) -> AppliedDeclarations:
        """Creates or updates the policies, groups and users in the body atomically. Each step needs its IAM action."""
        allowed = await access.authorize_iam_action(request, "iam:ListUsers")
        wanted = _parse_declarations(await request.body())
        for user in wanted.users.values():
            if any(key.id == allowed.root_key for key in user.keys or ()):
                raise AccessKeyExists(allowed.root_key)
        await bind_declared_grants(
            services, wanted, allowed.directory, get_request_deadline(request)
        )
        done: list[str] = []

        def modify(directory: Directory) -> Directory:
            directory, done[:] = _apply_steps(allowed, directory, wanted)
            return directory

        await allowed.update(modify)
        async for description in iter_in_steps(done):  # the request's path does not show them
            services.log.info("identity changed", change=description)
        return AppliedDeclarations(done=tuple(done))


async def _read_page(
    allowed: AuthorizedDirectory, kind: str, after: str, with_secrets: bool
) -> DeclarationPage:
    directory = allowed.directory
    tables: dict[str, Table[Any]] = {
        "policies": directory.policy_index,
        "groups": directory.groups_without_members,
        "users": directory.user_index,
    }
    entities, size, next_after = {}, 0, ""
    async for entity in iter_in_steps(tables[kind].iter_after(after)):
        target = {_NAME_PARAMETERS[kind]: entity.name}
        if with_secrets:
            allowed.require_secrets_allowed(entity.name)
        declared = declare_entity(directory, kind, entity.name, with_secrets=with_secrets)
        entities[entity.name] = fields = msgspec.to_builtins(declared)
        for field, action in _READ_ACTIONS[kind]:
            if not allowed.is_allowed(action, **target):
                fields.pop(field, None)
        size += len(msgspec.json.encode(declared))
        if len(entities) >= limits.ADMIN_PAGE or size >= MAX_APPLY_BYTES:
            next_after = entity.name
            break
    return DeclarationPage(
        account=directory.account,
        version=directory.version,
        entities=entities,
        next_after=next_after,
        store=allowed.store_id,
    )


def _parse_declarations(body: bytes) -> Declarations:
    try:
        wanted = msgspec.json.decode(body, type=Declarations)
    except (ValueError, msgspec.DecodeError, RecursionError) as error:
        raise CodedError("InvalidRequest", f"The declarations are not valid: {error}") from None
    _check_step_count(sum(len(getattr(wanted, kind)) for kind in KINDS))
    return wanted


def _check_step_count(count: int) -> None:
    if count > MAX_APPLY_STEPS:
        raise CodedError("LimitExceeded", f"One request can apply {MAX_APPLY_STEPS:,} steps.")


def _apply_steps(
    allowed: AuthorizedDirectory, directory: Directory, wanted: Declarations
) -> tuple[Directory, list[str]]:
    done = []
    for kind in KINDS:
        for name, new in getattr(wanted, kind).items():
            old = declare_entity(directory, kind, name)
            if old is not None:
                _require_readable(allowed, kind, name, new)
            for step in list_steps(name, old, new, allowed.now_s):
                done.append(step.description)
                _check_step_count(len(done))
                for action in step.actions:
                    allowed.require_allowed_in(directory, f"iam:{action}", step.parameters)
                directory = step.apply(directory)
    return directory, done


def _require_readable(allowed: AuthorizedDirectory, kind: str, name: str, new: Declaration) -> None:
    """A declaration that needs no step would otherwise confirm a guess of what the caller may not read."""
    for field, action in _READ_ACTIONS[kind]:
        if getattr(new, field) is not None:
            allowed.require_allowed(action, **{_NAME_PARAMETERS[kind]: name})
