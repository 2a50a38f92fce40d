"""Admin API routes for the users, access keys and policies of the caller's account.

Each route is authorized as the matching IAM action. Handlers can reach the identities only through the resulting
`AuthorizedDirectory`.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from itertools import islice

import msgspec
from fastapi import APIRouter, Request

from iam import directory as directories
from iam import ldap_users
from iam import policies as policy_changes
from iam.errors import NoSuchAccessKey, PolicyExists
from iam.ldap_mappings import get_mapping_kind, remove_if_empty
from iam.model import AccessKey, Directory, Holder, KeyStatus, Policy, canonical_id
from iam.model import User as StoredUser
from iam.session import LDAP
from iam.tables import Table
from node.api.admin import models
from node.api.admin.access_control import AccessControl
from node.api.admin.routes.declarations import add_declaration_routes
from node.api.admin.routes.ldap import add_ldap_routes
from node.api.admin.services import RouteServices, get_request_deadline
from node.api.iam import ldap_mappings
from node.api.iam.key_expiry import get_shown_expiry
from node.api.iam.local_client import AuthorizedDirectory
from node.base import limits
from node.base.errors import CodedError
from node.services.identity import archive_import
from node.services.identity.steps import iter_in_steps


def add_identity_routes(router: APIRouter, services: RouteServices, access: AccessControl) -> None:
    _add_user_routes(router, services, access)
    add_policy_attachment_routes(router, access, "user")
    _add_access_key_routes(router, services, access)
    _add_policy_routes(router, access)
    _add_identity_import_routes(router, access)
    add_ldap_routes(router, services, access)
    add_declaration_routes(router, services, access)


# ---- conversion to JSON models ----------------------------------------------------------------------
def list_inline_policy_names(
    allowed: AuthorizedDirectory, kind: str, holder: Holder
) -> tuple[str, ...] | None:
    """Returns the names of the inline policies of a "User", "Group" or "Role", or None if listing them is denied."""
    if not allowed.is_allowed(f"iam:List{kind}Policies", **{f"{kind}Name": holder.name}):
        return None
    return tuple(policy.name for policy in holder.inline)


def describe_user(allowed: AuthorizedDirectory, user: StoredUser) -> models.User:
    """Returns the user's model, without the policies, groups and keys that the caller may not list."""
    sees_policies = allowed.is_allowed("iam:ListAttachedUserPolicies", UserName=user.name)
    sees_keys = allowed.is_allowed("iam:ListAccessKeys", UserName=user.name)
    sees_groups = allowed.is_allowed("iam:ListGroupsForUser", UserName=user.name)
    groups = allowed.directory.list_group_names(user.name)
    record = user.find_sign_in(LDAP)
    return models.User(
        name=user.name,
        enabled=user.enabled,
        policies=user.policies if sees_policies else None,
        inline_policies=list_inline_policy_names(allowed, "User", user),
        groups=groups if sees_groups else None,
        keys=tuple(key.id for key in user.access_keys) if sees_keys else None,
        created_s=user.created_s,
        canonical_id=canonical_id(allowed.directory.owner or user.stable_name),
        person=user.sign_ins[-1].name if user.sign_ins else "",
        ldap_dn="" if record is None else ldap_users.get_dn(record),
        ldap_revoked=record is not None and record.is_revoked,
    )


def describe_policy(allowed: AuthorizedDirectory, policy: Policy) -> models.Policy:
    """Returns the policy's model, with its document if the caller may read it."""
    reads = allowed.is_allowed("iam:GetPolicyVersion", PolicyName=policy.name)
    document = json.loads(policy.document) if reads else None
    return models.Policy(name=policy.name, document=document, built_in=policy.built_in)


def serialize_policy(document: object) -> str:
    return document if isinstance(document, str) else json.dumps(document)


async def describe_page[Entity, Model](
    allowed: AuthorizedDirectory,
    describe: Callable[[AuthorizedDirectory, Entity], Model],
    table: Table[Entity],
    after: str,
    size: int = 0,
) -> tuple[Model, ...]:
    """Returns the models of the next `size` entities, by default a page of the admin API."""
    page = islice(table.iter_after(after), size or limits.ADMIN_PAGE)
    return tuple([describe(allowed, entity) async for entity in iter_in_steps(page)])


# ---- users ------------------------------------------------------------------------------------------
def _add_user_routes(router: APIRouter, services: RouteServices, access: AccessControl) -> None:
    @router.get("/users")
    async def list_users(request: Request, after: str = "") -> models.Users:
        """Lists users by name. To get the next page, pass the last name as `after`."""
        allowed = await access.authorize_iam_action(request, "iam:ListUsers")
        users = await describe_page(allowed, describe_user, allowed.directory.user_index, after)
        return models.Users(users=users)

    @router.post("/users", status_code=201)
    async def create_user(request: Request, new: models.NewUser) -> models.CreatedUser:
        """Creates a user with their policies, groups and access key atomically. Each part requires its IAM action.

        The key's secret is returned only in this response.
        """
        allowed = await access.authorize_iam_action(request, "iam:CreateUser", UserName=new.name)
        for policy in new.policies:
            allowed.require_allowed("iam:AttachUserPolicy", UserName=new.name, PolicyName=policy)
        for group in new.groups:
            allowed.require_allowed("iam:AddUserToGroup", GroupName=group, UserName=new.name)
        key = None
        if new.key is not None:
            expiry = str(new.key.expires_s or 0)
            allowed.require_allowed("iam:CreateAccessKey", UserName=new.name, KeyExpiry=expiry)
            key = _build_access_key(allowed, new.key)

        def add(directory: Directory) -> Directory:
            directory = directories.add_user(directory, new.name, now_s=allowed.now_s)
            for policy in new.policies:
                directory = policy_changes.attach(directory, policy, user=new.name)
            for group in new.groups:
                directory = directories.add_member(directory, group, new.name)
            if key is not None:
                directory = directories.add_access_key(directory, new.name, key)
            return directory

        made = await allowed.update(add)
        if new.policies or new.groups or key:  # the request's path does not show these grants
            services.log.info(
                "user created",
                name=new.name,
                policies=new.policies,
                groups=new.groups,
                access_key=key.id if key else "",
            )
        user = describe_user(allowed, made.user_index[new.name]).model_dump()
        if user["groups"] is not None:  # `allowed` has the memberships from before the update
            user["groups"] = made.list_group_names(new.name)
        return models.CreatedUser(**user, key=None if key is None else _describe_new_key(key))

    @router.patch("/users/{name}")
    async def update_user(
        request: Request, name: str, change: models.SetEnabledRequest
    ) -> models.User:
        """Enables or disables a user."""
        allowed = await access.authorize_iam_action(request, "iam:SetUserEnabled", UserName=name)
        made = await allowed.update(
            lambda directory: directories.set_user_enabled(directory, name, change.enabled)
        )
        return describe_user(allowed, made.user_index[name])

    @router.delete("/users/{name}", status_code=204)
    async def delete_user(request: Request, name: str) -> None:
        """Deletes a user and their access keys."""
        allowed = await access.authorize_iam_action(request, "iam:DeleteUser", UserName=name)
        await allowed.update(lambda directory: directories.remove_user(directory, name))


def add_policy_attachment_routes(router: APIRouter, access: AccessControl, kind: str) -> None:
    path, title = f"/{kind}s/{{name}}/policies/{{policy}}", kind.capitalize()

    @router.put(path, status_code=204)
    async def attach_policy(request: Request, name: str, policy: str) -> None:
        given = {f"{title}Name": name, "PolicyName": policy}
        allowed = await access.authorize_iam_action(request, f"iam:Attach{title}Policy", **given)
        await allowed.update(lambda old: policy_changes.attach(old, policy, **{kind: name}))

    @router.delete(path, status_code=204)
    async def detach_policy(request: Request, name: str, policy: str) -> None:
        given = {f"{title}Name": name, "PolicyName": policy}
        allowed = await access.authorize_iam_action(request, f"iam:Detach{title}Policy", **given)

        def detach(directory: Directory) -> Directory:
            directory = policy_changes.detach(directory, policy, **{kind: name})
            group = directory.groups_without_members[name] if kind == "group" else None
            if group is None or not group.ldap_dn:
                return directory
            return remove_if_empty(directory, get_mapping_kind(group), group.ldap_dn)

        await allowed.update(detach)


# ---- access keys ------------------------------------------------------------------------------------
async def describe_access_keys(
    allowed: AuthorizedDirectory, services: RouteServices, name: str, *, deadline: float
) -> models.AccessKeyList:
    """Returns a user's access keys, with the time of last use if the caller may read it."""
    stored, user = allowed.list_access_keys(name), allowed.directory.user_index.get(name)
    expiries = {key.id: get_shown_expiry(allowed, user, key) for key in stored if user}
    keys = [key.id for key in stored]
    uses = await services.identity.key_usage.read_last_used(keys, deadline=deadline)

    def used_s(key: str) -> float | None:
        sees = allowed.is_allowed("iam:GetAccessKeyLastUsed", AccessKeyId=key)
        return uses[key].at_s if sees and key in uses else None

    return models.AccessKeyList(
        keys=tuple(
            models.AccessKeyInfo(
                access_key=key.id,
                enabled=key.status is KeyStatus.ACTIVE,
                created_s=key.created_s,
                used_s=used_s(key.id),
                name=key.title,
                expires_s=expiries[key.id] or None,
                expired=0 < expiries[key.id] <= allowed.now_s,
            )
            for key in stored
        )
    )


def _build_access_key(allowed: AuthorizedDirectory, wanted: models.NewAccessKey) -> AccessKey:
    if wanted.expires_s is not None and wanted.expires_s <= allowed.now_s:
        raise CodedError("InvalidRequest", "The expiry of an access key must be in the future.")
    key = allowed.new_access_key(wanted.access_key, wanted.secret_key)
    return msgspec.structs.replace(key, title=wanted.name, expires_s=wanted.expires_s or 0.0)


def _describe_new_key(key: AccessKey) -> models.AccessKeyPair:
    return models.AccessKeyPair(
        access_key=key.id, secret_key=key.secret, name=key.title, expires_s=key.expires_s or None
    )


def _add_access_key_routes(
    router: APIRouter, services: RouteServices, access: AccessControl
) -> None:
    @router.get("/users/{name}/keys")
    async def list_keys(request: Request, name: str) -> models.AccessKeyList:
        """Lists a user's access keys and when each was last used."""
        allowed = await access.authorize_iam_action(request, "iam:ListAccessKeys", UserName=name)
        deadline = get_request_deadline(request)
        return await describe_access_keys(allowed, services, name, deadline=deadline)

    @router.post("/users/{name}/keys", status_code=201)
    async def create_key(
        request: Request, name: str, new: models.NewAccessKey | None = None
    ) -> models.AccessKeyPair:
        """Creates an access key. Its secret is returned only in this response."""
        new = new or models.NewAccessKey()
        allowed = await access.authorize_iam_action(
            request, "iam:CreateAccessKey", UserName=name, KeyExpiry=str(new.expires_s or 0)
        )
        key = _build_access_key(allowed, new)
        changed = await allowed.update(lambda old: allowed.with_access_key(old, name, key))
        expires_s = get_shown_expiry(allowed, *changed.key_index[key.id])
        return _describe_new_key(msgspec.structs.replace(key, expires_s=expires_s))

    @router.patch("/users/{name}/keys/{access_key:path}", status_code=204)
    async def update_key(
        request: Request, name: str, access_key: str, change: models.SetEnabledRequest
    ) -> None:
        """Activates or deactivates an access key."""
        allowed = await access.authorize_iam_action(request, "iam:UpdateAccessKey", UserName=name)
        status = KeyStatus.ACTIVE if change.enabled else KeyStatus.INACTIVE
        await allowed.update(
            lambda directory: directories.set_access_key_status(
                directory, _require_key_of_user(directory, name, access_key), status
            )
        )

    @router.delete("/users/{name}/keys/{access_key:path}", status_code=204)
    async def delete_key(request: Request, name: str, access_key: str) -> None:
        allowed = await access.authorize_iam_action(request, "iam:DeleteAccessKey", UserName=name)
        await allowed.update(
            lambda directory: directories.remove_access_key(
                directory, _require_key_of_user(directory, name, access_key)
            )
        )


def _require_key_of_user(directory: Directory, user: str, access_key: str) -> str:
    result = directory.key_index.get(access_key)
    if result is None or result[0].name != user:
        raise NoSuchAccessKey(access_key)
    return access_key


# ---- policies ---------------------------------------------------------------------------------------
def _add_policy_routes(router: APIRouter, access: AccessControl) -> None:
    @router.get("/policies")
    async def list_policies(request: Request, after: str = "") -> models.Policies:
        allowed = await access.authorize_iam_action(request, "iam:ListPolicies")
        table = allowed.directory.policy_index
        return models.Policies(policies=await describe_page(allowed, describe_policy, table, after))

    @router.post("/policies", status_code=201)
    async def put_policy(
        request: Request, policy: models.Policy, replace: bool = True
    ) -> models.Policy:
        """Creates or replaces a policy. With `replace=false`, an existing name is rejected.

        Elements that the policy evaluator does not support are rejected.
        """
        text = serialize_policy(policy.document)

        def action(directory: Directory) -> str:
            replaces = replace and policy.name in directory.policy_index
            return "iam:CreatePolicyVersion" if replaces else "iam:CreatePolicy"

        allowed = await access.authorize_iam_action(request, action, PolicyName=policy.name)

        def store(directory: Directory) -> Directory:
            taken = not replace and policy.name in directory.policy_index
            if taken or action(directory) != allowed.action:  # lost a race with another request
                raise PolicyExists(policy.name)
            return policy_changes.put_policy(directory, policy.name, text, now_s=allowed.now_s)

        await allowed.update(store)
        return models.Policy(name=policy.name, document=json.loads(text))

    @router.delete("/policies/{name}", status_code=204)
    async def delete_policy(request: Request, name: str) -> None:
        allowed = await access.authorize_iam_action(request, "iam:DeletePolicy", PolicyName=name)
        await allowed.update(lambda old: ldap_mappings.remove_policy(allowed, old, name))


# ---- import from MinIO and RustFS -------------------------------------------------------------------
def _add_identity_import_routes(router: APIRouter, access: AccessControl) -> None:
    @router.post("/identities/import")
    async def import_identities(
        request: Request, root: str = "", dry_run: bool = False, partial: bool = False
    ) -> models.ImportResult:
        """Imports the identities in a MinIO or RustFS export archive (the body) atomically.

        `root` is the name of the source's root user. `partial` skips unsupported items.
        """
        allowed = await access.authorize_iam_action(request, "iam:ListUsers")
        result = await archive_import.import_archive(
            allowed, await request.body(), root=root, partial=partial, dry_run=dry_run
        )
        return _describe_import_result(result)

    @router.post("/identities/correct")
    async def correct_policies(
        request: Request, root: str = "", dry_run: bool = False
    ) -> models.ImportResult:
        """Reimports the policies in an archive (the body) that an earlier version imported with wrong permissions."""
        allowed = await access.authorize_iam_action(request, "iam:ListUsers")
        archive = await request.body()
        result = await archive_import.correct_imported_policies(
            allowed, archive, root=root, dry_run=dry_run
        )
        return _describe_import_result(result)


def _describe_import_result(result: archive_import.ImportResult) -> models.ImportResult:
    return models.ImportResult(
        done=tuple(step.said for step in result.steps),
        lost=result.lost,
        conflicts=result.conflicts,
        differences=result.differences,
    )
