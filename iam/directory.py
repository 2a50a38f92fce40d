"""Operations on the users, access keys, groups and roles of an immutable `Directory`.

Each returns a new directory or raises an IamError. They act on one account (see ``accounts.modify_account``).
Policy operations are in ``policies`` and MFA devices in ``mfa``. A holder is a user, group or role.
"""

from __future__ import annotations

import re
from typing import Any

import msgspec

from .document import PolicyKind
from .errors import (
    AccessKeyExists,
    GroupExists,
    GroupInUse,
    InvalidName,
    LimitExceeded,
    NoSuchAccessKey,
    NoSuchGroup,
    NoSuchRole,
    NoSuchUser,
    NotAMember,
    RoleExists,
    UserExists,
)
from .model import (
    ACCOUNT_ID,
    AccessKey,
    Account,
    Directory,
    DirectoryView,
    Group,
    Holder,
    KeyStatus,
    MasterKey,
    MfaDevice,
    Policy,
    Provider,
    Role,
    Tags,
    User,
)
from .row_documents import write_document
from .row_map import run_steps
from .rows import LDAP_MAPPINGS, MEMBERS_OF
from .session import LDAP
from .strict_validation import parse_submitted_policy

MAX_USERS = 100_000
MAX_GROUPS = 1_000
MAX_MEMBERS = 10_000
MAX_ROLES = 1_000
MAX_TAGS = 50
MAX_ACCESS_KEYS = 20  # per user
MAX_IMPORTED_ACCESS_KEYS = 1_000  # MinIO has no limit, but a user's keys are stored in one row

USER_NAME = re.compile(r"[A-Za-z0-9_+=,.@\-]{1,64}")
LDAP_USER_NAME = re.compile(r"ldap-[0-9a-f]{32}")  # see `iam.ldap_users`
OTHER_NAME = re.compile(r"[A-Za-z0-9_+=,.@\-]{1,128}")
_KEY_ID = re.compile(r"[A-Za-z0-9_.@\-]{3,128}")
_SECRET = re.compile(r"[!-~]{8,128}")
# What an import keeps. A slash in a name would give it the ARN of another identity that has a path.
_TEXT = r"[^\x00-\x1f\x7f-\x9f\ud800-\udfff\ufffe\uffff]{1,128}"
IMPORTED_NAME = re.compile(r"(?!.*/|\.\.?$)" + _TEXT, re.DOTALL)
_IMPORTED_KEY_ID = re.compile(_TEXT)
_IMPORTED_SECRET_BYTES = range(8, 4097)

_PATH = re.compile(r"/|/[!-~]{1,510}/")


# ---- users and access keys ----------------------------------------------------------------------


def add_user(
    directory: Directory,
    name: str,
    *,
    now_s: float,
    path: str = "/",
    tags: Tags = (),
    boundary: str = "",
) -> Directory:
    check_name(USER_NAME, "user", name)
    check_path(path)
    # Users of the default account are owners themselves, so they share a namespace with accounts.
    if directory.list_owner_spellings(name):
        raise UserExists(name)
    check_limit("user", name, len(directory.user_index), MAX_USERS)
    user = User(name=name, created_s=now_s, path=path, tags=tags, boundary=boundary)
    return directory.with_changes(user)


def remove_user(directory: Directory, name: str) -> Directory:
    """Removes a user with their access keys, MFA devices, policy attachments and group memberships."""
    return directory.with_changes(
        remove=(get_user(directory, name), *directory.list_mfa_devices(name)),
        leave=[(group, name) for group in directory.list_group_names(name)],
    )


def set_user_path(directory: Directory, name: str, path: str) -> Directory:
    check_path(path)
    return update_holder(directory, get_user(directory, name), path=path)


def rename_user(directory: Directory, name: str, new: str) -> Directory:
    """Renames a user, who keeps everything that they own. Their original name stays reserved."""
    user = get_user(directory, name)
    if new == name:
        return directory
    if user.find_sign_in(LDAP):  # the next login would create another, without its restrictions
        raise InvalidName("user", name, f"{name} stands for an LDAP user, and cannot be renamed")
    check_name(USER_NAME, "user", new)
    if directory.list_owner_spellings(new) - {name, user.stable_name}:
        raise UserExists(new)
    made_as = "" if new == user.stable_name else user.stable_name
    renamed = msgspec.structs.replace(user, name=new, made_as=made_as)
    groups = directory.list_group_names(name)
    return directory.with_changes(
        renamed,
        *(msgspec.structs.replace(device, user=new) for device in directory.list_mfa_devices(name)),
        remove=(user,),
        leave=[(group, name) for group in groups],
        join=[(group, new) for group in groups],
    )


def set_user_enabled(directory: Directory, name: str, enabled: bool) -> Directory:
    """Disabling an LDAP user ends their sessions for good, as it does on the LDAP server."""
    user = get_user(directory, name)
    if not enabled and (record := user.find_sign_in(LDAP)):
        ended = msgspec.structs.replace(record, revocations=record.revocations + 1)
        user = msgspec.structs.replace(user, sign_ins=(ended,))
    return update_holder(directory, user, enabled=enabled)


def add_access_key(
    directory: Directory, user_name: str, key: AccessKey, *, is_imported: bool = False
) -> Directory:
    (check_imported_access_key if is_imported else check_access_key)(key)
    if key.id in directory.all_access_key_ids:
        raise AccessKeyExists(key.id)
    user = get_user(directory, user_name)
    # Whichever API creates it, and even before the first login, the key must stop when its user is removed.
    if directory.account == ACCOUNT_ID and LDAP_USER_NAME.fullmatch(user_name):
        key = msgspec.structs.replace(key, provider=LDAP)
    count = len(user.access_keys)
    # A user whom an import took beyond the usual limit must still be able to rotate a key.
    limit = MAX_IMPORTED_ACCESS_KEYS if is_imported or count > MAX_ACCESS_KEYS else MAX_ACCESS_KEYS
    check_limit("access key", user_name, count, limit)
    return update_holder(directory, user, access_keys=(*user.access_keys, key))


def remove_access_key(directory: Directory, access_key_id: str) -> Directory:
    user, key = _get_user_and_key(directory, access_key_id)
    keys = tuple(each for each in user.access_keys if each is not key)
    return update_holder(directory, user, access_keys=keys)


def change_access_key(directory: Directory, key: AccessKey) -> Directory:
    """An imported key may keep its id and its secret."""
    if key.secret != _get_user_and_key(directory, key.id)[1].secret:
        _check_secret(key)
    if key.policy:
        parse_submitted_policy(key.policy)
    return _replace_access_key(directory, key)


def set_access_key_status(directory: Directory, access_key_id: str, status: KeyStatus) -> Directory:
    _, key = _get_user_and_key(directory, access_key_id)
    return _replace_access_key(directory, msgspec.structs.replace(key, status=status))


def set_tags(
    directory: Directory, holder: User | Role | Policy | Provider, tags: Tags
) -> Directory:
    check_limit("tag", holder.name, len(tags) - 1, MAX_TAGS)
    return directory.with_changes(msgspec.structs.replace(holder, tags=tags))


# ---- roles --------------------------------------------------------------------------------------


def add_role(directory: Directory, role: Role) -> Directory:
    check_name(USER_NAME, "role", role.name)
    if directory.role_index.list_spellings(role.name):
        raise RoleExists(role.name)
    check_limit("role", role.name, len(directory.role_index), MAX_ROLES)
    check_path(role.path)
    parse_submitted_policy(role.trust, PolicyKind.TRUST)
    return directory.with_changes(role)


def change_role(directory: Directory, role: Role) -> Directory:
    old = get_role(directory, role.name)
    check_path(role.path)
    if role.trust != old.trust:
        parse_submitted_policy(role.trust, PolicyKind.TRUST)
        role = msgspec.structs.replace(role, principals=None)
    return directory.with_changes(role)


def remove_role(directory: Directory, name: str) -> Directory:
    """Removes a role, which also invalidates its sessions."""
    return directory.with_changes(remove=(get_role(directory, name),))


# ---- groups -------------------------------------------------------------------------------------


def add_group(directory: Directory, name: str, *, now_s: float, path: str = "/") -> Directory:
    check_name(OTHER_NAME, "group", name)
    check_path(path)
    if directory.group_index.list_spellings(name):
        raise GroupExists(name)
    groups = len(directory.group_index) - directory.count(LDAP_MAPPINGS)
    check_limit("group", name, groups, MAX_GROUPS)
    group = Group(name=name, created_s=now_s, path=path)
    return directory.with_changes(group)


def change_group(directory: Directory, name: str, *, new: str, path: str) -> Directory:
    group = get_group(directory, name)
    check_path(path)
    if new != name:  # an imported group may keep its name
        _refuse_ldap_mapping(group, "cannot be renamed")
        check_name(OTHER_NAME, "group", new)
        if {*directory.group_index.list_spellings(new)} - {name}:
            raise GroupExists(new)
    made_as = "" if new == group.stable_name else group.stable_name
    moved = msgspec.structs.replace(group, name=new, path=path, made_as=made_as)
    members = group.members if new != name else ()
    return directory.with_changes(
        moved,
        remove=(group,),
        leave=[(name, user) for user in members],
        join=[(new, user) for user in members],
    )


def remove_group(directory: Directory, name: str) -> Directory:
    group = get_group(directory, name)
    if group.members:
        raise GroupInUse(name, group.members)
    return directory.with_changes(remove=(group,))


def add_member(directory: Directory, group_name: str, user_name: str) -> Directory:
    get_user(directory, user_name)
    if group_name not in directory.group_index:
        raise NoSuchGroup(group_name)
    if directory.is_member(group_name, user_name):
        return directory
    _refuse_ldap_mapping(directory.groups_without_members[group_name], "cannot have members")
    check_limit("member", group_name, directory.count(MEMBERS_OF, group_name), MAX_MEMBERS)
    return directory.with_changes(join=[(group_name, user_name)])


def remove_member(directory: Directory, group_name: str, user_name: str) -> Directory:
    if group_name not in directory.group_index:
        raise NoSuchGroup(group_name)
    if not directory.is_member(group_name, user_name):
        raise NotAMember(user_name, group_name)
    return directory.with_changes(leave=[(group_name, user_name)])


# ---- helpers ------------------------------------------------------------------------------------


def build_next_version(directory: Directory, **fields: Any) -> Directory:
    """Replaces whole fields, such as `users`. It visits every entity, which `Directory.with_changes` does not."""
    if not isinstance(directory, DirectoryView):
        return msgspec.structs.replace(directory, version=directory.version + 1, **fields)
    if "accounts" in fields:
        fields["accounts"] = tuple(each.to_document() for each in fields["accounts"])
    old = directory.to_document()
    new = msgspec.structs.replace(old, version=old.version + 1, **fields)
    rows = run_steps(write_document(directory.rows, new))
    return Directory.from_rows(rows, new.account, is_nested=directory.is_nested)


def check_name(pattern: re.Pattern[str], kind: str, name: str) -> None:
    if not pattern.fullmatch(name):
        raise InvalidName(kind, name, f"{name!r} is not a valid {kind} name")


def check_path(path: str) -> None:
    if not _PATH.fullmatch(path):
        raise InvalidName(
            "path", path, f"{path!r} is not a valid path: it must begin and end with a slash"
        )


def check_access_key(key: AccessKey) -> None:
    check_name(_KEY_ID, "access key", key.id)
    _check_secret(key)
    if key.policy:
        parse_submitted_policy(key.policy)


def check_imported_access_key(key: AccessKey) -> None:
    check_name(_IMPORTED_KEY_ID, "access key", key.id)
    if len(key.secret.encode()) not in _IMPORTED_SECRET_BYTES:
        raise InvalidName("access key", key.id, "a secret key must have 8 to 4,096 bytes")
    if key.policy:
        parse_submitted_policy(key.policy)


def _check_secret(key: AccessKey) -> None:
    if not _SECRET.fullmatch(key.secret):
        raise InvalidName(
            "access key", key.id, "a secret key must have 8 to 128 visible ASCII characters"
        )


def check_limit(kind: str, name: str, count: int, limit: int) -> None:
    if count >= limit:
        raise LimitExceeded(kind, name, limit)


def get_user(directory: Directory, name: str) -> User:
    user = directory.user_index.get(name)
    if user is None:
        raise NoSuchUser(name)
    return user


def get_group(directory: Directory, name: str) -> Group:
    group = directory.group_index.get(name)
    if group is None:
        raise NoSuchGroup(name)
    return group


def get_role(directory: Directory, name: str) -> Role:
    role = directory.role_index.get(name)
    if role is None:
        raise NoSuchRole(name)
    return role


def get_holder(directory: Directory, *, user: str = "", group: str = "", role: str = "") -> Holder:
    if bool(user) + bool(group) + bool(role) != 1:
        raise ValueError("specify exactly one of user, group and role")
    if user:
        return get_user(directory, user)
    if group:
        return get_group(directory, group)
    return get_role(directory, role)


def update_holder(directory: Directory, holder: Holder, **fields: object) -> Directory:
    """Stores a user, group or role, with the given fields changed, in place of the one of the same name."""
    holder = msgspec.structs.replace(holder, **fields)
    if not isinstance(holder, Group):
        return directory.with_changes(holder)
    old, new = {*directory.iter_members(holder.name)}, {*holder.members}
    return directory.with_changes(
        holder,
        leave=[(holder.name, user) for user in old - new],
        join=[(holder.name, user) for user in new - old],
    )


def _refuse_ldap_mapping(group: Group, reason: str) -> None:
    if group.ldap_dn:
        message = f"the group {group.name} holds the policies of {group.ldap_dn}, and {reason}"
        raise InvalidName("group", group.name, message)


def _get_user_and_key(directory: Directory, access_key_id: str) -> tuple[User, AccessKey]:
    found = directory.key_index.get(access_key_id)
    if found is None:
        raise NoSuchAccessKey(access_key_id)
    return found


def _replace_access_key(directory: Directory, key: AccessKey) -> Directory:
    user, old = _get_user_and_key(directory, key.id)
    keys = tuple(key if each is old else each for each in user.access_keys)
    return update_holder(directory, user, access_keys=keys)


def replace_by_name[
    T: User | Group | Role | Policy | MfaDevice | MasterKey | Account | Provider,
](items: tuple[T, ...], new: T) -> tuple[T, ...]:
    return tuple(new if item.name == new.name else item for item in items)


def remove_name(names: tuple[str, ...], name: str) -> tuple[str, ...]:
    return tuple(other for other in names if other != name)


# Former names, kept for code that imports them.
check_room = check_limit
changed = build_next_version
holder_of = get_holder
with_holder = update_holder
replaced = replace_by_name
without = remove_name
check_key = check_access_key
move_user = set_user_path
