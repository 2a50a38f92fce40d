"""A request that performs several actions needs the permission for each of them."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.contract.api.s3.users import User, create_user
from tests.fakes.s3_server import S3TestServer, error_of

DENIED = ("AccessDenied", 403)
HOME = "arn:aws:iam::000000000000"


@pytest.fixture(scope="module")
def ann(world: S3TestServer) -> User:
    return User(world, "ann")


@pytest.mark.parametrize(
    ("asked", "needed"),
    [
        (
            {"ObjectLockEnabledForBucket": True},
            ("s3:PutBucketObjectLockConfiguration", "s3:PutBucketVersioning"),
        ),
        ({"ObjectOwnership": "ObjectWriter"}, ("s3:PutBucketOwnershipControls",)),
        (
            {"ObjectOwnership": "ObjectWriter", "ACL": "public-read"},
            ("s3:PutBucketOwnershipControls", "s3:PutBucketAcl"),
        ),
        (
            {"CreateBucketConfiguration": {"Tags": [{"Key": "a", "Value": "b"}]}},
            ("s3:TagResource",),
        ),
    ],
)
def test_create_bucket_options_need_their_permissions(
    ann: User, asked: dict[str, Any], needed: tuple[str, ...]
) -> None:
    bucket = {"Bucket": f"with-{'-'.join(asked).lower()}"[:50]}
    for lacking in needed:
        ann.may("s3:CreateBucket", *(action for action in needed if action != lacking))
        assert error_of(ann.s3.create_bucket, **bucket, **asked) == DENIED, lacking
    ann.may("s3:CreateBucket", *needed)
    ann.s3.create_bucket(**bucket, **asked)


def test_creating_with_tags_needs_tag_permission(ann: User) -> None:
    tags = [{"Key": "team", "Value": "red"}]
    trust = {
        "Effect": "Allow",
        "Principal": {"Service": "s3.amazonaws.com"},
        "Action": "sts:AssumeRole",
    }
    document = json.dumps({"Version": "2012-10-17", "Statement": trust})
    for call, kind, given in (
        (ann.iam.create_user, "User", {"UserName": "tagged"}),
        (ann.iam.create_role, "Role", {"RoleName": "tagged", "AssumeRolePolicyDocument": document}),
    ):
        ann.may(f"iam:Create{kind}")
        assert error_of(call, **given, Tags=tags) == DENIED
        ann.may(f"iam:Create{kind}", f"iam:Tag{kind}")
        call(**given, Tags=tags)


def test_rename_needs_permission_for_old_and_new_arn(ann: User) -> None:
    own, new = f"{HOME}:user/${{aws:username}}", f"{HOME}:user/staff/*"
    ann.may("iam:UpdateUser", on=own)
    assert error_of(ann.iam.update_user, UserName="ann", NewUserName="root2") == DENIED
    assert error_of(ann.iam.update_user, UserName="ann", NewPath="/staff/") == DENIED
    ann.may("iam:UpdateUser", on=new)
    assert error_of(ann.iam.update_user, UserName="ann", NewPath="/staff/") == DENIED
    ann.may("iam:*Group", on=f"{HOME}:group/mine")
    ann.iam.create_group(GroupName="mine")
    assert error_of(ann.iam.update_group, GroupName="mine", NewGroupName="other") == DENIED


def test_denial_does_not_reveal_key_owner(world: S3TestServer, ann: User) -> None:
    secret = create_user(world, world.client("iam"), "hidden")
    ann.may("iam:GetUser")
    with pytest.raises(Exception, match="GetAccessKeyLastUsed") as caught:
        ann.iam.get_access_key_last_used(AccessKeyId=secret["key"])
    assert "hidden" not in str(caught.value)


def test_attributes_and_tag_count_need_their_permissions(world: S3TestServer, ann: User) -> None:
    root, at = world.client("s3"), {"Bucket": "versions", "Key": "k"}
    root.create_bucket(Bucket="versions")
    root.put_bucket_versioning(Bucket="versions", VersioningConfiguration={"Status": "Enabled"})
    version = root.put_object(**at, Body=b"x", Tagging="open=yes&kind=a")["VersionId"]
    asked = {**at, "ObjectAttributes": ["ObjectSize"], "VersionId": version}
    ann.may("s3:GetObjectVersionAttributes", "s3:GetObject")
    assert error_of(ann.s3.get_object_attributes, **asked) == DENIED
    ann.may("s3:GetObjectVersionAttributes", "s3:GetObjectVersion")
    assert ann.s3.get_object_attributes(**asked)["ObjectSize"] == 1

    ann.may("s3:GetObject", "s3:GetObjectVersion", "s3:GetObjectTagging")
    assert ann.s3.head_object(**at)["TagCount"] == 2
    assert "TagCount" not in ann.s3.get_object(**at, VersionId=version)
    ann.may("s3:GetObject")
    assert "TagCount" not in ann.s3.head_object(**at)
    assert root.get_object(**at)["TagCount"] == 2
