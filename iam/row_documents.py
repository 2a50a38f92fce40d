"""Converts between a directory's rows and a `DirectoryDocument`. Both directions visit every entity."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

from .entities import AccountDocument, AccountRecord, DirectoryDocument, Group
from .row_map import RowMap, Steps
from .rows import (
    ACCOUNTS,
    GROUPS,
    IDENTITY_KINDS,
    Entity,
    Header,
    Kind,
    RowEditor,
    list_members,
    read_header,
    scan_table,
)


def read_document(rows: RowMap, account: str) -> DirectoryDocument:
    header = read_header(rows, account) or Header()
    fields: dict[str, Any] = {
        kind.field: tuple(_iter_entities(rows, account, kind)) for kind in IDENTITY_KINDS
    }
    accounts = tuple(
        AccountDocument(**msgspec.structs.asdict(each), identities=read_document(rows, each.id))
        for each in _iter_entities(rows, account, ACCOUNTS)
    )
    return DirectoryDocument(
        account=account, accounts=accounts, **msgspec.structs.asdict(header), **fields
    )


def write_document(rows: RowMap, document: DirectoryDocument) -> Steps[RowMap]:
    """Returns rows in which the document's account has exactly its contents. Only what differs is written.

    Raises AccessKeyExists.
    """
    editor = RowEditor(rows)
    removed: list[tuple[str, Entity]] = []
    added: list[tuple[str, Entity]] = []
    documents = {each.id: _get_identities(each) for each in document.accounts}
    documents[document.account] = document
    for each in _iter_entities(rows, document.account, ACCOUNTS):
        documents.setdefault(each.id, DirectoryDocument(account=each.id))
    for account, wanted in documents.items():
        header = Header(wanted.version, wanted.owner, wanted.alias)
        editor.set_header(account, None if header == Header() else header)
        for kind in (*IDENTITY_KINDS, ACCOUNTS):
            new = {each.name: _to_entity(each) for each in getattr(wanted, kind.field)}
            for old in _iter_entities(rows, account, kind):
                if new.get(old.name) == old:
                    del new[old.name]
                else:
                    removed.append((account, old))
                yield
            added += [(account, each) for each in new.values()]
        yield
    # Removals come first, because an access key may have moved to another user.
    for is_added, entities in ((False, removed), (True, added)):
        for account, entity in entities:
            (editor.put if is_added else editor.remove)(account, entity)
            yield
            for member in entity.members if isinstance(entity, Group) else ():
                editor.set_member(account, entity.name, member, is_added)
                yield
    return (yield from editor.finish_in_steps())


def order_like(document: DirectoryDocument, old: DirectoryDocument) -> DirectoryDocument:
    """Puts one account's entities, and the members of its groups, in the order of `old`. New ones come last."""
    members = {group.stable_name: group.members for group in old.groups}
    fields = {kind.field: getattr(document, kind.field) for kind in (*IDENTITY_KINDS, ACCOUNTS)}
    fields[GROUPS.field] = [
        msgspec.structs.replace(
            group, members=_sort_like(group.members, members.get(group.stable_name, ()))
        )
        for group in document.groups
    ]
    ordered = {field: _sort_like(items, getattr(old, field)) for field, items in fields.items()}
    return msgspec.structs.replace(document, **ordered)


def _sort_like(items: Iterable[Any], old: Iterable[Any]) -> tuple[Any, ...]:
    def identify(item: Any) -> str:
        return item if isinstance(item, str) else getattr(item, "stable_name", item.name)

    positions = {identify(item): position for position, item in enumerate(old)}
    return tuple(sorted(items, key=lambda item: positions.get(identify(item), len(positions))))


def _get_identities(account: AccountDocument) -> DirectoryDocument:
    return msgspec.structs.replace(
        account.identities, account=account.id, owner=account.name, accounts=()
    )


def _to_entity(value: Entity) -> Entity:
    if isinstance(value, AccountDocument):
        return AccountRecord(
            id=value.id, name=value.name, access_keys=value.access_keys, created_s=value.created_s
        )
    return value


def _iter_entities(rows: RowMap, account: str, kind: Kind[Any]) -> Iterator[Any]:
    for name, value in scan_table(rows, account, kind.table):
        entity = kind.decode(value)
        if kind is GROUPS:
            entity = msgspec.structs.replace(entity, members=list_members(rows, account, name))
        yield entity
