"""Determines whether a bucket policy is public, as defined for S3 Block Public Access.

A policy is public if it allows anything to everyone without a condition that restricts it to fixed callers.

Source: "The meaning of 'public'" in the S3 user guide.
"""

from __future__ import annotations

import ipaddress
import re

from .document import Condition, Document, Effect, Statement
from .patterns import normalize_condition_key

ANONYMOUS_ACCOUNT = "anonymous"  # aws:PrincipalAccount of an unsigned request

_FIXED_KEYS = frozenset(
    {
        "aws:principalarn",
        "aws:principalaccount",
        "aws:principalorgid",
        "aws:sourcearn",
        "aws:sourceaccount",
        "aws:sourcevpc",
        "aws:sourcevpce",
        "aws:userid",
        "aws:username",
    }
)
_FIXING = re.compile(r"(ForAnyValue:)?(String|Arn)(Equals|Like|EqualsIgnoreCase)")
_NARROWEST_PREFIX = {4: 8, 6: 32}  # a wider address range counts as public


def is_public(document: Document) -> bool:
    return any(_allows_everyone(statement) for statement in document.statements)


def _allows_everyone(statement: Statement) -> bool:
    principals = statement.principals
    if statement.effect is not Effect.ALLOW or principals is None or not principals.everyone:
        return False
    return not any(_limits_to_fixed_callers(condition) for condition in statement.conditions)


def _limits_to_fixed_callers(condition: Condition) -> bool:
    key = normalize_condition_key(condition.key)
    if condition.operator == "IpAddress" and key == "aws:sourceip":
        networks = (ipaddress.ip_network(value, strict=False) for value in condition.values)
        return all(net.prefixlen >= _NARROWEST_PREFIX[net.version] for net in networks)
    if key not in _FIXED_KEYS or not _FIXING.fullmatch(condition.operator):
        return False
    if key == "aws:principalaccount" and ANONYMOUS_ACCOUNT in map(str.casefold, condition.values):
        return False
    return not any(set("*?$") & set(value) for value in condition.values)
