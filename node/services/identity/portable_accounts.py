"""Keeps exported policies working in another store, where accounts of the same names have other ids. No I/O.

An export records the name of the account for each account id and canonical id in its policies. An import replaces
those ids by the ones that the named accounts have in its own store. The store that made the export replaces none,
because an account with another id there is a successor, which must inherit nothing.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import NamedTuple

import msgspec

from iam.entities import ACCOUNT_ID, account_display_name, canonical_id
from iam.model import Directory
from node.base.model.archives import InvalidArchive

# In JSON, an id as a whole string or as the account of an ARN. One in the name of a bucket or key must stay.
_ID = re.compile(r'(?:"arn:[^:"]*:[^:"]*:[^:"]*:|")(?:([0-9]{12})[":]|([0-9a-f]{64})")')


class AccountIds(NamedTuple):
    id: str
    canonical_id: str


class MissingAccount(Exception):
    def __init__(self, name: str) -> None:
        super().__init__(f"its policies name the account {name!r}, which must be created first")


class _Marker(msgspec.Struct):
    """Fields of the file that Holdfast adds to an archive."""

    accounts: dict[str, str] = {}
    store: str = ""


def build_marker_fields(accounts: dict[str, str], store: str) -> dict[str, object]:
    return msgspec.structs.asdict(_Marker(accounts, store)) if accounts else {}


def find_ids(text: str) -> set[str]:
    """Returns the ids in a JSON text that may be those of additional accounts."""
    return {found[1] or found[2] for found in _ID.finditer(text)} - {ACCOUNT_ID}


def replace_ids(text: str, new_ids: Mapping[str, str]) -> str:
    def replace(found: re.Match[str]) -> str:
        old = found[1] or found[2]
        return found[0].replace(old, new_ids.get(old, old))

    return _ID.sub(replace, text) if new_ids else text


def map_ids(names: Mapping[str, str], find: Callable[[str], AccountIds | None]) -> dict[str, str]:
    """Returns the new id for each exported one in `names`. Raises MissingAccount."""
    new_ids = {}
    for old, name in names.items():
        if (ids := find(name)) is None:
            raise MissingAccount(name)
        new_ids[old] = ids.id if len(old) == len(ids.id) else ids.canonical_id
    return new_ids


def name_accounts(directory: Directory, text: str) -> dict[str, str]:
    """Returns the names of the accounts in a JSON text, by id. An additional account learns only its own."""
    owners = {}
    for identifier in sorted(find_ids(text)):
        if (inside := directory.directories_by_account.get(identifier)) is not None:
            owners[identifier] = inside.owner
        elif directory.owner:
            if identifier == canonical_id(directory.owner):
                owners[identifier] = directory.owner
        elif (
            name := directory.names_by_canonical_id.get(identifier, "")
        ) in directory.account_records:
            owners[identifier] = name
    return {identifier: account_display_name(owner) for identifier, owner in owners.items()}


def map_archived_ids(directory: Directory, store: str, marker: str) -> dict[str, str]:
    """Like `map_ids`, for the marker file of an archive that `directory` imports in `store`. Raises InvalidArchive."""

    def find(name: str) -> AccountIds | None:
        if directory.owner and account_display_name(directory.owner) == name:
            return AccountIds(directory.account, canonical_id(directory.owner))
        account = directory.find_account(name)
        return None if account is None else AccountIds(account.id, canonical_id(account.name))

    try:
        found = msgspec.json.decode(marker, type=_Marker)
        return {} if store and found.store == store else map_ids(found.accounts, find)
    except (msgspec.DecodeError, RecursionError, MissingAccount) as error:
        raise InvalidArchive(f"the archive cannot be imported: {error}") from None
