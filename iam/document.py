"""Parses and validates JSON policy documents.

A document is validated when it is written. Unknown elements, operators and condition keys are rejected, because
ignoring them would change what the policy grants or denies. The original text is kept so that it reads back
unchanged.

A document with the element ``"Dialect": "MinIO"`` has MinIO's grammar and meaning (``iam.minio``).

Source: "Grammar of the IAM JSON policy language" in the IAM user guide.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, TypeGuard

from .condition_keys import is_known_key
from .conditions import compile_condition
from .errors import MalformedPolicy
from .patterns import Pattern, compile_glob, parse_tokens, parse_wildcards

MAX_DOCUMENT_BYTES = 20 * 1024
VERSIONS = ("2012-10-17", "2008-10-17")
DIALECT, MINIO = "Dialect", "MinIO"

_ACTION = re.compile(r"\*|[A-Za-z0-9\-]+:[A-Za-z0-9*?]+")
_RESOURCE = re.compile(r"\*|arn:[^:]*:[^:]*:[^:]*:[^:]*:.+", re.DOTALL)
_ACCOUNT = re.compile(r"[0-9]{12}")
_PRINCIPAL_KINDS = ("AWS", "CanonicalUser", "Federated", "Service")
_S3_ARN = "arn:aws:s3:::"
# MinIO condition keys that are accepted although a request may lack them, as at MinIO.
_MINIO_KEY = re.compile(r"(jwt|ldap):\w+|aws:groups|(sts|svc):DurationSeconds")


class PolicyKind(StrEnum):
    IDENTITY = "identity"  # attached to a user, a group or a role
    RESOURCE = "resource"  # a bucket's policy: has principals
    TRUST = "trust"  # who may assume a role: has principals, no resources


class Effect(StrEnum):
    ALLOW = "Allow"
    DENY = "Deny"


@dataclass(frozen=True, slots=True, kw_only=True)
class Principals:
    """A Principal or (``negated``) NotPrincipal element. ``everyone`` is "*".

    ``ids`` binds entries to the principals that they named when the policy was stored (see ``iam.ids``).
    """

    negated: bool
    everyone: bool
    entries: tuple[tuple[str, str], ...]  # ("AWS", arn), ("Federated", provider), ...
    ids: tuple[tuple[str, str], ...] = ()  # entry text and id, or "" if it did not exist


@dataclass(frozen=True, slots=True, kw_only=True)
class Condition:
    operator: str
    key: str
    values: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Statement:
    sid: str
    effect: Effect
    principals: Principals | None
    actions: tuple[str, ...]
    not_action: bool  # the actions come from NotAction
    resources: tuple[str, ...]  # empty in trust policies and in MinIO's admin statements
    not_resource: bool
    conditions: tuple[Condition, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Document:
    """A validated policy. ``text`` is the source, which together with ``kind`` determines equality."""

    text: str
    kind: PolicyKind
    version: str
    id: str
    statements: tuple[Statement, ...]
    minio: bool = False  # written in MinIO's dialect

    @property
    def variables(self) -> bool:
        """Whether ``${...}`` is a variable. In version 2008-10-17 it is plain text."""
        return self.version == VERSIONS[0]

    def __hash__(self) -> int:
        return hash(self.text)


def parse(
    source: bytes | str, kind: PolicyKind = PolicyKind.IDENTITY, *, bucket: str = ""
) -> Document:
    """Parses and validates a policy document. Raises MalformedPolicy.

    For a resource policy, ``bucket`` is the target bucket, and the policy must not refer to any other.
    """
    text = _decode_text(source)
    top = _require_json_object(_parse_json(text), "")
    minio = DIALECT in top
    if minio and (top[DIALECT] != MINIO or kind is PolicyKind.TRUST):
        raise MalformedPolicy(f"must be {MINIO}, and is not allowed in a trust policy", DIALECT)
    minio_elements = (DIALECT, "ID") if minio else ()
    _reject_unknown_elements(top, ("Version", "Id", "Statement", *minio_elements), "")
    version = top.get("Version", VERSIONS[1])
    if version not in VERSIONS:
        raise MalformedPolicy(f"must be {VERSIONS[0]} or {VERSIONS[1]}", "Version")
    variables = version == VERSIONS[0] and not minio  # MinIO reads an unknown variable as text
    listed = top.get("Statement")
    raw_statements = listed if isinstance(listed, list) else [listed]
    if listed is None or not raw_statements:
        raise MalformedPolicy("at least one statement is required", "Statement")
    statements = tuple(
        _parse_statement(raw, kind, variables, minio, f"Statement[{n}]")
        for n, raw in enumerate(raw_statements)
    )
    sids = [statement.sid for statement in statements if statement.sid]
    if len(set(sids)) != len(sids) and not minio:
        raise MalformedPolicy("Statement IDs (SID) in a single policy must be unique", "Statement")
    if bucket:
        _check_bucket_resources(statements, bucket, minio)
    identifier = top.get("Id", "")
    if not _is_json_string(identifier):
        raise MalformedPolicy("must be a string", "Id")
    return Document(
        text=text,
        kind=kind,
        version=str(version),
        id=identifier,
        statements=statements,
        minio=minio,
    )


# ---- JSON ---------------------------------------------------------------------------------------


class _NumberLiteral(str):
    """A JSON number in its original spelling, so that conditions compare "1.0" as written."""

    __slots__ = ()


def _is_json_string(value: object) -> TypeGuard[str]:
    return isinstance(value, str) and not isinstance(value, _NumberLiteral)


def _decode_text(source: bytes | str) -> str:
    raw = source.encode("utf-8", "surrogatepass") if isinstance(source, str) else source
    if len(raw) > MAX_DOCUMENT_BYTES:
        raise MalformedPolicy(f"the document is larger than {MAX_DOCUMENT_BYTES} bytes")
    try:
        # Editors may write UTF-16 or a byte order mark.
        return raw.decode(json.detect_encoding(raw))
    except UnicodeDecodeError:
        raise MalformedPolicy("the document is not UTF-8") from None


def _parse_json(text: str) -> object:
    try:
        return json.loads(
            text,
            object_pairs_hook=_reject_duplicate_keys,
            parse_int=_NumberLiteral,
            parse_float=_NumberLiteral,
            parse_constant=_reject_json_constant,
        )
    except RecursionError:
        raise MalformedPolicy("the document is nested too deeply") from None
    except json.JSONDecodeError as error:
        raise MalformedPolicy(f"the document is not JSON: {error}") from None


def _reject_duplicate_keys(pairs: list[tuple[str, object]]) -> dict[str, object]:
    elements = dict(pairs)
    if len(elements) != len(pairs):
        names = [name for name, _ in pairs]
        twice = next(name for name in names if names.count(name) > 1)
        raise MalformedPolicy(f"duplicate key {twice!r}")
    return elements


def _reject_json_constant(name: str) -> object:
    raise MalformedPolicy(f"{name} is not JSON")


def _require_json_object(value: object, where: str) -> dict[str, object]:
    if not isinstance(value, dict):
        raise MalformedPolicy("must be an object", where or "the document")
    return value


def _reject_unknown_elements(
    elements: dict[str, object], allowed: Iterable[str], where: str
) -> None:
    for name in elements:
        if name not in allowed:
            raise MalformedPolicy(f"unknown element {name!r}", where)


def _parse_strings(value: object, where: str) -> tuple[str, ...]:
    listed: list[Any] = value if isinstance(value, list) else [value]
    if not listed:
        raise MalformedPolicy("must not be empty", where)
    for one in listed:
        if not _is_json_string(one):
            raise MalformedPolicy("must be a string or a list of strings", where)
    return tuple(listed)


# ---- statements ---------------------------------------------------------------------------------

_ELEMENTS = (
    "Sid",
    "Effect",
    "Principal",
    "NotPrincipal",
    "Action",
    "NotAction",
    "Resource",
    "NotResource",
    "Condition",
)


def _parse_statement(
    value: object, kind: PolicyKind, variables: bool, minio: bool, where: str
) -> Statement:
    raw = _require_json_object(value, where)
    _reject_unknown_elements(raw, _ELEMENTS, where)
    sid = raw.get("Sid", "")
    if not _is_json_string(sid):
        raise MalformedPolicy("must be a string", f"{where}.Sid")
    effect = raw.get("Effect")
    if effect not in ("Allow", "Deny"):
        raise MalformedPolicy("must be Allow or Deny", f"{where}.Effect")
    principals = _parse_principals(raw, kind, where)
    if principals and principals.negated and effect == "Allow":
        raise MalformedPolicy("is allowed only with Deny", f"{where}.NotPrincipal")
    if minio and principals and (principals.negated or not principals.everyone):
        raise MalformedPolicy(
            f'a bucket policy with the element "{DIALECT}" applies to anonymous requests only, so its '
            'principal must be "*"',
            where,
        )
    actions, not_action = _parse_negatable_element(raw, "Action", "NotAction", where)
    for action in actions:
        _check_action(action, kind, f"{where}.{'NotAction' if not_action else 'Action'}")
    resources: tuple[str, ...] = ()
    not_resource = False
    has_resources = "Resource" in raw or "NotResource" in raw
    if kind is PolicyKind.TRUST:
        if has_resources:
            raise MalformedPolicy("a trust policy must not have resources", where)
    elif not minio or has_resources or _has_s3_actions(actions, not_action):
        resources, not_resource = _parse_negatable_element(raw, "Resource", "NotResource", where)
    for resource in resources:
        element = f"{where}.{'NotResource' if not_resource else 'Resource'}"
        _check_resource(resource, variables, element)
    conditions = _parse_conditions(raw.get("Condition", {}), variables, minio, f"{where}.Condition")
    return Statement(
        sid=sid,
        effect=Effect(effect),
        principals=principals,
        actions=actions,
        not_action=not_action,
        resources=resources,
        not_resource=not_resource,
        conditions=conditions,
    )


def _has_s3_actions(actions: Iterable[str], not_action: bool) -> bool:
    return not_action or any(each == "*" or each.lower().startswith("s3:") for each in actions)


def _parse_negatable_element(
    raw: dict[str, object], plain: str, negated: str, where: str
) -> tuple[tuple[str, ...], bool]:
    if (plain in raw) == (negated in raw):
        raise MalformedPolicy(f"exactly one of {plain} and {negated} is required", where)
    name = plain if plain in raw else negated
    return _parse_strings(raw[name], f"{where}.{name}"), name == negated


def _check_action(action: str, kind: PolicyKind, where: str) -> None:
    service = {PolicyKind.RESOURCE: "s3:", PolicyKind.TRUST: "sts:"}.get(kind, "")
    if not _ACTION.fullmatch(action) or not (action == "*" or action.lower().startswith(service)):
        raise MalformedPolicy(f"{action!r} is not a valid action", where)


def _check_resource(resource: str, variables: bool, where: str) -> None:
    # Variables contain colons, so they are masked before the ARN is checked.
    shape = re.sub(r"\$\{[^}]*\}", "x", resource) if variables else resource
    if not _RESOURCE.fullmatch(shape):
        raise MalformedPolicy(f"{resource!r} is not an ARN", where)
    _check_variables(resource, variables, where)


def _check_variables(text: str, variables: bool, where: str) -> None:
    try:
        pattern = Pattern(parse_tokens(text, wildcards=True, variables=variables))
    except MalformedPolicy as error:
        raise MalformedPolicy(error.message, where) from None
    for key in pattern.variables:
        if not is_known_key(key):
            raise MalformedPolicy(f"unknown policy variable {key!r}", where)


def _check_bucket_resources(statements: Iterable[Statement], bucket: str, minio: bool) -> None:
    for number, statement in enumerate(statements):
        for resource in statement.resources:
            name = resource.removeprefix(_S3_ARN).partition("/")[0]
            # MinIO also accepts the bucket's name followed by "?".
            fits = compile_glob(parse_wildcards(name))(bucket) or (minio and name == f"{bucket}?")
            if not (resource.startswith(_S3_ARN) and fits):
                raise MalformedPolicy(
                    f"Policy has invalid resource {resource!r}: it must be {_S3_ARN}{bucket} or below",
                    f"Statement[{number}]",
                )


# ---- principals and conditions ------------------------------------------------------------------


def _parse_principals(raw: dict[str, object], kind: PolicyKind, where: str) -> Principals | None:
    present = [name for name in ("Principal", "NotPrincipal") if name in raw]
    if kind is PolicyKind.IDENTITY:
        if present:
            raise MalformedPolicy(f"an identity policy must not have a {present[0]}", where)
        return None
    if len(present) != 1:
        raise MalformedPolicy("exactly one of Principal and NotPrincipal is required", where)
    name = present[0]
    value = raw[name]
    inside = f"{where}.{name}"
    if value == "*":
        return Principals(negated=name != "Principal", everyone=True, entries=())
    entries = []
    mapping = _require_json_object(value, inside)
    _reject_unknown_elements(mapping, _PRINCIPAL_KINDS, inside)
    for key, listed in mapping.items():
        for text in _parse_strings(listed, f"{inside}.{key}"):
            _check_principal(key, text, inside)
            entries.append((key, text))
    if not entries:
        raise MalformedPolicy("must not be empty", inside)
    return Principals(
        negated=name != "Principal", everyone=("AWS", "*") in entries, entries=tuple(entries)
    )


def _check_principal(kind: str, text: str, where: str) -> None:
    if kind == "AWS" and text == "*":
        return
    wrong = not text or "*" in text or "?" in text
    if kind == "AWS" and not wrong:
        wrong = not (_ACCOUNT.fullmatch(text) or _RESOURCE.fullmatch(text))
    if wrong:
        raise MalformedPolicy(f"Invalid principal in policy: {text!r}", where)


def _parse_conditions(
    raw: object, variables: bool, minio: bool, where: str
) -> tuple[Condition, ...]:
    elements = []
    for name, pairs in _require_json_object(raw, where).items():
        inside = f"{where}.{name}"
        seen: set[str] = set()
        for key, listed in _require_json_object(pairs, inside).items():
            values = _parse_condition_values(listed, f"{inside}.{key}")
            if not is_known_key(key) and not (minio and _MINIO_KEY.fullmatch(key)):
                raise MalformedPolicy(f"unknown condition key {key!r}", f"{inside}.{key}")
            _check_condition(name, key, values, variables, f"{inside}.{key}")
            if key.lower() in seen and "/" not in key:
                raise MalformedPolicy(f"duplicate key {key!r}", inside)
            seen.add(key.lower())
            elements.append(Condition(operator=name, key=key, values=values))
        if not seen:
            raise MalformedPolicy("must not be empty", inside)
    return tuple(elements)


def _parse_condition_values(raw: object, where: str) -> tuple[str, ...]:
    listed = raw if isinstance(raw, list) else [raw]
    if not listed:
        raise MalformedPolicy("must not be empty", where)
    values = []
    for one in listed:
        if isinstance(one, bool):
            values.append("true" if one else "false")
        elif isinstance(one, str):
            values.append(str(one))
        else:
            raise MalformedPolicy("must be strings, numbers or booleans", where)
    return tuple(values)


def _check_condition(
    name: str, key: str, values: tuple[str, ...], variables: bool, where: str
) -> None:
    try:
        compile_condition(name, key, values, variables=variables)
    except MalformedPolicy as error:
        raise MalformedPolicy(error.message, where) from None
    if "String" in name or "Arn" in name:
        for value in values:
            _check_variables(value, variables, where)
