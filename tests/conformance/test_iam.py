"""The IAM API: users, roles, access keys, and the effect of their policies."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tests.conformance.identity_policies import DENIED, TRUST, policy
from tests.conformance.one_node import expect_error
from tests.conformance.uploads import Json, Upload
from tests.fakes.s3_server import S3TestServer

MISSING, EXISTS = (404, "NoSuchEntity"), (409, "EntityAlreadyExists")
KINDS = pytest.mark.parametrize("kind", ["user", "role"])


@pytest.fixture
def iam(world: S3TestServer, keys: tuple[str, str]) -> Any:
    return world.client("iam", *keys)


def made(iam: Any, kind: str, name: str, **params: Any) -> Json:
    params |= {"AssumeRolePolicyDocument": TRUST} if kind == "role" else {}
    response: Json = getattr(iam, f"create_{kind}")(**named(kind, name), **params)[kind.title()]
    return response


def named(kind: str, name: str) -> dict[str, str]:
    return {f"{kind.title()}Name": name}


# ---- users and roles ---------------------------------------------------------------------------------
@KINDS
def test_names_are_case_insensitive(iam: Any, kind: str) -> None:
    find, end = (getattr(iam, f"{op}_{kind}") for op in ("get", "delete"))
    lower, upper = named(kind, "u1"), named(kind, "U1")
    assert expect_error(end, **upper) == expect_error(find, **upper) == MISSING
    first = made(iam, kind, "U1", Path="/a/")
    title = kind.title()
    assert (first["Path"], first[f"{title}Name"]) == ("/a/", "U1")
    assert first["Arn"].startswith("arn:aws:iam:") and first["Arn"].endswith(f":{kind}/a/U1")
    assert datetime.now(UTC) - first["CreateDate"] < timedelta(minutes=5)
    for name in ("U1", "u1"):
        assert expect_error(made, iam=iam, kind=kind, name=name, Path="/b/") == EXISTS
    assert find(**lower)[title][f"{title}Id"] == first[f"{title}Id"]
    end(**lower)
    assert expect_error(find, **upper) == MISSING
    assert made(iam, kind, "U1")[f"{title}Id"] != first[f"{title}Id"]


@KINDS
def test_listings_are_sorted_by_name(iam: Any, kind: str) -> None:
    """The order ignores paths, creation times and case."""
    for name, path in (("Ad", "/p/a/x/"), ("ac", "/p/a/"), ("Ab", "/p/"), ("aa", "/p/")):
        made(iam, kind, name, Path=path)
    pages = iam.get_paginator(f"list_{kind}s")
    for path, names in (
        ("/p/", ["aa", "Ab", "ac", "Ad"]),
        ("/p/a", ["ac", "Ad"]),
        ("/p/a/x", ["Ad"]),
        ("/p/a/x/d", []),
    ):
        for size in (1, 100):
            found = pages.paginate(PathPrefix=path, PaginationConfig={"PageSize": size})
            shown = [
                one[f"{kind.title()}Name"] for page in found for one in page[f"{kind.title()}s"]
            ]
            assert shown == names


def test_rename_user(iam: Any) -> None:
    assert expect_error(iam.update_user, UserName="a", NewUserName="z") == MISSING
    first = made(iam, "user", "a", Path="/p/")
    made(iam, "user", "b", Path="/p/m/")
    iam.update_user(UserName="a", NewUserName="z")
    assert expect_error(iam.get_user, UserName="a") == MISSING
    found = iam.get_user(UserName="z")["User"]
    assert (found["UserName"], found["UserId"]) == ("z", first["UserId"])
    assert found["Arn"].endswith(":user/p/z")
    assert [one["UserName"] for one in iam.list_users(PathPrefix="/p/")["Users"]] == ["b", "z"]


def test_change_user_path(iam: Any) -> None:
    assert expect_error(iam.update_user, UserName="a", NewPath="/z/") == MISSING
    first = made(iam, "user", "a", Path="/p/")
    iam.update_user(UserName="a", NewPath="/p/m/")
    found = iam.get_user(UserName="a")["User"]
    assert (found["UserId"], found["Path"]) == (first["UserId"], "/p/m/")
    assert found["Arn"].endswith(":user/p/m/a")


def test_update_role(iam: Any) -> None:
    assert expect_error(iam.update_role, RoleName="r") == MISSING
    first = made(iam, "role", "r", Description="one", MaxSessionDuration=43200)
    assert first["AssumeRolePolicyDocument"] == json.loads(TRUST)
    found = iam.get_role(RoleName="r")["Role"]
    assert (found["Description"], found["MaxSessionDuration"]) == ("one", 43200)
    iam.update_role(RoleName="r", Description="two", MaxSessionDuration=7200)
    found = iam.get_role(RoleName="r")["Role"]
    assert (found["Description"], found["MaxSessionDuration"]) == ("two", 7200)
    assert (found["Arn"], found["RoleId"]) == (first["Arn"], first["RoleId"])


# ---- keys --------------------------------------------------------------------------------------------
@pytest.mark.parametrize("whose", [{"UserName": "u"}, {}], ids=["a user's", "one's own"])
def test_access_keys(iam: Any, whose: dict[str, str]) -> None:
    if whose:
        assert expect_error(iam.create_access_key, **whose) == MISSING
        assert expect_error(iam.list_access_keys, **whose) == MISSING
        made(iam, "user", "u")
    before = [one["AccessKeyId"] for one in iam.list_access_keys(**whose)["AccessKeyMetadata"]]
    unknown = {**whose, "AccessKeyId": "abcdefghijklmnopqrstu"}
    assert expect_error(iam.update_access_key, **unknown, Status="Active") == MISSING
    assert expect_error(iam.delete_access_key, **unknown) == MISSING
    key = iam.create_access_key(**whose)["AccessKey"]
    assert key["SecretAccessKey"] and key["Status"] == "Active"
    name = {**whose, "AccessKeyId": key["AccessKeyId"]}
    for status in ("Active", "Inactive"):
        iam.update_access_key(**name, Status=status)
        pages = iam.get_paginator("list_access_keys").paginate(
            **whose, PaginationConfig={"PageSize": 1}
        )
        listed = {one["AccessKeyId"]: one for page in pages for one in page["AccessKeyMetadata"]}
        assert set(listed) == {*before, key["AccessKeyId"]}
        found = listed[key["AccessKeyId"]]
        assert (found["Status"], found["CreateDate"]) == (status, key["CreateDate"])
    iam.delete_access_key(**name)
    assert expect_error(iam.delete_access_key, **name) == MISSING
    after = [one["AccessKeyId"] for one in iam.list_access_keys(**whose)["AccessKeyMetadata"]]
    assert after == before


# ---- policies of users -------------------------------------------------------------------------------
def test_inline_policies(iam: Any) -> None:
    at = {"UserName": "u", "PolicyName": "p"}
    texts = [policy(effect, ["s3:ListBucket"]) for effect in ("Deny", "Allow")]
    for _ in range(2):
        assert (
            expect_error(iam.get_user_policy, **at)
            == expect_error(iam.delete_user_policy, **at)
            == MISSING
        )
        if not iam.list_users()["Users"]:
            assert expect_error(iam.put_user_policy, **at, PolicyDocument=texts[0]) == MISSING
            assert expect_error(iam.list_user_policies, UserName="u") == MISSING
            made(iam, "user", "u")
    for text in texts:
        iam.put_user_policy(**at, PolicyDocument=text)
        assert iam.get_user_policy(**at)["PolicyDocument"] == json.loads(text)
        assert iam.list_user_policies(UserName="u")["PolicyNames"] == ["p"]
    iam.put_user_policy(UserName="u", PolicyName="q", PolicyDocument=texts[0])
    iam.delete_user_policy(**at)
    assert (
        expect_error(iam.get_user_policy, **at)
        == expect_error(iam.delete_user_policy, **at)
        == MISSING
    )
    assert iam.list_user_policies(UserName="u")["PolicyNames"] == ["q"]


@pytest.mark.parametrize(
    "text",
    [
        policy("Allow", ["*"]).replace("2012-10-17", "2010-10-17"),
        json.dumps({"Version": "2012-10-17"}),
        policy("Allow", ["*"], Principal="arn:aws:iam:::username"),
        json.dumps(
            {
                "Version": "2012-10-17",
                "Statement": [
                    {"Sid": "1", "Effect": "Allow", "Action": "*", "Resource": "*"},
                    {"Sid": "1", "Effect": "Allow", "Action": "*", "Resource": "*"},
                ],
            }
        ),
    ],
    ids=["version", "no statement", "principal", "same sids"],
)
def test_malformed_policies_are_rejected(iam: Any, text: str) -> None:
    made(iam, "user", "u")
    at = {"UserName": "u", "PolicyName": "p"}
    assert expect_error(iam.put_user_policy, **at, PolicyDocument=text)[0] == 400


def test_oversized_policies_are_rejected(iam: Any) -> None:
    made(iam, "user", "u")
    short = policy("Allow", ["*"])
    statements = json.loads(short)["Statement"] * 1000
    long = json.dumps({"Version": "2012-10-17", "Statement": statements})
    for name, text in (("p" * 150, short), ("p", long)):
        params = {"UserName": "u", "PolicyName": name, "PolicyDocument": text}
        assert expect_error(iam.put_user_policy, **params)[0] in (400, 409)


def test_managed_policies(iam: Any) -> None:
    full, readers = (
        {"UserName": "u", "PolicyArn": f"arn:aws:iam::aws:policy/AmazonS3{name}Access"}
        for name in ("Full", "ReadOnly")
    )
    assert (
        expect_error(iam.attach_user_policy, **full)
        == expect_error(iam.detach_user_policy, **full)
        == MISSING
    )
    assert expect_error(iam.list_attached_user_policies, UserName="u") == MISSING
    made(iam, "user", "u")
    assert expect_error(iam.detach_user_policy, **full) == MISSING
    for one in (full, full, readers):
        iam.attach_user_policy(**one)
    attached = iam.list_attached_user_policies(UserName="u")["AttachedPolicies"]
    assert {one["PolicyArn"] for one in attached} == {full["PolicyArn"], readers["PolicyArn"]}
    assert {one["PolicyName"] for one in attached} == {
        "AmazonS3FullAccess",
        "AmazonS3ReadOnlyAccess",
    }
    iam.detach_user_policy(**readers)
    assert expect_error(iam.detach_user_policy, **readers) == MISSING
    assert expect_error(iam.delete_user, UserName="u") == (409, "DeleteConflict")


# ---- effect of policies ----
class UserSetup:
    """A bucket and a user without permissions, in the same account."""

    def __init__(self, world: S3TestServer, keys: tuple[str, str], iam: Any) -> None:
        self.iam, self.owner = iam, world.client("s3", *keys)
        self.arn = made(iam, "user", "u")["Arn"]
        key = iam.create_access_key(UserName="u")["AccessKey"]
        secrets = key["AccessKeyId"], key["SecretAccessKey"]
        self.user, self.user_iam = world.client("s3", *secrets), world.client("iam", *secrets)
        self.bucket = f"account-{key['AccessKeyId'].lower()}"
        self.owner.create_bucket(Bucket=self.bucket)
        self.owner.put_object(Bucket=self.bucket, Key="k", Body=b"content")

    def set_policy(self, effect: str, *actions: str, name: str = "p") -> None:
        text = policy(effect, actions)
        self.iam.put_user_policy(UserName="u", PolicyName=name, PolicyDocument=text)


@pytest.fixture
def account(world: S3TestServer, keys: tuple[str, str], iam: Any) -> UserSetup:
    return UserSetup(world, keys, iam)


TAGS = {"TagSet": [{"Key": "Hello", "Value": "World"}]}


@pytest.mark.parametrize(
    ("calls", "arguments"),
    [
        ({"list_buckets": "ListAllMyBuckets"}, {}),
        ({"list_objects": "ListBucket"}, {"Bucket": ""}),
        ({"put_object": "PutObject", "get_object": "GetObject"}, {"Key": "k"}),
        ({"delete_object": "DeleteObject"}, {"Key": "k"}),
        ({"put_bucket_tagging": "PutBucketTagging"}, {"Tagging": TAGS}),
        ({"put_object_tagging": "PutObjectTagging"}, {"Key": "k", "Tagging": TAGS}),
        ({"get_object_tagging": "GetObjectTagging"}, {"Key": "k"}),
        ({"delete_object_tagging": "DeleteObjectTagging"}, {"Key": "k"}),
        ({"list_multipart_uploads": "ListBucketMultipartUploads"}, {"Bucket": ""}),
    ],
)
def test_user_policy_allows_and_denies_operations(
    account: UserSetup, calls: Json, arguments: Json
) -> None:
    if arguments:
        arguments = {**arguments, "Bucket": account.bucket}
    for call, action in calls.items():
        ask = getattr(account.user, call)
        assert expect_error(ask, **arguments) == DENIED
        account.set_policy("Allow", f"s3:{action}")
        ask(**arguments)
        account.set_policy("Deny", f"s3:{action}", name="q")  # an explicit deny wins
        assert expect_error(ask, **arguments) == DENIED
        account.iam.delete_user_policy(UserName="u", PolicyName="q")
        ask(**arguments)
        account.iam.delete_user_policy(UserName="u", PolicyName="p")
        assert expect_error(ask, **arguments) == DENIED


def test_user_policy_allows_abort_and_delete_bucket(account: UserSetup) -> None:
    upload = Upload(account.owner, account.bucket).name
    assert expect_error(account.user.abort_multipart_upload, **upload) == DENIED
    account.set_policy("Allow", "s3:AbortMultipartUpload", "s3:DeleteBucket")
    account.user.abort_multipart_upload(**upload)
    account.owner.delete_object(Bucket=account.bucket, Key="k")
    account.user.delete_bucket(Bucket=account.bucket)
    assert expect_error(account.owner.list_objects, Bucket=account.bucket) == (404, "NoSuchBucket")


def test_deny_statement_overrides_allow(account: UserSetup) -> None:
    statements = [
        {"Sid": effect, "Effect": effect, "Action": "s3:ListBucket", "Resource": "*"}
        for effect in ("Allow", "Deny")
    ]
    text = json.dumps({"Version": "2012-10-17", "Statement": statements})
    account.iam.put_user_policy(UserName="u", PolicyName="p", PolicyDocument=text)
    assert expect_error(account.user.list_objects, Bucket=account.bucket) == DENIED


def test_bucket_policy_grants_access_to_user(account: UserSetup) -> None:
    statement = {
        "Effect": "Allow",
        "Principal": {"AWS": account.arn},
        "Action": "s3:ListBucket",
        "Resource": f"arn:aws:s3:::{account.bucket}",
    }
    assert expect_error(account.user.list_objects, Bucket=account.bucket) == DENIED
    text = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    account.owner.put_bucket_policy(Bucket=account.bucket, Policy=text)
    account.user.list_objects(Bucket=account.bucket)


def test_user_can_be_allowed_to_manage_own_policies(account: UserSetup) -> None:
    at = {"UserName": "u", "PolicyName": "p"}
    assert expect_error(account.user_iam.get_user_policy, **at) == DENIED
    actions = [f"iam:{op}UserPolicy" for op in ("Put", "Get", "Delete")]
    text = policy("Allow", [*actions, "iam:ListUserPolicies"], account.arn)
    account.iam.put_user_policy(**at, PolicyDocument=text)
    assert account.user_iam.get_user_policy(**at)["PolicyDocument"] == json.loads(text)
    assert account.user_iam.list_user_policies(UserName="u")["PolicyNames"] == ["p"]
    account.user_iam.delete_user_policy(**at)
    assert expect_error(account.user_iam.list_user_policies, UserName="u") == DENIED
