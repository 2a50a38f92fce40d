"""Access keys for one bucket. Each belongs to an ordinary user of its own, whose inline policy names the bucket.

Nothing else is stored: such a user is recognized by its path and its policy.
"""

from __future__ import annotations

import json
import re
from typing import Any, NamedTuple

from .model import Directory, Principal, User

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


def is_key_user(principal: Principal, account: str) -> bool:
    return principal.arn.startswith(f"arn:aws:iam::{account}:user{PATH}")


def find_bucket_access(directory: Directory, user: User) -> BucketAccess | None:
    """Returns what the user was created for, or None if it is no bucket key's user or has other permissions now."""
    if user.path != PATH or len(user.inline) != 1 or user.policies or user.boundary:
        return None
    named = _POLICY_NAME.fullmatch(user.inline[0].name)
    if named is None or user.sign_ins or directory.list_group_names(user.name):
        return None
    access = BucketAccess(named[1], read_only=named[2] == "only")
    return access if json.loads(user.inline[0].document) == access.build_policy() else None


def is_disposable(directory: Directory, user: User) -> bool:
    """Returns whether the identities show that the user exists only for its keys. Bucket policies may still name it."""
    access = find_bucket_access(directory, user)
    return (
        access is not None
        and user.name[:-8] == build_user_name(access.bucket, b"")
        and not user.tags
        and not directory.list_mfa_devices(user.name)
        and not any(user.name in role.trust for role in directory.roles)
    )
