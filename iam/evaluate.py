"""Compiles policies and evaluates requests against them.

An explicit deny in any policy wins; otherwise any allow wins; otherwise the request is implicitly denied. A
statement applies when its principal (in resource and trust policies), action, resource and all its conditions
match. Compiled documents are cached, and each remembers which of its statements concern an action. Decisions are
never cached.

Source: "Policy evaluation logic" in the IAM user guide.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum

from .aliases import add_policy_aliases, expand_admin_actions
from .conditions import CompiledCondition, compile_condition
from .document import Document, Effect, PolicyKind, Statement, parse
from .minio.requests import Permission, required_permissions
from .minio.statements import MinioStatement
from .patterns import (
    Context,
    ContextValue,
    Matcher,
    Pattern,
    Wildcard,
    compile_glob,
    parse_tokens,
    parse_wildcards,
)
from .principals import CompiledPrincipals
from .sized_cache import estimate_policy_bytes, sized_cache

COMPILED_KEPT = 4096
SELECTIONS_KEPT = 16  # actions per policy; about 5 KiB, and 128 bytes for each statement
_MAX_KEPT_ACTION = 64  # characters; a caller of the policy simulator chooses the action


class Decision(StrEnum):
    ALLOW = "allowed"
    EXPLICIT_DENY = "explicitDeny"
    IMPLICIT_DENY = "implicitDeny"


@dataclass(frozen=True, slots=True)
class Request:
    """A request to evaluate, such as ``s3:GetObject`` on ``arn:aws:s3:::bucket/key`` by ``principal``.

    ``context`` holds the case-insensitive condition keys (``aws:SourceIp``, ``s3:prefix``, ...).
    ``principal`` is an ARN, the provider for the type Federated, or "" if anonymous.
    ``canonical_id`` is its S3 canonical user id, and ``role`` the ARN of the role that it has assumed.
    ``principal_id`` and ``role_id`` are unique ids that do not change with a rename.
    With ``direct``, a policy that names only the principal's account does not match it. With ``exact``,
    neither does one that names only its role or "*".
    ``permission`` replaces the action for policies in MinIO's dialect.
    """

    action: str
    resource: str
    context: Mapping[str, ContextValue] = field(default_factory=dict)
    principal: str = ""
    principal_type: str = "AWS"
    canonical_id: str = ""
    role: str = ""
    direct: bool = False
    principal_id: str = ""
    role_id: str = ""
    permission: Permission | None = None
    exact: bool = False

    def with_permission(self, permission: Permission) -> Request:
        """Like `dataclasses.replace`, which takes several times as long."""
        return Request(
            self.action,
            self.resource,
            self.context,
            self.principal,
            self.principal_type,
            self.canonical_id,
            self.role,
            self.direct,
            self.principal_id,
            self.role_id,
            permission,
            self.exact,
        )


class PatternSet:
    """A set of patterns without variables, matched fastest first: exact names, prefixes, then other wildcards."""

    __slots__ = ("_everything", "_exact", "_globs", "_prefixes")

    def __init__(self, patterns: Iterable[Sequence[str | Wildcard]]) -> None:
        exact: set[str] = set()
        prefixes: list[str] = []
        globs: list[Matcher] = []
        for tokens in patterns:
            literal = "".join(token for token in tokens if isinstance(token, str))
            wild = [token for token in tokens if isinstance(token, Wildcard)]
            if not wild:
                exact.add(literal)
            elif wild == [Wildcard.ANY] and tokens[-1] is Wildcard.ANY:
                prefixes.append(literal)
            else:
                globs.append(compile_glob(tokens))
        self._everything = "" in prefixes
        self._exact = frozenset(exact)
        self._prefixes = tuple(prefixes)
        self._globs = tuple(globs)

    def __contains__(self, value: str) -> bool:
        if self._everything or value in self._exact or value.startswith(self._prefixes):
            return True
        return bool(self._globs) and any(matches(value) for matches in self._globs)


class CompiledStatement:
    __slots__ = (
        "_actions",
        "_allow",
        "_conditions",
        "_not_action",
        "_not_resource",
        "_patterns",
        "_prefixes",
        "_principals",
        "_resources",
        "_without_resource",
    )

    def __init__(self, statement: Statement, *, variables: bool, trust: bool) -> None:
        self._allow = statement.effect is Effect.ALLOW
        principals = statement.principals
        self._principals = None if principals is None else CompiledPrincipals(principals)
        actions = [parse_wildcards(action.lower()) for action in statement.actions]
        actions += [[action] for action in expand_admin_actions(PatternSet(actions).__contains__)]
        self._actions = PatternSet(actions)
        self._not_action = statement.not_action
        self._without_resource = trust
        self._not_resource = statement.not_resource
        fixed: list[Sequence[str | Wildcard]] = []
        patterns: list[Pattern] = []
        for resource in statement.resources:
            tokens = parse_tokens(resource, wildcards=True, variables=variables)
            plain = [token for token in tokens if isinstance(token, str | Wildcard)]
            # A Pattern counts its work, and "?" makes matching as expensive as a variable does.
            if len(plain) == len(tokens) and Wildcard.ONE not in plain:
                fixed.append(plain)
            else:
                patterns.append(Pattern(tokens))
        self._resources = PatternSet(fixed)
        self._patterns = tuple(patterns)
        # The statement applies only to a resource that begins with one of them.
        self._prefixes: tuple[str, ...] = ("",)
        if not (trust or statement.not_resource or patterns):
            self._prefixes = tuple({_literal_prefix(tokens) for tokens in fixed})
        conditions: list[CompiledCondition] = []
        for each in statement.conditions:
            values = add_policy_aliases(each.operator, each.key, each.values)
            conditions.append(
                compile_condition(each.operator, each.key, values, variables=variables)
            )
        self._conditions = tuple(conditions)

    def applies(self, action: str, request: Request, context: Context) -> bool:
        """Returns whether the statement matches. ``action`` is the request's action in lower case."""
        return self.concerns(action, request.permission) and self.matches(action, request, context)

    def concerns(self, action: str, permission: Permission | None) -> bool:
        return (action in self._actions) is not self._not_action

    def matches(self, action: str, request: Request, context: Context) -> bool:
        """Returns whether a statement that `concerns` the action applies."""
        if not request.resource.startswith(self._prefixes):
            return False
        if self._principals is not None and request not in self._principals:
            return False
        if not self._without_resource and not self._matches_resource(request.resource, context):
            return False
        return not self._conditions or all(
            condition.holds(context, self._allow) for condition in self._conditions
        )

    def list_tested_keys(self) -> list[str]:
        return [key for each in self._conditions for key in (each.key, *each.variables)]

    def _matches_resource(self, resource: str, context: Context) -> bool:
        found = resource in self._resources
        if not found:
            for pattern in self._patterns:
                matched = pattern.matches(resource, context)
                if matched is None and self._allow:
                    # An unresolved variable under NotResource must not widen an Allow.
                    matched = self._not_resource
                elif matched is None:
                    # An unverified value must not let the caller escape a Deny.
                    matched = not self._not_resource and pattern.might_match(resource, context)
                if matched:
                    found = True
                    break
        return found is not self._not_resource


def _literal_prefix(tokens: Sequence[str | Wildcard]) -> str:
    return tokens[0] if tokens and isinstance(tokens[0], str) else ""


_Statements = tuple[CompiledStatement | MinioStatement, ...]


class CompiledPolicy:
    __slots__ = ("_allows", "_denies", "_selections", "minio", "size_bytes", "text")

    def __init__(self, document: Document) -> None:
        trust = document.kind is PolicyKind.TRUST
        self.minio, self.text = document.minio, document.text
        self.size_bytes = estimate_policy_bytes(document.text)
        allows: list[CompiledStatement | MinioStatement] = []
        denies: list[CompiledStatement | MinioStatement] = []
        for statement in document.statements:
            compiled = (
                MinioStatement(statement, document.kind)
                if document.minio
                else CompiledStatement(statement, variables=document.variables, trust=trust)
            )
            (allows if statement.effect is Effect.ALLOW else denies).append(compiled)
        self._allows = tuple(allows)
        self._denies = tuple(denies)
        self._selections: dict[object, tuple[_Statements, _Statements]] = {}

    def denies(self, action: str, request: Request, context: Context) -> bool:
        for statement in self._select(action, request.permission)[0]:
            if statement.matches(action, request, context):
                return True
        return False

    def allows(self, action: str, request: Request, context: Context) -> bool:
        for statement in self._select(action, request.permission)[1]:
            if statement.matches(action, request, context):
                return True
        return False

    def _select(
        self, action: str, permission: Permission | None
    ) -> tuple[_Statements, _Statements]:
        """Returns the Deny and the Allow statements that concern the action. A policy never changes, nor do they."""
        key: object = action
        if self.minio and permission is not None:
            key = action, permission.action, permission.veto
        found = self._selections.get(key)
        if found is None:
            found = (
                tuple(each for each in self._denies if each.concerns(action, permission)),
                tuple(each for each in self._allows if each.concerns(action, permission)),
            )
            if len(action) <= _MAX_KEPT_ACTION:
                if len(self._selections) >= SELECTIONS_KEPT:
                    self._selections.clear()
                self._selections[key] = found
        return found

    def list_tested_keys(self) -> list[str]:
        """Returns the normalized keys that its conditions read, also as variables."""
        statements = (*self._allows, *self._denies)
        return [key for statement in statements for key in statement.list_tested_keys()]


@sized_cache(COMPILED_KEPT, lambda document: estimate_policy_bytes(document.text))
def compile_policy(document: Document) -> CompiledPolicy:
    return CompiledPolicy(document)


@sized_cache(COMPILED_KEPT, estimate_policy_bytes)
def load_policy(text: str, kind: PolicyKind = PolicyKind.IDENTITY) -> CompiledPolicy:
    """Parses and compiles a policy's text, with caching. Raises MalformedPolicy."""
    return compile_policy(parse(text, kind))


def evaluate(policies: Iterable[Document | CompiledPolicy], request: Request) -> Decision:
    ready = _compile_all(policies)
    if request.permission is None and any(policy.minio for policy in ready):
        return evaluate_minio_permissions(request, lambda each: evaluate(ready, each))
    action = request.action.lower()
    context = Context(request.context)
    for policy in ready:
        if policy.denies(action, request, context):
            return Decision.EXPLICIT_DENY
    for policy in ready:
        if policy.allows(action, request, context):
            return Decision.ALLOW
    return Decision.IMPLICIT_DENY


def has_matching_allow(policies: Iterable[Document | CompiledPolicy], request: Request) -> bool:
    """Returns whether an Allow statement applies, whatever the Deny statements say."""
    action, context = request.action.lower(), Context(request.context)
    return any(policy.allows(action, request, context) for policy in _compile_all(policies))


def _compile_all(policies: Iterable[Document | CompiledPolicy]) -> list[CompiledPolicy]:
    return [
        policy if isinstance(policy, CompiledPolicy) else compile_policy(policy)
        for policy in policies
    ]


def evaluate_minio_permissions(request: Request, decide: Callable[[Request], Decision]) -> Decision:
    """Evaluates a request once for each permission that MinIO requires for it, and combines the results."""
    refusals: list[Decision] = []
    for permissions in required_permissions(request):
        found = {decide(request.with_permission(each)) for each in permissions}
        if found == {Decision.ALLOW}:
            return Decision.ALLOW
        refusals += found
    return Decision.EXPLICIT_DENY if Decision.EXPLICIT_DENY in refusals else Decision.IMPLICIT_DENY


# Former names, kept for code that imports them.
Names = PatternSet
compiled = compile_policy
load = load_policy
