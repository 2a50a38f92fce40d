"""Splits a directory into records that can be added to another directory a page at a time.

An entity is copied as it is stored, so its ids and everything that refers to them stay the same. In the order of
`sort_records`, an identity follows all that restricts it, so a partial restore grants no additional right.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from . import rows as layout
from .entities import ACCOUNT_ID, AccountRecord, MfaDevice, Role, User
from .errors import CorruptDirectory
from .model import Directory
from .row_map import RowMap, Steps
from .rows import SEPARATOR, Header, Index, Kind, read_header, row_key, scan_table
from .stored import check_change

ALIAS = "alias"
_KINDS: dict[str, Kind[Any]] = {
    kind.field: kind for kind in (*layout.IDENTITY_KINDS, layout.ACCOUNTS)
}
_FIELDS = {kind.table: field for field, kind in _KINDS.items()}
RESTORE_ORDER = (
    "master_keys", "accounts", ALIAS, "policies", "providers", "groups", "users", "mfa_devices", "roles",
)  # fmt: skip


class IdentityRecord(msgspec.Struct, frozen=True):
    """An entity or an account's alias. `kind` is a field of DirectoryDocument."""

    account: str
    kind: str
    name: str
    data: bytes
    groups: tuple[str, ...] = ()  # of a user

    def __repr__(self) -> str:
        where = "" if self.account == ACCOUNT_ID else f" of account {self.account}"
        return f"{self.kind}/{self.name}".removesuffix("/") + where

    @property
    def key(self) -> tuple[str, str, str]:
        return self.account, self.kind, self.name

    def decode(self) -> Any:
        """Returns the entity or the alias. Raises CorruptDirectory."""
        try:
            return self.data.decode() if self.kind == ALIAS else _KINDS[self.kind].decode(self.data)
        except (KeyError, ValueError, msgspec.DecodeError) as error:
            raise CorruptDirectory(f"{self} cannot be read: {error}") from None


class RecordConflict(Exception):
    """The directory has a different entity of the same name."""


def read_records(
    rows: RowMap, start: bytes, max_bytes: int
) -> Steps[tuple[list[IdentityRecord], bytes | None]]:
    """Returns the records in about `max_bytes` of rows, and the `start` of the next page or None."""
    records: list[IdentityRecord] = []
    for key, value in rows.scan(start):
        if max_bytes <= 0:
            return records, key
        max_bytes -= len(key) + len(value)
        account, _, rest = key.decode().partition(SEPARATOR)
        kind = ALIAS if rest == Index.HEADER else _FIELDS.get(rest[0])
        if kind and (record := _find_record(rows, account, kind, rest[1:])):
            records.append(record)
            max_bytes -= sum(map(len, record.groups))
        yield
    return records, None


def _find_record(rows: RowMap, account: str, kind: str, name: str) -> IdentityRecord | None:
    if kind == ALIAS:
        alias = (read_header(rows, account) or Header()).alias
        return IdentityRecord(account, ALIAS, "", alias.encode()) if alias else None
    data = rows.get(row_key(account, _KINDS[kind].table, name))
    if data is None:
        return None
    groups = scan_table(rows, account, Index.USER_GROUPS, name) if kind == "users" else ()
    return IdentityRecord(account, kind, name, data, tuple(group for group, _ in groups))


def sort_records(records: Iterable[IdentityRecord]) -> list[IdentityRecord]:
    ranks = {kind: rank for rank, kind in enumerate(RESTORE_ORDER)}
    return sorted(records, key=lambda record: (ranks.get(record.kind, -1), record.key))


def is_restored(saved: IdentityRecord, found: IdentityRecord) -> bool:
    """Compares two records of one name, except in what a cluster changes without an administrator."""
    old, new = saved.decode(), found.decode()
    if isinstance(old, MfaDevice):
        new = msgspec.structs.replace(new, used_step=old.used_step, ahead_steps=old.ahead_steps)
    elif isinstance(old, Role) and old.principals is None:
        new = msgspec.structs.replace(new, principals=None)
    elif isinstance(old, User):
        new = msgspec.structs.replace(new, sign_ins=old.sign_ins)
    return bool(old == new) and saved.groups == found.groups


def list_access_key_ids(records: Iterable[IdentityRecord]) -> set[str]:
    entities = (record.decode() for record in records)
    owners = (each for each in entities if isinstance(each, User | AccountRecord))
    return {key.id for owner in owners for key in owner.access_keys}


def add_records(directory: Directory, records: Iterable[IdentityRecord]) -> Directory:
    """Adds the missing records and replaces nothing. Returns `directory` itself if none is missing.

    Raises RecordConflict, AccessKeyExists, or CorruptDirectory if a record is invalid or refers to a missing one.
    """
    editor, added, aliases = directory.start_next_version(), [], {}
    for record in records:
        entity = record.decode()
        if record.name != getattr(entity, "name", ""):
            raise CorruptDirectory(f"{record} contains another name")
        if (found := _find_record(directory.rows, *record.key)) is not None:
            if not is_restored(record, found):
                raise RecordConflict(str(record))
            continue
        added.append(record)
        if record.kind == ALIAS:
            aliases[record.account] = entity
            continue
        editor.put(record.account, entity)
        if isinstance(entity, AccountRecord):
            if entity.id in directory.directories_by_account:
                raise RecordConflict(str(record))
            editor.set_header(entity.id, Header(owner=entity.name))
        for group in record.groups:
            editor.set_member(record.account, group, record.name, True)
    if not added:
        return directory
    rows = editor.finish()
    for record in added:
        _check_references(rows, record)
    editor = layout.RowEditor(rows)
    for account, alias in aliases.items():
        header = read_header(rows, account) or Header()
        editor.set_header(account, msgspec.structs.replace(header, alias=alias))
    return directory.with_rows(editor.finish())


def _check_references(rows: RowMap, record: IdentityRecord) -> None:
    directory = Directory.from_rows(rows, record.account)
    if read_header(rows, record.account) is None:
        raise CorruptDirectory(f"{record} belongs to a missing account")
    for group in record.groups:
        if group not in directory.groups_without_members:
            raise CorruptDirectory(f"{record} is in the group {group!r}, which is missing")
    if record.kind != ALIAS:
        check_change(directory, layout.EntityChange(record.account, None, record.decode()))
