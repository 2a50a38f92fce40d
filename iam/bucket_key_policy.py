"""The policy and the names that `holdfast key create --bucket` gives the user of a new key."""

from __future__ import annotations

import re
from typing import Any, NamedTuple

PATH = "/bucket-keys/"
_POLICY_NAME = re.compile(r"(.+)-read-(only|write)")
_NAME_PART = 51  # of the bucket's name, so that a user's name has at most 64 characters

_READ_BUCKET = (
    "s3:ListBucket",
    "s3:ListBucketVersions",
    "s3:GetBucketLocation",
    "s3:GetBucketVersioning",
    "s3:GetBucketObjectLockConfiguration",
)
_READ_OBJECTS = (
    "s3:GetObject",
    "s3:GetObjectVersion",
    "s3:GetObjectAttributes",
    "s3:GetObjectVersionAttributes",
    "s3:GetObjectTagging",
    "s3:GetObjectVersionTagging",
    "s3:GetObjectAcl",
    "s3:GetObjectRetention",
    "s3:GetObjectLegalHold",
)
# rclone creates its bucket before an upload. It accepts "you already own it", but not "access denied".
# The key cannot create the bucket again, because its rights need the bucket for which it was made.
_WRITE_BUCKET = ("s3:CreateBucket", "s3:ListBucketMultipartUploads")
_WRITE_OBJECTS = (
    "s3:PutObject",
    "s3:DeleteObject",
    "s3:PutObjectTagging",
    "s3:DeleteObjectTagging",
    "s3:AbortMultipartUpload",
    "s3:ListMultipartUploadParts",
    "s3:RestoreObject",
)
_SET_ACL = ("s3:PutObjectAcl", "s3:PutObjectVersionAcl")
# Many clients send one of these with every upload.
_PRIVATE_ACL = {"s3:x-amz-acl": ["private", "bucket-owner-full-control"]}
_NEVER = ("s3:DeleteObjectVersion", "s3:BypassGovernanceRetention", "s3:PutBucketAcl")


class BucketAccess(NamedTuple):
    bucket: str
    read_only: bool

    @property
    def policy_name(self) -> str:
        return f"{self.bucket}-read-{'only' if self.read_only else 'write'}"

    def build_policy(self) -> dict[str, Any]:
        bucket = f"arn:aws:s3:::{self.bucket}"
        objects = f"{bucket}/*"
        statements = [
            _build_statement("Allow", _READ_BUCKET, bucket),
            _build_statement("Allow", _READ_OBJECTS, objects),
        ]
        if not self.read_only:
            statements += [
                _build_statement("Allow", _WRITE_BUCKET, bucket),
                _build_statement("Allow", _WRITE_OBJECTS, objects),
                _build_statement("Allow", _SET_ACL[:1], objects)
                | {"Condition": {"StringEquals": _PRIVATE_ACL}},
                # Where ACLs are enabled, the owner of an object or bucket needs no Allow for these.
                _build_statement("Deny", _SET_ACL, objects)
                | {"Condition": {"StringNotEquals": _PRIVATE_ACL}},
                _build_statement("Deny", _NEVER, [bucket, objects]),
            ]
        return {"Version": "2012-10-17", "Statement": statements}


def _build_statement(
    effect: str, actions: tuple[str, ...], resource: str | list[str]
) -> dict[str, Any]:
    return {"Effect": effect, "Action": list(actions), "Resource": resource}


def build_user_name(bucket: str, random: bytes) -> str:
    return f"{bucket[:_NAME_PART]}-key-{random[:4].hex()}"


def parse_policy_name(name: str) -> BucketAccess | None:
    named = _POLICY_NAME.fullmatch(name)
    return None if named is None else BucketAccess(named[1], read_only=named[2] == "only")
