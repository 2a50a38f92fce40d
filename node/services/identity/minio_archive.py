"""Reads and writes the IAM archive format of MinIO (`mc admin cluster iam export`) and RustFS.

The archive has seven JSON files. A user is also an access key of the same name, and service accounts are additional
keys. Secrets are in plain text, so applications keep working after an import. Holdfast marks its archives with an
eighth file.
"""

from __future__ import annotations

import io
import json
import re
import zipfile
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any

import msgspec

from iam.canonical import format_iso_date
from iam.distinguished_names import is_dn
from iam.errors import DirectoryError
from iam.foreign_policies import inherits_user_policy, render_built_in_policy
from iam.imports import SAME, ForeignGroup, ForeignKey, ForeignUser, IamExport
from iam.ldap_mappings import MappingKind, get_mapping_kind
from iam.model import (
    BUILT_IN_POLICIES,
    AccessKey,
    Directory,
    Group,
    Holder,
    InlinePolicy,
    KeyStatus,
    Policy,
    User,
)
from iam.row_map import Steps
from iam.session import LDAP
from node.base.model.archives import InvalidArchive, unpack_archive
from node.services.identity import portable_accounts
from node.services.identity.portable_policies import describe_restricted_id, find_restricted_id

FOLDER = "iam-assets"
_POLICIES, _USERS, _GROUPS, _KEYS = "policies.json", "users.json", "groups.json", "svcaccts.json"
_OF_USERS, _OF_GROUPS, _OF_OTHERS = (
    f"{name}_mappings.json" for name in ("user", "group", "stsuser")
)
_FILES = (_POLICIES, _USERS, _GROUPS, _KEYS, _OF_USERS, _OF_GROUPS, _OF_OTHERS)
_HOLDFAST_MARKER = "holdfast.json"
_BUCKETS = ("versioning.xml", "object-lock.xml", "quota.json")  # files of a bucket metadata archive
_EXTERNAL_CLAIMS = frozenset({"iss", "sub", "roleArn", "ldapUser"})  # of OpenID and LDAP users

_IS_ON = {"": True, "enabled": True, "on": True, "disabled": False, "off": False}
_Name = Annotated[str, msgspec.Meta(min_length=1)]


class _ArchivedUser(msgspec.Struct, rename="camel"):
    secret_key: str = ""
    status: str = ""


class _ArchivedGroup(msgspec.Struct):
    members: list[_Name] | None = None
    status: str = ""


class _AttachedPolicies(msgspec.Struct):
    """The policies attached to a user or group, as comma-separated names."""

    policy: str = ""
    policies: str = ""  # the field's name in early versions of RustFS


class _ArchivedAccessKey(msgspec.Struct, rename="camel"):
    parent: _Name
    secret_key: str
    status: str = ""
    session_policy: Any = None
    expiration: str | list[int] | None = None
    name: str = ""
    description: str = ""
    claims: dict[str, Any] | None = None


def read_archive(
    raw: bytes, into: Directory | None = None, store: str = ""
) -> tuple[IamExport, tuple[str, ...]]:
    """Returns the archive's identities and a list of unknown or missing files. Raises InvalidArchive.

    The policies name accounts by the ids that they have for the importing account, `into`, in `store`.
    """
    files: dict[str, str] = {}
    problems = []
    for path, text in unpack_archive(raw).items():
        folder, _, name = path.rpartition("/")
        if name in files:
            raise InvalidArchive(f"the archive contains {name} in two folders")
        if name in (*_FILES, _HOLDFAST_MARKER):
            files[name] = text
        elif folder.endswith(FOLDER) or not folder:
            problems.append(f"{path} (unknown file, possibly from a newer version)")
        elif name in _BUCKETS:
            raise InvalidArchive("the archive contains bucket settings, not identities")
    if _USERS not in files and _POLICIES not in files:
        raise InvalidArchive(
            f"the archive is not an IAM export: {FOLDER}/{_USERS} is missing; create one with "
            "`mc admin cluster iam export`"
        )
    problems += [f"{name} (missing from the archive)" for name in _FILES[:-1] if name not in files]
    if into is not None and _HOLDFAST_MARKER in files:
        new_ids = portable_accounts.map_archived_ids(into, store, files[_HOLDFAST_MARKER])
        for name in files.keys() & {_POLICIES, _KEYS}:
            files[name] = portable_accounts.replace_ids(files[name], new_ids)
    users = _decode_file(files, _USERS, _ArchivedUser)
    of_users, of_groups = (
        _decode_file(files, _OF_USERS, _AttachedPolicies),
        _decode_file(files, _OF_GROUPS, _AttachedPolicies),
    )
    groups = _decode_file(files, _GROUPS, _ArchivedGroup)
    of_others = _decode_file(files, _OF_OTHERS, _AttachedPolicies)
    others = {**of_others, **of_users}.keys() - users.keys()
    # MinIO ignores a DN among the mappings of built-in users, so that is only reported.
    of_ldap_groups = {name: each for name, each in of_groups.items() if name not in groups}
    found = IamExport(
        policies=_decode_file(files, _POLICIES, dict[str, Any]),
        users={
            name: ForeignUser(secret=user.secret_key, enabled=_is_enabled(name, user.status))
            for name, user in users.items()
        },
        groups={
            name: ForeignGroup(
                members=tuple(dict.fromkeys(each.members or ())),
                enabled=_is_enabled(name, each.status),
            )
            for name, each in groups.items()
        },
        keys={
            name: _parse_access_key(name, key)
            for name, key in _decode_file(files, _KEYS, _ArchivedAccessKey).items()
        },
        attached={
            name: _parse_policy_names(of_users[name]) for name in of_users.keys() & users.keys()
        },
        groups_have={
            name: _parse_policy_names(of_groups[name]) for name in of_groups.keys() & groups.keys()
        },
        others=tuple(sorted(others | (of_groups.keys() - groups.keys()))),
        ours=_HOLDFAST_MARKER in files,
        ldap_mappings={
            (kind, name): _parse_policy_names(each)
            for kind, of in ((MappingKind.USER, of_others), (MappingKind.GROUP, of_ldap_groups))
            for name, each in of.items()
            if is_dn(name)
        },
    )
    return found, tuple(problems)


def _decode_file[T](files: Mapping[str, str], name: str, kind: type[T]) -> dict[str, T]:
    text = files.get(name, "null")
    try:
        return msgspec.json.decode(text, type=dict[str, kind] | None) or {}  # type: ignore[valid-type]
    except (msgspec.DecodeError, RecursionError) as error:
        raise InvalidArchive(
            f"{FOLDER}/{name} in the archive is not in MinIO's format: {error}"
        ) from None


def _is_enabled(name: str, status: str) -> bool:
    found = _IS_ON.get(status.strip().lower())
    if found is None:
        raise InvalidArchive(
            f"{name!r} in the archive has the status {status!r}, which is neither enabled nor disabled"
        )
    return found


def _parse_policy_names(mapping: _AttachedPolicies) -> tuple[str, ...]:
    listed = (mapping.policy or mapping.policies).split(",")
    return tuple(dict.fromkeys(name for each in listed if (name := each.strip())))


def _parse_access_key(name: str, key: _ArchivedAccessKey) -> ForeignKey:
    policy = key.session_policy
    if isinstance(policy, str) and policy:
        try:
            policy = json.loads(policy)
        except ValueError, RecursionError:
            raise InvalidArchive(f"the policy of the access key {name!r} is not JSON") from None
    return ForeignKey(
        owner=key.parent,
        secret=key.secret_key,
        enabled=_is_enabled(name, key.status),
        policy=None if inherits_user_policy(policy) else policy,
        expires_s=max(0.0, _parse_expiration(name, key.expiration)),
        title=key.name,
        description=key.description,
        is_external=not _EXTERNAL_CLAIMS.isdisjoint(key.claims or ()),
    )


def _parse_expiration(name: str, when: str | list[int] | None) -> float:
    """Returns an expiry in Unix time. The years 1 and 1970 both mean that the key never expires."""
    if not when:
        return 0.0
    try:
        if isinstance(when, str):  # RustFS may put a space before the offset
            found = datetime.fromisoformat(re.sub(r"(?<!\s)\s++(?=[+-][\d:]+$)", "", when.strip()))
        else:  # or a list: year, day of the year, hours, minutes, seconds, nanoseconds, offset
            year, days, hours, minutes, seconds, _ns, *offset = when
            found = datetime(year, 1, 1, tzinfo=UTC) + timedelta(
                days=days - 1, hours=hours, minutes=minutes, seconds=seconds
            )
            found -= timedelta(**dict(zip(("hours", "minutes", "seconds"), offset, strict=False)))
    except ValueError, OverflowError:
        raise InvalidArchive(
            f"the access key {name!r} in the archive has an invalid expiration date: {when!r}"
        ) from None
    return (found if found.tzinfo else found.replace(tzinfo=UTC)).timestamp()


def write_archive(directory: Directory, store: str = "") -> Steps[bytes]:
    """Returns an archive of all users, groups, access keys and policies.

    Raises DirectoryError if the format cannot express a restriction, such as a permissions boundary.
    """
    names = (_POLICIES, _USERS, _GROUPS, _KEYS, _OF_USERS, _OF_GROUPS, _OF_OTHERS)
    files: dict[str, dict[str, str]] = {name: {} for name in names}  # the JSON text of each entry
    files[_HOLDFAST_MARKER] = {"version": "1"}
    policies = files[_POLICIES]
    for policy in directory.custom_policy_index.iter_after():
        _require_exportable(policy)
        policies[policy.name] = json.dumps(_export_document(policy.name, policy.document))
        yield
    for user in directory.user_index.iter_after():
        yield
        if _is_recreated_by_login(directory, user):
            continue
        _export_attachments(policies, user, files[_OF_USERS])
        files[_USERS][user.name] = json.dumps(_export_user(user))
        for key in user.access_keys:
            # The key of an OpenID or LDAP user would lose its bounds.
            if not (_is_password(user, key) or key.provider):
                files[_KEYS][key.id] = json.dumps(_export_access_key(user, key))
    for group in directory.group_index.iter_after():
        if group.ldap_dn:
            _export_ldap_mapping(files, directory, group)
        else:
            _export_attachments(policies, group, files[_OF_GROUPS])
            described = {"version": 1, "status": "enabled", "members": group.members}
            files[_GROUPS][group.name] = json.dumps(described)
        yield
    accounts: dict[str, str] = {}
    for text in (*policies.values(), *files[_KEYS].values()):
        accounts |= portable_accounts.name_accounts(directory, text)
        yield
    for name, value in portable_accounts.build_marker_fields(accounts, store).items():
        files[_HOLDFAST_MARKER][name] = json.dumps(value)
    return (yield from _pack_json_objects(files))


def _is_recreated_by_login(directory: Directory, user: User) -> bool:
    """Returns whether this is an LDAP user to whom no administrator has given anything."""
    if user.find_sign_in(LDAP) is None or not user.enabled:
        return False
    _require_exportable(user)
    has_own_key = not all(key.provider for key in user.access_keys)
    return not (
        user.policies or user.inline or has_own_key or directory.list_group_names(user.name)
    )


def _export_ldap_mapping(
    files: dict[str, dict[str, str]], directory: Directory, mapping: Group
) -> None:
    dn, is_group = mapping.ldap_dn, get_mapping_kind(mapping) is MappingKind.GROUP
    if is_group and dn in directory.groups_without_members:
        raise DirectoryError(
            "group",
            dn,
            f"{dn!r} is also an LDAP group, which this archive format cannot tell apart: rename the group",
        )
    _export_attachments(
        files[_POLICIES], mapping, files[_OF_GROUPS if is_group else _OF_OTHERS], dn
    )


def _pack_json_objects(files: dict[str, dict[str, str]]) -> Steps[bytes]:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, entries in files.items():
            with archive.open(f"{FOLDER}/{name}", "w") as file:
                file.write(b"{")
                for number, (key, text) in enumerate(entries.items()):
                    file.write(f"{', ' if number else ''}{json.dumps(key)}: {text}".encode())
                    yield
                file.write(b"}")
    return buffer.getvalue()


def _reformat_json(text: str) -> str:
    return json.dumps(json.loads(text))


def _export_attachments(
    policies: dict[str, str], holder: Holder, mapping: dict[str, str], dn: str = ""
) -> None:
    _require_exportable(holder)
    attached = dict.fromkeys(_MINIO_POLICY_NAMES.get(each, each) for each in holder.policies)
    names = [*attached, *(_export_inline_policy(policies, holder, each) for each in holder.inline)]
    if names:
        mapping[dn or holder.name] = json.dumps({"version": 1, "policy": ",".join(names)})
    for name in attached:
        if name not in policies:
            found = BUILT_IN_POLICIES[SAME.get(name, name)]
            policies[name] = _reformat_json(render_built_in_policy(found.document))


_MINIO_POLICY_NAMES = {"admin": "consoleAdmin", "AdministratorAccess": "consoleAdmin"}


def _export_inline_policy(policies: dict[str, str], holder: Holder, inline: InlinePolicy) -> str:
    """Adds an inline policy under a name that no other policy has, and returns that name."""
    name = f"{holder.name}-{inline.name}".replace(",", "-")
    while name in policies or name in BUILT_IN_POLICIES:
        name += "-inline"
    policies[name] = json.dumps(_export_document(name, inline.document))
    return name


def _require_exportable(entity: Holder | Policy) -> None:
    """A Deny can select by path or tag, also in a bucket policy, which this export does not see."""
    if isinstance(entity, User) and entity.boundary:
        what = "a permissions boundary"
    elif isinstance(entity, User) and entity.tags:
        what = "tags"
    elif entity.path != "/":
        what = "a path"
    elif not isinstance(entity, Policy) and any("," in name for name in entity.policies):
        what = "a policy with a comma in its name"
    else:
        return
    raise DirectoryError(
        type(entity).__name__.lower(),
        entity.name,
        f"{entity.name!r} has {what}, which this archive format cannot store: use "
        "`holdfast config export --with-keys`",
    )


def _export_document(name: str, text: str) -> Any:
    document = json.loads(text)
    if identifier := find_restricted_id(document):
        raise DirectoryError(
            "policy", name, describe_restricted_id(f"the policy {name!r}", identifier)
        )
    return document


def _is_password(user: User, key: AccessKey) -> bool:
    """A user's entry has only a secret, so a restricted key of that name is written as a service account."""
    is_restricted = key.policy or key.expires_s or key.status is not KeyStatus.ACTIVE
    return key.id == user.name and not is_restricted


def _export_user(user: User) -> dict[str, str]:
    secret = next((key.secret for key in user.access_keys if _is_password(user, key)), "")
    return {"secretKey": secret, "status": "enabled" if user.enabled else "disabled"}


def _export_access_key(user: User, key: AccessKey) -> dict[str, Any]:
    own = "embedded-policy" if key.policy else "inherited-policy"
    return {
        "parent": user.name,
        "accessKey": key.id,
        "secretKey": key.secret,
        "groups": None,
        "claims": {"accessKey": key.id, "parent": user.name, "sa-policy": own},
        "sessionPolicy": _export_document(key.id, key.policy) if key.policy else None,
        "status": "on" if key.status is KeyStatus.ACTIVE else "off",
        "name": key.title,
        "description": key.description,
        "expiration": format_iso_date(key.expires_s),
    }
