"""Policies go on meaning whom they named: users and roles have ids that nobody has after them.

A policy with principals is kept as it was written, by names: so it reads back as it was, and every version of this
software can judge by it. Beside it is kept which ids its names had when it was stored. A user who is renamed keeps
what policies give to him; one who is made under a name that was free again gets nothing of it.

What was stored without ids gets those that its names have when it is read.

Source: "AWS JSON policy elements: Principal" in the IAM user guide.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import replace
from functools import lru_cache
from typing import Any, NamedTuple

import msgspec

from .document import Document, PolicyKind, parse
from .errors import MalformedPolicy
from .evaluate import CompiledPolicy, compiled
from .model import (
    Directory,
    Ids,
    Role,
    canonical_id,
    iam_arn,
    owner_of_its_own,
    principal_id,
)
from .principals import whole_account

LOADED_KEPT = 4096

_HOLDER = re.compile(r"arn:aws:iam::([0-9]{12}):(user|role)/(?:.*/)?([^/]+)")
_SESSION = re.compile(r"arn:aws:sts::([0-9]{12}):assumed-role/([^/]+)/([^/]+)")


class Named(NamedTuple):
    """Whom the principals of a policy are."""

    ids: Ids
    missing: tuple[str, ...]  # principals that there are not


def named_in(directory: Directory, document: Document) -> Named:
    """By the names of today. ``directory`` is that of the cluster."""
    ids: dict[str, str] = {}
    missing: list[str] = []
    for kind, text in _entries(document):
        found = _id_of(directory, kind, text)
        if found is None:
            missing.append(text)
        if found or (found is None and not whole_account(text)):
            ids[text] = found or ""
    return Named(tuple(ids.items()), tuple(missing))


def _entries(document: Document) -> Iterator[tuple[str, str]]:
    for statement in document.statements:
        if statement.principals is not None:
            yield from statement.principals.entries


def _id_of(directory: Directory, kind: str, text: str) -> str | None:
    """Of a principal. "": it goes by its name for good, as accounts and services do; None: there is none."""
    if kind == "CanonicalUser":
        name = directory.canonical_index.get(text)
        user = directory.user_index.get(name or "")
        if user is None or canonical_id(user.first_name) != text:
            return None if name is None else ""
        return principal_id(directory.account, user)
    if kind != "AWS" or text == "*":
        return ""
    if account := whole_account(text):
        return "" if account in directory.identities else None
    if found := _HOLDER.fullmatch(text):
        account, what, name = found.groups()
        identities = directory.identities.get(account, _NOBODY)
        index = identities.user_index if what == "user" else identities.role_index
        holder = index.get(name)
        there = holder is not None and iam_arn(account, what, name, holder.path) == text
        return principal_id(account, holder) if holder is not None and there else None
    if found := _SESSION.fullmatch(text):
        account, name, session = found.groups()
        role = directory.identities.get(account, _NOBODY).role_index.get(name)
        return None if role is None else f"{principal_id(account, role)}:{session}"
    return None


_NOBODY = Directory()


def role_id(directory: Directory, arn: str) -> str:
    """ "" where there is no such role."""
    return (_id_of(directory, "AWS", arn) or "") if ":role/" in arn else ""


def role_by_id(directory: Directory, identifier: str) -> tuple[str, Role] | None:
    """The account that has it, and the role."""
    found = _HOLDER.fullmatch(directory.principal_index.get(identifier, ""))
    if found is None or found[2] != "role":
        return None
    return found[1], directory.identities[found[1]].role_index[found[3]]


# ---- policies with ids ------------------------------------------------------------------------------


def with_ids(document: Document, ids: Ids) -> Document:
    """The same policy, whose principals are those with these ids."""
    if not ids:
        return document
    statements = tuple(
        replace(each, principals=replace(each.principals, ids=ids)) if each.principals else each
        for each in document.statements
    )
    return replace(document, statements=statements)


@lru_cache(maxsize=LOADED_KEPT)
def load_trust(text: str, ids: Ids) -> CompiledPolicy:
    return compiled(with_ids(parse(text, PolicyKind.TRUST), ids))


def roles_by_id(directory: Directory, *, refuse: bool = False) -> Directory:
    """The whole directory, with ids for the trust policies that have none yet.

    ``refuse``: these were written now; MalformedPolicy where they name somebody who is not there.
    """
    changed = {
        account: identities
        for account, old in directory.identities.items()
        if (identities := _roles_by_id(directory, old, refuse)) is not old
    }
    if not changed:
        return directory
    accounts = tuple(
        msgspec.structs.replace(each, identities=changed.get(each.id, each.identities))
        for each in directory.accounts
    )
    roles = changed.get(directory.account, directory).roles
    return msgspec.structs.replace(directory, roles=roles, accounts=accounts)


def _roles_by_id(directory: Directory, identities: Directory, refuse: bool) -> Directory:
    new = [role for role in identities.roles if role.principals is None]
    if not new:
        return identities
    found: dict[str, Role] = {}
    for role in new:
        named = named_in(directory, parse(role.trust, PolicyKind.TRUST))
        if refuse and named.missing:
            raise invalid_principal(named.missing[0])
        found[role.name] = msgspec.structs.replace(role, principals=named.ids)
    roles = tuple(found.get(role.name, role) for role in identities.roles)
    return msgspec.structs.replace(identities, roles=roles)


def invalid_principal(text: str) -> MalformedPolicy:
    return MalformedPolicy(f"Invalid principal in policy: {text!r} does not exist")


# ---- owners -----------------------------------------------------------------------------------------


def owners_apart(old: Directory, new: Directory) -> Directory:
    """The new directory, whose new users own nothing yet, whoever had their names before.

    What a user made stays when he is gone, and his name is free again. Users of other accounts own for these.
    """
    if new.users is old.users:
        return new
    there = {(user.first_name, user.created_s) for user in old.users}
    users = tuple(
        user
        if (user.first_name, user.created_s) in there
        else msgspec.structs.replace(user, made_as=owner_of_its_own(user))
        for user in new.users
    )
    return msgspec.structs.replace(new, users=users)


# ---- as people read them ----------------------------------------------------------------------------


def shown(directory: Directory, text: str, ids: Ids) -> str:
    """The document with the names that its principals have now, and ids in the place of those that are gone."""
    names = {old: _name_of(directory, old, each) for old, each in ids if each}
    names = {old: name for old, name in names.items() if name != old}
    if not names:
        return text
    document: dict[str, Any] = json.loads(text)
    statements = document["Statement"]
    for statement in statements if isinstance(statements, list) else [statements]:
        for element in ("Principal", "NotPrincipal"):
            if isinstance(listed := statement.get(element), dict):
                statement[element] = {
                    kind: [names.get(each, each) for each in value]
                    if isinstance(value, list)
                    else names.get(value, value)
                    for kind, value in listed.items()
                }
    return json.dumps(document)


def _name_of(directory: Directory, old: str, identifier: str) -> str:
    whole, _, session = identifier.partition(":")
    arn = directory.principal_index.get(whole)
    if arn is None:
        return identifier
    return old if session or not old.startswith("arn:") else arn
