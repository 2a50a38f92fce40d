"""Operations on the users, access keys, groups and roles of an immutable `Directory`.

Each returns a new directory or raises an IamError. They act on one account (see ``accounts.modify_account``).
Policy operations are in ``policies`` and MFA devices in ``mfa``. A holder is a user, group or role.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import TypeVar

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
    AccessKey,
    Account,
    Directory,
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
from .strict_validation import parse_submitted_policy

MAX_USERS = 10_000
MAX_GROUPS = 1_000
MAX_MEMBERS = 10_000
MAX_ROLES = 1_000
MAX_TAGS = 50
MAX_ACCESS_KEYS = 20  # per user

USER_NAME = re.compile(r"[A-Za-z0-9_+=,.@\-]{1,64}")
OTHER_NAME = re.compile(r"[A-Za-z0-9_+=,.@\-]{1,128}")
_KEY_ID = re.compile(r"[A-Za-z0-9_.@\-]{3,128}")
_SECRET = re.compile(r"[!-~]{8,128}")

_PATH = re.compile(r"/|/[!-~]{1,510}/")

_T = TypeVar("_T", bound=User | Group | Role | Policy | MfaDevice | MasterKey | Account | Provider)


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
    if _is_name_taken(name, directory.owner_names):
        raise UserExists(name)
    check_limit("user", name, len(directory.users), MAX_USERS)
    user = User(name=name, created_s=now_s, path=path, tags=tags, boundary=boundary)
    return build_next_version(directory, users=(*directory.users, user))


def remove_user(directory: Directory, name: str) -> Directory:
    """Removes a user with their access keys, MFA devices, policy attachments and group memberships."""
    get_user(directory, name)
    groups = tuple(
        msgspec.structs.replace(group, members=remove_name(group.members, name))
        if name in group.members
        else group
        for group in directory.groups
    )
    users = tuple(user for user in directory.users if user.name != name)
    devices = tuple(device for device in directory.mfa_devices if device.user != name)
    return build_next_version(directory, users=users, groups=groups, mfa_devices=devices)


def set_user_path(directory: Directory, name: str, path: str) -> Directory:
    check_path(path)
    return update_holder(directory, get_user(directory, name), path=path)


def rename_user(directory: Directory, name: str, new: str) -> Directory:
    """Renames a user, who keeps everything that they own. Their original name stays reserved."""
    user = get_user(directory, name)
    if new == name:
        return directory
    check_name(USER_NAME, "user", new)
    if _is_name_taken(new, directory.owner_names - {name, user.stable_name}):
        raise UserExists(new)
    made_as = "" if new == user.stable_name else user.stable_name
    renamed = msgspec.structs.replace(user, name=new, made_as=made_as)
    users = tuple(renamed if each is user else each for each in directory.users)
    groups = tuple(
        msgspec.structs.replace(
            group, members=tuple(new if m == name else m for m in group.members)
        )
        for group in directory.groups
    )
    devices = tuple(
        msgspec.structs.replace(device, user=new) if device.user == name else device
        for device in directory.mfa_devices
    )
    return build_next_version(directory, users=users, groups=groups, mfa_devices=devices)


def set_user_enabled(directory: Directory, name: str, enabled: bool) -> Directory:
    return update_holder(directory, get_user(directory, name), enabled=enabled)


def add_access_key(directory: Directory, user_name: str, key: AccessKey) -> Directory:
    check_access_key(key)
    if key.id in directory.all_access_key_ids:
        raise AccessKeyExists(key.id)
    user = get_user(directory, user_name)
    check_limit("access key", user_name, len(user.access_keys), MAX_ACCESS_KEYS)
    return update_holder(directory, user, access_keys=(*user.access_keys, key))


def remove_access_key(directory: Directory, access_key_id: str) -> Directory:
    user, key = _get_user_and_key(directory, access_key_id)
    keys = tuple(each for each in user.access_keys if each is not key)
    return update_holder(directory, user, access_keys=keys)


def change_access_key(directory: Directory, key: AccessKey) -> Directory:
    check_access_key(key)
    return _replace_access_key(directory, key)


def set_access_key_status(directory: Directory, access_key_id: str, status: KeyStatus) -> Directory:
    _, key = _get_user_and_key(directory, access_key_id)
    return _replace_access_key(directory, msgspec.structs.replace(key, status=status))


def set_tags(directory: Directory, holder: User | Role | Policy, tags: Tags) -> Directory:
    check_limit("tag", holder.name, len(tags) - 1, MAX_TAGS)
    tagged = msgspec.structs.replace(holder, tags=tags)
    if isinstance(tagged, Policy):
        return build_next_version(directory, policies=replace_by_name(directory.policies, tagged))
    return update_holder(directory, tagged)


# ---- roles --------------------------------------------------------------------------------------


def add_role(directory: Directory, role: Role) -> Directory:
    check_name(USER_NAME, "role", role.name)
    if _is_name_taken(role.name, directory.role_index):
        raise RoleExists(role.name)
    check_limit("role", role.name, len(directory.roles), MAX_ROLES)
    check_path(role.path)
    parse_submitted_policy(role.trust, PolicyKind.TRUST)
    return build_next_version(directory, roles=(*directory.roles, role))


def change_role(directory: Directory, role: Role) -> Directory:
    old = get_role(directory, role.name)
    check_path(role.path)
    if role.trust != old.trust:
        parse_submitted_policy(role.trust, PolicyKind.TRUST)
        role = msgspec.structs.replace(role, principals=None)
    return build_next_version(directory, roles=replace_by_name(directory.roles, role))


def remove_role(directory: Directory, name: str) -> Directory:
    """Removes a role, which also invalidates its sessions."""
    get_role(directory, name)
    return build_next_version(
        directory, roles=tuple(role for role in directory.roles if role.name != name)
    )


# ---- groups -------------------------------------------------------------------------------------


def add_group(directory: Directory, name: str, *, now_s: float, path: str = "/") -> Directory:
    check_name(OTHER_NAME, "group", name)
    check_path(path)
    if _is_name_taken(name, directory.group_index):
        raise GroupExists(name)
    check_limit("group", name, len(directory.groups), MAX_GROUPS)
    group = Group(name=name, created_s=now_s, path=path)
    return build_next_version(directory, groups=(*directory.groups, group))


def change_group(directory: Directory, name: str, *, new: str, path: str) -> Directory:
    group = get_group(directory, name)
    check_name(OTHER_NAME, "group", new)
    check_path(path)
    if _is_name_taken(new, directory.group_index.keys() - {name}):
        raise GroupExists(new)
    made_as = "" if new == group.stable_name else group.stable_name
    moved = msgspec.structs.replace(group, name=new, path=path, made_as=made_as)
    groups = tuple(moved if each is group else each for each in directory.groups)
    return build_next_version(directory, groups=groups)


def remove_group(directory: Directory, name: str) -> Directory:
    group = get_group(directory, name)
    if group.members:
        raise GroupInUse(name, group.members)
    return build_next_version(
        directory, groups=tuple(g for g in directory.groups if g.name != name)
    )


def add_member(directory: Directory, group_name: str, user_name: str) -> Directory:
    get_user(directory, user_name)
    group = get_group(directory, group_name)
    if user_name in group.members:
        return directory
    check_limit("member", group_name, len(group.members), MAX_MEMBERS)
    return update_holder(directory, group, members=(*group.members, user_name))


def remove_member(directory: Directory, group_name: str, user_name: str) -> Directory:
    group = get_group(directory, group_name)
    if user_name not in group.members:
        raise NotAMember(user_name, group_name)
    return update_holder(directory, group, members=remove_name(group.members, user_name))


# ---- helpers ------------------------------------------------------------------------------------


def build_next_version(directory: Directory, **fields: object) -> Directory:
    return msgspec.structs.replace(directory, version=directory.version + 1, **fields)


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
    if not _SECRET.fullmatch(key.secret):
        raise InvalidName(
            "access key", key.id, "a secret key must have 8 to 128 visible ASCII characters"
        )
    if key.policy:
        parse_submitted_policy(key.policy)


def _is_name_taken(name: str, others: Iterable[str]) -> bool:
    """Returns whether the name is in use, ignoring case."""
    return name.lower() in {other.lower() for other in others}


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
    if isinstance(holder, User):
        return build_next_version(directory, users=replace_by_name(directory.users, holder))
    if isinstance(holder, Group):
        return build_next_version(directory, groups=replace_by_name(directory.groups, holder))
    return build_next_version(directory, roles=replace_by_name(directory.roles, holder))


def _get_user_and_key(directory: Directory, access_key_id: str) -> tuple[User, AccessKey]:
    found = directory.key_index.get(access_key_id)
    if found is None:
        raise NoSuchAccessKey(access_key_id)
    return found


def _replace_access_key(directory: Directory, key: AccessKey) -> Directory:
    user, old = _get_user_and_key(directory, key.id)
    keys = tuple(key if each is old else each for each in user.access_keys)
    return update_holder(directory, user, access_keys=keys)


def replace_by_name(items: tuple[_T, ...], new: _T) -> tuple[_T, ...]:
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
