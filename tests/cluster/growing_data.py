"""Fills a node with everything that docs/operate/growing.md promises to move, and describes what a server has."""

from __future__ import annotations

import hashlib
import json
import os
from datetime import UTC, datetime, timedelta
from typing import Any

from botocore.exceptions import ClientError

from tests.servers.process import free_port

SETTINGS = (
    "bucket_policy", "bucket_versioning", "bucket_lifecycle_configuration", "bucket_cors", "bucket_tagging",
    "object_lock_configuration", "bucket_encryption", "bucket_notification_configuration", "bucket_website",
    "bucket_acl",
)  # fmt: skip


def choose_settings() -> dict[str, str]:
    """Returns the node settings that `create_archive` needs. Nothing listens at the webhook."""
    return {
        "HOLDFAST_WEBHOOKS": f"audit=http://127.0.0.1:{free_port()}/",
        "HOLDFAST_WEBSITE_DOMAIN": "web.example.com",
    }


def policy(action: str, resource: str = "*", **more: Any) -> str:
    statement = {"Effect": "Allow", "Action": action, **more}
    statement |= {"Resource": resource} if resource else {}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def create_identities(iam: Any) -> tuple[tuple[str, str], str]:
    """Returns the keys of a user who may use S3 through a group, and the ARN of a role that trusts the user."""
    arn = iam.create_policy(PolicyName="storage", PolicyDocument=policy("s3:*"))["Policy"]["Arn"]
    iam.create_group(GroupName="apps")
    iam.attach_group_policy(GroupName="apps", PolicyArn=arn)
    iam.create_user(UserName="first-name", Path="/team/", Tags=[{"Key": "a", "Value": "b"}])
    iam.update_user(UserName="first-name", NewUserName="app")  # the user keeps the first name's id
    iam.add_user_to_group(GroupName="apps", UserName="app")
    iam.create_user(UserName="bounded", PermissionsBoundary=arn)
    iam.put_user_policy(UserName="bounded", PolicyName="own", PolicyDocument=policy("s3:Get*"))
    user = iam.get_user(UserName="app")["User"]["Arn"]
    trust = policy("sts:AssumeRole", "", Principal={"AWS": user})
    role = iam.create_role(RoleName="reader", AssumeRolePolicyDocument=trust)["Role"]["Arn"]
    iam.attach_role_policy(RoleName="reader", PolicyArn=arn)
    key = iam.create_access_key(UserName="app")["AccessKey"]
    return (key["AccessKeyId"], key["SecretAccessKey"]), role


def create_archive(s3: Any, bucket: str) -> None:
    """Creates a bucket with every setting, and objects of every kind. It needs the master key "audit"."""
    at = {"Bucket": bucket}
    s3.create_bucket(**at, ObjectLockEnabledForBucket=True)
    s3.put_object(**at, Key="doc", Body=b"one", Metadata={"n": "1"}, Tagging="a=b")
    s3.put_object(**at, Key="doc", Body=b"two", ContentType="text/plain", CacheControl="no-cache")
    s3.put_object(**at, Key="gone", Body=b"x")
    s3.delete_object(**at, Key="gone")
    s3.put_object(**at, Key="sse-s3", Body=b"secret", ServerSideEncryption="AES256")
    s3.put_object(**at, Key="kms", Body=b"k", ServerSideEncryption="aws:kms", SSEKMSKeyId="audit")
    later = (datetime.now(UTC) + timedelta(days=2)).replace(microsecond=0)
    s3.put_object(
        **at, Key="kept", Body=b"k", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=later
    )
    s3.put_object(**at, Key="held", Body=b"h")
    s3.put_object_legal_hold(**at, Key="held", LegalHold={"Status": "ON"})
    upload = {**at, "Key": "large"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    parts = [
        {"PartNumber": n, "ETag": s3.upload_part(**upload, PartNumber=n, Body=data)["ETag"]}
        for n, data in enumerate((os.urandom(5 << 20), b"end"), 1)
    ]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})

    bounded = {"AWS": "arn:aws:iam::000000000000:user/bounded"}
    s3.put_bucket_policy(
        **at, Policy=policy("s3:PutObject", f"arn:aws:s3:::{bucket}/*", Principal=bounded)
    )
    rule = {"ID": "t", "Status": "Enabled", "Filter": {"Prefix": "t/"}, "Expiration": {"Days": 9}}
    s3.put_bucket_lifecycle_configuration(**at, LifecycleConfiguration={"Rules": [rule]})
    cors = {"AllowedOrigins": ["https://example.com"], "AllowedMethods": ["GET"]}
    s3.put_bucket_cors(**at, CORSConfiguration={"CORSRules": [cors]})
    s3.put_bucket_tagging(**at, Tagging={"TagSet": [{"Key": "team", "Value": "a"}]})
    s3.put_bucket_website(**at, WebsiteConfiguration={"IndexDocument": {"Suffix": "index.html"}})
    queue = {
        "Id": "n",
        "QueueArn": "arn:aws:sqs:us-east-1:000000000000:audit",
        "Events": ["s3:ObjectCreated:*"],
    }
    s3.put_bucket_notification_configuration(
        **at, NotificationConfiguration={"QueueConfigurations": [queue]}
    )
    retention = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
    s3.put_object_lock_configuration(
        **at, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": retention}
    )
    encryption = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
    s3.put_bucket_encryption(**at, ServerSideEncryptionConfiguration={"Rules": [encryption]})


def _call(method: Any, **arguments: Any) -> Any:
    try:
        response = method(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    del response["ResponseMetadata"]
    if "Body" in response:
        response["Body"] = hashlib.sha256(response["Body"].read()).hexdigest()
    return response


def describe_identities(iam: Any) -> dict[str, Any]:
    return {
        "users": iam.list_users()["Users"],
        "groups": iam.list_groups()["Groups"],
        "roles": iam.list_roles()["Roles"],
        "policies": iam.list_policies(Scope="Local")["Policies"],
        "keys": iam.list_access_keys(UserName="app")["AccessKeyMetadata"],
    }


def describe_bucket(s3: Any, bucket: str) -> dict[str, Any]:
    """Returns the settings, and what each read of each version returns."""
    found = {name: _call(getattr(s3, f"get_{name}"), Bucket=bucket) for name in SETTINGS}
    page = s3.list_object_versions(Bucket=bucket)
    for each in (*page["Versions"], *page.get("DeleteMarkers", ())):
        name = f"{each['Key']} {each['VersionId']}"
        at = {"Bucket": bucket, "Key": each["Key"]}
        found[name] = [each.get(field) for field in ("IsLatest", "ETag", "Size", "LastModified")]
        found[each["Key"]] = _call(s3.head_object, **at)
        for read in ("object", "object_tagging", "object_retention", "object_legal_hold"):
            found[f"{name} {read}"] = _call(
                getattr(s3, f"get_{read}"), **at, VersionId=each["VersionId"]
            )
    return found


def with_default_encryption(described: dict[str, Any]) -> dict[str, Any]:
    """Returns what `describe_bucket` finds after a copy, which encrypts objects that are older than that setting."""
    return {
        name: {"ServerSideEncryption": "AES256", **found} if "ContentLength" in found else found
        for name, found in described.items()
    }
