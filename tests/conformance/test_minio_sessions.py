"""AssumeRole without a role, in MinIO mode: the session never has more permissions than its caller has now."""

from __future__ import annotations

import json

import pytest

from tests.conformance.one_node import expect_error, run_one_node
from tests.fakes.s3_server import ROOT, ROOT_SECRET
from tests.interop.minio_requests import assume_role, session_keys
from tests.interop.request_recorder import Recorder

OK, DENIED, ENDED = "200", "403 AccessDenied", "400 InvalidToken"


def policy(*actions, resource="*", effect="Allow", **more):
    statement = {"Effect": effect, "Action": actions, "Resource": resource, **more}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


READ = policy("s3:GetObject", resource="arn:aws:s3:::*")


@pytest.fixture(scope="module")
def node():
    with run_one_node(minio_compatible=True) as one:
        yield one


@pytest.fixture(scope="module")
def iam(node):
    return node.server.client("iam")


@pytest.fixture
def raw(node):
    return Recorder(node.url, (ROOT, ROOT_SECRET))


@pytest.fixture
def bucket(node, raw):
    name = node.new_name()
    raw.send("", f"PUT /{name}")
    raw.send("", f"PUT /{name}/key")
    return name


@pytest.fixture
def user(node, iam):
    """The name and keys of a new user who may read and write objects."""
    name = node.new_name()
    iam.create_user(UserName=name)
    iam.put_user_policy(
        UserName=name, PolicyName="p", PolicyDocument=policy("s3:GetObject", "s3:PutObject")
    )
    key = iam.create_access_key(UserName=name)["AccessKey"]
    return name, (key["AccessKeyId"], key["SecretAccessKey"])


def issue(raw, keys=(), **parameters):
    return session_keys(assume_role(raw, "", keys, **parameters))


def rights(raw, bucket, session):
    """Returns the outcomes of reading an object, writing it and listing its bucket."""
    lines = (f"GET /{bucket}/key", f"PUT /{bucket}/key", f"GET /{bucket}")
    return [raw.attempt(line, keys=session).outcome for line in lines]


@pytest.mark.parametrize(
    "role", [{}, {"RoleArn": "arn:xxx:xxx:xxx:xxxx", "RoleSessionName": "any"}]
)
def test_a_session_follows_the_rights_of_its_user(raw, iam, bucket, user, role):
    name, keys = user
    session, wide = issue(raw, keys, **role), issue(raw, keys, Policy=policy("s3:*"), **role)
    assert rights(raw, bucket, session) == rights(raw, bucket, wide) == [OK, OK, DENIED]
    assert rights(raw, bucket, issue(raw, keys, Policy=READ, **role)) == [OK, DENIED, DENIED]
    iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=READ)
    assert rights(raw, bucket, session) == [OK, DENIED, DENIED]
    iam.update_access_key(UserName=name, AccessKeyId=keys[0], Status="Inactive")
    assert rights(raw, bucket, session) == rights(raw, bucket, wide) == [ENDED] * 3


def test_a_session_ends_with_its_user(raw, iam, bucket, user):
    name, keys = user
    session = issue(raw, keys)
    iam.delete_access_key(UserName=name, AccessKeyId=keys[0])
    iam.delete_user_policy(UserName=name, PolicyName="p")
    iam.delete_user(UserName=name)
    assert rights(raw, bucket, session) == [ENDED] * 3


def test_a_session_policy_limits_root(node, raw, iam, bucket):
    assert rights(raw, bucket, issue(raw)) == [OK] * 3
    session = issue(raw, Policy=READ)
    assert rights(raw, bucket, session) == [OK, DENIED, DENIED]
    assert raw.attempt("PUT /another", keys=session).outcome == DENIED
    assert expect_error(node.server.client("iam", *session).create_user, UserName="x")[0] == 403
    assert expect_error(node.server.client("sts", *session).get_session_token)[0] == 403
    assert assume_role(raw, "renewal", session).outcome == DENIED
    trust = {"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": "*"}}
    role = iam.create_role(
        RoleName="wide", AssumeRolePolicyDocument=json.dumps({"Statement": trust})
    )
    named = {"RoleArn": role["Role"]["Arn"], "RoleSessionName": "any"}
    assert assume_role(raw, "a real role", session, **named).outcome == DENIED
    # A role that exists is assumed as on AWS, and this one has no permissions.
    assert rights(raw, bucket, issue(raw, **named)) == [DENIED] * 3


def test_a_session_policy_limits_the_owner_of_an_account(node, raw):
    bucket, session = node.bucket(["key"]), issue(raw, node.keys["owner"], Policy=READ)
    assert rights(raw, bucket, session) == [OK, DENIED, DENIED]
    assert raw.attempt(f"DELETE /{bucket}?policy", keys=session).outcome == DENIED


def test_a_bucket_policy_does_not_widen_a_session_policy(raw, bucket, user):
    name, keys = user
    principal = {"AWS": f"arn:aws:iam::000000000000:user/{name}"}
    granted = policy("s3:PutObject", resource=f"arn:aws:s3:::{bucket}/*", Principal=principal)
    raw.send("", f"PUT /{bucket}?policy", body=granted)
    assert rights(raw, bucket, issue(raw, keys, Policy=READ)) == [OK, DENIED, DENIED]


def test_a_session_policy_has_the_meaning_of_minio(raw, bucket):
    session = issue(raw, Policy=READ)
    assert raw.attempt(f"GET /{bucket}/key?versionId=null", keys=session).outcome == OK


def test_a_policy_can_forbid_sessions(raw, iam, user):
    name, keys = user
    iam.put_user_policy(
        UserName=name, PolicyName="no", PolicyDocument=policy("sts:AssumeRole", effect="Deny")
    )
    assert assume_role(raw, "denied", keys).outcome == DENIED


def test_limits_that_would_not_apply_are_refused(raw):
    managed = {"PolicyArns.member.1.arn": "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"}
    assert assume_role(raw, "managed", **managed).outcome == "400 ValidationError"
    assert assume_role(raw, "empty", Policy="{}").outcome == "400 MalformedPolicyDocument"
