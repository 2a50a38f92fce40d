"""Compares a bucket at two S3 servers with boto3 alone. It must import nothing from the product."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from email.header import decode_header, make_header
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

HEADERS = """ContentLength ContentType CacheControl ContentDisposition ContentEncoding ContentLanguage ExpiresString
WebsiteRedirectLocation ETag LastModified StorageClass ServerSideEncryption ObjectLockMode ObjectLockRetainUntilDate
ObjectLockLegalHoldStatus""".split()  # noqa: SIM905
CHECKSUMS = [f"Checksum{name}" for name in ("CRC32", "CRC32C", "CRC64NVME", "SHA1", "SHA256")]
Snapshot = dict[tuple[str, str], dict[str, Any]]


def list_entries(s3: Any, bucket: str, versioned: bool, page_size: int = 1000) -> Snapshot:
    """Returns what the listing reports for each (key, version id), with its position among the versions of its key."""
    found: Snapshot = {}
    order: list[str] = []

    def note_order(http_response: Any, **_: Any) -> None:
        """boto3 separates versions from delete markers, so their order is read from the response."""
        order.extend(re.findall(r"<VersionId>([^<]*)</VersionId>", http_response.text))

    event = "after-call.s3.ListObjectVersions"
    s3.meta.events.register(event, note_order)
    try:
        paginator = s3.get_paginator("list_object_versions" if versioned else "list_objects_v2")
        for page in paginator.paginate(Bucket=bucket, PaginationConfig={"PageSize": page_size}):
            for kind in ("Contents", "Versions", "DeleteMarkers"):
                for one in page.get(kind, []):
                    name = one["Key"], one.get("VersionId", "")
                    assert name not in found, f"{name} is listed twice"
                    found[name] = {
                        "marker": kind == "DeleteMarkers",
                        "listed": _listed(one),
                        "latest": one.get("IsLatest"),
                    }
    finally:
        s3.meta.events.unregister(event, note_order)
    position = {version: number for number, version in enumerate(order)}
    newer: dict[str, str] = {}
    for key, version in sorted(found, key=lambda name: position.get(name[1], 0)):
        if version not in ("", "null"):  # "null" is not unique; IsLatest and its time place it
            found[key, version]["follows"] = newer.get(key)
            newer[key] = version
            if found[key, version]["latest"] and (key, "null") in found:
                # SeaweedFS leaves the flag on a null version that is no longer current.
                found[key, "null"]["latest"] = False
    return found


def _listed(one: dict[str, Any]) -> tuple[Any, ...]:
    reduced = one.get("StorageClass") == "REDUCED_REDUNDANCY"
    return one["LastModified"], one.get("Size"), one.get("ETag"), reduced


def describe_version(s3: Any, bucket: str, key: str, version: str) -> dict[str, Any]:
    """Returns everything that a client can read of one version."""
    name = {"Bucket": bucket, "Key": key} | ({"VersionId": version} if version else {})
    try:
        return _described(s3, name)
    except (BotoCoreError, ClientError) as error:
        return {"error": f"{s3.meta.endpoint_url} {error}"}  # never equal to the other server's


def _described(s3: Any, name: dict[str, str]) -> dict[str, Any]:
    got = s3.get_object(**name, ChecksumMode="ENABLED")
    found = {header: got.get(header) for header in HEADERS}
    found |= {
        "data": hashlib.sha256(got["Body"].read()).hexdigest(),
        "metadata": {name.lower(): _text(value) for name, value in got["Metadata"].items()},
        "kms key": got.get("SSEKMSKeyId", "").rpartition(":")[2],
        "checksums": {name: got[name] for name in CHECKSUMS if name in got},
        "version id": got.get("VersionId", "null"),
    }
    if got.get("TagCount"):
        found["tags"] = {t["Key"]: t["Value"] for t in s3.get_object_tagging(**name)["TagSet"]}
    if count := got["ETag"].strip('"').partition("-")[2]:
        sizes: dict[int, int] = {}
        for number in range(1, int(count) + 3):
            if sum(sizes.values()) < got["ContentLength"]:  # servers fail on an empty last part
                sizes[number] = _part_size(s3, name, number)
        found["part numbers"] = [number for number, size in sizes.items() if size]
        found["part sizes"] = [size for size in sizes.values() if size]
    return found


def _part_size(s3: Any, name: dict[str, str], number: int) -> int:
    try:
        return len(s3.get_object(**name, PartNumber=number)["Body"].read())
    except ClientError as error:
        if error.response["ResponseMetadata"]["HTTPStatusCode"] not in (400, 416):
            raise
        return 0


def _text(value: str) -> str:
    """Decodes a metadata value, which a server sends either as UTF-8 bytes or encoded by RFC 2047."""
    return str(make_header(decode_header(value.encode("latin-1").decode())))


def _current_etag(s3: Any, bucket: str, key: str) -> str:
    try:
        return str(s3.head_object(Bucket=bucket, Key=key)["ETag"])
    except ClientError as error:
        return str(error.response["Error"]["Code"])


def snapshot(
    s3: Any, bucket: str, versioned: bool, read: Callable[[str, int], bool] = lambda key, n: True
) -> Snapshot:
    """Returns the listing, and the description of each version for which `read(key, number)` is true."""
    found = list_entries(s3, bucket, versioned)
    numbers: dict[str, int] = {}
    names = []
    for key, version in found:
        numbers[key] = numbers.get(key, 0) + 1
        if not found[key, version]["marker"] and read(key, numbers[key]):
            names.append((key, version))
    with ThreadPoolExecutor(4) as pool:
        descriptions = pool.map(lambda name: describe_version(s3, bucket, *name), names)
        for name, description in zip(names, descriptions, strict=True):
            found[name] |= description
    for key, version in found:
        if version == "null":
            found[key, version]["current"] = _current_etag(s3, bucket, key)
    return found


def diff_snapshots(source: Snapshot, copy: Snapshot) -> list[str]:
    """Returns one line for each difference, in the form "key: attribute: source != copy"."""
    lines = [f"{key}: missing version {version}" for key, version in source.keys() - copy.keys()]
    lines += [f"{key}: extra version {version}" for key, version in copy.keys() - source.keys()]
    for name in source.keys() & copy.keys():
        there, here = source[name], copy[name]
        attributes = there.keys() | here.keys()
        for attribute in attributes & {"error"} or attributes:
            if attribute == "checksums" and not there.get(attribute):
                continue  # like AWS, the copy has a CRC64NVME where the client chose no checksum
            if there.get(attribute) != here.get(attribute):
                lines.append(
                    f"{name[0]}: {attribute}: {there.get(attribute)!r} != {here.get(attribute)!r}"
                )
    return sorted(lines)


def read_settings(s3: Any, bucket: str) -> dict[str, Any]:
    """Returns the bucket's settings that decide what happens to its objects."""

    def read(call: Callable[..., Any], field: str) -> Any:
        try:
            return call(Bucket=bucket).get(field)
        except ClientError as error:
            if error.response["ResponseMetadata"]["HTTPStatusCode"] != 404:
                raise
            return None

    encryption = read(s3.get_bucket_encryption, "ServerSideEncryptionConfiguration") or {}
    defaults = [rule["ApplyServerSideEncryptionByDefault"] for rule in encryption.get("Rules", [])]
    return {
        "versioning": read(s3.get_bucket_versioning, "Status"),
        "object lock": read(s3.get_object_lock_configuration, "ObjectLockConfiguration"),
        "tags": read(s3.get_bucket_tagging, "TagSet"),
        "lifecycle": read(s3.get_bucket_lifecycle_configuration, "Rules"),
        "encryption": [
            (one["SSEAlgorithm"], one.get("KMSMasterKeyID", "").rpartition(":")[2])
            for one in defaults
        ],
    }
