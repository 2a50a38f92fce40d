"""Bucket and object ACLs, and presigned URLs."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from botocore.exceptions import ClientError

from iam.signer import presign
from tests.conformance.one_node import OneNode, expect_error
from tests.fakes.s3_server import HTTP

Json = dict[str, Any]

DENIED = (403, "AccessDenied")
GROUPS = "http://acs.amazonaws.com/groups/global/"
ALL_USERS, SIGNED_IN = f"{GROUPS}AllUsers", f"{GROUPS}AuthenticatedUsers"
CANNED = {
    "private": set(),
    "public-read": {("READ", ALL_USERS)},
    "public-read-write": {("READ", ALL_USERS), ("WRITE", ALL_USERS)},
    "authenticated-read": {("READ", SIGNED_IN)},
}
PERMISSIONS = ["READ", "WRITE", "READ_ACP", "WRITE_ACP", "FULL_CONTROL"]


@pytest.fixture(scope="module")
def ids(node: OneNode) -> dict[str, str]:
    """Canonical user IDs by account name."""
    clients = {"owner": node.owner, "other": node.other}
    return {name: client.list_buckets()["Owner"]["ID"] for name, client in clients.items()}


def granted(response: Json) -> set[tuple[str, str]]:
    """Returns the grants as (permission, display name or URI)."""
    found = [(g["Permission"], g["Grantee"]) for g in response["Grants"]]
    assert all(("URI" in who) is (who["Type"] == "Group") for _, who in found)
    return {(permission, who.get("URI") or who["DisplayName"]) for permission, who in found}


def allowed(call: Callable[..., Any], **arguments: Any) -> bool:
    try:
        call(**arguments)
    except ClientError as error:
        assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 403
        return False
    return True


@pytest.mark.parametrize("canned", CANNED)
def test_canned_acls(node: OneNode, canned: str) -> None:
    s3, mine = node.owner, {("FULL_CONTROL", "owner")}
    bucket = node.bucket_with_acls(canned)
    name = {"Bucket": bucket, "Key": "k"}
    s3.put_object(**name, ACL=canned)
    for _ in range(2):
        assert granted(s3.get_bucket_acl(Bucket=bucket)) == mine | CANNED[canned]
        assert granted(s3.get_object_acl(**name)) == mine | CANNED[canned]
        s3.put_bucket_acl(Bucket=bucket, ACL="private")
        s3.put_object_acl(**name, ACL="private")
        assert granted(s3.get_bucket_acl(Bucket=bucket)) == mine
        assert granted(s3.get_object_acl(**name)) == mine
        s3.put_bucket_acl(Bucket=bucket, ACL=canned)
        s3.put_object_acl(**name, ACL=canned)
    s3.put_object(**name)
    assert granted(s3.get_object_acl(**name)) == mine


def test_bucket_owner_canned_acls(node: OneNode) -> None:
    name = {"Bucket": node.bucket_with_acls("public-read-write"), "Key": "k"}
    for canned, permission in (
        ("bucket-owner-read", "READ"),
        ("bucket-owner-full-control", "FULL_CONTROL"),
    ):
        node.other.put_object(**name, ACL=canned)
        found = granted(node.other.get_object_acl(**name))
        assert found == {("FULL_CONTROL", "other"), (permission, "owner")}


@pytest.mark.parametrize("permission", PERMISSIONS)
def test_object_grants(node: OneNode, ids: dict[str, str], permission: str) -> None:
    s3, name = node.owner, {"Bucket": node.bucket_with_acls(), "Key": "k"}
    s3.put_object(**name, ContentType="a/b")
    before = s3.head_object(**name)
    found = s3.get_object_acl(**name)
    policy = {"Owner": found["Owner"], "Grants": found["Grants"]}
    policy["Grants"][0]["Permission"] = permission
    s3.put_object_acl(**name, AccessControlPolicy=policy)
    assert granted(s3.get_object_acl(**name)) == {(permission, "owner")}
    policy["Grants"][0]["Grantee"] = {"Type": "CanonicalUser", "ID": ids["other"]}
    s3.put_object_acl(**name, AccessControlPolicy=policy)
    after = s3.head_object(**name)
    assert (after["ETag"], after["ContentType"]) == (before["ETag"], "a/b")
    if permission == "FULL_CONTROL":  # changing the ACL does not transfer ownership
        policy["Grants"][0]["Permission"] = "READ_ACP"
        node.other.put_object_acl(**name, AccessControlPolicy=policy)
        assert node.other.get_object_acl(**name)["Owner"]["ID"] == ids["owner"]


@pytest.mark.parametrize("permission", PERMISSIONS)
def test_bucket_grants(node: OneNode, ids: dict[str, str], permission: str) -> None:
    s3, other, name = node.owner, node.other, {"Bucket": node.bucket_with_acls()}
    found = s3.get_bucket_acl(**name)
    to_other = {"Grantee": {"Type": "CanonicalUser", "ID": ids["other"]}, "Permission": permission}
    policy = {"Owner": found["Owner"], "Grants": [*found["Grants"], to_other]}
    s3.put_bucket_acl(**name, AccessControlPolicy=policy)
    expected = {("FULL_CONTROL", "owner"), (permission, "other")}
    assert granted(s3.get_bucket_acl(**name)) == expected
    may = {
        "READ": allowed(other.head_bucket, **name),
        "READ_ACP": allowed(other.get_bucket_acl, **name),
        "WRITE": allowed(other.put_object, **name, Key="k", Body=b"x"),
        "WRITE_ACP": allowed(other.put_bucket_acl, **name, ACL="public-read"),
    }
    assert may == {one: permission in (one, "FULL_CONTROL") for one in may}
    assert s3.get_bucket_acl(**name)["Owner"]["ID"] == ids["owner"]


def test_grant_headers(node: OneNode, ids: dict[str, str]) -> None:
    names = ("GrantRead", "GrantWrite", "GrantReadACP", "GrantWriteACP", "GrantFullControl")
    grants = dict.fromkeys(names, f"id={ids['other']}")
    name = {"Bucket": node.new_name()}
    node.owner.create_bucket(**name, ObjectOwnership="ObjectWriter", **grants)
    expected = {(permission, "other") for permission in PERMISSIONS}
    assert granted(node.owner.get_bucket_acl(**name)) == expected
    node.other.put_object(**name, Key="theirs", Body=b"x")
    node.other.put_bucket_acl(**name, ACL="public-read-write")
    s3 = node.client("owner")  # botocore has no GrantWrite for objects, so add the header
    s3.meta.events.register(
        "before-sign.s3.PutObject",
        lambda request, **_: request.headers.add_header("x-amz-grant-write", f"id={ids['other']}"),
    )
    del grants["GrantWrite"]
    s3.put_object(**name, Key="k", **grants)
    assert granted(s3.get_object_acl(**name, Key="k")) == expected


def test_group_empty_and_unknown_grantees(node: OneNode, ids: dict[str, str]) -> None:
    s3, name = node.owner, {"Bucket": node.bucket_with_acls()}
    owner = s3.get_bucket_acl(**name)["Owner"]
    for who, code in (
        ({"Type": "CanonicalUser", "ID": "_unknown"}, "InvalidArgument"),
        (
            {"Type": "AmazonCustomerByEmail", "EmailAddress": "unknown@example.invalid"},
            "UnresolvableGrantByEmailAddress",
        ),
    ):
        policy = {"Owner": owner, "Grants": [{"Grantee": who, "Permission": "FULL_CONTROL"}]}
        assert expect_error(s3.put_bucket_acl, **name, AccessControlPolicy=policy) == (400, code)
    to_all = {"Grantee": {"Type": "Group", "URI": ALL_USERS}, "Permission": "READ"}
    s3.put_bucket_acl(**name, AccessControlPolicy={"Owner": owner, "Grants": [to_all]})
    assert granted(s3.get_bucket_acl(**name)) == {("READ", ALL_USERS)}
    s3.put_bucket_acl(**name, AccessControlPolicy={"Owner": owner, "Grants": []})
    assert s3.get_bucket_acl(**name)["Grants"] == []
    s3.put_bucket_acl(**name, ACL="private")  # the owner can always change the ACL


@pytest.mark.parametrize("of_object", ["private", "public-read", "public-read-write"])
@pytest.mark.parametrize("of_bucket", ["private", "public-read", "public-read-write"])
def test_acls_control_access_of_other_accounts(
    node: OneNode, of_bucket: str, of_object: str
) -> None:
    """The bucket's ACL controls writes, and the object's ACL controls reads."""
    other, name = node.other, {"Bucket": node.bucket_with_acls(of_bucket)}
    node.owner.put_object(**name, Key="listed", Body=b"1", ACL=of_object)
    node.owner.put_object(**name, Key="plain", Body=b"2")
    assert allowed(other.get_object, **name, Key="listed") is (of_object != "private")
    assert not allowed(other.get_object, **name, Key="plain")
    for listing in (other.list_objects, other.list_objects_v2):
        assert allowed(listing, **name) is (of_bucket != "private")
    for key in ("listed", "plain", "new"):
        written = allowed(other.put_object, **name, Key=key, Body=b"3")
        assert written is (of_bucket == "public-read-write")


def test_acls_control_anonymous_access(node: OneNode) -> None:
    s3, anonymous = node.owner, node.anonymous
    for of_bucket, of_object in (("private", "public-read"), ("public-read", "private")):
        name = {"Bucket": node.bucket_with_acls(of_bucket), "Key": "k"}
        s3.put_object(**name, ACL=of_object)
        assert allowed(anonymous.get_object, **name) is (of_object != "private")
        assert allowed(s3.get_object, **name)
        assert expect_error(anonymous.put_object, **name, Body=b"x") == DENIED
    s3.delete_object(**name)
    for client in (anonymous, s3):
        assert expect_error(client.get_object, **name) == (404, "NoSuchKey")
    s3.delete_bucket(Bucket=name["Bucket"])
    for client in (anonymous, s3):
        assert expect_error(client.get_object, **name) == (404, "NoSuchBucket")
        assert expect_error(client.delete_object, **name) == (404, "NoSuchBucket")
    anonymous.put_object(Bucket=node.bucket_with_acls("public-read-write"), Key="k", Body=b"x")


def test_presigned_url_expiry(node: OneNode) -> None:
    """An expired URL is denied even for a public object."""
    name = {"Bucket": node.bucket_with_acls("public-read-write"), "Key": "k"}
    node.owner.put_object(**name, Body=b"x", ACL="public-read")
    host = node.url.removeprefix("http://")
    path = f"/{name['Bucket']}/k"

    def status(method: str, age_s: float = 0.0, **changed: str) -> int:
        key, secret = node.keys["owner"]
        made_s = node.server.clock.now() - age_s
        link = presign(method, host, path, (), key, secret, "us-east-1", made_s, 600)
        for old, new in changed.items():
            link = link.replace(f"{old}=600", f"{old}={new}")
        return HTTP.request(method, f"http://{host}{link}").status_code

    for method in ("GET", "PUT"):
        assert status(method) == 200
        assert status(method, age_s=601.0) == 403
        assert status(method, **{"X-Amz-Expires": "0"}) == 403
        for seconds in ("-7", "604801"):
            assert status(method, **{"X-Amz-Expires": seconds}) == 400


def test_presigned_url_with_acl(node: OneNode) -> None:
    s3, name = node.client("owner", signature_version="s3v4"), {"Bucket": node.bucket(), "Key": "k"}
    link = s3.generate_presigned_url("put_object", {**name, "ACL": "private"})
    assert HTTP.put(link, content=b"x", headers={"x-amz-acl": "private"}).status_code == 200
    link = s3.generate_presigned_url("get_object", name)
    assert HTTP.get(link).content == b"x"
    assert HTTP.options(link).status_code == 400  # a preflight request needs an Origin


def test_changing_acl_creates_no_version(node: OneNode) -> None:
    s3, name = node.owner, {"Bucket": node.bucket_with_acls()}
    on = {"Status": "Enabled"}
    s3.put_bucket_versioning(**name, VersioningConfiguration=on)
    s3.put_object(**name, Key="k")
    before = s3.list_object_versions(**name)["Versions"]
    s3.put_object_acl(**name, Key="k", ACL="public-read")
    assert s3.list_object_versions(**name)["Versions"] == before
    assert s3.list_objects(**name)["Contents"][0]["LastModified"] == before[0]["LastModified"]


def test_concurrent_acl_updates_succeed(node: OneNode) -> None:
    bucket = node.bucket_with_acls()
    with ThreadPoolExecutor(25) as pool:
        changes = [
            pool.submit(node.owner.put_bucket_acl, Bucket=bucket, ACL="public-read")
            for _ in range(50)
        ]
    assert all(change.result() for change in changes)
