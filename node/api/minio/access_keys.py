"""Implements `mc admin accesskey` and `mc admin user svcacct`: a user's additional access keys."""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import msgspec

from iam import directory as ops
from iam import ldap_users, own_keys
from iam.canonical import format_iso_date
from iam.errors import AuthError, NoSuchAccessKey
from iam.foreign_policies import (
    as_list,
    inherits_user_policy,
    is_empty_policy,
    strip_dialect_marker,
)
from iam.ldap_mappings import MappingKind
from iam.model import AccessKey, Directory, Holder, KeyStatus, PrincipalKind, User
from iam.session import LDAP
from node.api.iam import ldap_lookups
from node.api.iam.key_expiry import get_shown_expiry
from node.api.iam.local_client import AuthorizedDirectory
from node.api.minio import ldap_holders, root_keys
from node.api.minio.policies import from_minio_document, to_minio_document
from node.api.minio.types import MinioAdminError, MinioAdminRequest, invalid_argument_error
from node.services.identity.steps import iter_in_steps

_STATUS = {
    **dict.fromkeys(("on", "enabled"), KeyStatus.ACTIVE),
    **dict.fromkeys(("off", "disabled"), KeyStatus.INACTIVE),
}


class AddKeyRequest(msgspec.Struct, rename="camel"):
    """Clients send null, as well as "", for what they leave to the server."""

    policy: msgspec.Raw = msgspec.Raw(b"")
    target_user: str | None = None
    access_key: str | None = None
    secret_key: str | None = None
    name: str | None = None
    description: str | None = None
    comment: str | None = None  # the older name of `description`
    expiration: datetime | None = None
    status: str | None = None

    @property
    def expires_s(self) -> float:
        return _parse_expiration(self.expiration)


class _UpdateKeyRequest(msgspec.Struct, rename="camel"):
    new_policy: msgspec.Raw = msgspec.Raw(b"")
    new_secret_key: str | None = None
    new_status: str | None = None
    new_name: str | None = None
    new_description: str | None = None
    new_expiration: datetime | None = None


def _parse_key_policy(raw: msgspec.Raw) -> str:
    """Returns "" for a key without a policy: Terraform's provider sends one without statements then."""
    source = bytes(raw)
    if not source or inherits_user_policy(msgspec.json.decode(source)):
        return ""
    return from_minio_document(source)


def _parse_expiration(when: datetime | None) -> float:
    """Returns an expiration as a timestamp, or 0.0 for never (which clients send as the year 1 or 1970)."""
    return 0.0 if when is None else max(0.0, when.replace(tzinfo=when.tzinfo or UTC).timestamp())


def _parse_status(text: str | None) -> KeyStatus | None:
    if text and text not in _STATUS:
        raise invalid_argument_error("the status must be on or off")
    return _STATUS.get(text or "")


def _resolve_user(call: MinioAdminRequest, name: str) -> str:
    """Returns the user whose access keys a request means. An empty name means the caller."""
    if call.caller.is_root and name in ("", call.caller.access_key):
        return root_keys.HOLDER
    if call.caller.principal.sign_in is not None and name in ("", call.caller.access_key):
        return call.caller.name
    if ldap_holders.is_caller(call, name):
        return call.caller.name
    if name:
        return name
    if call.caller.principal.kind is not PrincipalKind.USER:
        raise MinioAdminError(
            "NotImplemented",
            "this API cannot manage access keys of a role or of an account; specify a user",
        )
    return call.caller.name


# ---- changes ----------------------------------------------------------------------------------------
async def add_key(call: MinioAdminRequest) -> Any:
    wanted = call.parse_body(AddKeyRequest)
    owner = _resolve_user(call, wanted.target_user or "")
    allowed = await call.authorize_iam_action(
        "iam:CreateAccessKey", UserName=owner, KeyExpiry=str(wanted.expires_s)
    )
    if call.is_ldap_name(allowed, MappingKind.USER, owner) and owner == wanted.target_user:
        return await add_ldap_key(call, allowed, wanted)

    def prepare(directory: Directory) -> Directory:
        is_for_root = call.caller.is_root and owner == root_keys.HOLDER
        return root_keys.ensure_holder(directory, allowed.now_s) if is_for_root else directory

    return await _store_key(allowed, owner, wanted, prepare)


async def add_ldap_key(
    call: MinioAdminRequest, allowed: AuthorizedDirectory, wanted: AddKeyRequest
) -> Any:
    """Creates a key for another LDAP user. Like their own keys, it works while the server confirms them."""
    name = wanted.target_user or ""
    owner, confirm = await ldap_holders.authorize_new_key(call, allowed, name, wanted.expires_s)
    return await _store_key(allowed, owner, wanted, confirm)


async def _store_key(
    allowed: AuthorizedDirectory,
    owner: str,
    wanted: AddKeyRequest,
    prepare: Callable[[Directory], Directory],
) -> Any:
    key = msgspec.structs.replace(
        allowed.new_access_key(wanted.access_key or "", wanted.secret_key or ""),
        policy=_parse_key_policy(wanted.policy),
        expires_s=wanted.expires_s,
        status=_parse_status(wanted.status) or KeyStatus.ACTIVE,
        title=wanted.name or "",
        description=wanted.description or wanted.comment or "",
    )
    changed = await allowed.update(lambda old: allowed.with_access_key(prepare(old), owner, key))
    expiration = format_iso_date(get_shown_expiry(allowed, *changed.key_index[key.id]))
    return {"credentials": {"accessKey": key.id, "secretKey": key.secret, "expiration": expiration}}


async def authorize_update_key(
    call: MinioAdminRequest,
) -> tuple[AuthorizedDirectory, User, AccessKey]:
    return await _authorize_key_action(call, "iam:UpdateAccessKey")


async def update_key(call: MinioAdminRequest) -> None:
    wanted = call.parse_body(_UpdateKeyRequest)
    status = _parse_status(wanted.new_status)
    allowed, owner, _ = await authorize_update_key(call)
    given = {"UserName": owner.name, "KeyExpiry": str(_parse_expiration(wanted.new_expiration))}
    if wanted.new_expiration is not None:
        allowed.require_allowed("iam:UpdateAccessKey", **given)
        # People change their keys without a permission, which must not evade a limit on creating them.
        if own_keys.is_own_holder(call.caller.principal, owner.name):
            creating = allowed.as_minio_call("add-service-account")
            creating.require_allowed("iam:CreateAccessKey", **given)
    if wanted.new_secret_key or wanted.new_policy:
        for action in ("iam:CreateAccessKey", "iam:DeleteAccessKey"):  # equivalent to a new key
            allowed.require_allowed(action, **given)
    change: dict[str, Any] = {
        "secret": wanted.new_secret_key,
        "status": status,
        "title": wanted.new_name,
        "description": wanted.new_description,
    }
    change = {name: value for name, value in change.items() if value}
    if wanted.new_expiration is not None:
        change["expires_s"] = _parse_expiration(wanted.new_expiration)
    if bytes(wanted.new_policy):
        document = msgspec.json.decode(wanted.new_policy)
        # As at MinIO, a policy with a version and no statement leaves the key's policy as it is.
        if inherits_user_policy(document) or not is_empty_policy(document):
            change["policy"] = _parse_key_policy(wanted.new_policy)

    def modify(directory: Directory) -> Directory:
        _, key = _get_service_account(directory, call["accessKey"])
        return ops.change_access_key(directory, msgspec.structs.replace(key, **change))

    await allowed.update(modify)


async def remove_key(call: MinioAdminRequest) -> None:
    allowed, _, key = await _authorize_key_action(call, "iam:DeleteAccessKey")
    await allowed.update(lambda directory: ops.remove_access_key(directory, key.id))


# ---- queries -------------------------------------------------------------------------------------
def _get_service_account(directory: Directory, identifier: str) -> tuple[User, AccessKey]:
    found = directory.key_index.get(identifier)
    if found is None or found[0].name == identifier:
        raise NoSuchAccessKey(identifier)
    return found


async def _authorize_key_action(
    call: MinioAdminRequest, action: str
) -> tuple[AuthorizedDirectory, User, AccessKey]:
    """Authorizes `action` on the key's user and returns the key. A denial does not reveal who owns it."""
    identifier, given = call["accessKey"], {"UserName": ""}

    def of_its_user(current: Directory) -> str:
        if identifier in current.key_index:
            given["UserName"] = current.key_index[identifier][0].name
        return action

    allowed = await call.authorize_iam_action(of_its_user, given)
    owner, key = _get_service_account(allowed.directory, identifier)
    return allowed, owner, key


def _display_name(call: MinioAdminRequest, allowed: AuthorizedDirectory, name: str) -> str:
    if record := ldap_users.find_record(allowed.directory, name):
        return ldap_users.get_dn(record)
    return call.caller.access_key if call.caller.is_root and name == root_keys.HOLDER else name


def _render_key(parent: str, key: AccessKey, expires_s: float) -> dict[str, Any]:
    return {
        "parentUser": parent,
        "accountStatus": "on" if key.status is KeyStatus.ACTIVE else "off",
        "impliedPolicy": not key.policy,
        "accessKey": key.id,
        "name": key.title,
        "description": key.description,
        "expiration": format_iso_date(expires_s),
    }


def render_user_keys(
    call: MinioAdminRequest, allowed: AuthorizedDirectory, name: str
) -> list[dict[str, Any]]:
    if name == root_keys.HOLDER and name not in allowed.directory.user_index:
        return []
    user = allowed.directory.user_index.get(name)
    parent = _display_name(call, allowed, name)
    return [
        _render_key(parent, key, get_shown_expiry(allowed, user, key))
        for key in allowed.list_access_keys(name)
        if user and key.id != name
    ]


async def list_keys(call: MinioAdminRequest) -> Any:
    name = _resolve_user(call, call.get_parameter("user"))
    allowed = await call.authorize_iam_action("iam:ListAccessKeys", UserName=name)
    holders = [name]
    if call.is_ldap_name(allowed, MappingKind.USER, name):
        records = await ldap_lookups.find_records(allowed.directory, holders)
        found = (each.user for each in records)
        visible = [
            each for each in found if allowed.is_allowed("iam:ListAccessKeys", UserName=each)
        ]
        holders = visible or holders
    return {"accounts": [key for each in holders for key in render_user_keys(call, allowed, each)]}


def plain_denial() -> AuthError:
    """After exactly this message, `mc` asks for the caller's own keys instead of all."""
    return AuthError("AccessDenied", "Access Denied.")


async def list_keys_of_users(call: MinioAdminRequest) -> Any:
    """Lists the access keys of several users. Temporary credentials are not stored, so they are never listed."""
    all_users = call.get_parameter("all") == "true"
    wanted = (
        [] if all_users else [_resolve_user(call, name) for name in call.query.get("users", ("",))]
    )
    action = "iam:ListUsers" if all_users else "iam:ListAccessKeys"
    try:
        allowed = await call.authorize_iam_action(
            action, {} if all_users else {"UserName": wanted[0]}
        )
    except AuthError:
        raise plain_denial() from None
    shows = call.get_parameter("listType") in ("", "all", "svcacc-only")
    directory, found = allowed.directory, {}
    async for name in iter_in_steps(directory.user_index if all_users else wanted):
        if not allowed.is_allowed("iam:ListAccessKeys", UserName=name):
            continue
        if all_users and ldap_holders.is_plain_holder(directory, directory.user_index[name]):
            continue
        keys = render_user_keys(call, allowed, name)
        shown = _display_name(call, allowed, name)
        found[shown] = {"serviceAccounts": keys if shows else [], "stsKeys": []}
    return found


async def get_key(call: MinioAdminRequest) -> Any:
    allowed, owner, key = await _authorize_key_action(call, "iam:ListAccessKeys")
    policy = key.policy and strip_dialect_marker(key.policy)
    is_own = own_keys.is_own_holder(call.caller.principal, owner.name)
    if not policy and (
        is_own or allowed.is_allowed("iam:ListAttachedUserPolicies", UserName=owner.name)
    ):
        policy = _merge_user_policies(call, allowed, owner, key)
    expires_s = get_shown_expiry(allowed, owner, key)
    return {
        **_render_key(_display_name(call, allowed, owner.name), key, expires_s),
        # In a list, clients read 1970 as "never". Here they would show it as a date.
        "expiration": format_iso_date(expires_s) if expires_s else None,
        "AccessKey": key.id,
        "policy": policy,
        "userType": "Service Account",
        "userProvider": {"": "builtin", LDAP: "ldap"}.get(key.provider, "openid"),
    }


def _merge_user_policies(
    call: MinioAdminRequest, allowed: AuthorizedDirectory, owner: User, key: AccessKey
) -> str:
    directory = allowed.directory
    holders: tuple[Holder, ...] = (owner, *directory.list_groups_without_members(owner.name))
    record = owner.find_sign_in(LDAP) if key.provider == LDAP else None
    mappings = [] if record is None else ldap_users.list_mappings(directory, record)
    texts = [each.document for holder in (*holders, *mappings) for each in holder.inline]
    for name in dict.fromkeys(name for holder in holders for name in holder.policies):
        texts.append(to_minio_document(directory.policy_index[name]))
    for name in allowed.list_sign_in_policies(owner, key):
        if found := call.policy_names.find_policy(directory, name):
            texts.append(to_minio_document(found))
    statements = [each for text in texts for each in as_list(json.loads(text)["Statement"])]
    return json.dumps({"Version": "2012-10-17", "Statement": statements})
