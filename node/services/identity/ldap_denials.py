"""Finds the mappings whose Deny applies to no user. Users notice a lost Allow, but not a lost Deny."""

from __future__ import annotations

from iam.ldap_mappings import MappingKind, get_mapping_kind, iter_mappings
from iam.model import Directory, Group
from node.runtime.ldap.interface import LdapServer, LdapUnavailable
from node.services.identity.steps import iter_in_steps


async def find_lost_deny(server: LdapServer, directory: Directory) -> str:
    """Describes the first, or returns ""."""
    mappings = iter_in_steps(iter_mappings(directory))
    denying = [each async for each in mappings if _has_deny(directory, each)]
    try:
        return await _find_missing(server, denying) if denying else ""
    except LdapUnavailable as error:
        return f"the DNs that have a Deny were not checked: {error}"


async def _find_missing(server: LdapServer, denying: list[Group]) -> str:
    async with server.connect() as session:
        for mapping in denying:
            kind, dn = get_mapping_kind(mapping), mapping.ldap_dn
            find = session.find_group if kind is MappingKind.GROUP else session.find_entry
            if await find(dn) is None:
                return (
                    f"a Deny applies to no user, because the LDAP settings find no {kind} {dn}; if it has "
                    "a new DN, attach its policies to that; then detach them from this one"
                )
    return ""


def _has_deny(directory: Directory, mapping: Group) -> bool:
    documents = [directory.policy_index[name].document for name in mapping.policies]
    documents += (each.document for each in mapping.inline)
    return any('"Deny"' in each for each in documents)
