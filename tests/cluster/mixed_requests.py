"""S3 requests that alternate between two nodes, which may run different releases.

One node reads or completes what the other wrote or began. Every release supports these requests, and each must
succeed at the first attempt.
"""

from __future__ import annotations

import hashlib
from typing import Any

from .snapshots import result_or_code

ALGORITHMS = ("CRC32", "CRC32C", "SHA1", "SHA256", "CRC64NVME")
MIB = 1 << 20


def compressible_data(seed: str, size: int) -> bytes:
    """Returns compressible data in which consecutive blocks differ."""
    chunk = hashlib.shake_128(seed.encode()).digest(997)
    return (chunk * (size // len(chunk) + 1))[:size]


def alternate_requests(one: Any, other: Any, bucket: str) -> None:
    """Runs the requests with root clients of two nodes. Creates the bucket and leaves its content in place."""
    one.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    other.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "made", "Value": "here"}]})
    for writer, reader in ((one, other), (other, one)):
        _objects(writer, reader, bucket, "one" if writer is one else "other")
        _upload(writer, reader, bucket, f"upload/{'one' if writer is one else 'other'}")
        _many(writer, reader, bucket)
    _order(one, other, bucket)
    _lock(one, other, bucket)


def _objects(writer: Any, reader: Any, bucket: str, prefix: str) -> None:
    sizes = (0, 100, 5_000, 300_000, 3 * MIB)
    for size, algorithm in zip(sizes, ALGORITHMS, strict=True):
        at = {"Bucket": bucket, "Key": f"{prefix}/{size} ö+"}
        body = compressible_data(at["Key"], size)
        writer.put_object(
            **at, Body=body, Metadata={"by": prefix}, Tagging="n=1", ChecksumAlgorithm=algorithm
        )
        read = reader.get_object(**at, ChecksumMode="ENABLED")
        assert read["Body"].read() == body and read["Metadata"] == {"by": prefix}
        assert read[f"Checksum{algorithm}"]
        reader.put_object_tagging(**at, Tagging={"TagSet": [{"Key": "n", "Value": "2"}]})
        assert writer.get_object_tagging(**at)["TagSet"] == [{"Key": "n", "Value": "2"}]
        copy = {"Bucket": bucket, "Key": f"{prefix}/copy of {size}"}
        reader.copy_object(**copy, CopySource=at)
        assert writer.get_object(**copy)["Body"].read() == body


def _upload(writer: Any, reader: Any, bucket: str, key: str) -> None:
    at = {"Bucket": bucket, "Key": key}
    upload = {**at, "UploadId": writer.create_multipart_upload(**at)["UploadId"]}
    bodies = [
        compressible_data(f"{key} {number}", size) for number, size in ((1, 5 * MIB), (2, 70_000))
    ]
    parts = [
        {
            "PartNumber": number,
            "ETag": node.upload_part(**upload, PartNumber=number, Body=body)["ETag"],
        }
        for number, (node, body) in enumerate(zip((reader, writer), bodies, strict=True), 1)
    ]
    assert [part["ETag"] for part in writer.list_parts(**upload)["Parts"]] == [
        part["ETag"] for part in parts
    ]
    reader.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    assert writer.get_object(**at)["Body"].read() == b"".join(bodies)


def _many(writer: Any, reader: Any, bucket: str) -> None:
    keys = [f"many/{number:02d}" for number in range(20)]
    for key in keys:
        writer.put_object(Bucket=bucket, Key=key, Body=key.encode())
    listed = reader.list_objects_v2(Bucket=bucket, Prefix="many/")["Contents"]
    assert [each["Key"] for each in listed] == keys
    response = reader.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": k} for k in keys]})
    assert len(response["Deleted"]) == len(keys) and "Errors" not in response
    assert "Contents" not in writer.list_objects_v2(Bucket=bucket, Prefix="many/")
    markers = writer.list_object_versions(Bucket=bucket, Prefix="many/")["DeleteMarkers"]
    assert [each["Key"] for each in markers if each["IsLatest"]] == keys


def _order(one: Any, other: Any, bucket: str) -> None:
    """Checks that two writers of one key agree on the order of its versions."""
    at = {"Bucket": bucket, "Key": "turns"}
    versions = []
    for number in range(10):
        writer, reader = (one, other) if number % 2 else (other, one)
        versions.append(writer.put_object(**at, Body=b"%d" % number)["VersionId"])
        assert reader.get_object(**at)["Body"].read() == b"%d" % number
    found = one.list_object_versions(Bucket=bucket, Prefix="turns")["Versions"]
    assert [each["VersionId"] for each in found] == versions[::-1]
    for node in (one, other):
        assert (
            result_or_code(node.put_object, **at, Body=b"", IfNoneMatch="*") == "PreconditionFailed"
        )


def _lock(one: Any, other: Any, bucket: str) -> None:
    for holder, remover in ((one, other), (other, one)):
        at = {"Bucket": bucket, "Key": "held"}
        at["VersionId"] = holder.put_object(**at, Body=b"stays")["VersionId"]
        holder.put_object_legal_hold(**at, LegalHold={"Status": "ON"})
        assert result_or_code(remover.delete_object, **at) == "AccessDenied"
