"""Uploads object data to cold storage, verifies that it arrived intact, and reads it back.

An upload is signed with the SHA-256 of its body, but not every target checks that digest. The upload is therefore
verified by an ETag that equals the MD5 of the data: the MD5 is never sent, so the target must have computed it. If
the ETag is anything else, as under SSE-KMS, the whole object is read back and compared with its block checksums.
"""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass

import xxhash

from node.base.errors import CodedError, DataCorrupt, TargetFailed
from node.base.limits import COLD_BLOCK_BYTES, MIB
from node.base.model.cold_storage import ColdLocation
from node.base.model.objects import ObjectReader
from node.base.protocol.record import Record
from node.services.objects.cold_reader import ColdObjectReader
from node.services.remote_s3.client import RemoteBucket, RemoteTargets, error_from_response

_PLAIN = {"accept-encoding": "identity"}
_RESPONSE_BYTES = COLD_BLOCK_BYTES + MIB

OpenReader = Callable[[], Awaitable[ObjectReader]]


class ColdObjectMissing(TargetFailed):
    """The target has no such object. Clients never get a 404 for this, because the object exists in this cluster."""


class ColdRangeReader:
    """Reads a byte range of an object from its cold storage target. Implements `ColdDataSource`."""

    def __init__(self, endpoints: RemoteTargets) -> None:
        self._endpoints = endpoints

    async def __call__(self, location: ColdLocation, start: int, end: int) -> bytes:
        target, _, bucket = location.target.partition("/")
        remote = self._endpoints.open_bucket(target, bucket, row="read_source")
        headers = {**_PLAIN, "range": f"bytes={start}-{end - 1}"}
        response = await remote.send_request(
            "GET", location.name, (), headers, max_bytes=_RESPONSE_BYTES
        )
        if response.status in (200, 206):
            return response.body
        if response.status == 416:
            return b""  # the object has become shorter, which the checksum shows
        error = error_from_response(response)
        is_missing = isinstance(error, CodedError) and error.code == "NoSuchKey"
        raise (ColdObjectMissing if is_missing else TargetFailed)(
            f"{location.target} {error} for the data of an object"
        )


@dataclass(frozen=True, slots=True)
class Digests:
    """The checksums of one object's stored bytes. `sums` holds one XXH3 checksum per block."""

    md5: str
    sha256: str
    sums: bytes


async def compute_digests(open_local: OpenReader) -> Digests:
    """Reads the local data once: the SHA-256 has to be signed before the first byte is sent."""
    md5, sha256 = hashlib.md5(usedforsecurity=False), hashlib.sha256()
    sums, block, remaining = bytearray(), xxhash.xxh3_64(), COLD_BLOCK_BYTES
    reader = await open_local()
    try:
        async for chunk in reader.chunks():
            md5.update(chunk)
            sha256.update(chunk)
            rest = memoryview(chunk)
            while len(rest) >= remaining:
                block.update(rest[:remaining])
                sums += block.digest()
                rest, block, remaining = rest[remaining:], xxhash.xxh3_64(), COLD_BLOCK_BYTES
            block.update(rest)
            remaining -= len(rest)
    finally:
        await reader.close()
    if remaining < COLD_BLOCK_BYTES:
        sums += block.digest()
    return Digests(md5.hexdigest(), sha256.hexdigest(), bytes(sums))


class ColdStorageClient:
    """Uploads and verifies objects at the targets of all storage classes."""

    def __init__(self, endpoints: RemoteTargets) -> None:
        self._endpoints = endpoints
        self._read = ColdRangeReader(endpoints)

    def get_remote_bucket(self, target: str) -> RemoteBucket:
        name, _, bucket = target.partition("/")
        return self._endpoints.open_bucket(name, bucket)

    async def upload(
        self, open_local: OpenReader, record: Record, location: ColdLocation, digests: Digests
    ) -> None:
        """Uploads the data and verifies it. Raises CodedError if the target rejects or alters it."""
        remote = self.get_remote_bucket(location.target)
        headers = {
            "content-type": "application/octet-stream",
            "x-amz-content-sha256": digests.sha256,
        }
        reader = await open_local()
        try:
            await remote.send_or_raise(
                "PUT", location.name, (), headers, iter_bytes(reader), record.size
            )
        finally:
            await reader.close()
        # Reading the last byte also proves that the key may read, and that the target serves ranges.
        last = record.size - 1
        headers = {**_PLAIN, "range": f"bytes={last}-{last}"}
        seen = await remote.send_or_raise(
            "GET", location.name, (), headers, max_bytes=_RESPONSE_BYTES
        )
        has_size = seen.headers.get("content-range") == f"bytes {last}-{last}/{record.size}"
        if not has_size or seen.headers.get("etag", "").strip('"') != digests.md5:
            try:
                await self.verify(record, location)
            except DataCorrupt:
                raise CodedError(
                    "BadDigest", "returned data that differs from the upload"
                ) from None

    async def verify(self, record: Record, location: ColdLocation) -> None:
        """Reads the whole object from the target. Raises DataCorrupt or ColdObjectMissing."""
        async for _ in ColdObjectReader(self._read, record, location, 0, record.size).chunks():
            pass


async def iter_bytes(reader: ObjectReader) -> AsyncIterator[bytes]:
    async for chunk in reader.chunks():
        yield bytes(chunk)
