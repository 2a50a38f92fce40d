"""All ways to one effect get the same decision, for every condition key (decision 0073)."""

import json
from unittest import mock

import pytest
from botocore.auth import HmacV1QueryAuth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest

from iam.condition_keys import CONDITION_KEYS, KeySource
from node.api.s3.authorization import effect_keys
from node.api.s3.handlers.steps.copy_sources import CopySource
from node.api.s3.operations.table import OPERATIONS
from node.base.errors import NoSuchBucket
from tests.authorization.effect_ways import (
    BUCKET,
    policy,
    statement,
    user_with_console,
)
from tests.authorization.effects import ACTIONS, VALUES, Case, Effect, generate_cases
from tests.authorization.server import ROOT, run_server

DRAFT, APPROVED = {"state": "draft"}, {"state": "approved"}
# These describe how a request is sent, or a bucket.
NOT_OF_OBJECTS = """
s3:authtype s3:signatureage s3:signatureversion s3:tlsversion s3:x-amz-content-sha256 s3:resourceaccount
s3:locationconstraint
"""


@pytest.fixture(scope="module")
def user():
    with run_server() as server, user_with_console(server) as found:
        yield found


def wrong_ways(user, case):
    responses = user.try_all_ways(case)
    broken = {
        way: each.field("Message")
        for way, each in responses.items()
        if each.status not in (200, 201, 204, 403)
    }
    assert not broken, (case, broken)
    return sorted(way for way, each in responses.items() if (each.status < 300) != case.is_allowed)


@pytest.mark.ci_cases("0-write", "0-read", "0-delete")
@pytest.mark.parametrize("kind", ACTIONS)
@pytest.mark.parametrize("seed", range(4))
def test_all_ways_get_the_decision_of_the_effect(user, seed, kind):
    cases = list(generate_cases(kind, seed))
    assert {case.is_allowed for case in cases} == {True, False}
    assert [(case, ways) for case in cases if (ways := wrong_ways(user, case))] == []


def test_every_key_is_generated():
    of_s3 = {key for key, source in CONDITION_KEYS.items() if source is KeySource.S3}
    generated = {key.lower().removesuffix("state") for key in VALUES}
    assert of_s3 - generated == set(NOT_OF_OBJECTS.split())
    assert effect_keys.APPLIED_HEADERS.keys() <= {each.name for each in OPERATIONS}


REPORTED = {
    "a denied version is read": Case(Effect("read", {}, {}, by_version=True), "s3:VersionId", True),
    "a denied version is deleted": Case(
        Effect("delete", {}, {}, by_version=True), "s3:VersionId", True
    ),
    "its retention is bypassed": Case(
        Effect("bypass", {}, {}, by_version=True), "s3:VersionId", True
    ),
    "other tags are written": Case(
        Effect("write", {}, APPROVED), "s3:RequestObjectTag/state", False
    ),
    "the tags are removed": Case(Effect("tag", DRAFT, {}), "s3:RequestObjectTag/state", False),
    "a retention is removed": Case(Effect("retain", {}, {}), "s3:object-lock-mode", False),
}


@pytest.mark.parametrize("name", REPORTED)
def test_no_way_avoids_the_condition(user, name):
    assert not REPORTED[name].is_allowed
    assert wrong_ways(user, REPORTED[name]) == []


def test_own_policy_cannot_test_the_tags_of_an_unreadable_source(user):
    """The planted error shows whether the write was authorized, as a Requester Pays header would."""
    source = user.new_key()
    user.store(source, APPROVED)
    answers = set()
    for guess in ("approved", "draft"):
        condition = {"StringEquals": {"s3:RequestObjectTag/state": guess}}
        user.set_policy(statement("Allow", "s3:PutObject", "*", condition))
        with mock.patch.object(CopySource, "authorize", side_effect=NoSuchBucket()):
            headers = {"x-amz-copy-source": f"{BUCKET}/{source}"}
            answers.add(user.signed("PUT", user.new_key(), {}, headers).field("Code"))
    assert answers == {"AccessDenied"}


def test_keys_from_ignored_headers_are_found(user, monkeypatch):
    """Plants the fault of taking keys from all headers."""
    applied = effect_keys.APPLIED_HEADERS
    monkeypatch.setitem(applied, "GetObject", applied["PutObject"])
    assert wrong_ways(user, Case(Effect("read", {}, {}), "s3:x-amz-storage-class", False)) == [
        "get"
    ]


@pytest.mark.parametrize(
    "case",
    [
        REPORTED["a denied version is read"],
        REPORTED["a denied version is deleted"],
        Case(Effect("read", DRAFT, {}), "s3:ExistingObjectTag/state", True),
        Case(Effect("write", {}, DRAFT), "s3:RequestObjectTag/state", True),
        Case(Effect("write", {}, {}, "class"), "s3:x-amz-storage-class", True),
    ],
    ids=lambda case: f"{case.effect.kind}-{case.key}",
)
def test_no_way_avoids_a_deny_in_minios_dialect(user, case, monkeypatch):
    def set_policy(*statements):
        document = json.loads(policy(*statements)) | {"Dialect": "MinIO"}
        for each in document["Statement"]:
            each["Resource"] = each["Resource"].replace(
                "*", "arn:aws:s3:::*", each["Resource"] == "*"
            )
        named = {"UserName": "app", "PolicyName": "p", "PolicyDocument": json.dumps(document)}
        user.server.query(ROOT, "iam", "PutUserPolicy", **named).checked()

    monkeypatch.setattr(user, "set_policy", set_policy)
    assert wrong_ways(user, case) == []


@pytest.mark.parametrize(
    "signer",
    [lambda keys: S3SigV4QueryAuth(keys, "s3", "us-east-1"), HmacV1QueryAuth],
    ids=["v4", "v2"],
)
@pytest.mark.parametrize("header", ["x-holdfast-replica", "x-holdfast-original-encryption"])
def test_holder_of_a_link_cannot_add_a_header_of_ours(user, signer, header):
    user.set_policy(statement("Allow", "s3:*"))
    key = user.new_key()
    value = f"{user.store(user.new_key(), {})} {10**18}"
    request = AWSRequest("PUT", f"{user.url}/{BUCKET}/{key}")
    signer(user.keys).add_auth(request)
    target = request.url.removeprefix(user.url)
    refused = user.server.s3(None, "PUT", target, b"x", {header: value})
    assert (refused.status, header in refused.field("Message")) == (403, True)
    assert user.server.s3(ROOT, "HEAD", f"/{BUCKET}/{key}").status == 404
    user.server.s3(None, "PUT", target, b"x").checked()
    user.signed("PUT", user.new_key(), {}, {header: value}, b"x").checked()
