"""Implements `mc idp ldap policy`: the policies of LDAP users and groups."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from iam.canonical import format_iso_date
from iam.errors import InvalidName, NoSuchUser
from iam.ldap_mappings import MappingKind, get_mapping_kind, iter_mappings
from iam.model import Group
from node.api.iam.ldap_mappings import EntryMappings, is_visible
from node.api.minio import policies
from node.api.minio.types import MinioAdminRequest, invalid_argument_error
from node.services.identity.steps import iter_in_steps


async def attach_policies(call: MinioAdminRequest) -> Any:
    kind, name, wanted = _parse_attachment(call)
    change = await call.ldap_mappings.attach(kind, name, wanted)
    return policies.render_change(call, change.policies, attaches=True)


async def detach_policies(call: MinioAdminRequest) -> Any:
    kind, name, wanted = _parse_attachment(call)
    namesakes = sorted(call.policy_names.list_namesakes(wanted))
    change = await call.ldap_mappings.detach(kind, name, namesakes)
    return policies.render_change(call, change.policies, attaches=False)


def _parse_attachment(call: MinioAdminRequest) -> tuple[MappingKind, str, tuple[str, ...]]:
    kind, name, wanted = policies.parse_attachment(call)
    if not wanted:
        raise invalid_argument_error("specify a policy")
    return MappingKind(kind.lower()), name, wanted


async def list_policy_entities(call: MinioAdminRequest) -> Any:
    """As at MinIO, it leaves out what is unknown or has no policy, and lists by policy if nothing is named."""
    users, groups, wanted = (call.query.get(name, ()) for name in ("user", "group", "policy"))
    by_policy = await _list_by_policy(call, set(wanted)) if wanted or not (users or groups) else []
    return {
        "timestamp": format_iso_date(call.services.clock.now()),
        "userMappings": [
            _render_user(call, each) for each in await _list_named(call, MappingKind.USER)
        ],
        "groupMappings": [
            _render_group(call, each.mappings[0])
            for each in await _list_named(call, MappingKind.GROUP)
        ],
        "policyMappings": by_policy,
    }


async def _list_named(call: MinioAdminRequest, kind: MappingKind) -> list[EntryMappings]:
    found = {}
    async for name in iter_in_steps(call.query.get(kind, ())):
        with suppress(NoSuchUser, InvalidName):
            entry = await call.ldap_mappings.list_for_entry(kind, name)
            found[entry.dn] = entry
    return [found[dn] for dn in sorted(found) if found[dn].mappings]


async def _list_by_policy(call: MinioAdminRequest, wanted: set[str]) -> list[dict[str, Any]]:
    allowed = await call.authorize_iam_action("iam:ListGroups")
    found: dict[str, dict[str, list[str]]] = {}
    async for mapping in iter_in_steps(iter_mappings(allowed.directory)):
        names = [each for each in _list_policies(call, mapping) if not wanted or each in wanted]
        if names and is_visible(allowed, mapping):
            field = f"{get_mapping_kind(mapping)}s"
            for name in names:
                found.setdefault(name, {}).setdefault(field, []).append(mapping.ldap_dn)
    return [
        {"policy": name, **{field: sorted(dns) for field, dns in found[name].items()}}
        for name in sorted(found)
    ]


def _render_user(call: MinioAdminRequest, entry: EntryMappings) -> dict[str, Any]:
    groups = [each for each in entry.mappings if get_mapping_kind(each) is MappingKind.GROUP]
    own = [each for each in entry.mappings if get_mapping_kind(each) is MappingKind.USER]
    return {
        "user": entry.dn,
        "policies": _list_policies(call, own[0]) if own else None,
        "memberOfMappings": [_render_group(call, each) for each in groups],
    }


def _render_group(call: MinioAdminRequest, mapping: Group) -> dict[str, Any]:
    return {"group": mapping.ldap_dn, "policies": _list_policies(call, mapping)}


def _list_policies(call: MinioAdminRequest, mapping: Group) -> list[str]:
    return sorted({*map(call.policy_names.to_minio, mapping.policies)})
