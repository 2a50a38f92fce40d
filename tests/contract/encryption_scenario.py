"""An encryption scenario that runs against both the test server and a real cluster."""

from __future__ import annotations

import hashlib
from typing import Any

from tests.contract.versioning_scenario import expect_error

DATA = hashlib.shake_128(b"data").digest(2_000_003)
KEY, OTHER = bytes(range(32)), bytes(32)


def sse_c_params(key: bytes, prefix: str = "") -> dict[str, Any]:
    return {f"{prefix}SSECustomerAlgorithm": "AES256", f"{prefix}SSECustomerKey": key}


def run(s3: Any, other: Any, bucket: str) -> None:
    """Runs the scenario. `other` is a second client, preferably of another node."""
    for size in (0, 1, 1000, len(DATA)):
        at = {"Bucket": bucket, "Key": f"s3-{size}"}
        put = s3.put_object(**at, Body=DATA[:size], ServerSideEncryption="AES256")
        assert put["ServerSideEncryption"] == "AES256"
        assert put["ETag"] == f'"{hashlib.md5(DATA[:size]).hexdigest()}"'
        got = other.get_object(**at)
        assert (got["Body"].read(), got["ServerSideEncryption"]) == (DATA[:size], "AES256")
    part = other.get_object(**at, Range="bytes=1234567-1234999")
    assert part["Body"].read() == DATA[1234567:1235000]
    tail = other.get_object(**at, Range="bytes=-17")
    assert tail["Body"].read() == DATA[-17:]

    at = {"Bucket": bucket, "Key": "customer"}
    s3.put_object(**at, Body=DATA, **sse_c_params(KEY))
    assert other.get_object(**at, **sse_c_params(KEY))["Body"].read() == DATA
    assert expect_error(other.get_object, **at)[:2] == ("InvalidRequest", 400)
    assert expect_error(other.get_object, **at, **sse_c_params(OTHER))[:2] == ("AccessDenied", 403)
    assert expect_error(other.head_object, **at)[1] == 400
    plain = {"Bucket": bucket, "Key": "plain", "CopySource": at}
    s3.copy_object(**plain, **sse_c_params(KEY, "CopySource"))
    assert other.get_object(Bucket=bucket, Key="plain")["Body"].read() == DATA

    upload = {"Bucket": bucket, "Key": "parts"}
    upload["UploadId"] = s3.create_multipart_upload(**upload, **sse_c_params(KEY))["UploadId"]
    pieces = [DATA * 3, DATA[:77]]
    parts = [
        {
            "PartNumber": number,
            "ETag": s3.upload_part(**upload, PartNumber=number, Body=piece, **sse_c_params(KEY))[
                "ETag"
            ],
        }
        for number, piece in enumerate(pieces, 1)
    ]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    del upload["UploadId"]
    assert other.get_object(**upload, **sse_c_params(KEY))["Body"].read() == b"".join(pieces)
    across = f"bytes={len(pieces[0]) - 5}-{len(pieces[0]) + 4}"
    assert other.get_object(**upload, Range=across, **sse_c_params(KEY))["Body"].read() == (
        pieces[0][-5:] + pieces[1][:5]
    )

    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms"}}
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [rule]})
    at = {"Bucket": bucket, "Key": "default"}
    assert s3.put_object(**at, Body=b"1")["ServerSideEncryption"] == "aws:kms"
    assert other.get_object(**at)["SSEKMSKeyId"] == "holdfast"
    unknown = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "missing"}
    assert expect_error(s3.put_object, **at, Body=b"1", **unknown)[0] == "KMS.NotFoundException"
    s3.delete_bucket_encryption(Bucket=bucket)
    assert "ServerSideEncryption" not in s3.put_object(**at, Body=b"1")
