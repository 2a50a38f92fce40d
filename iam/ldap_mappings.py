"""The policies of LDAP users and groups, by DN (decision 0089).

A mapping is a `Group` that has an `ldap_dn` and no members. Its name is derived from the DN, so a request finds its
mappings without a search, and backups, standbys and the protection of attached policies need nothing new.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator
from enum import StrEnum
from itertools import takewhile

from .directory import check_limit
from .distinguished_names import fold_dn, normalize_dn
from .errors import GroupExists
from .model import Directory, Group
from .rows import LDAP_MAPPINGS

MAX_MAPPINGS = 10_000
_PREFIX = "ldap-"
MAPPING_NAME = re.compile(_PREFIX + "(user|group)-[0-9a-f]{32}")


class MappingKind(StrEnum):
    USER = "user"
    GROUP = "group"


def derive_mapping_name(kind: MappingKind, dn: str) -> str:
    """Raises InvalidName if `dn` is not a DN."""
    return f"{_PREFIX}{kind}-{hashlib.sha256(fold_dn(dn).encode()).hexdigest()[:32]}"


def get_mapping_kind(mapping: Group) -> MappingKind:
    return MappingKind(mapping.name.split("-")[1])


def find_mapping(directory: Directory, kind: MappingKind, dn: str) -> Group | None:
    """An ordinary group of that name is no mapping. Raises InvalidName."""
    found = directory.groups_without_members.get(derive_mapping_name(kind, dn))
    return found if found is not None and found.ldap_dn else None


def list_user_mappings(directory: Directory, dn: str, groups: Iterable[str]) -> list[Group]:
    """Returns the mappings that apply to a user with these groups."""
    found = [find_mapping(directory, MappingKind.USER, dn)]
    found += (find_mapping(directory, MappingKind.GROUP, each) for each in groups)
    return [each for each in found if each is not None]


def iter_mappings(directory: Directory) -> Iterator[Group]:
    groups = directory.groups_without_members.iter_after(_PREFIX)
    named = takewhile(lambda group: group.name.startswith(_PREFIX), groups)
    return (group for group in named if group.ldap_dn)


def ensure_mapping(directory: Directory, kind: MappingKind, dn: str, now_s: float) -> Directory:
    """Adds a mapping without policies unless the DN has one. `iam.policies` attaches to it by its name."""
    if find_mapping(directory, kind, dn) is not None:
        return directory
    name = derive_mapping_name(kind, dn)
    if directory.group_index.list_spellings(name):
        raise GroupExists(name)
    check_limit("LDAP mapping", dn, directory.count(LDAP_MAPPINGS), MAX_MAPPINGS)
    return directory.with_changes(Group(name=name, created_s=now_s, ldap_dn=normalize_dn(dn)))


def remove_if_empty(directory: Directory, kind: MappingKind, dn: str) -> Directory:
    found = find_mapping(directory, kind, dn)
    if found is None or found.policies or found.inline:
        return directory
    return directory.with_changes(remove=(found,))
