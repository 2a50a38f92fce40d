"""Implements `mc admin policy`: policy documents in MinIO's dialect, and their attachments."""

from __future__ import annotations

from collections.abc import AsyncIterator
from itertools import chain
from typing import Any

import msgspec

from iam import policies as ops
from iam.canonical import format_iso_date
from iam.directory import get_holder
from iam.errors import MalformedPolicy, NoSuchPolicy, PolicyExists
from iam.foreign_policies import render_built_in_policy, strip_dialect_marker, translate_policy_text
from iam.ldap_mappings import MappingKind
from iam.model import Directory, Group, Holder, Policy
from iam.rows import HOLDER_TYPES
from iam.tables import Table
from node.api.iam import ldap_mappings
from node.api.iam.local_client import AuthorizedDirectory
from node.api.minio.types import MinioAdminError, MinioAdminRequest, invalid_argument_error
from node.services.identity.steps import iter_in_steps


class _AttachmentRequest(msgspec.Struct):
    policies: list[str]
    user: str = ""
    group: str = ""


def from_minio_document(source: bytes) -> str:
    """Returns the stored form of a policy. Raises MalformedPolicy, also if a part of it would have no effect."""
    try:
        text, lost = translate_policy_text(source.decode("utf-8-sig"))
    except UnicodeDecodeError:
        raise MalformedPolicy("the document is not UTF-8") from None
    if lost:
        raise MalformedPolicy("; ".join(lost))
    return text


def to_minio_document(policy: Policy) -> str:
    if policy.built_in:
        return render_built_in_policy(policy.document)
    return strip_dialect_marker(policy.document)


# ---- documents --------------------------------------------------------------------------------------
async def list_policies(call: MinioAdminRequest) -> Any:
    allowed = await call.authorize_iam_action("iam:ListPolicies")
    names, stored = call.policy_names, allowed.directory.policy_index
    unstored = (policy for name, policy in names.defaults.items() if name not in stored)
    # A default comes later than the built-in policy of the same name, and so replaces it.
    return {
        names.to_minio(policy.name): msgspec.Raw(to_minio_document(policy).encode())
        async for policy in iter_in_steps(chain(stored.iter_after(), unstored))
        if allowed.is_allowed("iam:GetPolicyVersion", PolicyName=policy.name)
    }


async def get_policy(call: MinioAdminRequest) -> Any:
    name = call["name"]
    stored_name = call.policy_names.from_minio(name)
    allowed = await call.authorize_iam_action("iam:GetPolicyVersion", PolicyName=stored_name)
    found = call.policy_names.find_policy(allowed.directory, stored_name)
    if found is None:
        raise NoSuchPolicy(name)
    document = msgspec.Raw(to_minio_document(found).encode())
    if call.get_parameter("v") != "2":
        return document
    dates = {"CreateDate": found.created_s, "UpdateDate": found.changed_s or found.created_s}
    known = {member: format_iso_date(seconds) for member, seconds in dates.items() if seconds}
    return {"PolicyName": name, "Policy": document, **known}


async def put_policy(call: MinioAdminRequest) -> None:
    name, text = call.policy_names.from_minio(call["name"]), from_minio_document(call.body)

    def action(current: Directory) -> str:
        return "iam:CreatePolicyVersion" if name in current.policy_index else "iam:CreatePolicy"

    allowed = await call.authorize_iam_action(action, PolicyName=name)
    authorized = action(allowed.directory)

    def store(current: Directory) -> Directory:
        if action(current) != authorized:  # created or deleted concurrently
            raise PolicyExists(name)
        if name not in current.policy_index:
            new = Policy(name=name, document=text, created_s=allowed.now_s)
            return ops.add_policy(current, new)
        old = ops.get_custom_policy(current, name)
        new = msgspec.structs.replace(old, document=text, changed_s=allowed.now_s)
        return ops.replace_policy(current, new)

    await allowed.update(store)


async def remove_policy(call: MinioAdminRequest) -> None:
    name = call.policy_names.from_minio(call["name"])
    allowed = await call.authorize_iam_action("iam:DeletePolicy", PolicyName=name)

    def remove(directory: Directory) -> Directory:
        is_gone = call.policy_names.find_policy(directory, name) is None  # no error at MinIO
        return directory if is_gone else ldap_mappings.remove_policy(allowed, directory, name)

    await allowed.update(remove)


# ---- attachments ---------------------------------------------------------------------------------
async def replace_attached_policies(call: MinioAdminRequest) -> None:
    kind = "Group" if call.get_parameter("isGroup") == "true" else "User"
    name = call["userOrGroup"]
    policies = call.policy_names.parse_list(call.get_parameter("policyName"))
    allowed = await _authorize_listing(call, kind, name)
    if call.is_ldap_name(allowed, ldap_kind := MappingKind(kind.lower()), name):
        await call.ldap_mappings.replace(ldap_kind, name, policies)
    else:
        await _update_attached_policies(call, allowed, kind, name, policies, None)


async def attach_policies(call: MinioAdminRequest) -> Any:
    return await _handle_attachment_request(call, attaches=True)


async def detach_policies(call: MinioAdminRequest) -> Any:
    return await _handle_attachment_request(call, attaches=False)


async def _handle_attachment_request(call: MinioAdminRequest, *, attaches: bool) -> Any:
    kind, name, policies = parse_attachment(call)
    allowed = await _authorize_listing(call, kind, name)
    changed = await _update_attached_policies(call, allowed, kind, name, policies, attaches)
    return render_change(call, changed, attaches=attaches)


def parse_attachment(call: MinioAdminRequest) -> tuple[str, str, tuple[str, ...]]:
    """Returns "User" or "Group", its name, and the stored names of the policies."""
    wanted = call.parse_body(_AttachmentRequest)
    if bool(wanted.user) == bool(wanted.group):
        raise invalid_argument_error("specify either a user or a group")
    kind, holder = ("User", wanted.user) if wanted.user else ("Group", wanted.group)
    return kind, holder, call.policy_names.parse_list(",".join(wanted.policies))


def render_change(call: MinioAdminRequest, changed: tuple[str, ...], *, attaches: bool) -> Any:
    if not changed:
        raise MinioAdminError(
            "XMinioAdminPolicyChangeAlreadyApplied",
            "The specified policy change is already in effect.",
        )
    member = "policiesAttached" if attaches else "policiesDetached"
    names = [call.policy_names.to_minio(name) for name in changed]
    return {member: names, "updatedAt": format_iso_date(call.services.clock.now())}


async def _authorize_listing(call: MinioAdminRequest, kind: str, name: str) -> AuthorizedDirectory:
    return await call.authorize_iam_action(f"iam:ListAttached{kind}Policies", {f"{kind}Name": name})


async def _update_attached_policies(
    call: MinioAdminRequest,
    allowed: AuthorizedDirectory,
    kind: str,
    name: str,
    policies: tuple[str, ...],
    attaches: bool | None,
) -> tuple[str, ...]:
    """Attaches or detaches policies and returns those that changed. If `attaches` is None, replaces all of them."""
    given, holder = {f"{kind}Name": name}, {kind.lower(): name}

    def missing(directory: Directory) -> tuple[str, ...]:
        has = get_holder(directory, **holder).policies
        return () if attaches is False else tuple(each for each in policies if each not in has)

    def surplus(directory: Directory) -> tuple[str, ...]:
        has = get_holder(directory, **holder).policies
        if attaches is None:
            return tuple(each for each in has if each not in policies)
        detached = () if attaches else call.policy_names.list_namesakes(policies)
        return tuple(each for each in has if each in detached)

    new, old = missing(allowed.directory), surplus(allowed.directory)
    for action, several in (("Attach", new), ("Detach", old)):
        for each in several:
            allowed.require_allowed(f"iam:{action}{kind}Policy", PolicyName=each, **given)

    def modify(directory: Directory) -> Directory:
        for each in new:
            directory = call.policy_names.attach(directory, each, **holder)
        for each in old:
            if each in get_holder(directory, **holder).policies:
                directory = ops.detach(directory, each, **holder)
        return directory

    if new or old:
        await allowed.update(modify)
    return new + old


async def list_policy_entities(call: MinioAdminRequest) -> Any:
    allowed = await call.authorize_iam_action("iam:ListPolicies")
    directory = allowed.directory
    users, groups, policies = (
        frozenset(call.query.get(name, ())) for name in ("user", "group", "policy")
    )
    everything = not (users or groups or policies)

    def of(holder: Holder) -> list[str]:
        return [call.policy_names.to_minio(name) for name in holder.policies]

    async def list_visible(
        kind: str, table: Table[Any], names: frozenset[str]
    ) -> AsyncIterator[Holder]:
        """Yields the holders that the request names or that have one of its policies, or else all of them."""
        wanted = set(names)
        for policy in call.policy_names.list_namesakes(map(call.policy_names.from_minio, policies)):
            async for name, _ in iter_in_steps(ops.iter_holders(directory, policy)):
                if HOLDER_TYPES[int(name[0])].__name__ == kind:
                    wanted.add(name[1:])
        named = filter(None, map(table.get, sorted(wanted)))
        candidates = table.iter_after() if everything else named
        async for each in iter_in_steps(candidates):
            if is_visible(kind, each):
                yield each

    def is_visible(kind: str, holder: Holder) -> bool:
        if isinstance(holder, Group) and holder.ldap_dn:  # `mc idp ldap policy entities` lists it
            return False
        return allowed.is_allowed(f"iam:ListAttached{kind}Policies", **{f"{kind}Name": holder.name})

    holders_by_policy: dict[str, dict[str, list[str]]] = {
        name: {"users": [], "groups": []}
        for name in policies
        if call.policy_names.to_minio(stored := call.policy_names.from_minio(name)) == name
        and call.policy_names.find_policy(directory, stored)
    }

    def record_attachments(holder: Holder, field: str) -> None:
        for name in dict.fromkeys(of(holder)):
            if everything or name in policies:
                found = holders_by_policy.setdefault(name, {"users": [], "groups": []})
                found[field].append(holder.name)

    user_mappings, group_mappings = [], []
    async for user in list_visible("User", directory.user_index, users):
        record_attachments(user, "users")
        memberships = [
            {"group": group.name, "policies": of(group)}
            for group in directory.list_groups_without_members(user.name)
            if group.policies and is_visible("Group", group)
        ]
        if user.name in users or (everything and (user.policies or memberships)):
            user_mappings.append(
                {"user": user.name, "policies": of(user), "memberOfMappings": memberships}
            )
    async for group in list_visible("Group", directory.groups_without_members, groups):
        record_attachments(group, "groups")
        if group.name in groups or (everything and group.policies):
            group_mappings.append({"group": group.name, "policies": of(group)})
    return {
        "timestamp": format_iso_date(call.services.clock.now()),
        "userMappings": user_mappings,
        "groupMappings": group_mappings,
        "policyMappings": [
            {"policy": name, **holders_by_policy[name]}
            async for name in iter_in_steps(sorted(holders_by_policy))
        ],
    }
