"""Lays out the identities of all accounts, with their indexes and counters, as the rows of one `RowMap`.

A row's key is an account id (empty for the indexes that span accounts), a table and a name. Nodes store these rows
as they are, so a change of the layout needs a new format in node.services.identity.directory_encryption.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import StrEnum
from typing import Any, Generic, NamedTuple, TypeVar

import msgspec

from .entities import (
    ACCOUNT_ID,
    AccountRecord,
    Group,
    MasterKey,
    MfaDevice,
    Policy,
    Provider,
    Role,
    User,
    canonical_id,
    iam_arn,
    owner_display_name,
    principal_id,
)
from .errors import AccessKeyExists
from .row_map import RowMap, Steps

Entity = User | Group | Role | Policy | Provider | MfaDevice | MasterKey | AccountRecord
E = TypeVar("E", bound=Entity)

SEPARATOR = "\0"  # between the parts of a key; no name contains it, and it sorts first
ATTACHED, BOUNDARY = "a", "b"  # how a holder uses a policy
HOLDER_TYPES = (User, Group, Role)  # in the order of Index.POLICY_HOLDERS


class Kind(Generic[E]):
    """A type of entity. `table` has the entities by name, and `folded_table` their names without regard to case."""

    def __init__(self, table: str, entity_type: type[E], field: str) -> None:
        self.table = table
        self.folded_table = table.upper()
        self.type = entity_type
        self.field = field  # of DirectoryDocument
        self.decode = msgspec.msgpack.Decoder(entity_type).decode


USERS = Kind("u", User, "users")
GROUPS = Kind("g", Group, "groups")  # stored without their members
ROLES = Kind("r", Role, "roles")
POLICIES = Kind("p", Policy, "policies")
PROVIDERS = Kind("o", Provider, "providers")
MFA_DEVICES = Kind("d", MfaDevice, "mfa_devices")
MASTER_KEYS = Kind("m", MasterKey, "master_keys")
ACCOUNTS = Kind("a", AccountRecord, "accounts")
IDENTITY_KINDS: tuple[Kind[Any], ...] = (
    USERS,
    GROUPS,
    ROLES,
    POLICIES,
    PROVIDERS,
    MFA_DEVICES,
    MASTER_KEYS,
)
_KIND_BY_TYPE: dict[type, Kind[Any]] = {kind.type: kind for kind in (*IDENTITY_KINDS, ACCOUNTS)}
_KIND_BY_TABLE = {kind.table: kind for kind in _KIND_BY_TYPE.values()}


class Index(StrEnum):
    """The other tables, with their names and values."""

    # Of each account.
    HEADER = "h"  # "": the encoded Header
    COUNTS = "#"  # a counter's name: its value, if that is not 0
    MEMBERS = "b"  # group, folded user name: ""
    USER_GROUPS = "i"  # user, group: ""
    USER_DEVICES = "e"  # user, MFA device: ""
    POLICY_HOLDERS = (
        "t"  # policy, folded position in HOLDER_TYPES and name: ATTACHED, BOUNDARY or both
    )
    RESERVED_NAMES = "s"  # the folded stable name of a renamed user, if a user could have it: ""
    # Of all accounts.
    ACCESS_KEYS = "k"  # access key id: account, user (empty for the account's own key)
    PRINCIPAL_IDS = "n"  # id of a user or role: ARN
    CANONICAL_USERS = "c"  # canonical id: name of a user of the default account
    CANONICAL_ACCOUNTS = "q"  # canonical id: owner name of an account
    ALIASES = "l"  # alias, account: ""
    UNBOUND_ROLES = "x"  # account, role whose trust policy has no principal ids yet: ""


# Counters. The number of entities of a kind has the name of its table.
POLICY_VERSIONS = "versions"
ASSIGNED_DEVICES = "assigned"
LDAP_MAPPINGS = "ldap"  # the groups that have an `ldap_dn`
MEMBERS_OF = "members"  # followed by the group; ATTACHED and BOUNDARY are followed by the policy


class Header(msgspec.Struct, frozen=True, array_like=True):
    """The fields of an account's directory that are not entities."""

    version: int = 0
    owner: str = ""
    alias: str = ""


class EntityChange(NamedTuple):
    account: str
    old: Entity | None
    new: Entity | None


_decode_header = msgspec.msgpack.Decoder(Header).decode


def join(*parts: str) -> str:
    return SEPARATOR.join(parts)


def fold(name: str) -> str:
    """Returns a form of the name that sorts without regard to case."""
    return join(name.lower(), name)


def unfold(folded: str) -> str:
    return folded.rpartition(SEPARATOR)[2]


def row_key(account: str, table: str, name: str = "") -> bytes:
    return f"{account}{SEPARATOR}{table}{name}".encode(errors="surrogatepass")


def read_text(rows: RowMap, account: str, table: str, name: str) -> str | None:
    value = rows.get(row_key(account, table, name))
    return None if value is None else value.decode()


def read_count(rows: RowMap, account: str, *name: str) -> int:
    return int(rows.get(row_key(account, Index.COUNTS, join(*name))) or 0)


def read_header(rows: RowMap, account: str) -> Header | None:
    value = rows.get(row_key(account, Index.HEADER))
    return None if value is None else _decode_header(value)


def scan_table(
    rows: RowMap, account: str, table: str, *within: str, after: str = ""
) -> Iterator[tuple[str, bytes]]:
    """Yields the rows whose names begin with the parts `within`: the rest of the name, and the value."""
    prefix = row_key(account, table, join(*within, ""))
    start = prefix + after.encode(errors="surrogatepass") + b"\0"
    for key, value in rows.scan(start, prefix):
        yield key[len(prefix) :].decode(), value


def list_members(rows: RowMap, account: str, group: str) -> tuple[str, ...]:
    return tuple(unfold(name) for name, _ in scan_table(rows, account, Index.MEMBERS, group))


def iter_entity_changes(old: RowMap, new: RowMap) -> Iterator[EntityChange]:
    """Yields the entities that differ, at a cost that depends only on their number. Groups have no members."""
    for key, value in new.changes_since(old).items():
        account, _, rest = key.decode().partition(SEPARATOR)
        if (kind := _KIND_BY_TABLE.get(rest[0])) is not None:
            before = old.get(key)
            yield EntityChange(
                account,
                None if before is None else kind.decode(before),
                None if value is None else kind.decode(value),
            )


class RowEditor:
    """Collects changes to entities, and keeps their index rows and counters in step."""

    def __init__(self, rows: RowMap) -> None:
        self._rows = rows
        self._changes: dict[bytes, bytes | None] = {}

    def finish(self) -> RowMap:
        return self._rows.update(self._changes)

    def finish_in_steps(self) -> Steps[RowMap]:
        return self._rows.update_in_steps(self._changes)

    def put(self, account: str, entity: Entity) -> None:
        """Adds or replaces an entity. Raises AccessKeyExists. A group's members are set with `set_member`."""
        self.remove(account, entity)
        if isinstance(entity, Group):
            entity = msgspec.structs.replace(entity, members=())
        if isinstance(entity, User | AccountRecord):
            for key in entity.access_keys:
                if self._get(row_key("", Index.ACCESS_KEYS, key.id)) is not None:
                    raise AccessKeyExists(key.id)
        table = _KIND_BY_TYPE[type(entity)].table
        self._changes[row_key(account, table, entity.name)] = msgspec.msgpack.encode(entity)
        for index_key, value in _iter_index_rows(account, entity):
            self._changes[index_key] = value.encode()
        for counter in _iter_counters(entity):
            self._add_to_count(account, counter, 1)

    def remove(self, account: str, entity: Entity) -> None:
        """Removes the stored entity of the same kind and name, if there is one."""
        kind = _KIND_BY_TYPE[type(entity)]
        key = row_key(account, kind.table, entity.name)
        if (value := self._get(key)) is None:
            return
        stored = kind.decode(value)
        self._changes[key] = None
        for index_key, _ in _iter_index_rows(account, stored):
            self._changes[index_key] = None
        for counter in _iter_counters(stored):
            self._add_to_count(account, counter, -1)

    def set_member(self, account: str, group: str, user: str, is_member: bool) -> None:
        key = row_key(account, Index.USER_GROUPS, join(user, group))
        if (self._get(key) is not None) != is_member:
            value = b"" if is_member else None
            self._changes[key] = value
            self._changes[row_key(account, Index.MEMBERS, join(group, fold(user)))] = value
            self._add_to_count(account, join(MEMBERS_OF, group), 1 if is_member else -1)

    def set_header(self, account: str, header: Header | None) -> None:
        key = row_key(account, Index.HEADER)
        if (old := self._get(key)) is not None and (alias := _decode_header(old).alias):
            self._changes[row_key("", Index.ALIASES, join(alias, account))] = None
        self._changes[key] = None if header is None else msgspec.msgpack.encode(header)
        if header is not None and header.alias:
            self._changes[row_key("", Index.ALIASES, join(header.alias, account))] = b""

    def _get(self, key: bytes) -> bytes | None:
        return self._changes[key] if key in self._changes else self._rows.get(key)

    def _add_to_count(self, account: str, name: str, amount: int) -> None:
        key = row_key(account, Index.COUNTS, name)
        count = int(self._get(key) or 0) + amount
        self._changes[key] = b"%d" % count if count else None


def _iter_index_rows(account: str, entity: Entity) -> Iterator[tuple[bytes, str]]:
    name = entity.name
    yield row_key(account, _KIND_BY_TYPE[type(entity)].folded_table, fold(name)), ""
    if isinstance(entity, User | Group | Role):
        holder = fold(f"{HOLDER_TYPES.index(type(entity))}{name}")
        for policy, usage in _list_policy_usage(entity).items():
            yield row_key(account, Index.POLICY_HOLDERS, join(policy, holder)), usage
    if isinstance(entity, User | Role):
        arn = iam_arn(account, type(entity).__name__.lower(), name, entity.path)
        yield row_key("", Index.PRINCIPAL_IDS, principal_id(account, entity)), arn
    if isinstance(entity, User):
        for key in entity.access_keys:
            yield row_key("", Index.ACCESS_KEYS, key.id), join(account, name)
        if entity.made_as and owner_display_name(entity.made_as) == entity.made_as:
            yield row_key(account, Index.RESERVED_NAMES, fold(entity.made_as)), ""
        if account == ACCOUNT_ID:
            yield row_key("", Index.CANONICAL_USERS, canonical_id(entity.stable_name)), name
    elif isinstance(entity, Role) and entity.principals is None:
        yield row_key("", Index.UNBOUND_ROLES, join(account, name)), ""
    elif isinstance(entity, MfaDevice) and entity.user:
        yield row_key(account, Index.USER_DEVICES, join(entity.user, name)), ""
    elif isinstance(entity, AccountRecord):
        for key in entity.access_keys:
            yield row_key("", Index.ACCESS_KEYS, key.id), join(entity.id, "")
        yield row_key("", Index.CANONICAL_ACCOUNTS, canonical_id(name)), name


def _iter_counters(entity: Entity) -> Iterator[str]:
    """Yields a counter's name once for each unit that the entity adds to it."""
    yield _KIND_BY_TYPE[type(entity)].table
    if isinstance(entity, User | Group | Role):
        for policy, usage in _list_policy_usage(entity).items():
            yield from (join(each, policy) for each in usage)
        if isinstance(entity, Group) and entity.ldap_dn:
            yield LDAP_MAPPINGS
    elif isinstance(entity, Policy):
        yield from [POLICY_VERSIONS] * (1 + len(entity.others))
    elif isinstance(entity, MfaDevice) and entity.user:
        yield ASSIGNED_DEVICES


def _list_policy_usage(holder: User | Group | Role) -> dict[str, str]:
    usage = dict.fromkeys(holder.policies, ATTACHED)
    if not isinstance(holder, Group) and holder.boundary:
        usage[holder.boundary] = usage.get(holder.boundary, "") + BOUNDARY
    return usage
