"""Lists the steps that make a policy, group or user match its declaration. No I/O.

The command prints the steps, and the node authorizes and applies them.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, NamedTuple

from msgspec.structs import replace

from iam import directory as ops
from iam import policies
from iam.errors import DirectoryError
from iam.ldap_mappings import MAPPING_NAME, MappingKind, derive_mapping_name, ensure_mapping
from iam.model import ACCOUNT_ID, AccessKey, Directory, KeyStatus, Policy
from node.services.identity.declarations import (
    Declaration,
    DeclaredGroup,
    DeclaredHolder,
    DeclaredKey,
    DeclaredPolicy,
    DeclaredUser,
    Document,
)


class Step(NamedTuple):
    """One change, with the IAM actions that it needs and their parameters."""

    description: str
    actions: tuple[str, ...]
    parameters: Mapping[str, Any]
    apply: Callable[[Directory], Directory]


def list_steps(name: str, old: Any, new: Declaration, now_s: float = 0.0) -> Iterator[Step]:
    """`old` is the existing entity, of the same type as `new`, or None. Raises DirectoryError."""
    if isinstance(new, DeclaredPolicy):
        return _policy_steps(name, old, new, now_s)
    if isinstance(new, DeclaredUser):
        return _user_steps(name, old, new, now_s)
    return _group_steps(name, old, new, now_s)


def _encode(document: Document | None) -> str:
    return json.dumps(document, separators=(",", ":"), ensure_ascii=False)


def _policy_steps(
    name: str, old: DeclaredPolicy | None, new: DeclaredPolicy, now_s: float
) -> Iterator[Step]:
    text, path = _encode(new.document), new.path or "/"
    if old is None:
        policy = Policy(name=name, document=text, path=path, created_s=now_s)
        add = partial(policies.add_policy, policy=policy)
        yield Step(
            f"create policy {name}", ("CreatePolicy",), {"PolicyName": name, "Path": path}, add
        )
    elif new.path not in (None, old.path):
        raise DirectoryError(
            "policy",
            name,
            f"the policy {name} exists with the path {old.path}, which cannot change",
        )
    elif new.document not in (None, old.document):
        put = partial(policies.put_policy, name=name, document=text)
        yield Step(f"update policy {name}", ("CreatePolicyVersion",), {"PolicyName": name}, put)


def _group_steps(
    name: str, old: DeclaredGroup | None, new: DeclaredGroup, now_s: float
) -> Iterator[Step]:
    group, path = {"GroupName": name}, new.path or "/"
    mapping = _check_mapping(name, old, new)
    is_emptied = mapping is not None and _is_emptied(old or DeclaredGroup(), new)
    if old is None and mapping is not None:
        if is_emptied:
            return
        create = partial(_add_mapping, kind=mapping, dn=new.ldap_dn, now_s=now_s)
        text = f"create group {name} for the LDAP {mapping} {new.ldap_dn}"
        yield Step(text, ("CreateGroup",), group | {"Path": "/"}, create)
        old = DeclaredGroup(path="/", ldap_dn=new.ldap_dn)
    if old is None:
        add = partial(ops.add_group, name=name, now_s=now_s, path=path)
        yield Step(f"create group {name}", ("CreateGroup",), group | {"Path": path}, add)
    elif new.path not in (None, old.path):
        move = partial(ops.change_group, name=name, new=name, path=path)
        yield Step(f"set path of group {name}", ("UpdateGroup",), group | {"NewPath": path}, move)
    yield from _holder_steps("Group", name, old or DeclaredGroup(), new)
    if is_emptied:
        remove = partial(ops.remove_group, name=name)
        yield Step(f"delete the empty group {name}", ("DeleteGroup",), group, remove)


def _check_mapping(name: str, old: DeclaredGroup | None, new: DeclaredGroup) -> MappingKind | None:
    """Returns the kind if the group is an LDAP mapping. An ordinary group in its place would apply to no user."""
    dn = new.ldap_dn or (old.ldap_dn if old else "")
    if not dn:
        if old is None and MAPPING_NAME.fullmatch(name):
            raise DirectoryError("group", name, f"the group {name} needs an ldap_dn")
        return None
    if old is not None and not old.ldap_dn:
        raise DirectoryError(
            "group", name, f"the group {name} exists without an ldap_dn; delete it"
        )
    kinds = {derive_mapping_name(kind, dn): kind for kind in MappingKind}
    if name not in kinds:
        raise DirectoryError(
            "group", name, f"the group with the ldap_dn {dn} must be named {' or '.join(kinds)}"
        )
    return kinds[name]


def _is_emptied(old: DeclaredGroup, new: DeclaredGroup) -> bool:
    managed = old.policies if new.policies is None else new.policies
    inline = old.inline_policies if new.inline_policies is None else new.inline_policies
    return not (managed or inline)


def _add_mapping(directory: Directory, kind: MappingKind, dn: str, now_s: float) -> Directory:
    if directory.account != ACCOUNT_ID:
        raise DirectoryError("group", dn, "LDAP users and groups belong to the default account")
    return ensure_mapping(directory, kind, dn, now_s)


def _holder_steps(kind: str, name: str, old: DeclaredHolder, new: DeclaredHolder) -> Iterator[Step]:
    """Removes before it adds, so that a holder at its limit can exchange a policy."""
    holder, title = {kind.lower(): name}, name if kind == "User" else f"group {name}"

    def step(text: str, verb: str, policy: str, apply: Callable[..., Directory]) -> Step:
        parameters = {f"{kind}Name": name, "PolicyName": policy}
        change = partial(apply, policy=policy, **holder)
        return Step(f"{text} {title}", (f"{verb}{kind}Policy",), parameters, change)

    removed, added = _compare_names(old.policies, new.policies)
    for policy in removed:
        yield step(f"detach policy {policy} from", "Detach", policy, policies.detach)
    for policy in added:
        yield step(f"attach policy {policy} to", "Attach", policy, policies.attach)
    for policy in _compare_names(old.inline_policies, new.inline_policies)[0]:
        yield step(f"remove inline policy {policy} of", "Delete", policy, _remove_inline)
    for policy, document in (new.inline_policies or {}).items():
        if (old.inline_policies or {}).get(policy) != document:
            put = partial(_put_inline, text=_encode(document))
            yield step(f"set inline policy {policy} of", "Put", policy, put)


def _compare_names(
    old: list[str] | dict[str, Any] | None, new: list[str] | dict[str, Any] | None
) -> tuple[list[str], list[str]]:
    """Returns the names to remove and those to add."""
    if new is None:
        return [], []
    known = set(old or ())
    return sorted(known.difference(new)), [each for each in dict.fromkeys(new) if each not in known]


def _remove_inline(directory: Directory, policy: str, **holder: str) -> Directory:
    return policies.remove_inline_policy(directory, ops.get_holder(directory, **holder), policy)


def _put_inline(directory: Directory, policy: str, text: str, **holder: str) -> Directory:
    return policies.put_inline_policy(directory, ops.get_holder(directory, **holder), policy, text)


def _user_steps(
    name: str, old: DeclaredUser | None, new: DeclaredUser, now_s: float
) -> Iterator[Step]:
    user = {"UserName": name}
    yield from _user_attribute_steps(name, old, new, now_s)
    old = old or DeclaredUser()
    yield from _holder_steps("User", name, old, new)
    left, joined = _compare_names(old.groups, new.groups)
    for groups, text, action, change in (
        (left, f"remove {name} from", "RemoveUserFromGroup", ops.remove_member),
        (joined, f"add {name} to", "AddUserToGroup", ops.add_member),
    ):
        for group in groups:
            apply = partial(change, group_name=group, user_name=name)
            yield Step(f"{text} group {group}", (action,), user | {"GroupName": group}, apply)
    keys = {key.id: key for key in old.keys or ()}
    for key in new.keys or ():
        yield from _key_steps(name, keys.get(key.id), key, now_s)
    if new.enabled != old.enabled:
        switch = partial(ops.set_user_enabled, name=name, enabled=new.enabled)
        verb = "enable" if new.enabled else "disable"
        yield Step(f"{verb} user {name}", ("SetUserEnabled",), user, switch)


def _user_attribute_steps(
    name: str, old: DeclaredUser | None, new: DeclaredUser, now_s: float
) -> Iterator[Step]:
    """Covers the path, tags and boundary, which conditions on iam:CreateUser can demand of a new user."""
    path, tags, boundary = new.path or "/", new.tags or {}, new.boundary or ""
    old_tags = (old.tags if old else None) or {}
    added = [{"Key": k, "Value": v} for k, v in tags.items() if old_tags.get(k) != v]

    def step(text: str, action: str, apply: Callable[[Directory], Directory], **more: Any) -> Step:
        return Step(f"{text} {name}", (action,), {"UserName": name, **more}, apply)

    def set_tags(directory: Directory, wanted: Mapping[str, str] = tags) -> Directory:
        return ops.set_tags(directory, ops.get_user(directory, name), tuple(wanted.items()))

    def set_boundary(directory: Directory) -> Directory:
        return policies.set_boundary(directory, ops.get_user(directory, name), boundary)

    def create(directory: Directory) -> Directory:
        return set_boundary(set_tags(ops.add_user(directory, name, now_s=now_s, path=path)))

    if old is None:
        yield step(
            "create user", "CreateUser", create, Path=path, Tags=added, BoundaryName=boundary
        )
        return
    if new.path not in (None, old.path):
        move = partial(ops.set_user_path, name=name, path=path)
        yield step("set path of", "UpdateUser", move, NewPath=path)
    if removed := _compare_names(old.tags, new.tags)[0]:
        untag = partial(set_tags, wanted={k: v for k, v in old_tags.items() if k in tags})
        yield step("remove tags of", "UntagUser", untag, TagKeys=removed)
    if added:
        yield step("set tags of", "TagUser", set_tags, Tags=added)
    if new.boundary not in (None, old.boundary):
        text, verb = ("set", "Put") if boundary else ("remove", "Delete")
        action = f"{verb}UserPermissionsBoundary"
        yield step(f"{text} boundary of", action, set_boundary, BoundaryName=boundary)


def _key_steps(
    owner: str, old: DeclaredKey | None, new: DeclaredKey, now_s: float
) -> Iterator[Step]:
    title, user = f"access key {new.id} of {owner}", {"UserName": owner}
    status = KeyStatus.ACTIVE if new.enabled else KeyStatus.INACTIVE
    fields = _list_changed_key_fields(old or DeclaredKey(new.id), new)
    if old is None:
        key = AccessKey(id=new.id, secret=new.secret, status=status, created_s=now_s, **fields)
        add = partial(ops.add_access_key, user_name=owner, key=key)
        yield Step(f"create {title}", ("CreateAccessKey",), user, add)
        return

    def update(directory: Directory) -> Directory:
        return ops.change_access_key(directory, replace(directory.key_index[new.id][1], **fields))

    if fields:  # a key with another policy or expiry is equivalent to a new key
        actions = ("UpdateAccessKey", "CreateAccessKey", "DeleteAccessKey")
        yield Step(f"update {title}", actions, user, update)
    if new.enabled != old.enabled:
        switch = partial(ops.set_access_key_status, access_key_id=new.id, status=status)
        verb = "enable" if new.enabled else "disable"
        yield Step(f"{verb} {title}", ("UpdateAccessKey",), user, switch)


def _list_changed_key_fields(old: DeclaredKey, new: DeclaredKey) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    if new.expires is not None and new.expires != old.expires:
        fields["expires_s"] = max(new.expires.timestamp(), 1.0)  # 0 would mean never
    if new.policy not in (None, old.policy or {}):
        fields["policy"] = _encode(new.policy) if new.policy else ""
    if new.name not in (None, old.name or ""):
        fields["title"] = new.name
    if new.description not in (None, old.description or ""):
        fields["description"] = new.description
    return fields
