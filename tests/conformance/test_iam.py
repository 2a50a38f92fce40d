"""The IAM API: users, roles, access keys, and the effect of their policies."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tests.conformance.one_node import refused
from tests.conformance.uploads import Json, Upload
from tests.fakes.s3_server import S3TestServer, listening

GONE, THERE = (404, "NoSuchEntity"), (409, "EntityAlreadyExists")
DENIED = (403, "AccessDenied")
KINDS = pytest.mark.parametrize("kind", ["user", "role"])


def policy(effect: str, actions: Sequence[str], resource: str = "*", **more: Any) -> str:
    statement = {"Effect": effect, "Action": actions, "Resource": resource, **more}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


TRUST = json.dumps(
    {
        "Version": "2012-10-17",
        "Statement": [{"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": "*"}}],
    }
)


@pytest.fixture(scope="module")
def world() -> Iterator[S3TestServer]:
    with listening(S3TestServer()) as found:
        yield found


@pytest.fixture
def keys(world: S3TestServer, request: pytest.FixtureRequest) -> tuple[str, str]:
    """The access key and secret of a new account."""
    name = f"a{abs(hash(request.node.name)) % 10**12}"
    by = world.clock.monotonic() + 10
    (key,) = world.in_loop(world.identity.changes.create_account(name, deadline=by)).access_keys
    return key.id, key.secret


@pytest.fixture
def iam(world: S3TestServer, keys: tuple[str, str]) -> Any:
    return world.client("iam", *keys)


def made(iam: Any, kind: str, name: str, **said: Any) -> Json:
    said |= {"AssumeRolePolicyDocument": TRUST} if kind == "role" else {}
    answer: Json = getattr(iam, f"create_{kind}")(**named(kind, name), **said)[kind.title()]
    return answer


def named(kind: str, name: str) -> dict[str, str]:
    return {f"{kind.title()}Name": name}


# ---- users and roles ---------------------------------------------------------------------------------
@KINDS
def test_names_are_case_insensitive(iam: Any, kind: str) -> None:
    find, end = (getattr(iam, f"{verb}_{kind}") for verb in ("get", "delete"))
    lower, upper = named(kind, "u1"), named(kind, "U1")
    assert refused(end, **upper) == refused(find, **upper) == GONE
    first = made(iam, kind, "U1", Path="/a/")
    title = kind.title()
    assert (first["Path"], first[f"{title}Name"]) == ("/a/", "U1")
    assert first["Arn"].startswith("arn:aws:iam:") and first["Arn"].endswith(f":{kind}/a/U1")
    assert datetime.now(UTC) - first["CreateDate"] < timedelta(minutes=5)
    for name in ("U1", "u1"):
        assert refused(made, iam=iam, kind=kind, name=name, Path="/b/") == THERE
    assert find(**lower)[title][f"{title}Id"] == first[f"{title}Id"]
    end(**lower)
    assert refused(find, **upper) == GONE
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
    assert refused(iam.update_user, UserName="a", NewUserName="z") == GONE
    first = made(iam, "user", "a", Path="/p/")
    made(iam, "user", "b", Path="/p/m/")
    iam.update_user(UserName="a", NewUserName="z")
    assert refused(iam.get_user, UserName="a") == GONE
    found = iam.get_user(UserName="z")["User"]
    assert (found["UserName"], found["UserId"]) == ("z", first["UserId"])
    assert found["Arn"].endswith(":user/p/z")
    assert [one["UserName"] for one in iam.list_users(PathPrefix="/p/")["Users"]] == ["b", "z"]


def test_change_user_path(iam: Any) -> None:
    assert refused(iam.update_user, UserName="a", NewPath="/z/") == GONE
    first = made(iam, "user", "a", Path="/p/")
    iam.update_user(UserName="a", NewPath="/p/m/")
    found = iam.get_user(UserName="a")["User"]
    assert (found["UserId"], found["Path"]) == (first["UserId"], "/p/m/")
    assert found["Arn"].endswith(":user/p/m/a")


def test_update_role(iam: Any) -> None:
    assert refused(iam.update_role, RoleName="r") == GONE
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
        assert refused(iam.create_access_key, **whose) == GONE
        assert refused(iam.list_access_keys, **whose) == GONE
        made(iam, "user", "u")
    before = [one["AccessKeyId"] for one in iam.list_access_keys(**whose)["AccessKeyMetadata"]]
    unknown = {**whose, "AccessKeyId": "abcdefghijklmnopqrstu"}
    assert refused(iam.update_access_key, **unknown, Status="Active") == GONE
    assert refused(iam.delete_access_key, **unknown) == GONE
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
    assert refused(iam.delete_access_key, **name) == GONE
    after = [one["AccessKeyId"] for one in iam.list_access_keys(**whose)["AccessKeyMetadata"]]
    assert after == before


# ---- policies of users -------------------------------------------------------------------------------
def test_inline_policies(iam: Any) -> None:
    at = {"UserName": "u", "PolicyName": "p"}
    texts = [policy(effect, ["s3:ListBucket"]) for effect in ("Deny", "Allow")]
    for _ in range(2):
        assert refused(iam.get_user_policy, **at) == refused(iam.delete_user_policy, **at) == GONE
        if not iam.list_users()["Users"]:
            assert refused(iam.put_user_policy, **at, PolicyDocument=texts[0]) == GONE
            assert refused(iam.list_user_policies, UserName="u") == GONE
            made(iam, "user", "u")
    for text in texts:
        iam.put_user_policy(**at, PolicyDocument=text)
        assert iam.get_user_policy(**at)["PolicyDocument"] == json.loads(text)
        assert iam.list_user_policies(UserName="u")["PolicyNames"] == ["p"]
    iam.put_user_policy(UserName="u", PolicyName="q", PolicyDocument=texts[0])
    iam.delete_user_policy(**at)
    assert refused(iam.get_user_policy, **at) == refused(iam.delete_user_policy, **at) == GONE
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
    assert refused(iam.put_user_policy, **at, PolicyDocument=text)[0] == 400


def test_oversized_policies_are_rejected(iam: Any) -> None:
    made(iam, "user", "u")
    short = policy("Allow", ["*"])
    statements = json.loads(short)["Statement"] * 1000
    long = json.dumps({"Version": "2012-10-17", "Statement": statements})
    for name, text in (("p" * 150, short), ("p", long)):
        said = {"UserName": "u", "PolicyName": name, "PolicyDocument": text}
        assert refused(iam.put_user_policy, **said)[0] in (400, 409)


def test_managed_policies(iam: Any) -> None:
    full, readers = (
        {"UserName": "u", "PolicyArn": f"arn:aws:iam::aws:policy/AmazonS3{name}Access"}
        for name in ("Full", "ReadOnly")
    )
    assert (
        refused(iam.attach_user_policy, **full) == refused(iam.detach_user_policy, **full) == GONE
    )
    assert refused(iam.list_attached_user_policies, UserName="u") == GONE
    made(iam, "user", "u")
    assert refused(iam.detach_user_policy, **full) == GONE
    for one in (full, full, readers):
        iam.attach_user_policy(**one)
    attached = iam.list_attached_user_policies(UserName="u")["AttachedPolicies"]
    assert {one["PolicyArn"] for one in attached} == {full["PolicyArn"], readers["PolicyArn"]}
    assert {one["PolicyName"] for one in attached} == {
        "AmazonS3FullAccess",
        "AmazonS3ReadOnlyAccess",
    }
    iam.detach_user_policy(**readers)
    assert refused(iam.detach_user_policy, **readers) == GONE
    assert refused(iam.delete_user, UserName="u") == (409, "DeleteConflict")


# ---- effect of policies ----
class Shop:
    """A bucket and a user without permissions, in the same account."""

    def __init__(self, world: S3TestServer, keys: tuple[str, str], iam: Any) -> None:
        self.iam, self.owner = iam, world.client("s3", *keys)
        self.arn = made(iam, "user", "u")["Arn"]
        key = iam.create_access_key(UserName="u")["AccessKey"]
        secrets = key["AccessKeyId"], key["SecretAccessKey"]
        self.user, self.user_iam = world.client("s3", *secrets), world.client("iam", *secrets)
        self.bucket = f"shop-{key['AccessKeyId'].lower()}"
        self.owner.create_bucket(Bucket=self.bucket)
        self.owner.put_object(Bucket=self.bucket, Key="k", Body=b"content")

    def say(self, effect: str, *actions: str, name: str = "p") -> None:
        text = policy(effect, actions)
        self.iam.put_user_policy(UserName="u", PolicyName=name, PolicyDocument=text)


@pytest.fixture
def shop(world: S3TestServer, keys: tuple[str, str], iam: Any) -> Shop:
    return Shop(world, keys, iam)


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
def test_user_policy_allows_and_denies_operations(shop: Shop, calls: Json, arguments: Json) -> None:
    if arguments:
        arguments = {**arguments, "Bucket": shop.bucket}
    for call, action in calls.items():
        ask = getattr(shop.user, call)
        assert refused(ask, **arguments) == DENIED
        shop.say("Allow", f"s3:{action}")
        ask(**arguments)
        shop.say("Deny", f"s3:{action}", name="q")  # an explicit deny wins
        assert refused(ask, **arguments) == DENIED
        shop.iam.delete_user_policy(UserName="u", PolicyName="q")
        ask(**arguments)
        shop.iam.delete_user_policy(UserName="u", PolicyName="p")
        assert refused(ask, **arguments) == DENIED


def test_user_policy_allows_abort_and_delete_bucket(shop: Shop) -> None:
    upload = Upload(shop.owner, shop.bucket).name
    assert refused(shop.user.abort_multipart_upload, **upload) == DENIED
    shop.say("Allow", "s3:AbortMultipartUpload", "s3:DeleteBucket")
    shop.user.abort_multipart_upload(**upload)
    shop.owner.delete_object(Bucket=shop.bucket, Key="k")
    shop.user.delete_bucket(Bucket=shop.bucket)
    assert refused(shop.owner.list_objects, Bucket=shop.bucket) == (404, "NoSuchBucket")


def test_deny_statement_overrides_allow(shop: Shop) -> None:
    statements = [
        {"Sid": effect, "Effect": effect, "Action": "s3:ListBucket", "Resource": "*"}
        for effect in ("Allow", "Deny")
    ]
    text = json.dumps({"Version": "2012-10-17", "Statement": statements})
    shop.iam.put_user_policy(UserName="u", PolicyName="p", PolicyDocument=text)
    assert refused(shop.user.list_objects, Bucket=shop.bucket) == DENIED


def test_bucket_policy_grants_access_to_user(shop: Shop) -> None:
    statement = {
        "Effect": "Allow",
        "Principal": {"AWS": shop.arn},
        "Action": "s3:ListBucket",
        "Resource": f"arn:aws:s3:::{shop.bucket}",
    }
    assert refused(shop.user.list_objects, Bucket=shop.bucket) == DENIED
    text = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    shop.owner.put_bucket_policy(Bucket=shop.bucket, Policy=text)
    shop.user.list_objects(Bucket=shop.bucket)


def test_user_can_be_allowed_to_manage_own_policies(shop: Shop) -> None:
    at = {"UserName": "u", "PolicyName": "p"}
    assert refused(shop.user_iam.get_user_policy, **at) == DENIED
    actions = [f"iam:{verb}UserPolicy" for verb in ("Put", "Get", "Delete")]
    text = policy("Allow", [*actions, "iam:ListUserPolicies"], shop.arn)
    shop.iam.put_user_policy(**at, PolicyDocument=text)
    assert shop.user_iam.get_user_policy(**at)["PolicyDocument"] == json.loads(text)
    assert shop.user_iam.list_user_policies(UserName="u")["PolicyNames"] == ["p"]
    shop.user_iam.delete_user_policy(**at)
    assert refused(shop.user_iam.list_user_policies, UserName="u") == DENIED
