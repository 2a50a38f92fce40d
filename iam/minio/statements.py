"""Matches the statements of a MinIO policy against a request."""

from __future__ import annotations

import base64
import re
from collections.abc import Iterable

from ..aliases import expand_admin_actions
from ..conditions import compile_condition
from ..document import Condition, Effect, PolicyKind, Statement
from ..patterns import (
    RESOLVED_BYTES,
    RESOLVED_KEPT,
    UNVERIFIED,
    Context,
    Matcher,
    Wildcard,
    any_unverified,
    compile_glob,
    estimate_matching_steps,
    normalize_condition_key,
    parse_wildcards,
)
from ..sized_cache import estimate_policy_bytes, sized_cache
from .actions import S3_ACTIONS, equivalent_holdfast_actions, is_administrative, service_prefix
from .requests import NEVER, MinioContext, Permission, Request

# To match a plain pattern and compare it with the folder, in addition to the resource's length.
_MISS_STEPS = 2 * estimate_matching_steps("", 0, 0, False)
_KMS_ARN = "arn:minio:kms:::"
# MinIO ignores the resources of a login.
_SIGN_INS = ("sts:assumerolewithwebidentity", "sts:assumerolewithldapidentity")
VARIABLE = re.compile(r"\$\{([^}]*)\}")
_VARIABLES = re.compile(
    r"aws:(username|userid|principaltype|groups|Referer|SourceIp|UserAgent|SecureTransport|CurrentTime|EpochTime)"
    r"|s3:(signatureversion|signatureAge|authType|versionid|x-amz-content-sha256|LocationConstraint)"
    r"|(jwt|ldap):\w+"
)


def is_minio_policy_variable(name: str) -> bool:
    """Returns whether MinIO replaces `${name}`. It matches every other name as text."""
    return _VARIABLES.fullmatch(name) is not None


def allows_only_some_kms_keys(statement: Statement) -> bool:
    keys = {each for each in statement.resources if each.startswith(_KMS_ARN)}
    return statement.effect is Effect.ALLOW and bool(keys) and f"{_KMS_ARN}*" not in keys


class MinioStatement:
    """A compiled statement of a MinIO policy. Actions that only Holdfast or AWS has keep their usual meaning."""

    def __init__(self, statement: Statement, kind: PolicyKind) -> None:
        self._allow = statement.effect is Effect.ALLOW
        self._anonymous_only = kind is PolicyKind.RESOURCE
        self._not_action, self._not_resource = statement.not_action, statement.not_resource
        actions = statement.actions
        named = [S3_ACTIONS.get(each.lower(), each) for each in actions]
        if "s3:GetObjectVersion" in named:
            named.append("s3:GetObject")
        self._s3 = _compile_patterns(named)
        administrative = [each.lower() for each in actions if is_administrative(each)]
        if allows_only_some_kms_keys(statement):
            administrative = [each for each in administrative if service_prefix(each) != "kms"]
        self._calls = _compile_patterns(administrative)
        self._counterparts = _compile_holdfast_actions(
            c for each in administrative for c in equivalent_holdfast_actions(each)
        )
        self._native = _compile_holdfast_actions(filter(_is_holdfast_action, actions))
        # MinIO ignores the resources of a statement with the action "*". An Allow stays within them here.
        self._denies_all = (
            not (self._allow or self._not_action or self._anonymous_only) and "*" in actions
        )
        self._resources = tuple(map(_PatternWithVariables, statement.resources))
        self._conditions = tuple(map(_MinioCondition, statement.conditions))
        texts = (*self._resources, *(v for each in self._conditions for v in each.values))
        condition_keys = frozenset(each.key for each in self._conditions)
        self._keys = condition_keys.union(*(t.keys for t in texts))
        # If there are any, a resource matches only if it begins with one of them.
        self._prefixes: tuple[str, ...] = ()
        if not self._not_resource and all(each.is_plain for each in self._resources):
            self._prefixes = tuple(each.partition("*")[0] for each in statement.resources)

    def applies(self, action: str, request: Request, context: Context) -> bool:
        return self.concerns(action, request.permission) and self.matches(action, request, context)

    def concerns(self, action: str, permission: Permission | None) -> bool:
        """Returns whether the statement is about the action, which is in lower case. Ignores the resource."""
        assert permission is not None, "`evaluate` sets it"
        if self._denies_all:
            return True
        if not action.startswith("s3:"):
            return self._admin_resource_to_match(action, permission, "") is not None
        if self._native(action):
            return not self._not_action
        if self._allow and permission.action == NEVER:
            return False
        vetoed = not self._allow and bool(permission.veto) and self._matches_action(permission.veto)
        return vetoed or self._matches_action(permission.action)

    def matches(self, action: str, request: Request, context: Context) -> bool:
        """Returns whether a statement that `concerns` the action applies."""
        permission = request.permission
        assert permission is not None, "`evaluate` sets it"
        if self._anonymous_only and request.principal:
            return False
        unverified = context.get(UNVERIFIED) if self._keys else ()
        if unverified and any_unverified(self._keys, unverified):
            return not self._allow
        if self._denies_all:
            resource = None
        elif action.startswith("s3:"):
            resource = request.resource if self._native(action) else permission.resource
        else:
            resource = self._admin_resource_to_match(action, permission, request.resource)
        if resource and self._prefixes and not resource.startswith(self._prefixes):
            # The budget is that of trying each resource, so that the shortcut changes no decision.
            context.charge(len(self._prefixes) * (len(resource) + _MISS_STEPS))
            return False
        values = MinioContext(request, context) if self._keys else context
        if resource and not self._matches_resource(resource, values):
            return False
        return not self._conditions or all(each.is_satisfied(values) for each in self._conditions)

    def list_tested_keys(self) -> list[str]:
        return list(self._keys)

    def _admin_resource_to_match(
        self, action: str, permission: Permission, resource: str
    ) -> str | None:
        """Returns None if the statement is about other actions, and "" if its resources do not matter."""
        if permission.action == NEVER:
            named = self._counterparts(action)
        else:  # a call of `mc admin`
            named = self._calls(permission.action.lower())
        if self._not_action:
            # NotAction covers administration at MinIO. Only a Deny does so here.
            excepted = named or self._native(action)
            return None if self._allow or excepted else permission.resource
        if named or (action in _SIGN_INS and self._native(action)):
            return ""
        return resource if self._native(action) else None

    def _matches_action(self, action: str) -> bool:
        return self._s3(action) is not self._not_action

    def _matches_resource(self, resource: str, values: Context) -> bool:
        if not self._resources:
            return True
        folder = resource.removesuffix("/")
        for each in self._resources:
            if each.matches(resource, values) or each.substitute(values) == folder:
                return not self._not_resource
        return self._not_resource


def _is_holdfast_action(action: str) -> bool:
    if service_prefix(action) == "s3":
        return action.lower() not in S3_ACTIONS and not set("*?") & set(action)
    return action != "*" and not is_administrative(action)


def _compile_holdfast_actions(actions: Iterable[str]) -> Matcher:
    named = [each.lower() for each in actions]
    return _compile_patterns((*named, *expand_admin_actions(_compile_patterns(named))))


def _compile_patterns(patterns: Iterable[str]) -> Matcher:
    texts = frozenset(patterns)
    globs = [compile_glob(parse_wildcards(each)) for each in texts if "*" in each or "?" in each]
    if not globs:
        return texts.__contains__
    return lambda value: value in texts or any(matches(value) for matches in globs)


def _utf8_bytes_as_chars(text: str) -> str:
    """Returns one character per byte of the text: MinIO's "?" matches a byte."""
    return text.encode(errors="surrogatepass").decode("latin-1")


def _estimate_pattern_bytes(pieces: tuple[tuple[str, bool], ...]) -> int:
    return sum(100 + 2 * estimate_policy_bytes(text) for text, _ in pieces)


@sized_cache(RESOLVED_KEPT, _estimate_pattern_bytes, RESOLVED_BYTES)
def _compile_pattern_segments(pieces: tuple[tuple[str, bool], ...]) -> Matcher:
    tokens: list[str | Wildcard] = []
    for text, is_value in pieces:
        tokens += (
            [_utf8_bytes_as_chars(text)]
            if is_value
            else parse_wildcards(_utf8_bytes_as_chars(text))
        )
    return compile_glob(tokens)


class _PatternWithVariables:
    """A resource or a condition value. A variable without a value stays as it is written."""

    def __init__(self, text: str) -> None:
        self._parts = VARIABLE.split(text)  # alternating text and variable names
        self._characters, self._has_one = len(text), "?" in text
        self.keys = [
            normalize_condition_key(name)
            for name in self._parts[1::2]
            if is_minio_policy_variable(name)
        ]
        self.is_plain = len(self._parts) == 1 and not self._has_one  # text and stars only
        # Without "?", matching characters and matching bytes are the same.
        self._plain_matcher = compile_glob(parse_wildcards(text)) if self.is_plain else None

    def _resolve_segments(self, values: Context, value: str = "") -> tuple[tuple[str, bool], ...]:
        """Returns each segment of the text, and whether it is the value of a variable. Charges for matching `value`."""
        segments, substituted = [(self._parts[0], False)], 0
        for name, after in zip(self._parts[1::2], self._parts[2::2], strict=True):
            found = (
                values.get(normalize_condition_key(name)) if is_minio_policy_variable(name) else ()
            )
            known = bool(found and found[0])  # of several values, MinIO takes the first
            segments += [(found[0] if known else f"${{{name}}}", known), (after, False)]
            substituted += len(segments[-2][0])
        values.charge(estimate_matching_steps(value, self._characters, substituted, self._has_one))
        return tuple(segments)

    def substitute(self, values: Context) -> str:
        return "".join(text for text, _ in self._resolve_segments(values))

    def matches(self, value: str, values: Context) -> bool:
        if self._plain_matcher is not None:
            values.charge(estimate_matching_steps(value, self._characters, 0, False))
            return self._plain_matcher(value)
        return _compile_pattern_segments(self._resolve_segments(values, value))(
            _utf8_bytes_as_chars(value)
        )


class _MinioCondition:
    """A condition with MinIO's rules: negation covers all values, and a missing number or date never matches."""

    def __init__(self, condition: Condition) -> None:
        self.key = normalize_condition_key(condition.key)
        quantifier, _, operator = condition.operator.rpartition(":")
        self._for_all = quantifier == "ForAllValues"
        self._if_exists = operator.endswith("IfExists")
        self._operator = operator.removesuffix("IfExists")
        texts = condition.values
        if self._operator == "BinaryEquals":
            texts = tuple(base64.b64decode(each).decode(errors="replace") for each in texts)
        is_text = operator.startswith(("String", "Binary"))
        self.values = tuple(map(_PatternWithVariables, texts)) if is_text else ()
        self._compiled = compile_condition(
            condition.operator, condition.key, condition.values, variables=False
        )

    def is_satisfied(self, values: Context) -> bool:
        given = values.get(self.key)
        if not given and (self._if_exists or self._operator.startswith(("Numeric", "Date"))):
            return self._if_exists
        if not self.values:
            return self._compiled.holds(values, True)
        found = [
            any(self._matches_value(text, each, values) for text in self.values) for each in given
        ]
        return (all(found) if self._for_all else any(found)) is not ("Not" in self._operator)

    def _matches_value(self, text: _PatternWithVariables, given: str, values: Context) -> bool:
        if self._operator.endswith("Like"):
            return text.matches(given, values)
        if self._operator.endswith("IgnoreCase"):
            return text.substitute(values).lower() == given.lower()
        return text.substitute(values) == given
