"""The evaluator's shortcuts change no decision: statements selected by action, resource prefixes and cached names."""

from __future__ import annotations

import ipaddress
import json
import random
import re
from collections import Counter
from dataclasses import fields, replace

import pytest

from iam.document import DIALECT, MINIO, parse
from iam.errors import AuthError
from iam.evaluate import (
    SELECTIONS_KEPT,
    CompiledPolicy,
    CompiledStatement,
    Decision,
    Request,
    evaluate,
)
from iam.minio.requests import Permission
from iam.patterns import MAX_MATCHING_STEPS, Context, estimate_matching_steps
from iam.sized_cache import NameCache

ARN = "arn:aws:s3:::"
ACTIONS = tuple(
    f"s3:{verb}{noun}"
    for verb in ("Get", "Put", "Delete")
    for noun in ("Object", "ObjectTagging", "BucketPolicy", "BucketCors")
)
NATIVE = ("s3:GetObjectAcl", "s3:PutBucketWebsite")  # MinIO has no such actions
ACTION_PATTERNS = (*ACTIONS, *NATIVE, "s3:*", "s3:Get*", "s3:*Object", "s3:???Object")
NETWORKS = ("10.0.0.0/8", "10.1.2.3", "0.0.0.0/0", "::/0", "::a00:0/104", "2001:db8::/32")
ADDRESSES = (
    *("10.0.0.0", "10.255.255.255", "9.255.255.255", "11.0.0.0", "10.1.2.3", "0.0.0.0"),
    *("::ffff:10.1.2.3", "::a01:203", "2001:db8::1%eth0", "2001:db9::", "unknown"),
)


def make_text(rng, symbols, most=3):
    return "".join(rng.choices(symbols, k=rng.randint(0, most)))


def make_statement(rng):
    symbols = ("a", "é", "/", "*", "*") + ("?", "${aws:username}") * (rng.random() < 0.3)
    resources = [
        ARN + rng.choice(("b", "b/", "b/", "bb/", "*")) + make_text(rng, symbols)
        for _ in range(rng.randint(1, 3))
    ]
    statement = {
        "Effect": rng.choice(("Allow", "Allow", "Deny")),
        rng.choice(("Action",) * 4 + ("NotAction",)): rng.sample(ACTION_PATTERNS, 3),
        rng.choice(("Resource",) * 6 + ("NotResource",)): resources,
    }
    if rng.random() < 0.4:
        quantifier = rng.choice(("", "ForAllValues:", "ForAnyValue:"))
        operator = quantifier + rng.choice(("IpAddress", "NotIpAddress"))
        statement["Condition"] = {operator: {"aws:SourceIp": rng.sample(NETWORKS, 2)}}
    return statement


def make_request(rng):
    def make_resource():
        return ARN + rng.choice(("b", "b/", "b/", "bb/")) + make_text(rng, "aé/")

    action, address = rng.choice(ACTIONS + NATIVE), rng.choice(ADDRESSES)
    context = {
        rng.choice(("aws:SourceIp", "AWS:SOURCEIP")): rng.choice((address, [address], (address,))),
        "aws:username": rng.choice("aé"),
    }
    permission = Permission(rng.choice(ACTIONS), make_resource(), rng.choice(("", "", *ACTIONS)))
    return Request(action, make_resource(), context, "arn:aws:iam::1:user/a", permission=permission)


def compile_statements(statements, *, minio):
    dialect = {DIALECT: MINIO} if minio else {}
    return CompiledPolicy(
        parse(json.dumps({**dialect, "Version": "2012-10-17", "Statement": statements}))
    )


def is_match(pattern, value):
    expression = re.escape(pattern).replace(r"\*", ".*").replace(r"\?", ".")
    return re.fullmatch(expression, value, re.DOTALL) is not None


def is_minio_match(pattern, value):
    as_bytes = (text.encode().decode("latin-1") for text in (pattern, value))
    return is_match(*as_bytes) or pattern == value.removesuffix("/")


def plainly_applies(statement, request, minio):
    def is_named(action):
        patterns = statement.get("Action") or statement["NotAction"]
        return any(is_match(each, action) for each in patterns) == ("Action" in statement)

    actions, resource = [request.action], request.resource
    listed = statement.get("Action") or statement["NotAction"]
    if minio and not (request.action in NATIVE and request.action in listed):
        action, resource, veto, _ = request.permission
        actions = [action, veto] if veto and statement["Effect"] == "Deny" else [action]
    matches, user = is_minio_match if minio else is_match, request.context["aws:username"]
    patterns = statement.get("Resource") or statement["NotResource"]
    found = any(matches(each.replace("${aws:username}", user), resource) for each in patterns)
    if not any(map(is_named, actions)) or found != ("Resource" in statement):
        return False
    for operator, keys in statement.get("Condition", {}).items():
        text = "".join(next(iter(request.context.values()))).removeprefix("::ffff:")
        inside = text != "unknown" and any(
            ipaddress.ip_address(text) in ipaddress.ip_network(each)
            for each in keys["aws:SourceIp"]
        )
        return inside != ("Not" in operator)
    return True


@pytest.mark.parametrize("minio", [False, True])
def test_decisions_do_not_depend_on_shortcuts_or_earlier_requests(minio):
    rng, seen = random.Random(75), Counter()
    for _ in range(100):
        statements = [make_statement(rng) for _ in range(rng.randint(1, 6))]
        policy = compile_statements(statements, minio=minio)
        for _ in range(4 * SELECTIONS_KEPT):
            request = make_request(rng)
            effects = {it["Effect"] for it in statements if plainly_applies(it, request, minio)}
            expected = Decision.ALLOW if effects else Decision.IMPLICIT_DENY
            expected = Decision.EXPLICIT_DENY if "Deny" in effects else expected
            assert evaluate([policy], request) is expected, (statements, request)
            seen[expected] += 1
    assert min(seen[each] for each in Decision) > 300


def test_skipped_resources_still_count_against_the_budget():
    resources = [f"{ARN}other{number}/*" for number in range(500)]
    statement = {"Effect": "Allow", "Action": "s3:*", "Resource": resources}
    policy = compile_statements([statement], minio=True)
    longest = MAX_MATCHING_STEPS // 500 - 2 * estimate_matching_steps("", 0, 0, False)

    def decide(length):
        return evaluate([policy], Request("s3:GetObject", f"{ARN}b/".ljust(length, "k")))

    assert decide(longest) is Decision.IMPLICIT_DENY
    with pytest.raises(AuthError):
        decide(longest + 1)


def test_statements_are_selected_once_for_a_limited_number_of_actions(monkeypatch):
    calls = Counter()
    for method in (CompiledStatement.concerns, CompiledStatement.matches):

        def counting(*arguments, method=method):
            calls[method.__name__] += 1
            return method(*arguments)

        monkeypatch.setattr(CompiledStatement, method.__name__, counting)
    statements = [{"Effect": "Allow", "Action": each, "Resource": "*"} for each in ACTIONS]
    policy = compile_statements(statements, minio=False)

    def count_calls(*actions):
        calls.clear()
        for number, action in enumerate(actions):
            evaluate([policy], Request(action, f"{ARN}b/{number}"))
        return calls["concerns"], calls["matches"]

    assert count_calls(*[ACTIONS[-1]] * 50) == (len(ACTIONS), 50)
    count_calls(*(f"s3:Other{number}" for number in range(SELECTIONS_KEPT)))
    assert count_calls(ACTIONS[-1]) == (len(ACTIONS), 1)
    assert count_calls(*["s3:" + "long" * 100] * 2) == (4 * len(ACTIONS), 0)


def test_name_cache_is_limited():
    cache = NameCache(str.upper)
    for name in (*map(hex, range(3 * cache.MAX_NAMES)), "x" * (cache.MAX_CHARACTERS + 1)):
        assert cache[name] == name.upper()
        assert len(cache) <= cache.MAX_NAMES
    assert max(map(len, cache)) <= cache.MAX_CHARACTERS


def test_last_spelling_of_a_key_counts():
    context = Context({"aws:Referer": "first", "AWS:REFERER": ["last"], "s3:Tag/Name": ""})
    assert context.get("aws:referer") == ("last",)
    assert (context.get("s3:tag/Name"), context.get("s3:tag/name")) == (("",), ())


def test_with_permission_keeps_every_other_field():
    request = Request(*(field.name for field in fields(Request)))
    permission = Permission("s3:GetObject", ARN)
    assert request.with_permission(permission) == replace(request, permission=permission)
