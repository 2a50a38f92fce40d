"""Binds the principals in a policy to the unique ids of users and roles, which are never reused.

A policy is stored as written, with names, so it reads back unchanged and every version of Holdfast can evaluate it.
The ids that those names had at the time are stored with it. A renamed user thus keeps their permissions, and a new
user who reuses a name inherits none. A policy stored without ids is bound to the current ones when it is read.

Source: "AWS JSON policy elements: Principal" in the IAM user guide.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Any, NamedTuple

import msgspec

from .document import Document, PolicyKind, parse
from .errors import MalformedPolicy
from .evaluate import CompiledPolicy, compile_policy
from .model import (
    Directory,
    Ids,
    Role,
    User,
    canonical_id,
    iam_arn,
    owner_display_name,
    principal_id,
    unique_owner_name,
)
from .principals import parse_account_principal
from .row_map import Steps, run_steps
from .rows import SEPARATOR, Index, RowEditor, iter_entity_changes, scan_table
from .sized_cache import estimate_policy_bytes, sized_cache

LOADED_KEPT = 4096

_UNKNOWN_ID = "AIDA" + "A" * 17
_HOLDER = re.compile(r"arn:aws:iam::([0-9]{12}):(user|role)/(?:.*/)?([^/]+)")
_SESSION = re.compile(r"arn:aws:sts::([0-9]{12}):assumed-role/([^/]+)/([^/]+)")


class ResolvedPrincipals(NamedTuple):
    """The ids of a policy's principals."""

    ids: Ids
    missing: tuple[str, ...]  # principals that do not exist


def resolve_principals(directory: Directory, document: Document) -> ResolvedPrincipals:
    """Resolves a policy's principals by their current names. ``directory`` is the cluster's top-level directory."""
    ids: dict[str, str] = {}
    missing: list[str] = []
    for kind, text in _iter_principals(document):
        found = _find_principal_id(directory, kind, text)
        if found is None:
            missing.append(text)
        if found or (found is None and not parse_account_principal(text)):
            ids[text] = found or ""
    return ResolvedPrincipals(tuple(ids.items()), tuple(missing))


def _iter_principals(document: Document) -> Iterator[tuple[str, str]]:
    for statement in document.statements:
        if statement.principals is not None:
            yield from statement.principals.entries


def _find_principal_id(directory: Directory, kind: str, text: str) -> str | None:
    """Returns a principal's id, "" if it is always matched by name (accounts, services), or None if it is unknown."""
    if kind == "CanonicalUser":
        name = directory.names_by_canonical_id.get(text)
        user = directory.user_index.get(name or "")
        if user is None or canonical_id(user.stable_name) != text:
            return None if name is None else ""
        return principal_id(directory.account, user)
    if kind != "AWS" or text == "*":
        return ""
    if account := parse_account_principal(text):
        return "" if account in directory.directories_by_account else None
    if found := _HOLDER.fullmatch(text):
        account, what, name = found.groups()
        identities = directory.directories_by_account.get(account, _EMPTY)
        index = identities.user_index if what == "user" else identities.role_index
        holder = index.get(name)
        existing = holder is not None and iam_arn(account, what, name, holder.path) == text
        return principal_id(account, holder) if holder is not None and existing else None
    if found := _SESSION.fullmatch(text):
        account, name, session = found.groups()
        role = directory.directories_by_account.get(account, _EMPTY).role_index.get(name)
        return None if role is None else f"{principal_id(account, role)}:{session}"
    return None


_EMPTY = Directory()


def find_role_id(directory: Directory, arn: str) -> str:
    """Returns the id of the role with this ARN, or "" if there is none."""
    return (_find_principal_id(directory, "AWS", arn) or "") if ":role/" in arn else ""


def role_by_id(directory: Directory, identifier: str) -> tuple[str, Role] | None:
    found = _HOLDER.fullmatch(directory.arns_by_principal_id.get(identifier, ""))
    if found is None or found[2] != "role":
        return None
    return found[1], directory.directories_by_account[found[1]].role_index[found[3]]


def bind_principal_ids(document: Document, ids: Ids) -> Document:
    if not ids:
        return document
    statements = tuple(
        replace(each, principals=replace(each.principals, ids=ids)) if each.principals else each
        for each in document.statements
    )
    return replace(document, statements=statements)


@sized_cache(LOADED_KEPT, estimate_policy_bytes)
def load_trust_policy(text: str, ids: Ids) -> CompiledPolicy:
    return compile_policy(bind_principal_ids(parse(text, PolicyKind.TRUST), ids))


def bind_trust_policies(directory: Directory, *, refuse: bool = False) -> Directory:
    """Returns the directory with principal ids added to the trust policies that have none yet.

    With ``refuse``, meant for newly written policies, an unknown principal raises MalformedPolicy.
    """
    return run_steps(bind_trust_policies_in_steps(directory, refuse=refuse))


def bind_trust_policies_in_steps(directory: Directory, *, refuse: bool = False) -> Steps[Directory]:
    editor = RowEditor(directory.rows)
    for unbound, _ in scan_table(directory.rows, "", Index.UNBOUND_ROLES):
        account, name = unbound.split(SEPARATOR)
        if (identities := directory.directories_by_account.get(account)) is None:
            continue
        role = identities.role_index[name]
        named = resolve_principals(directory, parse(role.trust, PolicyKind.TRUST))
        if refuse and named.missing:
            raise invalid_principal_error(named.missing[0])
        editor.put(account, msgspec.structs.replace(role, principals=named.ids))
        yield
    rows = yield from editor.finish_in_steps()
    return directory if rows is directory.rows else directory.with_rows(rows)


def invalid_principal_error(text: str) -> MalformedPolicy:
    return MalformedPolicy(f"Invalid principal in policy: {text!r} does not exist")


def assign_owner_names(old: Directory, new: Directory) -> Directory:
    """Gives each new user a unique owner name, so that they do not inherit a deleted namesake's buckets or objects.

    Users of other accounts need none, because their account owns what they create.
    """
    return run_steps(assign_owner_names_in_steps(old, new))


def assign_owner_names_in_steps(old: Directory, new: Directory) -> Steps[Directory]:
    existing: set[tuple[str, float]] = set()
    changed: list[User] = []
    for account, before, after in iter_entity_changes(old.rows, new.rows):
        if account == new.account and isinstance(before, User):
            existing.add((before.stable_name, before.created_s))
        if account == new.account and isinstance(after, User):
            changed.append(after)
        yield
    editor = RowEditor(new.rows)
    for user in changed:
        # A user who was copied from another cluster already has one, which policies may refer to.
        if (user.stable_name, user.created_s) not in existing and not _has_unique_owner_name(user):
            editor.put(new.account, msgspec.structs.replace(user, made_as=unique_owner_name(user)))
        yield
    rows = yield from editor.finish_in_steps()
    return new if rows is new.rows else new.with_rows(rows)


def _has_unique_owner_name(user: User) -> bool:
    """A renamed user's owner name was derived from the first name."""
    first = msgspec.structs.replace(user, name=owner_display_name(user.made_as))
    return user.made_as == unique_owner_name(first)


def refresh_principal_names(directory: Directory, text: str, ids: Ids) -> str:
    """Returns the policy with its principals' current names, and with ids for those that were deleted."""
    names = {old: _find_current_principal_name(directory, old, each) for old, each in ids}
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


def _find_current_principal_name(directory: Directory, old: str, identifier: str) -> str:
    if not identifier:
        # It was already gone when the policy was bound. Saving the text again must not name its successor.
        kind = "AWS" if old.startswith("arn:") else "CanonicalUser"
        return _UNKNOWN_ID if _find_principal_id(directory, kind, old) else old
    whole, _, session = identifier.partition(":")
    arn = directory.arns_by_principal_id.get(whole)
    if arn is None:
        return identifier
    return old if session or not old.startswith("arn:") else arn


# Former names, kept for code that imports them.
Named = ResolvedPrincipals
owners_apart = assign_owner_names
named_in = resolve_principals
roles_by_id = bind_trust_policies
shown = refresh_principal_names
with_ids = bind_principal_ids
role_id = find_role_id
load_trust = load_trust_policy
invalid_principal = invalid_principal_error
