"""Tests the examples of the AWS IAM and Amazon S3 user guides, with policies written for these tests.

Each section heading is the title of a page in those guides.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import pytest

from iam import accounts, ids, policies
from iam import directory as ops
from iam.decide import authorize, find_credential
from iam.document import PolicyKind, parse
from iam.evaluate import CompiledPolicy, Decision, Request, compile_policy
from iam.model import ACCOUNT_ID, AccessKey, Directory, Principal, PrincipalKind, Role
from iam.session import Session

ALLOW, DENY, NOTHING = Decision.ALLOW, Decision.EXPLICIT_DENY, Decision.IMPLICIT_DENY
HOME = f"arn:aws:iam::{ACCOUNT_ID}"


def document(*statements: dict[str, Any]) -> str:
    """Returns a policy document. Each statement defaults to allowing every action on every resource."""
    base = {"Effect": "Allow", "Action": "*", "Resource": "*"}
    return json.dumps({"Version": "2012-10-17", "Statement": [base | each for each in statements]})


def user(directory: Directory, name: str, *own: str, boundary: str = "") -> Directory:
    """Adds a user with inline policies and an optional permissions boundary."""
    directory = ops.add_user(directory, name, now_s=1.0)
    key = AccessKey(id=f"HF{name}", secret="s" * 40, created_s=1.0)
    directory = ops.add_access_key(directory, name, key)
    for number, text in enumerate(own):
        holder = directory.user_index[name]
        directory = policies.put_inline_policy(directory, holder, f"p{number}", text)
    if boundary:
        directory = policies.put_policy(directory, f"limit-{name}", boundary)
        directory = policies.set_boundary(directory, directory.user_index[name], f"limit-{name}")
    return directory


def who(directory: Directory, name: str) -> Principal:
    found = find_credential(directory, f"HF{name}")
    assert found is not None
    return found.principal


def on_bucket(directory: Directory, *statements: dict[str, Any]) -> CompiledPolicy:
    """Returns a bucket policy in its stored form, with principals resolved to ids."""
    parsed = parse(document(*statements), PolicyKind.RESOURCE)
    return compile_policy(
        ids.bind_principal_ids(parsed, ids.resolve_principals(directory, parsed).ids)
    )


def asked(action: str, resource: str, context: Mapping[str, Any] | None = None) -> Request:
    return Request(action, resource, context or {})


# ---- "Policy evaluation logic" ----------------------------------------------------------------------
def test_one_allow_suffices_and_any_deny_overrides_it() -> None:
    """Follows the example with an identity-based and a resource-based policy."""
    own = document(
        {"Action": "s3:*", "Resource": "arn:aws:s3:::home/*"},
        {"Effect": "Deny", "Action": "s3:*", "Resource": "arn:aws:s3:::*audit*"},
    )
    directory = user(user(Directory(), "carlos", own), "eve")
    opened = on_bucket(
        directory, {"Principal": {"AWS": f"{HOME}:user/carlos"}, "Action": "s3:PutObject"}
    )
    carlos, eve = who(directory, "carlos"), who(directory, "eve")
    for bucket, by_own, with_both in (
        ("home", ALLOW, ALLOW),
        ("other", NOTHING, ALLOW),
        ("audit", DENY, DENY),
    ):
        put = asked("s3:PutObject", f"arn:aws:s3:::{bucket}/a")
        assert authorize(directory, carlos, put) is by_own
        assert authorize(directory, carlos, put, resource_policy=opened) is with_both
        assert authorize(directory, eve, put, resource_policy=opened) is NOTHING


def test_the_difference_between_explicit_and_implicit_denies() -> None:
    own = document(
        {"Action": ["iam:Get*", "iam:List*"]}, {"Effect": "Deny", "Action": "iam:*Summary"}
    )
    directory = user(Directory(), "ann", own, document({"Action": "iam:GetAccountSummary"}))
    ann = who(directory, "ann")
    assert authorize(directory, ann, asked("iam:ListUsers", "*")) is ALLOW
    assert authorize(directory, ann, asked("iam:CreatePolicy", "*")) is NOTHING
    assert authorize(directory, ann, asked("iam:GetAccountSummary", "*")) is DENY


def test_principal_in_a_resource_policy_determines_whether_a_boundary_applies() -> None:
    """Follows the table of principals: a boundary limits grants to roles and accounts, but not to users and
    sessions.
    """
    limit = document({"Action": "s3:ListBucket"})
    directory = user(Directory(), "ann", boundary=limit)
    role = Role(name="app", trust=document({"Principal": "*"}), created_s=1.0, boundary="limit-ann")
    directory = ops.build_next_version(directory, roles=(role,))
    session = Session(
        access_key_id="HT1", secret="s" * 40, issued_s=1.0, expires_s=9e9,
        account=ACCOUNT_ID, role="app", role_created_s=1.0, name="web",
    )  # fmt: skip
    by_session = f"arn:aws:sts::{ACCOUNT_ID}:assumed-role/app/web"
    app = Principal(kind=PrincipalKind.ROLE, name="app/web", arn=by_session, session=session)
    get = asked("s3:GetObject", "arn:aws:s3:::b/k")
    for principal, named, decision in (
        (who(directory, "ann"), f"{HOME}:user/ann", ALLOW),
        (who(directory, "ann"), f"{HOME}:root", NOTHING),
        (app, by_session, ALLOW),
        (app, f"{HOME}:role/app", NOTHING),
        (app, f"{HOME}:root", NOTHING),
    ):
        opened = on_bucket(directory, {"Principal": {"AWS": named}, "Action": "s3:GetObject"})
        assert authorize(directory, principal, get, resource_policy=opened) is decision, named


# ---- "Cross-account policy evaluation logic" --------------------------------------------------------
def test_between_accounts_both_sides_have_to_allow() -> None:
    key = AccessKey(id="HFred", secret="s" * 40, created_s=1.0)
    directory = accounts.add_account(Directory(), "red", key, now_s=1.0)
    red = accounts.get_account(directory, "red").id
    reads = document({"Action": "s3:GetObject", "Resource": "arn:aws:s3:::prod/*"})
    directory = accounts.modify_account(
        directory, red, lambda inside: user(user(inside, "dev", reads), "guest")
    )
    opened = on_bucket(
        directory, {"Principal": {"AWS": f"arn:aws:iam::{red}:root"}, "Action": "s3:*"}
    )
    get = asked("s3:GetObject", "arn:aws:s3:::prod/k")
    for name, policy, decision in (
        ("dev", opened, ALLOW), ("guest", opened, NOTHING), ("dev", None, NOTHING)
    ):  # fmt: skip
        found = authorize(
            directory, who(directory, name), get, resource_policy=policy, owner="root"
        )
        assert found is decision, name


# ---- "Permissions boundaries for IAM entities" ------------------------------------------------------
def test_a_boundary_limits_and_gives_nothing() -> None:
    directory = user(
        Directory(),
        "shirley",
        document({"Action": "iam:CreateUser"}),
        boundary=document({"Action": "s3:*"}),
    )
    shirley = who(directory, "shirley")
    assert authorize(directory, shirley, asked("iam:CreateUser", "*")) is NOTHING
    assert authorize(directory, shirley, asked("s3:GetObject", "arn:aws:s3:::b/k")) is NOTHING


def test_an_administrator_of_users_within_a_boundary() -> None:
    """Follows the delegation example: the administrator must give new users a fixed boundary and cannot change it."""
    wanted = f"{HOME}:policy/company"
    condition = {"Condition": {"StringEquals": {"iam:PermissionsBoundary": wanted}}}
    limit = document(
        {"Action": ["iam:CreateUser", "iam:AttachUserPolicy"], **condition},
        {"Action": ["iam:CreatePolicy*", "iam:DeleteUser*"]},
        {"Effect": "Deny", "Action": "iam:CreatePolicyVersion", "Resource": wanted},
        {"Effect": "Deny", "Action": "iam:DeleteUserPermissionsBoundary"},
    )
    directory = user(Directory(), "zhang", document({"Action": "iam:*"}), boundary=limit)
    zhang, new = who(directory, "zhang"), f"{HOME}:user/new"
    bound = {"iam:PermissionsBoundary": wanted}
    for action, resource, context, decision in (
        ("iam:CreateUser", new, bound, ALLOW),
        ("iam:CreateUser", new, {}, NOTHING),
        (
            "iam:AttachUserPolicy",
            f"{HOME}:user/zhang",
            {"iam:PermissionsBoundary": "other"},
            NOTHING,
        ),
        ("iam:CreatePolicyVersion", f"{HOME}:policy/other", {}, ALLOW),
        ("iam:CreatePolicyVersion", wanted, {}, DENY),
        ("iam:DeleteUserPermissionsBoundary", f"{HOME}:user/zhang", bound, DENY),
    ):
        assert authorize(directory, zhang, asked(action, resource, context)) is decision, action


# ---- "AWS JSON policy elements: NotPrincipal" -------------------------------------------------------
def test_not_principal_exempts_one_user_or_session() -> None:
    directory = user(user(Directory(), "bob"), "eve")
    role = Role(name="audit", trust=document({"Principal": "*"}), created_s=1.0)
    directory = ops.build_next_version(directory, roles=(role,))
    get = asked("s3:GetObject", "arn:aws:s3:::b/k")

    def session(name: str) -> Principal:
        given = Session(
            access_key_id=f"HT{name}", secret="s" * 40, issued_s=1.0, expires_s=9e9,
            account=ACCOUNT_ID, role="audit", role_created_s=1.0, name=name,
        )  # fmt: skip
        arn = f"arn:aws:sts::{ACCOUNT_ID}:assumed-role/audit/{name}"
        return Principal(kind=PrincipalKind.ROLE, name=f"audit/{name}", arn=arn, session=given)

    for named, left_out, denied in (
        ([f"{HOME}:user/bob"], who(directory, "bob"), who(directory, "eve")),
        ([session("app").arn, f"{HOME}:role/audit"], session("app"), session("other")),
    ):
        elements = {"NotPrincipal": {"AWS": [*named, f"{HOME}:root"]}, "Effect": "Deny"}
        policy = on_bucket(directory, elements)
        assert authorize(directory, left_out, get, resource_policy=policy) is NOTHING
        assert authorize(directory, denied, get, resource_policy=policy) is DENY


# ---- "Creating a condition that tests multiple key values" ------------------------------------------
@pytest.mark.parametrize(
    ("operator", "tags", "holds"),
    [
        ("ForAllValues:StringEquals", ("time", "text"), True),
        ("ForAllValues:StringEquals", ("time", "owner"), False),
        ("ForAllValues:StringEquals", (), True),
        ("ForAnyValue:StringEquals", ("time", "owner"), True),
        ("ForAnyValue:StringEquals", ("owner",), False),
        ("ForAnyValue:StringEquals", (), False),
    ],
)
def test_sets_of_values(operator: str, tags: tuple[str, ...], holds: bool) -> None:
    condition = {operator: {"s3:RequestObjectTagKeys": ["time", "text", "kind"]}}
    directory = user(Directory(), "ann", document({"Action": "s3:*", "Condition": condition}))
    put = asked("s3:PutObjectTagging", "arn:aws:s3:::b/k", {"s3:RequestObjectTagKeys": tags})
    assert authorize(directory, who(directory, "ann"), put) is (ALLOW if holds else NOTHING)


# ---- "AWS global condition context keys" ------------------------------------------------------------
@pytest.mark.parametrize(
    ("operator", "by_key", "by_session", "with_code"),
    [("Bool", NOTHING, DENY, NOTHING), ("BoolIfExists", DENY, DENY, NOTHING)],
)
def test_deny_without_mfa(
    operator: str, by_key: Decision, by_session: Decision, with_code: Decision
) -> None:
    """Requests with a long-term key have no MFA context key. Only IfExists treats that as no MFA."""
    condition = {operator: {"aws:MultiFactorAuthPresent": "false"}}
    directory = user(Directory(), "ann", document({"Effect": "Deny", "Condition": condition}))
    ann = who(directory, "ann")
    session = Session(
        access_key_id="HT1", secret="s" * 40, issued_s=1.0, expires_s=9e9, parent="HFann"
    )
    get = asked("s3:GetObject", "arn:aws:s3:::b/k")

    def person(mfa_s: float) -> Principal:
        return Principal(
            kind=ann.kind, name=ann.name, arn=ann.arn, owner=ann.owner, session=session, mfa_s=mfa_s
        )

    assert authorize(directory, ann, get) is by_key
    assert authorize(directory, person(0.0), get) is by_session
    directory.principal_policies_cache.clear()
    assert authorize(directory, person(9.0), get) is with_code


# ---- "IAM policy elements: Variables and tags" ------------------------------------------------------
def test_one_policy_for_all_home_directories() -> None:
    homes = document(
        {
            "Action": "s3:ListBucket",
            "Resource": "arn:aws:s3:::homes",
            "Condition": {"StringLike": {"s3:prefix": "${aws:username}/*"}},
        },
        {"Action": "s3:GetObject", "Resource": "arn:aws:s3:::homes/${aws:username}/*"},
        {"Action": "iam:*AccessKey*", "Resource": f"{HOME}:user/${{aws:username}}"},
    )
    directory = user(user(Directory(), "david", homes), "adele", homes)
    for name, decision in (("david", ALLOW), ("adele", NOTHING)):
        person = who(directory, name)
        for request in (
            asked("s3:ListBucket", "arn:aws:s3:::homes", {"s3:prefix": "david/"}),
            asked("s3:GetObject", "arn:aws:s3:::homes/david/a"),
            asked("iam:CreateAccessKey", f"{HOME}:user/david"),
        ):
            assert authorize(directory, person, request) is decision, (name, request.action)


def test_ids_of_principals_in_conditions() -> None:
    """Follows the table of principal key values: `aws:userid` is the user's unique id."""
    directory = user(Directory(), "ann", document({"Action": "s3:*"}))
    ann = who(directory, "ann")
    get = asked("s3:GetObject", "arn:aws:s3:::b/k")
    identifier = next(name for name in directory.arns_by_principal_id if name.startswith("AIDA"))
    for value, decision in ((identifier, DENY), ("ann", ALLOW)):
        policy = on_bucket(
            directory,
            {
                "Effect": "Deny",
                "Principal": "*",
                "Condition": {"StringEquals": {"aws:userid": value}},
            },
        )
        assert authorize(directory, ann, get, resource_policy=policy) is decision


# ---- "Amazon S3 condition keys" ---------------------------------------------------------------------
_COPY, _SSE, _VERSION = "s3:x-amz-copy-source", "s3:x-amz-server-side-encryption", "s3:VersionId"


@pytest.mark.parametrize(
    ("action", "conditions", "allowed", "refused"),
    [
        (
            "s3:GetObject",
            {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}, "NotIpAddress": {"aws:SourceIp": "192.0.2.9"}},
            [{"aws:SourceIp": "192.0.2.8"}],
            [{"aws:SourceIp": "192.0.2.9"}, {"aws:SourceIp": "198.51.100.1"}],
        ),
        (
            "s3:PutObject",
            {"StringEquals": {"s3:x-amz-acl": "public-read"}},
            [{"s3:x-amz-acl": "public-read"}],
            [{}, {"s3:x-amz-acl": "private"}],
        ),
        (
            "s3:PutObject",
            {"StringLike": {_COPY: "source/public/*"}},
            [{_COPY: "source/public/a"}],
            [{}, {_COPY: "source/private/a"}],
        ),
        ("s3:PutObject", {"StringEquals": {_SSE: "AES256"}}, [{_SSE: "AES256"}], [{}, {_SSE: "aws:kms"}]),
        ("s3:GetObjectVersion", {"StringEquals": {_VERSION: "v1"}}, [{_VERSION: "v1"}], [{_VERSION: "v2"}]),
        (
            "s3:CreateBucket",
            {"StringLike": {"s3:LocationConstraint": "eu-*"}},
            [{"s3:LocationConstraint": "eu-west-1"}],
            [{}, {"s3:LocationConstraint": "us-west-1"}],
        ),
        (
            "s3:ListBucket",
            {"StringEquals": {"s3:prefix": "projects"}, "NumericLessThanEquals": {"s3:max-keys": "10"}},
            [{"s3:prefix": "projects", "s3:max-keys": "10"}],
            [{"s3:prefix": "projects", "s3:max-keys": "11"}, {"s3:prefix": "projects"}, {"s3:max-keys": "1"}],
        ),
    ],
)  # fmt: skip
def test_conditions_of_requests_to_s3(
    action: str,
    conditions: dict[str, Any],
    allowed: list[dict[str, str]],
    refused: list[dict[str, str]],
) -> None:
    directory = user(Directory(), "dave", document({"Action": action, "Condition": conditions}))
    dave = who(directory, "dave")
    for contexts, decision in ((allowed, ALLOW), (refused, NOTHING)):
        for context in contexts:
            found = authorize(directory, dave, asked(action, "arn:aws:s3:::b/k", context))
            assert found is decision, context
