"""An Object Lock scenario that runs against both the test server and a real cluster."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

from tests.contract.versioning_scenario import expect_error


def run(s3: Any, other: Any, bucket: str) -> None:
    """Runs the scenario. `other` is a second client, preferably of another node."""

    def is_refused(call: Any, **arguments: Any) -> tuple[str, int]:
        return expect_error(call, **arguments)[:2]

    s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    name, at = {"Bucket": bucket}, {"Bucket": bucket, "Key": "k"}
    assert other.get_bucket_versioning(**name)["Status"] == "Enabled"
    suspend = {"VersioningConfiguration": {"Status": "Suspended"}}
    assert is_refused(s3.put_bucket_versioning, **name, **suspend) == ("InvalidBucketState", 409)
    enabled: dict[str, Any] = {"ObjectLockEnabled": "Enabled"}
    assert s3.get_object_lock_configuration(**name)["ObjectLockConfiguration"] == enabled

    # A legal hold.
    version = s3.put_object(**at, Body=b"held")["VersionId"]
    named = {**at, "VersionId": version}
    unset = ("NoSuchObjectLockConfiguration", 404)
    assert is_refused(s3.get_object_legal_hold, **named) == unset
    assert is_refused(s3.get_object_retention, **named) == unset
    s3.put_object_legal_hold(**named, LegalHold={"Status": "ON"})
    assert other.get_object_legal_hold(**named)["LegalHold"] == {"Status": "ON"}
    assert other.head_object(**at)["ObjectLockLegalHoldStatus"] == "ON"
    assert is_refused(other.delete_object, **named) == ("AccessDenied", 403)
    keys = {"Objects": [{"Key": "k", "VersionId": version}]}
    response = other.delete_objects(**name, Delete=keys, BypassGovernanceRetention=True)
    assert [error["Code"] for error in response["Errors"]] == ["AccessDenied"]
    marker = other.delete_object(**at)["VersionId"]
    assert s3.get_object(**named)["Body"].read() == b"held"
    s3.delete_object(**at, VersionId=marker)
    s3.put_object_legal_hold(**named, LegalHold={"Status": "OFF"})
    other.delete_object(**named)

    # Retention: the bucket's default, changes and bypass.
    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 2}}
    s3.put_object_lock_configuration(**name, ObjectLockConfiguration=enabled | {"Rule": rule})
    found = s3.get_object_lock_configuration(**name)["ObjectLockConfiguration"]
    assert found == enabled | {"Rule": rule}
    version = other.put_object(**at, Body=b"kept")["VersionId"]
    named = {**at, "VersionId": version}
    by_default = s3.get_object_retention(**named)["Retention"]
    assert by_default["Mode"] == "GOVERNANCE"
    now = datetime.now(UTC).replace(microsecond=0)
    assert timedelta(days=1.9) < by_default["RetainUntilDate"] - now < timedelta(days=2.1)
    shorter = {"Mode": "GOVERNANCE", "RetainUntilDate": now + timedelta(days=1)}
    assert is_refused(other.put_object_retention, **named, Retention=shorter) == (
        "AccessDenied",
        403,
    )
    other.put_object_retention(**named, Retention=shorter, BypassGovernanceRetention=True)
    assert s3.get_object_retention(**named)["Retention"] == shorter
    assert is_refused(s3.delete_object, **named) == ("AccessDenied", 403)
    other.delete_object(**named, BypassGovernanceRetention=True)

    # Protection set by PutObject, CopyObject and a multipart upload.
    until = now + timedelta(days=1)
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": until}
    ids = [s3.put_object(**at, Body=b"1", **lock)["VersionId"]]
    copied = s3.copy_object(**at, CopySource=at | {"VersionId": ids[0]}, **lock)
    ids.append(copied["VersionId"])
    upload = {**at, "UploadId": s3.create_multipart_upload(**at, **lock)["UploadId"]}
    part = s3.upload_part(**upload, PartNumber=1, Body=b"part")
    parts = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    ids.append(s3.complete_multipart_upload(**upload, MultipartUpload=parts)["VersionId"])
    for version in ids:
        found = other.head_object(**at, VersionId=version)
        assert {name: found[name] for name in lock} == lock
        assert is_refused(
            other.delete_object, **at, VersionId=version, BypassGovernanceRetention=True
        ) == ("AccessDenied", 403)
    assert is_refused(s3.delete_bucket, **name) == ("BucketNotEmpty", 409)
