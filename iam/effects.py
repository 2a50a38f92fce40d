"""New policies have an effect: what nobody could carry out is refused by its name.

Only new ones. What is stored already keeps opening, and means what it meant.
"""

from __future__ import annotations

from .condition_keys import SetBy, setter_of
from .conditions import compile_condition
from .document import Condition, Document, Effect, PolicyKind, Statement, parse
from .errors import MalformedPolicy
from .patterns import Context

_SERVICES = ("s3", "iam", "sts", "admin", "*")  # that there are here
_OF_OTHERS = {
    PolicyKind.RESOURCE: (SetBy.QUERY, SetBy.STS),
    PolicyKind.TRUST: (SetBy.S3,),
    PolicyKind.IDENTITY: (),
}


def parse_new(
    source: bytes | str, kind: PolicyKind = PolicyKind.IDENTITY, *, bucket: str = ""
) -> Document:
    """As ``iam.document.parse``, for a policy that somebody hands in now."""
    document = parse(source, kind, bucket=bucket)
    if document.minio:  # a Deny that never applies here never applied at MinIO either
        return document
    for number, statement in enumerate(document.statements):
        if statement.effect is Effect.DENY and _concerns_us(statement):
            for condition in statement.conditions:
                _check(condition, document, f"Statement[{number}].Condition")
    return document


def _concerns_us(statement: Statement) -> bool:
    """Policies may speak of services that are not here; that has no effect, and does no harm."""
    services = {action.partition(":")[0].lower() for action in statement.actions}
    return statement.not_action or not services.isdisjoint(_SERVICES)


def _check(condition: Condition, document: Document, where: str) -> None:
    """A Deny that waits for a key which no request has would protect nothing."""
    setter = setter_of(condition.key)
    if setter is not SetBy.NOBODY and setter not in _OF_OTHERS[document.kind]:
        return
    compiled = compile_condition(
        condition.operator, condition.key, condition.values, variables=document.variables
    )
    if not compiled.holds(Context({}), False):
        raise MalformedPolicy(
            f"no request has the condition key {condition.key!r} here, so this Deny would never apply",
            where,
        )
