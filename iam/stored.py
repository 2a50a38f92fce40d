"""Serializes the IAM directory as versioned msgpack. Secrets are in plain text, so the caller must encrypt it.

A directory is written in the oldest format that can represent it, so older nodes keep working during an upgrade.
They reject newer formats, because ignoring a field could turn a deny into an allow or lose a key. Format 2 adds
roles, accounts, inline policies, master keys and more; format 3 access keys with an expiry or their own policy;
format 4 policies in MinIO's dialect; format 5 OpenID users and tags of providers; and format 6 LDAP users and mappings.
"""

from __future__ import annotations

import json
from collections.abc import Iterable

import msgspec

from .document import DIALECT, PolicyKind
from .entities import DirectoryDocument
from .errors import CorruptDirectory, MalformedPolicy
from .evaluate import load_policy
from .model import Directory, Group, Holder, MfaDevice, Policy, Provider, Role, User
from .row_documents import write_document
from .row_map import RowMap, Steps, run_steps
from .rows import ATTACHED, BOUNDARY, Entity, EntityChange, iter_entity_changes
from .session import LDAP

FORMAT = 6
_READ = (1, 2, 3, 4, 5, FORMAT)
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
    return encode_document(directory.to_document())


def encode_document(document: DirectoryDocument) -> bytes:
    return msgspec.msgpack.encode({"format": _find_format(document), "directory": document})


def oldest_sufficient_format(directory: Directory) -> int:
    return _find_format(directory.to_document())


def _list_account_documents(document: DirectoryDocument) -> list[DirectoryDocument]:
    return [document, *(each.identities for each in document.accounts)]


def _list_holders(document: DirectoryDocument) -> tuple[Holder, ...]:
    return (*document.users, *document.groups, *document.roles)


def _find_format(directory: DirectoryDocument) -> int:
    if any(map(needs_format_6, _list_holders(directory))):
        return 6
    for each in _list_account_documents(directory):
        if any(map(needs_format_5, each.users)) or any(map(needs_format_5, each.providers)):
            return 5
    if any(map(_has_minio_policies, _list_account_documents(directory))):
        return 4
    if any(map(_uses_format_3_key_fields, _list_account_documents(directory))):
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


def needs_format_6(entity: Entity | None) -> bool:
    if isinstance(entity, User):
        return any(each.provider == LDAP for each in entity.sign_ins)
    return isinstance(entity, Group) and bool(entity.ldap_dn)


def needs_format_5(entity: Entity | None) -> bool:
    if isinstance(entity, User):
        return bool(entity.sign_ins) or any(key.provider for key in entity.access_keys)
    return isinstance(entity, Provider) and bool(entity.tags)


def _has_minio_policies(directory: DirectoryDocument) -> bool:
    texts = [each.document for policy in directory.policies for each in policy.others]
    texts += [policy.document for policy in directory.policies]
    texts += [each.document for holder in _list_holders(directory) for each in holder.inline]
    texts += [key.policy for user in directory.users for key in user.access_keys]
    # JSON can spell the element's name with escapes.
    return any(DIALECT in json.loads(text) for text in texts if DIALECT in text or "\\u" in text)


def _uses_format_3_key_fields(directory: DirectoryDocument) -> bool:
    keys = (key for user in directory.users for key in user.access_keys)
    return any(getattr(key, field) for key in keys for field in _SINCE_3)


def decode(raw: bytes) -> Directory:
    """Decodes and validates a stored directory. Raises CorruptDirectory."""
    run_steps(decode_in_steps(raw))
    stored = msgspec.msgpack.decode(raw, type=_StoredDirectory)
    return msgspec.msgpack.decode(stored.directory, type=Directory)


def decode_in_steps(raw: bytes, previous: Directory | None = None) -> Steps[Directory]:
    """Like `decode`, but returns a view. It shares what equals the valid `previous`, which is not validated again."""
    try:
        stored = msgspec.msgpack.decode(raw, type=_StoredDirectory)
        if stored.format not in _READ:
            raise CorruptDirectory(
                f"the identity data has format {stored.format}; this version reads up to {FORMAT}"
            )
        document = msgspec.msgpack.decode(stored.directory, type=DirectoryDocument)
    except (msgspec.DecodeError, RecursionError) as error:
        raise CorruptDirectory(f"the identity data cannot be read: {error}") from None
    yield
    _check_names(document)
    yield
    old = RowMap() if previous is None or previous.account != document.account else previous.rows
    rows = yield from write_document(old, document)
    for change in iter_entity_changes(old, rows):
        check_change(Directory.from_rows(rows, change.account), change)
        yield
    return Directory.from_rows(rows, document.account)


def _check_names(document: DirectoryDocument) -> None:
    """Checks what rows cannot represent, and the members of groups."""
    documents = _list_account_documents(document)
    _check_unique("account", (account.name for account in document.accounts))
    _check_unique("account id", (document.account, *(each.id for each in document.accounts)))
    keys = [key.id for each in documents for user in each.users for key in user.access_keys]
    keys += [key.id for account in document.accounts for key in account.access_keys]
    _check_unique("access key", keys)
    for each in documents:
        _check_unique("user", (user.name for user in each.users))
        _check_unique("group", (group.name for group in each.groups))
        _check_unique("role", (role.name for role in each.roles))
        _check_unique("provider", (provider.name for provider in each.providers))
        _check_unique("policy", (policy.name for policy in each.policies))
        _check_unique("MFA device", (device.name for device in each.mfa_devices))
        users = {user.name for user in each.users}
        for group in each.groups:
            for member in {*group.members} - users:
                raise CorruptDirectory(f"{group.name!r} has the member {member!r}, who is missing")


def check_change(directory: Directory, change: EntityChange) -> None:
    """Checks the references from a changed entity, or to a removed one."""
    old, new = change.old, change.new
    if new is None and isinstance(old, Policy) and old.name not in directory.policy_index:
        if directory.count(ATTACHED, old.name) or directory.count(BOUNDARY, old.name):
            raise CorruptDirectory(f"the policy {old.name!r} is in use, but missing")
    elif new is None and isinstance(old, User) and directory.list_mfa_devices(old.name):
        raise CorruptDirectory(f"the user {old.name!r} has an MFA device, but is missing")
    elif isinstance(new, Policy):
        if new.built_in:
            raise CorruptDirectory(f"the stored policy {new.name!r} is marked as built in")
        _check_policy_document(new.name, new.document)
    elif isinstance(new, User | Group | Role):
        _check_holder(directory, new)
    elif isinstance(new, MfaDevice) and new.user and new.user not in directory.user_index:
        raise CorruptDirectory(f"{new.name!r} belongs to the user {new.user!r}, who is missing")


def _check_holder(directory: Directory, holder: Holder) -> None:
    boundary = "" if isinstance(holder, Group) else holder.boundary
    for name in (*holder.policies, *filter(None, (boundary,))):
        if name not in directory.policy_index:
            raise CorruptDirectory(f"{holder.name!r} has the policy {name!r}, which is missing")
    for inline in holder.inline:
        _check_policy_document(inline.name, inline.document)
    if isinstance(holder, Role):
        _check_policy_document(holder.name, holder.trust, PolicyKind.TRUST)
    for key in holder.access_keys if isinstance(holder, User) else ():
        if key.policy:
            _check_policy_document(key.id, key.policy)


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
