"""Takes snapshots of a cluster's content through its APIs, and compares them across time or releases."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from typing import Any

from botocore.exceptions import ClientError

from tests.servers.process import aws_client

Key = tuple[str, str]  # access key and secret key
Snapshot = dict[str, Any]

SETTINGS = {
    **{
        name: f"get_bucket_{name}"
        for name in (
            "versioning", "policy", "lifecycle_configuration", "cors", "tagging", "encryption", "acl",
            "ownership_controls", "logging", "notification_configuration", "replication", "request_payment", "website",
        )
    },
    "inventory": "list_bucket_inventory_configurations",
    "lock": "get_object_lock_configuration",
    "public_access_block": "get_public_access_block",
}  # fmt: skip
VERSION_SUBRESOURCES = ("get_object_tagging", "get_object_retention", "get_object_legal_hold")
SSE_C = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}


def make_client(endpoint: str, key: Key, service: str = "s3") -> Any:
    return aws_client(service, endpoint, key, connect_timeout=5, read_timeout=30)


def result_or_code(call: Callable[..., Any], **arguments: Any) -> Any:
    """Returns the response, with the SHA-256 digest in place of a body, or the error code."""
    try:
        response = call(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    response.pop("ResponseMetadata")
    if "Body" in response:
        response["Body"] = hashlib.sha256(response["Body"].read()).hexdigest()
    return response


def account_snapshot(endpoint: str, account: str, key: Key, without: str = "") -> Snapshot:
    """Returns the settings, versions, delete markers and incomplete uploads of every bucket that the key can list."""
    s3, found = make_client(endpoint, key), {}
    for bucket in (each["Name"] for each in s3.list_buckets()["Buckets"]):
        if bucket == without:
            continue
        for name, call in SETTINGS.items():
            found[f"{account} {bucket} {name}"] = result_or_code(getattr(s3, call), Bucket=bucket)
        for page in s3.get_paginator("list_object_versions").paginate(Bucket=bucket):
            for marker in page.get("DeleteMarkers", []):
                found[f"{account} {bucket}/{marker['Key']} {marker['VersionId']}"] = marker
            for version in page.get("Versions", []):
                at = {"Bucket": bucket, "Key": version["Key"], "VersionId": version["VersionId"]}
                read = result_or_code(s3.get_object, **at)
                if isinstance(read, str):
                    read = result_or_code(s3.get_object, **at, **SSE_C)
                about = [result_or_code(getattr(s3, call), **at) for call in VERSION_SUBRESOURCES]
                # 76d3550 does not return the version id with the tags.
                if isinstance(about[0], dict):
                    about[0].pop("VersionId", None)
                found[f"{account} {bucket}/{at['Key']} {at['VersionId']}"] = [version, read, *about]
        for upload in s3.list_multipart_uploads(Bucket=bucket).get("Uploads", []):
            at = {"Bucket": bucket, "Key": upload["Key"], "UploadId": upload["UploadId"]}
            parts = s3.list_parts(**at).get("Parts")
            found[f"{account} {bucket} upload {upload['Key']}"] = [upload["UploadId"], parts]
    return to_json_values(found)


def identity_snapshot(endpoint: str, key: Key) -> Snapshot:
    """Returns the users with their policies, groups and keys, the customer managed policies and the roles."""
    iam, found = make_client(endpoint, key, "iam"), {}
    for user in iam.list_users()["Users"]:
        user.pop("PasswordLastUsed", None)  # changes with every request
        name = {"UserName": user["UserName"]}
        found[f"user {user['UserName']}"] = [
            user,
            result_or_code(iam.list_attached_user_policies, **name),
            result_or_code(iam.list_groups_for_user, **name),
            [
                result_or_code(iam.get_user_policy, **name, PolicyName=policy)
                for policy in iam.list_user_policies(**name)["PolicyNames"]
            ],
            [each["AccessKeyId"] for each in iam.list_access_keys(**name)["AccessKeyMetadata"]],
        ]
    for policy in iam.list_policies(Scope="Local")["Policies"]:
        version = {"PolicyArn": policy["Arn"], "VersionId": policy["DefaultVersionId"]}
        found[f"policy {policy['PolicyName']}"] = result_or_code(iam.get_policy_version, **version)
    found["roles"] = [role["RoleName"] for role in iam.list_roles()["Roles"]]
    return to_json_values(found)


def to_json_values(found: Snapshot) -> Snapshot:
    """Converts a snapshot to plain JSON values."""

    def text(value: object) -> str:
        return value.astimezone(UTC).isoformat() if isinstance(value, datetime) else str(value)

    return dict(json.loads(json.dumps(found, default=text)))


def diff_snapshots(then: Snapshot, now: Snapshot) -> list[str]:
    """Returns the entries that were added, removed or changed. A response may gain fields, as in later releases."""
    appeared = [f"{name}: was not there" for name in now.keys() - then.keys()]
    return sorted(appeared) + list(_changes(then, now, ""))


def _changes(then: Any, now: Any, at: str) -> Iterator[str]:
    if isinstance(then, Mapping) and isinstance(now, Mapping):
        for name, value in then.items():
            if name in now:
                yield from _changes(value, now[name], f"{at}/{name}")
            else:
                yield f"{at}/{name}: is gone, was {value!r:.300}"
    elif isinstance(then, list) and isinstance(now, list) and len(then) == len(now):
        for number, (before, after) in enumerate(zip(then, now, strict=True)):
            yield from _changes(before, after, f"{at}/{number}")
    elif then != now:
        yield f"{at}: was {then!r:.300}, is {now!r:.300}"
