"""Small archives in the layout of MinIO's exports. All names and secrets in them are made up."""

from __future__ import annotations

import io
import json
import zipfile
from typing import Any

NEVER = "1970-01-01T00:00:00Z"


def allow_policy(*actions: str, resource: str | None = "arn:aws:s3:::*") -> dict[str, Any]:
    statement: dict[str, Any] = {"Effect": "Allow", "Action": list(actions)}
    if resource is not None:
        statement["Resource"] = [resource]
    return {"Version": "2012-10-17", "Statement": [statement]}


def service_account(parent: str, identifier: str, **change: Any) -> dict[str, Any]:
    return {
        "parent": parent,
        "accessKey": identifier,
        "secretKey": f"{identifier}-secret",
        "groups": None,
        "claims": {"accessKey": identifier, "parent": parent, "sa-policy": "inherited-policy"},
        "sessionPolicy": None,
        "status": "on",
        "name": "",
        "description": "",
        "expiration": NEVER,
        **change,
    }


def iam_export() -> dict[str, Any]:
    """Returns an IAM export by file name, with two users, a group and a service account."""
    return {
        "policies": {
            "consoleAdmin": {
                "Version": "2012-10-17",
                "Statement": [
                    {"Effect": "Allow", "Action": ["admin:*"]},
                    {"Effect": "Allow", "Action": ["kms:*"]},
                    *allow_policy("s3:*")["Statement"],
                ],
            },
            "diagnostics": allow_policy("admin:ServerInfo", "admin:Profiling"),
            "readonly": allow_policy("s3:GetBucketLocation", "s3:GetObject"),
            "readwrite": allow_policy("s3:*"),
            "writeonly": allow_policy("s3:PutObject"),
            "reports": allow_policy("s3:GetObject", resource="arn:aws:s3:::reports/*"),
        },
        "users": {
            "carla": {"secretKey": "carla-secret", "status": "enabled"},
            "dora": {"secretKey": "dora-secret", "status": "disabled"},
        },
        "groups": {
            "press": {
                "version": 1,
                "status": "enabled",
                "members": ["dora"],
                "updatedAt": "2026-05-04T10:43:58.22225059Z",
            }
        },
        "svcaccts": {"CARLAKEY": service_account("carla", "CARLAKEY", name="backup")},
        "user_mappings": {"carla": {"version": 0, "policy": "reports,readonly"}},
        "group_mappings": {"press": {"version": 0, "policy": "readwrite"}},
        "stsuser_mappings": {},
    }


def zip_files(files: dict[str, str | bytes]) -> bytes:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, text in files.items():
            archive.writestr(name, text)
    return buffer.getvalue()


def iam_archive(found: dict[str, Any] | None = None) -> bytes:
    files = iam_export() if found is None else found
    return zip_files(
        {f"iam-assets/{name}.json": json.dumps(value) for name, value in files.items()}
    )


def to_rustfs_format(found: dict[str, Any]) -> dict[str, Any]:
    """Converts an export to the format of early RustFS versions: empty members, and dates as lists of numbers."""
    day = [2026, 124, 10, 43, 58, 222250590, 0, 0, 0]

    def policy(document: dict[str, Any]) -> dict[str, Any]:
        empty = {"Sid": "", "NotAction": [], "Resource": [], "NotResource": [], "Condition": {}}
        statements = [{**empty, **each} for each in document["Statement"]]
        return {"ID": "", **document, "Statement": statements}

    def mapping(found: dict[str, Any]) -> dict[str, Any]:
        return {
            name: {"version": 1, "policies": each["policy"], "update_at": day}
            for name, each in found.items()
        }

    return {
        **found,
        "policies": {name: policy(each) for name, each in found["policies"].items()},
        "groups": {name: {**each, "update_at": day} for name, each in found["groups"].items()},
        "svcaccts": {
            name: {**each, "groups": [], "expiration": [2999, 1, 0, 0, 0, 0, 0, 0, 0]}
            for name, each in found["svcaccts"].items()
        },
        "user_mappings": mapping(found["user_mappings"]),
        "group_mappings": mapping(found["group_mappings"]),
    }


_XMLNS = 'xmlns="http://s3.amazonaws.com/doc/2006-03-01/"'


def bucket_export(**files: str) -> dict[str, str]:
    """Returns a bucket's export: the files that MinIO always writes, plus `files`."""
    return {
        "notification.xml": f"<NotificationConfiguration {_XMLNS}></NotificationConfiguration>",
        "quota.json": '{"quota":0,"size":0,"rate":0,"requests":0}',
        "object-lock.xml": f"<ObjectLockConfiguration {_XMLNS}><ObjectLockEnabled>Enabled</ObjectLockEnabled>"
        "</ObjectLockConfiguration>",
        "versioning.xml": f"<VersioningConfiguration {_XMLNS}><Status>Enabled</Status></VersioningConfiguration>",
        "bucket-targets.json": "<BucketTargets></BucketTargets>",
        **{name.replace("__", "."): text for name, text in files.items()},
    }


def bucket_archive(**buckets: dict[str, str]) -> bytes:
    return zip_files(
        {f"{name}/{file}": text for name, files in buckets.items() for file, text in files.items()}
    )
