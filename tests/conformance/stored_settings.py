"""Sets and reads the checksums and the encryption of stored objects."""

from __future__ import annotations

from typing import Any

from tests.conformance.uploads import Json

SUMS = (
    "CRC32",
    "CRC32C",
    "CRC64NVME",
    "SHA1",
    "SHA256",
    "SHA512",
    "MD5",
    "XXHASH3",
    "XXHASH64",
    "XXHASH128",
)


def kept(s3: Any, bucket: str, key: str = "k") -> Json:
    """Returns the object's stored checksums and their type."""
    seen = s3.head_object(Bucket=bucket, Key=key, ChecksumMode="ENABLED")
    return {name: value for name, value in seen.items() if name.startswith("Checksum")}


def by_default(s3: Any, bucket: str, **params: str) -> Json:
    wanted = {"Rules": [{"ApplyServerSideEncryptionByDefault": params}]}
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=wanted)
    return wanted
