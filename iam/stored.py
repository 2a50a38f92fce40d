"""Serializes the IAM directory as versioned msgpack. Secrets are in plain text, so the caller must encrypt it.

A directory is written in the oldest format that can represent it, so older nodes keep working during an upgrade.
They reject newer formats, because ignoring a field could turn a deny into an allow or lose a key. Format 2 adds
roles, accounts, inline policies, master keys and more; format 3 access keys with an expiry or their own policy; and
format 4 policies in MinIO's dialect.
"""

from __future__ import annotations

import json
from collections.abc import Iterable

import msgspec

from .document import DIALECT, PolicyKind
from .errors import CorruptDirectory, MalformedPolicy
from .evaluate import load_policy
from .model import Directory, Group

FORMAT = 4
_READ = (1, 2, 3, FORMAT)
_SINCE_2 = {  # fields that format 1 lacks
    "User": ("path", "inline", "tags", "boundary", "made_as"),
    "Group": ("path", "inline", "made_as"),
    "Policy": ("path", "description", "newest", "others", "tags"),
}
_SINCE_3 = ("policy", "expires_s", "title", "description")  # of access keys
_DEFAULTS = ("/", (), "", 1)


class _StoredDirectory(msgspec.Struct, frozen=True, kw_only=True):
    format: int
    directory: msgspec.Raw


def encode(directory: Directory) -> bytes:
    return msgspec.msgpack.encode(
        {"format": oldest_sufficient_format(directory), "directory": directory}
    )


def oldest_sufficient_format(directory: Directory) -> int:
    if any(_has_minio_policies(each) for each in directory.directories_by_account.values()):
        return 4
    if any(_uses_format_3_key_fields(each) for each in directory.directories_by_account.values()):
        return 3
    if directory.roles or directory.providers or directory.accounts or directory.master_keys:
        return 2
    if directory.mfa_devices or directory.alias:
        return 2
    items = (*directory.users, *directory.groups, *directory.policies)
    new = any(
        getattr(item, field) not in _DEFAULTS
        for item in items
        for field in _SINCE_2[type(item).__name__]
    )
    return 2 if new else 1


def _has_minio_policies(directory: Directory) -> bool:
    texts = [each.document for policy in directory.policies for each in policy.others]
    texts += [policy.document for policy in directory.policies]
    texts += [each.document for holder in directory.policy_holders for each in holder.inline]
    texts += [key.policy for user in directory.users for key in user.access_keys]
    # JSON can spell the element's name with escapes.
    return any(DIALECT in json.loads(text) for text in texts if DIALECT in text or "\\u" in text)


def _uses_format_3_key_fields(directory: Directory) -> bool:
    keys = (key for user in directory.users for key in user.access_keys)
    return any(getattr(key, field) for key in keys for field in _SINCE_3)


def decode(raw: bytes) -> Directory:
    """Decodes and validates a stored directory. Raises CorruptDirectory."""
    try:
        stored = msgspec.msgpack.decode(raw, type=_StoredDirectory)
        if stored.format not in _READ:
            raise CorruptDirectory(
                f"the identity data has format {stored.format}; this version reads up to {FORMAT}"
            )
        directory = msgspec.msgpack.decode(stored.directory, type=Directory)
    except (msgspec.DecodeError, RecursionError) as error:
        raise CorruptDirectory(f"the identity data cannot be read: {error}") from None
    for each in directory.directories_by_account.values():
        _check_invariants(each)
    _check_unique("account", (account.name for account in directory.accounts))
    _check_unique("account id", (directory.account, *(each.id for each in directory.accounts)))
    keys = [key.id for each in directory.directories_by_account.values() for user in each.users
            for key in user.access_keys]  # fmt: skip
    keys += [key.id for account in directory.accounts for key in account.access_keys]
    _check_unique("access key", keys)
    return directory


def _check_invariants(directory: Directory) -> None:
    _check_unique("user", (user.name for user in directory.users))
    _check_unique("group", (group.name for group in directory.groups))
    _check_unique("role", (role.name for role in directory.roles))
    _check_unique("provider", (provider.name for provider in directory.providers))
    _check_unique("policy", (policy.name for policy in directory.policies))
    for policy in directory.policies:
        if policy.built_in:
            raise CorruptDirectory(f"the stored policy {policy.name!r} is marked as built in")
        _check_policy_document(policy.name, policy.document)
    for holder in directory.policy_holders:
        boundary = "" if isinstance(holder, Group) else holder.boundary
        for name in (*holder.policies, *filter(None, (boundary,))):
            if name not in directory.policy_index:
                raise CorruptDirectory(f"{holder.name!r} has the policy {name!r}, which is missing")
        for inline in holder.inline:
            _check_policy_document(inline.name, inline.document)
    for user in directory.users:
        for key in user.access_keys:
            if key.policy:
                _check_policy_document(key.id, key.policy)
    for role in directory.roles:
        _check_policy_document(role.name, role.trust, PolicyKind.TRUST)
    _check_unique("MFA device", (device.name for device in directory.mfa_devices))
    for device in directory.mfa_devices:
        if device.user and device.user not in directory.user_index:
            raise CorruptDirectory(
                f"{device.name!r} belongs to the user {device.user!r}, who is missing"
            )
    for group in directory.groups:
        for member in group.members:
            if member not in directory.user_index:
                raise CorruptDirectory(f"{group.name!r} has the member {member!r}, who is missing")


def _check_policy_document(name: str, text: str, kind: PolicyKind = PolicyKind.IDENTITY) -> None:
    try:
        load_policy(text, kind)
    except MalformedPolicy as error:
        raise CorruptDirectory(f"the policy {name!r} is malformed: {error}") from None


def _check_unique(kind: str, names: Iterable[str]) -> None:
    seen: set[str] = set()
    for name in names:
        if name in seen:
            raise CorruptDirectory(f"duplicate {kind} {name!r}")
        seen.add(name)


# Former names, kept for code that imports them.
format_of = oldest_sufficient_format
