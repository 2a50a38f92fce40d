"""Fills buckets of a real server with the kinds of objects and histories that a migration must keep."""

from __future__ import annotations

import os
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from typing import Any

from tests.servers.minio import KMS_KEY

MIB = 1 << 20
ALGORITHMS = ("CRC32", "CRC32C", "CRC64NVME", "SHA1", "SHA256")
SSE_S3 = {"ServerSideEncryption": "AES256"}
SSE_KMS = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": KMS_KEY}
ODD_KEYS = (
    *(
        "a b+%ü",
        "100%25",
        "q?x=1&y#z",
        "<&>\"'",
        "emoji-😀",
        " spaces ",
        "x[minio_cache:v2,return:]",
    ),
    # A server that walks directories lists these in another order than S3.
    *("a/1", "a/2", "a/b/c", "a/b-c", "a-b", "a-b.1", "a.txt", "a.d/1", "a0"),
)
FOLDERS = ("empty-folder/", "a/b/")


def set_versioning(s3: Any, bucket: str, status: str = "Enabled") -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})


def put_parts(s3: Any, bucket: str, key: str, sizes: Mapping[int, int], **options: Any) -> None:
    """Uploads an object whose parts have these numbers and sizes."""
    name = {"Bucket": bucket, "Key": key}
    upload = s3.create_multipart_upload(**name, **options)["UploadId"]
    algorithm = {n: options[n] for n in ("ChecksumAlgorithm",) if n in options}
    parts = []
    for number, size in sizes.items():
        sent = s3.upload_part(
            **name, UploadId=upload, PartNumber=number, Body=os.urandom(size), **algorithm
        )
        fields = ("ETag", *(f"Checksum{name}" for name in algorithm.values()))
        parts.append({"PartNumber": number} | {field: sent[field] for field in fields})
    kind = {n: options[n] for n in ("ChecksumType",) if n in options}
    s3.complete_multipart_upload(**name, UploadId=upload, MultipartUpload={"Parts": parts}, **kind)


def put_raw_headers(s3: Any, bucket: str, key: str, headers: Mapping[str, str]) -> None:
    """Sends header values as UTF-8, which boto3 refuses in its Metadata parameter."""

    def add(request: Any, **_: Any) -> None:
        for name, value in headers.items():
            request.headers[name] = value

    s3.meta.events.register("before-sign.s3.PutObject", add)
    try:
        s3.put_object(Bucket=bucket, Key=key, Body=b"raw")
    finally:
        s3.meta.events.unregister("before-sign.s3.PutObject", add)


def put_common_objects(s3: Any, bucket: str) -> None:
    """Writes what every source can store."""
    for key in ODD_KEYS:
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode(), ContentType="text/plain")
    for key in (*FOLDERS, "empty"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"", ContentType="application/x-empty")
    s3.put_object(
        Bucket=bucket,
        Key="headers",
        Body=b"not really gzip",
        ContentType="text/csv; charset=utf-8",
        ContentEncoding="gzip",
        ContentLanguage="de-CH",
        ContentDisposition='attachment; filename="a b.csv"',
        CacheControl="max-age=60, public",
        Expires=datetime(2031, 2, 3, tzinfo=UTC),
        WebsiteRedirectLocation="/elsewhere",
        Metadata={"plain": "a, b", "Mixed_Case": "=?UTF-8?B?w7w=?="},
    )
    kind = {"ContentType": "application/x-parts"}
    put_parts(s3, bucket, "parts/uneven", {1: 6 * MIB, 2: 5 * MIB, 3: 7 * MIB}, **kind)
    put_parts(s3, bucket, "parts/gap", {1: 5 * MIB, 3: 7}, **kind)
    put_parts(s3, bucket, "parts/one", {1: 11}, **kind)
    for algorithm in ALGORITHMS:
        s3.put_object(
            Bucket=bucket, Key=f"sums/{algorithm}", Body=b"sum", ChecksumAlgorithm=algorithm, **kind
        )


def put_rich_objects(s3: Any, bucket: str) -> None:
    """Writes what MinIO and SeaweedFS can store beyond that."""
    at = {"Bucket": bucket, "ContentType": "application/x-rich"}
    put_parts(s3, bucket, "parts/empty-last", {1: 5 * MIB, 2: 0}, ContentType="text/plain")
    s3.put_object(**at, Key="tagged", Body=b"t", Tagging="a=1&b+c=d%2Fe&empty=")
    s3.put_object(**at, Key="reduced", Body=b"r", StorageClass="REDUCED_REDUNDANCY")
    s3.put_object(**at, Key="sse/s3", Body=b"secret of sse-s3", **SSE_S3)
    raw = {"x-amz-meta-city": "Zürich 東京", "Content-Disposition": "inline; filename=é.txt"}
    put_raw_headers(s3, bucket, "utf-8", raw | {"Content-Type": "text/plain"})


def put_minio_objects(s3: Any, bucket: str) -> None:
    """Writes what only MinIO can store."""
    two = {1: 5 * MIB, 2: 9}
    for algorithm in ("CRC32C", "SHA1", "SHA256"):
        put_parts(s3, bucket, f"sums/composite-{algorithm}", two, ChecksumAlgorithm=algorithm)
    for algorithm in ("CRC32", "CRC64NVME"):
        full = {"ChecksumAlgorithm": algorithm, "ChecksumType": "FULL_OBJECT"}
        put_parts(s3, bucket, f"sums/full-{algorithm}", two, **full)
    s3.put_object(Bucket=bucket, Key="sums/large", Body=bytes(5 * MIB), ChecksumAlgorithm="SHA1")
    s3.put_object(Bucket=bucket, Key="sse/kms", Body=b"secret of sse-kms", **SSE_KMS)
    s3.put_object(Bucket=bucket, Key="sse/sum", Body=b"s", ChecksumAlgorithm="SHA256", **SSE_KMS)
    put_parts(s3, bucket, "sse/s3-parts", {1: 5 * MIB, 3: 3}, **SSE_S3)
    put_parts(s3, bucket, "sse/kms-large", {1: 9 * MIB, 2: 8 * MIB}, **SSE_KMS)
    put_parts(s3, bucket, "parts/only-empty", {1: 0})
    s3.put_object(Bucket=bucket, Key="line\nbreak\ttab", Body=b"control characters")


def put_version_histories(s3: Any, bucket: str) -> None:
    """Writes versions and delete markers before, with and after versioning. Many share their timestamp."""

    def put(key: str) -> None:
        s3.put_object(Bucket=bucket, Key=key, Body=os.urandom(8), ContentType="text/plain")

    put("null-oldest")
    put("null-only")
    set_versioning(s3, bucket)
    for key in ("null-oldest", "null-newest", "null-between", "null-marker", "deleted", *ODD_KEYS):
        put(key)
        put(key)
    s3.delete_object(Bucket=bucket, Key="deleted")
    for _ in range(4):
        put("alternating")
        s3.delete_object(Bucket=bucket, Key="alternating")
    put("alternating")
    for _ in range(2):
        put_parts(s3, bucket, "parts", {1: 5 * MIB, 2: 1}, ContentType="text/plain")
    set_versioning(s3, bucket, "Suspended")
    put("null-between")
    set_versioning(s3, bucket)
    put("null-between")
    set_versioning(s3, bucket, "Suspended")
    put("null-newest")
    s3.delete_object(Bucket=bucket, Key="null-marker")


def put_many_versions(s3: Any, bucket: str, key: str, count: int) -> None:
    def put(number: int) -> None:
        s3.put_object(Bucket=bucket, Key=key, Body=b"%d" % number, ContentType="text/plain")

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(put, range(count)))


def put_locked_objects(s3: Any, bucket: str) -> datetime:
    """Writes protected versions into a bucket with object lock. Returns when the shortest retention ends."""
    now = datetime.now(UTC).replace(microsecond=0)
    soon, later = now + timedelta(seconds=10), now + timedelta(days=30)
    at = {"Bucket": bucket, "Body": b"x", "ContentType": "text/plain", "ChecksumAlgorithm": "CRC32"}
    s3.put_object(**at, Key="expired", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=soon)
    s3.put_object(**at, Key="unprotected")
    s3.put_object(**at, Key="held", ObjectLockLegalHoldStatus="ON")
    for mode in ("COMPLIANCE", "GOVERNANCE"):
        s3.put_object(**at, Key="retained", ObjectLockMode=mode, ObjectLockRetainUntilDate=later)
    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 2}}
    s3.put_object_lock_configuration(
        Bucket=bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule}
    )
    s3.put_object(**at, Key="by-default")
    return soon
