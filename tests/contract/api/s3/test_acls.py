"""Ownership controls and ACLs, as seen by root, a user and anonymous callers."""

from __future__ import annotations

import hashlib
import json
from typing import Any

import pytest

from iam.model import canonical_id
from node.api.s3.authorization.acl import ALL_USERS, AUTHENTICATED_USERS
from tests.contract.api.s3.calls import DENIED, put, statement
from tests.fakes.s3_server import error_of

ROOT_ID = canonical_id("root")
OFF = ("AccessControlListNotSupported", 400)


@pytest.fixture
def bucket(s3: Any, request: pytest.FixtureRequest) -> str:
    """A bucket with ACLs enabled."""
    name = "a-" + hashlib.sha256(request.node.name.encode()).hexdigest()[:20]
    s3.create_bucket(Bucket=name, ObjectOwnership="ObjectWriter")
    s3.put_object(Bucket=name, Key="k", Body=b"content")
    return name


def grant(permission: str, *, user: str = "", group: str = "") -> dict[str, Any]:
    grantee = {"Type": "Group", "URI": group} if group else {"Type": "CanonicalUser", "ID": user}
    return {"Grantee": grantee, "Permission": permission}


def granted(response: dict[str, Any]) -> list[tuple[str, str]]:
    return [
        (one["Permission"], one["Grantee"].get("DisplayName") or one["Grantee"]["URI"])
        for one in response["Grants"]
    ]


def test_acls_are_disabled_by_default(s3: Any) -> None:
    name = {"Bucket": "lists-off"}
    s3.create_bucket(**name)
    rules = s3.get_bucket_ownership_controls(**name)["OwnershipControls"]["Rules"]
    assert rules == [{"ObjectOwnership": "BucketOwnerEnforced"}]
    s3.put_object(**name, Key="k", Body=b"", ACL="bucket-owner-full-control")
    assert error_of(s3.put_object, **name, Key="k", Body=b"", ACL="public-read") == OFF
    assert error_of(s3.put_object, **name, Key="k", Body=b"", GrantRead=f'id="{ROOT_ID}"') == OFF
    assert error_of(s3.put_bucket_acl, **name, ACL="public-read") == OFF
    assert error_of(s3.put_object_acl, **name, Key="k", ACL="public-read") == OFF
    s3.put_bucket_acl(**name, ACL="private")
    mine = [("FULL_CONTROL", "root")]
    assert granted(s3.get_bucket_acl(**name)) == granted(s3.get_object_acl(**name, Key="k")) == mine
    contradiction = ("InvalidBucketAclWithObjectOwnership", 400)
    assert error_of(s3.create_bucket, Bucket="lists-on", ACL="public-read") == contradiction
    on = {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    s3.put_bucket_ownership_controls(**name, OwnershipControls=on)
    s3.put_bucket_acl(**name, ACL="public-read")
    off = {"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}
    response = error_of(s3.put_bucket_ownership_controls, **name, OwnershipControls=off)
    assert response == contradiction


def test_recreating_bucket_resets_its_acl(s3: Any, bucket: str) -> None:
    """AWS does the same in us-east-1. The objects are kept."""
    name, mine = {"Bucket": bucket}, ("FULL_CONTROL", "root")
    s3.put_bucket_acl(**name, ACL="public-read")
    s3.create_bucket(**name)
    assert granted(s3.get_bucket_acl(**name)) == [mine]
    s3.create_bucket(**name, ACL="public-read", ObjectOwnership="ObjectWriter")
    assert granted(s3.get_bucket_acl(**name)) == [mine, ("READ", ALL_USERS)]
    s3.put_public_access_block(**name, PublicAccessBlockConfiguration={"BlockPublicAcls": True})
    writer = {**name, "ObjectOwnership": "ObjectWriter"}
    assert error_of(s3.create_bucket, **writer, ACL="public-read-write") == DENIED
    assert s3.get_object(**name, Key="k")["Body"].read() == b"content"


def test_canned_bucket_acls(s3: Any, guest: Any, anonymous: Any, bucket: str) -> None:
    name = {"Bucket": bucket}
    assert error_of(anonymous.list_objects_v2, **name) == DENIED
    for canned, grants in (
        ("public-read", [("READ", ALL_USERS)]),
        ("public-read-write", [("READ", ALL_USERS), ("WRITE", ALL_USERS)]),
        ("authenticated-read", [("READ", AUTHENTICATED_USERS)]),
        ("private", []),
    ):
        s3.put_bucket_acl(**name, ACL=canned)
        assert granted(s3.get_bucket_acl(**name)) == [("FULL_CONTROL", "root"), *grants]
        public = canned.startswith("public")
        assert s3.get_bucket_policy_status(**name)["PolicyStatus"]["IsPublic"] is bool(grants)
        for client, may_list in ((anonymous, public), (guest, bool(grants))):
            if may_list:
                assert client.list_objects_v2(**name)["KeyCount"] >= 1
                assert error_of(client.get_object, **name, Key="none") == ("NoSuchKey", 404)
            else:
                assert error_of(client.list_objects_v2, **name) == DENIED
                assert error_of(client.get_object, **name, Key="none") == DENIED
            if canned == "public-read-write":
                client.put_object(**name, Key="theirs", Body=b"x")
                client.delete_object(**name, Key="theirs")
            else:
                assert error_of(client.put_object, **name, Key="theirs", Body=b"x") == DENIED
            assert error_of(client.get_object, **name, Key="k") == DENIED  # it has its own ACL


def test_object_acls(guest_id: str, s3: Any, guest: Any, anonymous: Any, bucket: str) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    s3.put_object_acl(**name, ACL="public-read")
    assert anonymous.get_object(**name)["Body"].read() == b"content"
    assert error_of(anonymous.get_object_acl, **name) == DENIED
    policy = {
        "Owner": {"ID": ROOT_ID},
        "Grants": [grant("READ_ACP", user=guest_id), grant("WRITE_ACP", user=guest_id)],
    }
    s3.put_object_acl(**name, AccessControlPolicy=policy)
    assert error_of(anonymous.get_object, **name) == error_of(guest.get_object, **name) == DENIED
    expected = [("READ_ACP", "guest"), ("WRITE_ACP", "guest")]
    assert granted(guest.get_object_acl(**name)) == expected
    policy["Grants"] = [grant("READ", user=guest_id)]
    guest.put_object_acl(**name, AccessControlPolicy=policy)
    assert guest.get_object(**name)["Body"].read() == b"content"
    assert error_of(guest.put_object_acl, **name, ACL="private") == DENIED
    s3.put_object(**name, Body=b"new")  # resets the ACL
    assert granted(s3.get_object_acl(**name)) == [("FULL_CONTROL", "root")]


def test_each_version_has_its_own_acl(s3: Any, guest: Any, bucket: str) -> None:
    """The current version's ACL does not allow reading or copying an older version."""
    enabled = {"Status": "Enabled"}
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration=enabled)
    name = {"Bucket": bucket, "Key": "k"}
    old = s3.put_object(**name, Body=b"secret")["VersionId"]
    new = s3.put_object(**name, Body=b"open", ACL="public-read")["VersionId"]
    assert guest.get_object(**name, VersionId=new)["Body"].read() == b"open"
    assert error_of(guest.get_object, **name, VersionId=old) == DENIED
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read-write")
    source = {**name, "VersionId": old}
    assert error_of(guest.copy_object, Bucket=bucket, Key="copy", CopySource=source) == DENIED
    guest.copy_object(Bucket=bucket, Key="copy", CopySource=source | {"VersionId": new})


def test_writer_owns_object(guest_id: str, s3: Any, guest: Any, bucket: str) -> None:
    s3.put_bucket_acl(Bucket=bucket, GrantWrite=f'id="{guest_id}"', GrantRead=f"uri={ALL_USERS}")
    theirs = {"Bucket": bucket, "Key": "theirs"}
    guest.put_object(**theirs, Body=b"x", ACL="bucket-owner-read")
    assert guest.get_object(**theirs)["Body"].read() == b"x"
    assert guest.get_object_acl(**theirs)["Owner"]["DisplayName"] == "guest"
    assert granted(s3.get_object_acl(**theirs)) == [("FULL_CONTROL", "guest"), ("READ", "root")]
    upload = guest.create_multipart_upload(**theirs, ACL="public-read")["UploadId"]
    part = guest.upload_part(**theirs, UploadId=upload, PartNumber=1, Body=b"y")["ETag"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": part}]}
    guest.complete_multipart_upload(**theirs, UploadId=upload, MultipartUpload=parts)
    assert granted(s3.get_object_acl(**theirs))[1:] == [("READ", ALL_USERS)]
    guest.copy_object(Bucket=bucket, Key="copy", CopySource=theirs)
    assert granted(s3.get_object_acl(Bucket=bucket, Key="copy")) == [("FULL_CONTROL", "guest")]
    preferred = {"Rules": [{"ObjectOwnership": "BucketOwnerPreferred"}]}
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=preferred)
    guest.put_object(**theirs, Body=b"z", ACL="bucket-owner-full-control")
    assert s3.get_object_acl(**theirs)["Owner"]["DisplayName"] == "root"


def test_policy_deny_and_public_access_block_override_acls(
    guest_id: str, s3: Any, anonymous: Any, guest: Any, bucket: str
) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    s3.put_object_acl(**name, ACL="public-read")
    put(s3, bucket, statement(bucket, "s3:GetObject", Effect="Deny"))
    assert error_of(anonymous.get_object, **name) == DENIED
    s3.delete_bucket_policy(Bucket=bucket)
    block = {"IgnorePublicAcls": True, "BlockPublicAcls": True}
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=block)
    assert error_of(anonymous.get_object, **name) == error_of(guest.get_object, **name) == DENIED
    assert error_of(s3.put_object_acl, **name, ACL="public-read") == DENIED
    assert error_of(s3.put_object, **name, Body=b"", ACL="authenticated-read") == DENIED
    s3.put_object_acl(**name, GrantRead=f'id="{guest_id}"')
    assert guest.get_object(**name)["Body"].read() == b"content"


def test_invalid_acls(guest_id: str, s3: Any, bucket: str) -> None:
    name = {"Bucket": bucket}
    for arguments, code in (
        ({"ACL": "private", "GrantRead": f'id="{ROOT_ID}"'}, "InvalidRequest"),
        ({"GrantRead": 'id="abc"'}, "InvalidArgument"),
        ({"GrantRead": f'id="{"0" * 64}"'}, "InvalidArgument"),
        ({"GrantRead": 'uri="http://acs.amazonaws.com/groups/global/Unknown"'}, "InvalidArgument"),
        ({"GrantRead": 'emailAddress="a@b"'}, "UnresolvableGrantByEmailAddress"),
        ({"GrantRead": "nonsense"}, "InvalidArgument"),
        ({"AccessControlPolicy": {"Grants": []}}, "MalformedACLError"),
        ({"AccessControlPolicy": {"Owner": {"ID": ROOT_ID}}}, "MalformedACLError"),
    ):
        assert error_of(s3.put_bucket_acl, **name, **arguments) == (code, 400), arguments
    stranger = {"Owner": {"ID": guest_id}, "Grants": []}
    assert error_of(s3.put_bucket_acl, **name, AccessControlPolicy=stranger) == DENIED
    s3.put_bucket_acl(**name, AccessControlPolicy={"Owner": {"ID": ROOT_ID}, "Grants": []})
    assert s3.get_bucket_acl(**name)["Grants"] == []
    assert json.dumps(s3.get_bucket_acl(**name)["Owner"]) == json.dumps(
        {"DisplayName": "root", "ID": ROOT_ID}
    )
