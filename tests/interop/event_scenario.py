"""Requests that cause each kind of event, and a form in which the records of two servers can be compared."""

from __future__ import annotations

KEY = "in/a b+é.csv"
ATTRIBUTES = {
    "ContentType": "text/csv",
    "CacheControl": "no-cache",
    "Metadata": {"job-id": "7 <&>", "a_b": "x"},
    "Tagging": "stage=raw%20data&team=ops",
}
# Their values depend on the server, the time or the request.
VARYING = {"eventTime", "sequencer", "versionId", "principalId", "userAgent", "x-amz-id-2"}
VARYING |= {"x-amz-request-id", "x-minio-deployment-id", "x-minio-origin-endpoint"}


def normalize(value):
    if isinstance(value, list):
        return [*map(normalize, value)]
    if not isinstance(value, dict):
        return value
    # MinIO reports the length of its own response for some events.
    kept = {name: item for name, item in value.items() if name != "content-length"}
    return {name: bool(item) if name in VARYING else normalize(item) for name, item in kept.items()}


def cause_events(s3, bucket):
    """Makes requests that cause ten events."""
    at = {"Bucket": bucket}
    s3.put_object(**at, Key=KEY, Body=b"123", **ATTRIBUTES)
    s3.get_object(**at, Key=KEY)["Body"].read()
    s3.head_object(**at, Key=KEY)
    s3.put_object(**at, Key="empty", Body=b"")
    s3.copy_object(**at, Key="copy", CopySource={**at, "Key": "empty"})
    s3.delete_object(**at, Key="copy")
    s3.delete_objects(**at, Delete={"Objects": [{"Key": "empty"}]})
    s3.put_bucket_versioning(**at, VersioningConfiguration={"Status": "Enabled"})
    version = s3.put_object(**at, Key="versioned", Body=b"1")["VersionId"]
    s3.delete_object(**at, Key="versioned")
    s3.delete_object(**at, Key="versioned", VersionId=version)
