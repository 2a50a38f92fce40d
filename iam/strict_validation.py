"""Validates a policy when it is submitted, and rejects a Deny whose condition can never be true in Holdfast.

Policies that are already stored still load and keep their meaning.
"""

from __future__ import annotations

from .condition_keys import KeySource, find_key_source
from .conditions import compile_condition
from .document import Condition, Document, Effect, PolicyKind, Statement, parse
from .errors import MalformedPolicy
from .patterns import Context

_SERVICES = ("s3", "iam", "sts", "admin", "*")  # the services that Holdfast implements
_INAPPLICABLE_SETTERS = {
    PolicyKind.RESOURCE: (KeySource.QUERY, KeySource.STS),
    PolicyKind.TRUST: (KeySource.S3,),
    PolicyKind.IDENTITY: (),
}


def parse_submitted_policy(
    source: bytes | str, kind: PolicyKind = PolicyKind.IDENTITY, *, bucket: str = ""
) -> Document:
    """Like ``iam.document.parse``, with the extra checks for a policy that is being submitted."""
    document = parse(source, kind, bucket=bucket)
    if document.minio:  # a Deny that never applies here never applied at MinIO either
        return document
    for number, statement in enumerate(document.statements):
        if statement.effect is Effect.DENY and _applies_to_supported_service(statement):
            for condition in statement.conditions:
                _reject_ineffective_deny(condition, document, f"Statement[{number}].Condition")
    return document


def _applies_to_supported_service(statement: Statement) -> bool:
    """Returns whether the statement covers a service that exists here. Others are harmless and are accepted."""
    services = {action.partition(":")[0].lower() for action in statement.actions}
    return statement.not_action or not services.isdisjoint(_SERVICES)


def _reject_ineffective_deny(condition: Condition, document: Document, where: str) -> None:
    """Rejects a Deny that needs a condition key which no request has, because it would protect nothing."""
    setter = find_key_source(condition.key)
    if setter is not KeySource.NOBODY and setter not in _INAPPLICABLE_SETTERS[document.kind]:
        return
    compiled = compile_condition(
        condition.operator, condition.key, condition.values, variables=document.variables
    )
    if not compiled.holds(Context({}), False):
        raise MalformedPolicy(
            f"no request has the condition key {condition.key!r} here, so this Deny would never apply",
            where,
        )


# Former names, kept for code that imports them.
parse_new = parse_submitted_policy
