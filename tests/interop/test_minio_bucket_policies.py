"""With MinIO compatibility, bucket policies that only MinIO's grammar accepts grant what they grant at MinIO."""

from __future__ import annotations

import json

import pytest
from botocore.exceptions import ClientError

from tests.servers import holdfast, minio
from tests.servers.process import request

ANN = ("ann", "ann-secret-key")
READ = {
    "Effect": "Allow",
    "Principal": "*",
    "Action": "s3:GetObject",
    "Resource": "arn:aws:s3:::app/*",
}
DENY = READ | {"Effect": "Deny"}
POLICIES = {
    "no statements": {"Statement": []},
    "null": {"Statement": None},
    "ID": {"ID": "one", "Statement": [READ]},
    "lower case": {"statement": [{name.lower(): value for name, value in READ.items()}]},
    "repeated Sid": {"Statement": [READ | {"Sid": "a"}, DENY | {"Sid": "a"}]},
    "user name": {"Statement": [READ | {"Principal": {"AWS": ["ann"]}}]},
    "ARN without an account": {
        "Statement": [READ | {"Principal": {"AWS": "arn:aws:iam:::user/ann"}}]
    },
    "denied user name": {"Statement": [READ, DENY | {"Principal": {"AWS": ["ann"]}}]},
    "user name and everyone": {"Statement": [READ | {"Principal": {"AWS": ["ann", "*"]}}]},
}


@pytest.fixture(scope="module")
def both(servers):
    started = (
        minio.Minio(servers),
        holdfast.Holdfast(servers, drives=1, HOLDFAST_COMPATIBILITY="minio"),
    )
    for server in started:
        server.s3.create_bucket(Bucket="app")
        server.s3.put_object(Bucket="app", Key="a", Body=b"a")
        minio.mc(servers, "admin", "user", "add", "s", *ANN, s=server.target)
    return started


def put_policy(server, policy) -> str:
    text = json.dumps({"Version": "2012-10-17", **policy})
    server.s3.put_bucket_policy(Bucket="app", Policy=text)
    return text


def ann_may_read(server) -> bool:
    try:
        return bool(server.client(keys=ANN).head_object(Bucket="app", Key="a"))
    except ClientError as error:
        assert error.response["Error"]["Code"] == "403"
        return False


@pytest.mark.parametrize("name", POLICIES)
def test_policy_is_accepted_and_reads_back_unchanged(both, name):
    old, new = both
    text, _ = (put_policy(server, POLICIES[name]) for server in both)
    there, here = (request("GET", f"{server.url}/app/a").status for server in both)
    assert here == there
    assert new.s3.get_bucket_policy(Bucket="app")["Policy"] == text
    if here == 403:  # otherwise it is public, which here includes users
        assert not ann_may_read(old) and not ann_may_read(new)


def test_the_grammar_does_not_decide_whom_a_policy_binds(both):
    new = both[1]
    of_ann = READ | {
        "Sid": "a",
        "Principal": {"AWS": new.iam.get_user(UserName="ann")["User"]["Arn"]},
    }
    put_policy(new, {"ID": "one", "Statement": [of_ann, of_ann]})
    assert ann_may_read(new)
    put_policy(new, {"Statement": [of_ann, DENY | {"Sid": "a"}]})
    assert not ann_may_read(new)
    text = put_policy(new, {"Statement": [READ]})
    assert new.s3.get_bucket_policy(Bucket="app")["Policy"] == text


@pytest.mark.parametrize(
    "policy",
    [
        {
            "ID": "one",
            "Statement": [READ | {"Conditions": {"Bool": {"aws:SecureTransport": True}}}],
        },
        {"ID": "one", "Statement": [DENY], "statement": [READ]},
        {"Statement": [READ, DENY | {"Principal": {"AWS": "**"}}]},
        {"Statement": [DENY | {"Principal": {"AWS": "arn:aws:iam::111122223333:user/gone"}}]},
    ],
)
def test_what_could_grant_too_much_is_still_refused(both, policy):
    with pytest.raises(ClientError, match="MalformedPolicy"):
        put_policy(both[1], policy)
