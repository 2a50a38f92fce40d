"""Changes and lists the policies of LDAP users and groups, for Holdfast's and MinIO's admin APIs.

Each operation is authorized as an action on the mapping's group, before the LDAP server is asked.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from iam import ldap_users, policies
from iam.distinguished_names import is_dn, normalize_dn
from iam.errors import NoSuchUser, PolicyInUse
from iam.ldap_mappings import (
    MappingKind,
    derive_mapping_name,
    ensure_mapping,
    find_mapping,
    get_mapping_kind,
    list_user_mappings,
    remove_if_empty,
)
from iam.model import Directory, Group
from node.api.iam import ldap_lookups
from node.api.iam.local_client import AuthorizedDirectory
from node.base.errors import Unavailable
from node.services.identity.ldap_service import LdapService

_ATTACH, _DETACH = "iam:AttachGroupPolicy", "iam:DetachGroupPolicy"
_LIST = "iam:ListAttachedGroupPolicies"
_DNS_SHOWN = 3


class MappingChange(NamedTuple):
    dn: str
    policies: tuple[str, ...]  # those that were attached or detached


class EntryMappings(NamedTuple):
    dn: str
    mappings: list[Group]  # of a user, also those of their groups


@dataclass(frozen=True, slots=True)
class LdapMappings:
    """The operations of one request. A `name` is a DN, or the login name of a user."""

    authorize: Callable[..., Awaitable[AuthorizedDirectory]]  # takes an action and its parameters
    ldap: LdapService | None
    deadline: float
    attach_policy: Callable[..., Directory] = policies.attach

    async def attach(self, kind: MappingKind, name: str, names: Sequence[str]) -> MappingChange:
        """Raises NoSuchUser or NoSuchGroup unless the server has the entry. `names` must not be empty."""
        allowed = await self._authorize(_ATTACH, kind, name, names)
        dn = await self._verify(kind, name)
        return await self._change(allowed, kind, dn, names, ())

    async def detach(self, kind: MappingKind, name: str, names: Sequence[str]) -> MappingChange:
        """A DN needs no server. `names` must not be empty."""
        allowed = await self._authorize(_DETACH, kind, name, names)
        dn = name if is_dn(name) else (await self._describe(allowed, kind, name))[0]
        return await self._change(allowed, kind, normalize_dn(dn), (), names)

    async def replace(self, kind: MappingKind, name: str, names: Sequence[str]) -> None:
        """Attaches `names` and detaches all other policies, in one change."""
        if names:
            allowed = await self._authorize(_ATTACH, kind, name, names)
            dn = await self._verify(kind, name)
        else:
            allowed = await self._authorize(_LIST, kind, name)
            dn = name if is_dn(name) else (await self._describe(allowed, kind, name))[0]
        surplus = [each for each in _get_policies(allowed.directory, kind, dn) if each not in names]
        await self._change(allowed, kind, dn, names, surplus)

    async def list_for_entry(self, kind: MappingKind, name: str) -> EntryMappings:
        """Returns the visible mappings that apply. Without the server, a user has their last known groups."""
        allowed = await self._authorize(_LIST, kind, name)
        dn, groups = await self._describe(allowed, kind, name)
        allowed.require_allowed(_LIST, GroupName=derive_mapping_name(kind, dn))
        if kind is MappingKind.USER:
            found = list_user_mappings(allowed.directory, dn, groups)
        else:
            found = list(filter(None, [find_mapping(allowed.directory, kind, dn)]))
        return EntryMappings(dn, [each for each in found if is_visible(allowed, each)])

    async def _authorize(
        self, action: str, kind: MappingKind, name: str, names: Sequence[str] = ()
    ) -> AuthorizedDirectory:
        """A login name may stand for any DN, so it needs the permission for all mappings of users."""
        group = derive_mapping_name(kind, name) if is_dn(name) else f"ldap-{kind}-*"
        first = {"PolicyName": names[0]} if names else {}
        allowed = await self.authorize(action, GroupName=group, **first)
        for each in names[1:]:
            allowed.require_allowed(action, GroupName=group, PolicyName=each)
        ldap_lookups.require_default_account(allowed)
        return allowed

    async def _verify(self, kind: MappingKind, name: str) -> str:
        """Returns the entry's DN as the server spells it."""
        if kind is MappingKind.USER:
            user = await ldap_lookups.look_up_user(self.ldap, name, self.deadline)
            return normalize_dn(user.dn)
        ldap = ldap_lookups.require_configured(self.ldap)
        found = await ldap.find_group(normalize_dn(name), deadline=self.deadline)
        if found is None:
            raise ldap_lookups.NoSuchLdapGroup(name)
        return normalize_dn(found)

    async def _describe(
        self, allowed: AuthorizedDirectory, kind: MappingKind, name: str
    ) -> tuple[str, tuple[str, ...]]:
        """Returns a DN and its groups: from the server if it knows the user, or else as they were stored."""
        if kind is MappingKind.GROUP:
            return normalize_dn(name), ()
        try:
            user = await ldap_lookups.look_up_user(self.ldap, name, self.deadline)
        except NoSuchUser, Unavailable, ldap_lookups.LookupRefused:
            if records := await ldap_lookups.find_records(allowed.directory, [name]):
                newest = min(records, key=lambda each: (each.is_revoked, -each.verified_s))
                return ldap_users.get_dn(newest), ldap_users.get_groups(newest)
            if not is_dn(name):
                raise
            return normalize_dn(name), ()
        return normalize_dn(user.dn), user.groups

    async def _change(
        self,
        allowed: AuthorizedDirectory,
        kind: MappingKind,
        dn: str,
        attached: Collection[str],
        detached: Collection[str],
    ) -> MappingChange:
        group = derive_mapping_name(kind, dn)
        for action, names in ((_ATTACH, attached), (_DETACH, detached)):
            for each in names:  # again, because the server's DN may be that of another mapping
                allowed.require_allowed(action, GroupName=group, PolicyName=each)
        changed: list[str] = []

        def modify(directory: Directory) -> Directory:
            has = _get_policies(directory, kind, dn)
            new = [each for each in attached if each not in has]
            old = [each for each in detached if each in has]
            changed[:] = new + old
            if not changed:
                return directory
            directory = ensure_mapping(directory, kind, dn, allowed.now_s)
            for each in old:
                directory = policies.detach(directory, each, group=group)
            for each in new:
                directory = self.attach_policy(directory, each, group=group)
            return remove_if_empty(directory, kind, dn)

        await allowed.update(modify)
        return MappingChange(dn, tuple(changed))


def _get_policies(directory: Directory, kind: MappingKind, dn: str) -> tuple[str, ...]:
    found = find_mapping(directory, kind, dn)
    return () if found is None else found.policies


def is_visible(allowed: AuthorizedDirectory, mapping: Group) -> bool:
    return allowed.is_allowed(_LIST, GroupName=mapping.name)


def remove_policy(allowed: AuthorizedDirectory, directory: Directory, name: str) -> Directory:
    """Like `policies.remove_policy`. The error names DNs, which the names of their groups do not reveal."""
    try:
        return policies.remove_policy(directory, name)
    except PolicyInUse as error:
        groups = (directory.groups_without_members[each] for each in error.groups)
        found = [each for each in groups if each.ldap_dn and is_visible(allowed, each)]
        if shown := [f"the LDAP {get_mapping_kind(e)} {e.ldap_dn}" for e in found[:_DNS_SHOWN]]:
            error.message += f", including {' and '.join(shown)}"
            error.args = (error.message,)
        raise
