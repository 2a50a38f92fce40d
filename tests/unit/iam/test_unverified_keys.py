"""A condition key whose value no issuer has verified never allows, and never escapes a Deny."""

from __future__ import annotations

import json
from typing import Any

import pytest

from iam.evaluate import Decision, Request, evaluate, load_policy
from iam.patterns import UNVERIFIED

EMAIL = "id.example.com:email"
HOME = f"arn:aws:s3:::home/${{{EMAIL}}}/*"
ANYTHING = {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}


def decide(*statements: dict[str, Any], verified: bool, key: str = "home/a@x.org/1") -> Decision:
    policy = load_policy(json.dumps({"Version": "2012-10-17", "Statement": statements}))
    context = {EMAIL: "a@x.org", "s3:prefix": "a@x.org"} | ({} if verified else {UNVERIFIED: EMAIL})
    return evaluate([policy], Request("s3:GetObject", f"arn:aws:s3:::{key}", context))


MATCHING = [
    {"Condition": {"StringEquals": {EMAIL: "a@x.org"}}},
    {"Condition": {"StringLikeIfExists": {EMAIL: "*@x.org"}}},
    {"Condition": {"ForAllValues:StringLike": {EMAIL: "*@x.org"}}},
    {"Condition": {"StringNotEquals": {EMAIL: "b@x.org"}}},
    {"Condition": {"Null": {EMAIL: "false"}}},
    {"Condition": {"StringEqualsIgnoreCase": {"s3:prefix": f"${{{EMAIL}}}"}}},
    {"Resource": HOME},
    {"Resource": HOME.replace("}", ", 'a@x.org'}")},
]
NOT_MATCHING = [
    {"Condition": {"StringEquals": {EMAIL: "b@x.org"}}},
    {"Condition": {"StringNotLike": {EMAIL: "*@x.org"}}},
    {"Condition": {"ForAnyValue:StringNotLike": {EMAIL: "*@x.org"}}},
    {"Condition": {"Null": {EMAIL: "true"}}},
    {"Condition": {"StringNotEquals": {"s3:prefix": f"${{{EMAIL}}}"}}},
]


@pytest.mark.parametrize("part", MATCHING, ids=json.dumps)
def test_an_unverified_value_does_not_allow(part: dict[str, Any]) -> None:
    assert decide(ANYTHING | part, verified=True) is Decision.ALLOW
    assert decide(ANYTHING | part, verified=False) is Decision.IMPLICIT_DENY


@pytest.mark.parametrize("part", MATCHING + NOT_MATCHING, ids=json.dumps)
def test_an_unverified_value_does_not_escape_a_deny(part: dict[str, Any]) -> None:
    deny = ANYTHING | {"Effect": "Deny"} | part
    assert (decide(ANYTHING, deny, verified=True) is Decision.ALLOW) is (part in NOT_MATCHING)
    assert decide(ANYTHING, deny, verified=False) is Decision.EXPLICIT_DENY


def test_not_resource_with_an_unverified_variable_makes_no_exception() -> None:
    elsewhere = {"Action": "s3:*", "NotResource": HOME}
    deny, allow = elsewhere | {"Effect": "Deny"}, elsewhere | {"Effect": "Allow"}
    assert decide(ANYTHING, deny, verified=True) is Decision.ALLOW
    assert decide(ANYTHING, deny, verified=False) is Decision.EXPLICIT_DENY
    assert decide(allow, verified=False, key="home/b@x.org/1") is Decision.IMPLICIT_DENY


def test_a_prefix_stands_for_all_tags() -> None:
    home = ANYTHING | {"Resource": "arn:aws:s3:::home/${aws:PrincipalTag/team, 'all'}/*"}
    for statements in ([home], [ANYTHING, home | {"Effect": "Deny"}]):
        policy = load_policy(json.dumps({"Version": "2012-10-17", "Statement": statements}))
        key = "arn:aws:s3:::home/all/1" if statements == [home] else "arn:aws:s3:::home/blue/1"
        assert evaluate([policy], Request("s3:GetObject", key, {})) is Decision.ALLOW
        unknown = {UNVERIFIED: "aws:principaltag/"}
        assert evaluate([policy], Request("s3:GetObject", key, unknown)) is not Decision.ALLOW


def test_statements_independent_of_the_value_are_unaffected() -> None:
    deny = {"Effect": "Deny", "Action": "s3:*", "Resource": HOME}
    assert decide(ANYTHING, deny, verified=False, key="shared/1") is Decision.ALLOW
