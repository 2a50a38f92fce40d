"""Policies, groups and users as `holdfast config export` writes them and `holdfast config apply` reads them. No I/O.

A field that is None is left unchanged, and a list or table replaces the existing one. Unknown fields are refused, by
the command and by the node, so that a version that lacks a restriction cannot drop it. For the same
reason, the keys of OpenID and LDAP users are left out.
"""

from __future__ import annotations

import json
from datetime import UTC, datetime
from typing import Annotated, Any

import msgspec

from iam import bucket_grants
from iam.model import AccessKey, Directory, Group, Holder, KeyStatus, Policy, User
from node.base.limits import MIB

# Limits of one atomic change, which is computed without a pause.
MAX_APPLY_BYTES = 2 * MIB
MAX_APPLY_STEPS = 2_000
KINDS = ("policies", "groups", "users")  # each refers only to earlier ones

Document = dict[str, Any]
_TagName = Annotated[str, msgspec.Meta(min_length=1, max_length=128)]
_TagValue = Annotated[str, msgspec.Meta(max_length=256)]
_LATEST_EXPIRY_S = datetime(9999, 12, 31, tzinfo=UTC).timestamp()


class _Strict(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    pass


class DeclaredKey(_Strict):
    """An access key. A new key needs `secret`, which the command can read from `secret_file`."""

    id: Annotated[str, msgspec.Meta(min_length=1)]
    secret: str = ""
    secret_file: str = ""
    enabled: bool = True
    expires: Annotated[datetime, msgspec.Meta(tz=True)] | None = None
    policy: Document | None = None
    name: str | None = None
    description: str | None = None


class DeclaredPolicy(_Strict):
    document: Document | None = None
    path: str | None = None


class DeclaredHolder(_Strict):
    path: str | None = None
    policies: list[str] | None = None
    inline_policies: dict[str, Document] | None = None


class DeclaredGroup(DeclaredHolder):
    """With `ldap_dn`, it holds the policies of that LDAP user or group, and its name is derived from the DN."""

    ldap_dn: str = ""


class DeclaredUser(DeclaredHolder):
    """A user. Keys that are not listed are kept."""

    enabled: bool = True
    boundary: str | None = None
    groups: list[str] | None = None
    tags: dict[_TagName, _TagValue] | None = None
    keys: list[DeclaredKey] | None = None


class Declarations(_Strict):
    policies: dict[str, DeclaredPolicy] = {}
    groups: dict[str, DeclaredGroup] = {}
    users: dict[str, DeclaredUser] = {}


Declaration = DeclaredPolicy | DeclaredGroup | DeclaredUser


def list_granted_buckets(declarations: Declarations) -> set[str]:
    """Returns the buckets to which the declared bucket keys are bound when they are applied."""
    return {
        bucket
        for name, user in declarations.users.items()
        for title, document in (user.inline_policies or {}).items()
        for bucket in bucket_grants.list_unbound_buckets(
            document, bucket_grants.find_template(name, user.path or "", title)
        )
    }


def declare_entity(
    directory: Directory, kind: str, name: str, *, with_secrets: bool = False
) -> Declaration | None:
    """Returns an entity of one of KINDS with all of its fields, or None if it does not exist."""
    if kind == "policies":
        policy = directory.policy_index.get(name)
        return None if policy is None else _declare_policy(policy)
    if kind == "groups":
        group = directory.groups_without_members.get(name)
        return None if group is None else _declare_group(group)
    user = directory.user_index.get(name)
    return None if user is None else _declare_user(directory, user, with_secrets)


def _declare_policy(policy: Policy) -> DeclaredPolicy:
    return DeclaredPolicy(document=json.loads(policy.document), path=policy.path)


def _declare_group(group: Group) -> DeclaredGroup:
    return DeclaredGroup(
        path=group.path,
        policies=list(group.policies),
        inline_policies=_declare_inline(group),
        ldap_dn=group.ldap_dn,
    )


def _declare_user(directory: Directory, user: User, with_secrets: bool) -> DeclaredUser:
    return DeclaredUser(
        path=user.path,
        policies=list(user.policies),
        inline_policies=_declare_inline(user),
        enabled=user.enabled,
        boundary=user.boundary,
        groups=list(directory.list_group_names(user.name)),
        tags=dict(user.tags),
        keys=[_declare_key(key, with_secrets) for key in user.access_keys if not key.provider],
    )


def _declare_inline(holder: Holder) -> dict[str, Document]:
    return {each.name: json.loads(each.document) for each in holder.inline}


def _declare_key(key: AccessKey, with_secret: bool) -> DeclaredKey:
    expires_s = min(key.expires_s, _LATEST_EXPIRY_S)
    return DeclaredKey(
        id=key.id,
        secret=key.secret if with_secret else "",
        enabled=key.status is KeyStatus.ACTIVE,
        expires=datetime.fromtimestamp(expires_s, UTC) if expires_s else None,
        policy=json.loads(key.policy) if key.policy else None,
        name=key.title or None,
        description=key.description or None,
    )
