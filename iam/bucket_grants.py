"""Ends the rights of a bucket key with the bucket for which it was created (decision 0094).

A *grant* is an Allow statement that `key create --bucket` wrote into a user's inline policy. Its Sid names the bucket
and the bucket's creation time, which no later bucket of that name shares. Statements that an administrator adds have
no such Sid, and apply by name as at AWS.

A grant is *unbound* if it lacks the time: Holdfast 0.4.0 stored it, or it is in a file for `holdfast config apply`.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from typing import Any, NamedTuple

from .bucket_key_policy import PATH, BucketAccess, build_user_name, parse_policy_name
from .document import parse
from .entities import InlinePolicy, User, owner_display_name
from .evaluate import CompiledPolicy, Request, load_policy
from .patterns import Context
from .sized_cache import estimate_policy_bytes, sized_cache

# In a request's context: `repr` of the creation time of the resource's bucket. No policy can test it.
BUCKET_CREATED = "holdfast:bucket-created"
NO_BUCKET = "inf"  # its value where there is no bucket

_MARK = "holdfast-bucket-key"
_SID = re.compile(rf"{_MARK}/[0-9]+/([a-z0-9.-]+)(?:/(-?[0-9]+\.[0-9]+))?")
_ENDED_S = -1.0  # the creation time of no bucket
_APPLY_S = 3600.0  # the time that `config apply` may take from a user to its key
_LOADED_KEPT = 4096
_ARN = "arn:aws:s3:::"

Document = dict[str, Any]


class Grant(NamedTuple):
    """A bucket's name, and the range of creation times that identifies the bucket."""

    bucket: str
    earliest_s: float
    latest_s: float

    @property
    def is_bound(self) -> bool:
        return self.earliest_s == self.latest_s

    def opens(self, created_s: float | None) -> bool:
        """`created_s` is that of the bucket that has the name now, or None."""
        return created_s is not None and self.earliest_s <= created_s <= self.latest_s


class GrantPolicy(CompiledPolicy):
    """An inline policy whose grants allow nothing in another bucket of the same name. Its denials always apply."""

    __slots__ = ("_granted", "_others")

    def __init__(self, text: str, grants: tuple[Grant | None, ...]) -> None:
        document = parse(text)
        super().__init__(document)
        pairs = list(zip(document.statements, grants, strict=True))

        def select(grant: Grant | None) -> CompiledPolicy:
            statements = tuple(statement for statement, each in pairs if each == grant)
            return CompiledPolicy(replace(document, statements=statements))

        self._others = select(None)
        self._granted = [(grant, select(grant)) for grant in set(grants) if grant is not None]

    def allows(self, action: str, request: Request, context: Context) -> bool:
        # Only the policy simulator, which knows no buckets, asks about a bucket without the key.
        if not isinstance(created := request.context.get(BUCKET_CREATED), str):
            return super().allows(action, request, context)
        bucket, created_s = request.resource.removeprefix(_ARN).partition("/")[0], float(created)
        for grant, policy in self._granted:
            applies = grant.bucket != bucket or grant.opens(created_s)
            if applies and policy.allows(action, request, context):
                return True
        return self._others.allows(action, request, context)


_load_grant_policy = sized_cache(_LOADED_KEPT, estimate_policy_bytes)(GrantPolicy)


def load_inline_policies(user: User) -> Iterator[CompiledPolicy]:
    for policy in user.inline:
        grants = _find_grants(user, policy)
        text = policy.document
        yield _load_grant_policy(text, grants) if any(grants) else load_policy(text)


def list_grants(user: User) -> set[Grant]:
    return {grant for policy in user.inline for grant in _find_grants(user, policy) if grant}


def find_earliest_creation(users: Iterable[User], bucket: str) -> float:
    """Returns the earliest time that a new bucket can have without being opened by an unbound grant.

    `users` are in the order of their names, from `build_user_name(bucket, b"")` on.
    """
    prefix, latest_s = build_user_name(bucket, b""), 0.0
    for user in users:
        if not user.name.startswith(prefix):
            break
        for grant in list_grants(user):
            if grant.bucket == bucket and not grant.is_bound:
                latest_s = max(latest_s, grant.latest_s)
    return math.nextafter(latest_s, math.inf)


# ---- writing -------------------------------------------------------------------------------------------
def build_bound_policy(access: BucketAccess, created_s: float) -> Document:
    return bind(access.build_policy(), access, lambda _: created_s)


def find_template(user_name: str, path: str, policy_name: str) -> BucketAccess | None:
    """Returns what the command would have written under this name, if the user is one that it created."""
    access = parse_policy_name(policy_name)
    if access is None:
        return None
    is_named = user_name[:-8] == build_user_name(access.bucket, b"")
    return access if is_named or path == PATH else None


def list_unbound_buckets(document: Document, template: BucketAccess | None) -> set[str]:
    marks = (_read_mark(each, template) for each in _list_statements(document))
    return {mark[0] for mark in marks if mark is not None and mark[1] is None}


def bind(
    document: Document, template: BucketAccess | None, get_created: Callable[[str], float | None]
) -> Document:
    """Binds the unbound grants to the buckets that exist now."""

    def change(number: int, statement: Any) -> Any:
        mark = _read_mark(statement, template)
        if mark is None or mark[1] is not None or (created_s := get_created(mark[0])) is None:
            return statement
        return _with_sid(statement, number, mark[0], created_s)

    return _map_statements(document, change)


def make_portable(
    user: User, policy: InlinePolicy, get_created: Callable[[str], float | None]
) -> Document:
    """Returns the policy for another store: valid grants are unbound, and those that have ended stay ended."""
    grants = _find_grants(user, policy)
    template = find_template(user.name, user.path, policy.name)  # an export omits `made_as`

    def change(number: int, statement: Any) -> Any:
        if (grant := grants[number]) is None:
            return statement
        if not grant.opens(get_created(grant.bucket)):
            return _with_sid(statement, number, grant.bucket, _ENDED_S)
        plain = {name: value for name, value in statement.items() if name != "Sid"}
        if _read_mark(plain, template) == (grant.bucket, None):
            return plain  # as in the files of 0.4.0, so that applying one changes nothing
        return _with_sid(statement, number, grant.bucket, None)

    document: Document = json.loads(policy.document)
    return _map_statements(document, change) if grants else document


def _with_sid(statement: Document, number: int, bucket: str, created_s: float | None) -> Document:
    time = "" if created_s is None else f"/{float(created_s)!r}"
    return statement | {"Sid": f"{_MARK}/{number}/{bucket}{time}"}


def _map_statements(document: Document, change: Callable[[int, Any], Any]) -> Document:
    old = _list_statements(document)
    new = [change(number, each) for number, each in enumerate(old)]
    return document if new == old else document | {"Statement": new}


# ---- recognizing ---------------------------------------------------------------------------------------
def _find_grants(user: User, policy: InlinePolicy) -> tuple[Grant | None, ...]:
    """Returns the grant of each statement, or nothing if the policy cannot have any."""
    template = find_template(owner_display_name(user.stable_name), user.path, policy.name)
    if template is None and _MARK not in policy.document:
        return ()
    grants: list[Grant | None] = []
    for statement in _list_statements(json.loads(policy.document)):
        if (mark := _read_mark(statement, template)) is None:
            grants.append(None)
        elif mark[1] is None:
            grants.append(Grant(mark[0], -math.inf, _get_grant_time(user, policy)))
        else:
            grants.append(Grant(mark[0], mark[1], mark[1]))
    return tuple(grants)


def _get_grant_time(user: User, policy: InlinePolicy) -> float:
    """Returns when an unbound grant was made. A bucket that is younger is not the one for which it was made.

    `config apply`, which writes JSON without spaces, may have created the user, then the bucket, and then the key.
    """
    if '"Effect":"' not in policy.document or not user.access_keys:
        return user.created_s
    first_key_s = min(key.created_s for key in user.access_keys)
    return min(max(first_key_s, user.created_s), user.created_s + _APPLY_S)


def _read_mark(statement: Any, template: BucketAccess | None) -> tuple[str, float | None] | None:
    """Returns a grant's bucket and, unless it is unbound, the creation time. None: the statement is no grant."""
    if not isinstance(statement, dict) or statement.get("Effect") != "Allow":
        return None
    if found := _SID.fullmatch(str(statement.get("Sid", ""))):
        return found[1], None if found[2] is None else float(found[2])
    if template is None or "Sid" in statement:
        return None
    # A condition that was added since only narrows it.
    scope = statement.get("Action"), statement.get("Resource")
    written = ((each["Action"], each["Resource"]) for each in template.build_policy()["Statement"])
    return (template.bucket, None) if scope in written else None


def _list_statements(document: Document) -> list[Any]:
    listed = document.get("Statement", [])
    return listed if isinstance(listed, list) else [listed]
