"""Reads a cluster's policies, groups and users, and plans the requests that make them match a file."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import asdict, replace

from iam.errors import DirectoryError
from node.base.errors import ConfigError
from node.base.limits import MIB
from node.cli import responses
from node.cli.admin_requests import AdminApi
from node.cli.client import RequestFailed
from node.cli.declare.config_file import DesiredState, resolve_secret
from node.services.identity.declarations import (
    KINDS,
    MAX_APPLY_BYTES,
    MAX_APPLY_STEPS,
    Declaration,
    Declarations,
    DeclaredGroup,
    DeclaredUser,
)
from node.services.identity.declared_changes import list_steps

_BATCH_STEPS, _BATCH_BYTES = 200, MAX_APPLY_BYTES // 8


@dataclass(frozen=True, slots=True)
class PlannedChange:
    """One request, and the steps that it applies atomically."""

    descriptions: tuple[str, ...]
    apply: Callable[[], object]


class CurrentIdentities(NamedTuple):
    declarations: Declarations
    account: str
    is_consistent: bool  # nothing changed between the pages
    store: str


class IdentityPlan(NamedTuple):
    creations: list[PlannedChange]  # without access keys, so they give nobody a right
    updates: list[PlannedChange]  # at most one, with all changes to existing entities
    new_keys: list[PlannedChange]


class _Entry(NamedTuple):
    kind: str
    name: str
    declaration: Declaration
    steps: tuple[str, ...]


def fetch_identities(
    api: AdminApi, kinds: Iterable[str], *, with_secrets: bool = False
) -> CurrentIdentities:
    tables: dict[str, dict[str, Any]] = {}
    account, store, versions = "", "", set()
    for kind in kinds:
        after = ""
        while after or kind not in tables:
            query = (("kind", kind), ("after", after), ("secrets", str(with_secrets).lower()))
            page = _fetch_page(api, query)
            tables.setdefault(kind, {}).update(page.entities)
            account, store, after = page.account, page.store, page.next_after
            versions.add(page.version)
    try:
        return CurrentIdentities(
            msgspec.convert(tables, Declarations), account, len(versions) < 2, store
        )
    except msgspec.ValidationError as error:
        raise RequestFailed(f"use the command of the node's version: {error}") from None


def _fetch_page(api: AdminApi, query: tuple[tuple[str, str], ...]) -> responses.DeclarationPage:
    try:
        return api.fetch(responses.DeclarationPage, "GET", "/identities/declarations", query=query)
    except RequestFailed as error:
        if error.status != 404:
            raise
        raise RequestFailed(
            "the node is older than 0.3.0 and cannot copy the restrictions of users and keys: "
            "upgrade it, or select an upgraded node with --endpoint"
        ) from error


def require_readable(where: str, existing: Declaration, fields: Iterable[str]) -> None:
    if hidden := [field for field in fields if getattr(existing, field) is None]:
        raise RequestFailed(
            f"access denied: you may not read the {', '.join(hidden)} of {where} (AccessDenied)"
        )


def keep_disabled(wanted: DesiredState, current: Declarations) -> Declarations:
    """Returns the declarations with the present state where the file omits `enabled`, as a node takes that for true."""
    users = {}
    for name, user in wanted.identities.users.items():
        old = current.users.get(name) or DeclaredUser()
        disabled = {key.id for key in old.keys or () if not key.enabled}
        if not old.enabled and (name, "") in wanted.without_enabled:
            user = replace(user, enabled=False)
        keys = user.keys and [
            replace(key, enabled=False)
            if key.id in disabled and (name, key.id) in wanted.without_enabled
            else key
            for key in user.keys
        ]
        users[name] = replace(user, keys=keys)
    return replace(wanted.identities, users=users)


def require_same_secrets(api: AdminApi, wanted: Declarations, file: Path) -> None:
    """Raises ConfigError if a key that is in use has another secret than the file gives it."""
    if not any(user.keys for user in wanted.users.values()):
        return
    users = fetch_identities(api, ["users"], with_secrets=True).declarations.users
    stored = {k.id: k.secret for user in users.values() for k in user.keys or () if k.enabled}
    differing = [
        key.id
        for user in wanted.users.values()
        for key in user.keys or ()
        if key.id in stored and resolve_secret(key, file) not in ("", stored[key.id])
    ]
    if differing:
        raise ConfigError(
            f"the file is applied, but an existing access key keeps its secret, which differs for "
            f"{', '.join(differing)}. Restore that secret, declare a key with a new id, or run "
            f"`holdfast key delete {differing[0]}` and apply the file again"
        )


def plan_identity_changes(
    api: AdminApi, wanted: Declarations, current: Declarations, file: Path
) -> IdentityPlan:
    """Raises ConfigError if a new key has no secret, or if the updates do not fit into one request."""
    creations, updates, new_keys = list[_Entry](), list[_Entry](), list[_Entry]()
    for kind in KINDS:
        for name, new in getattr(wanted, kind).items():
            old = getattr(current, kind).get(name)
            if old is not None:
                declared = (field for field, value in asdict(new).items() if value is not None)
                require_readable(f"{kind}.{name}", old, declared)
            if isinstance(new, DeclaredUser):
                new, keys = _split_off_new_keys(name, old or DeclaredUser(), new, file)
                new_keys += _compare(kind, name, new, keys)
            # A new LDAP mapping applies immediately, so an Allow must not come before a Deny.
            is_unused = old is None and not (isinstance(new, DeclaredGroup) and new.ldap_dn)
            (creations if is_unused else updates).extend(_compare(kind, name, old, new))
    steps = sum(len(entry.steps) for entry in updates)
    if steps > MAX_APPLY_STEPS or len(_encode(updates)) > MAX_APPLY_BYTES:
        raise ConfigError(
            f"{file}: changes to existing identities are applied at once, and are limited to "
            f"{MAX_APPLY_STEPS:,} steps and {MAX_APPLY_BYTES // MIB} MiB: split the file"
        )
    stages = (_batch(creations), [updates], _batch(new_keys))
    return IdentityPlan(*([_plan_request(api, each) for each in stage if each] for stage in stages))


def _compare(kind: str, name: str, old: Declaration | None, new: Declaration) -> list[_Entry]:
    try:
        steps = tuple(step.description for step in list_steps(name, old, new))
    except DirectoryError as error:
        raise ConfigError(str(error)) from None
    return [_Entry(kind, name, new, steps)] if steps else []


def _split_off_new_keys(
    name: str, old: DeclaredUser, user: DeclaredUser, file: Path
) -> tuple[DeclaredUser, DeclaredUser]:
    known = {key.id for key in old.keys or ()}
    existing, added = [], []
    for key in user.keys or ():
        if key.id in known:
            existing.append(replace(key, secret="", secret_file=""))
        elif secret := resolve_secret(key, file):
            added.append(replace(key, secret=secret, secret_file=""))
        else:
            raise ConfigError(
                f"{file}: the access key {key.id} of {name} does not exist, and the file "
                "has no secret for it. Set `secret` or `secret_file`, or export the "
                "secrets with `holdfast config export --with-keys`"
            )
    return replace(user, keys=existing or None), DeclaredUser(enabled=user.enabled, keys=added)


def _batch(entries: list[_Entry]) -> Iterator[list[_Entry]]:
    batch, steps, size = [], 0, 0
    for entry in entries:
        batch.append(entry)
        steps, size = steps + len(entry.steps), size + len(_encode([entry]))
        if steps >= _BATCH_STEPS or size >= _BATCH_BYTES:
            yield batch
            batch, steps, size = [], 0, 0
    yield batch


def _encode(entries: list[_Entry]) -> bytes:
    body = Declarations()
    for entry in entries:
        getattr(body, entry.kind)[entry.name] = entry.declaration
    return msgspec.json.encode(body)


def _plan_request(api: AdminApi, entries: list[_Entry]) -> PlannedChange:
    steps = tuple(step for entry in entries for step in entry.steps)
    return PlannedChange(steps, partial(api.request, "POST", "/identities/apply", _encode(entries)))
