"""Uploads object data to cold storage, verifies that it arrived intact, and reads it back.

An upload is signed with the SHA-256 of its body, but not every target checks that digest. The upload is therefore
verified by an ETag that equals the MD5 of the data: the MD5 is never sent, so the target must have computed it. If
the ETag is anything else, as under SSE-KMS, the whole object is read back and compared with its block checksums.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass
from xml.etree.ElementTree import Element, ParseError
from xml.sax.saxutils import escape

import xxhash
from defusedxml.ElementTree import fromstring

from node.base.errors import CodedError, DataCorrupt, PreconditionFailed, TargetFailed
from node.base.limits import COLD_BLOCK_BYTES, MIB, OPEN_TIMEOUT_S
from node.base.model.cold_storage import ColdLocation
from node.base.model.config_xml import child_text
from node.base.model.objects import ObjectReader
from node.base.protocol.record import Record
from node.runtime.network.http_client import HttpResponse
from node.services.objects.cold_reader import ColdObjectReader
from node.services.objects.store import ObjectStore
from node.services.remote_s3.client import Pairs, RemoteBucket, RemoteTargets, error_from_response

OWNER_HEADER = "x-amz-meta-holdfast-cold"  # tells Holdfast's versions at the target from others
CONTENT_TYPE = "application/octet-stream"

_OBJECT_HEADERS = {"content-type": CONTENT_TYPE, OWNER_HEADER: "1"}
_PLAIN = {"accept-encoding": "identity"}
_RESPONSE_BYTES = COLD_BLOCK_BYTES + MIB

OpenReader = Callable[[], Awaitable[ObjectReader]]
EnterStep = Callable[[], AbstractAsyncContextManager[None]]


class ColdObjectMissing(TargetFailed):
    """The target has no such object. Clients never get a 404 for this, because the object exists in this cluster."""


class ColdRangeReader:
    """Reads a byte range of an object from its cold storage target. Implements `ColdDataSource`."""

    def __init__(self, endpoints: RemoteTargets) -> None:
        self._endpoints = endpoints

    async def __call__(self, target: str, name: str, start: int, end: int) -> bytes:
        server, _, bucket = target.partition("/")
        remote = self._endpoints.open_bucket(server, bucket, row="read_source")
        headers = {**_PLAIN, "range": f"bytes={start}-{end - 1}"}
        response = await remote.send_request("GET", name, (), headers, max_bytes=_RESPONSE_BYTES)
        if response.status in (200, 206):
            return response.body
        if response.status == 416:
            return b""  # the object has become shorter, which the checksum shows
        error = error_from_response(response)
        is_missing = isinstance(error, CodedError) and error.code == "NoSuchKey"
        raise (ColdObjectMissing if is_missing else TargetFailed)(
            f"{target} {error} for the data of an object"
        )


@dataclass(frozen=True, slots=True)
class Digests:
    """The checksums of the stored bytes of one object or part. `sums` holds one XXH3 checksum per block."""

    md5: str
    sha256: str
    sums: bytes


def open_local_range(
    objects: ObjectStore, name: tuple[str, str, str], data_id: str, start: int, end: int
) -> OpenReader:
    """Returns a function that opens data of (bucket, key, version), or raises PreconditionFailed if it is gone."""

    async def open_local() -> ObjectReader:
        deadline = objects.cluster.clock.monotonic() + OPEN_TIMEOUT_S
        reading = await objects.open_without_decrypting(*name, start, end, deadline=deadline)
        if identify_local_data(reading.record) != data_id:
            await reading.close()
            raise PreconditionFailed()
        return reading

    return open_local


def identify_local_data(record: Record) -> str:
    """Returns a digest of the names of the version's shard files, which change whenever its data does."""
    return hashlib.sha256(b"".join(part.data_id for part in record.parts)).hexdigest()


async def compute_digests(open_local: OpenReader, step: EnterStep = nullcontext) -> Digests:
    """Reads the local data once, a step per chunk: the SHA-256 has to be signed before the first byte is sent."""
    md5, sha256 = hashlib.md5(usedforsecurity=False), hashlib.sha256()
    sums, block, remaining = bytearray(), xxhash.xxh3_64(), COLD_BLOCK_BYTES
    reader = await open_local()
    try:
        chunks = reader.chunks()
        while True:
            async with step():
                if (chunk := await anext(chunks, None)) is None:
                    break
                md5.update(chunk)
                sha256.update(chunk)
                rest = memoryview(chunk)
                while len(rest) >= remaining:
                    block.update(rest[:remaining])
                    sums += block.digest()
                    rest, block, remaining = rest[remaining:], xxhash.xxh3_64(), COLD_BLOCK_BYTES
                block.update(rest)
                remaining -= len(rest)
            await asyncio.sleep(0)  # chunks that were read ahead must not hold up the event loop
    finally:
        await reader.close()
    if remaining < COLD_BLOCK_BYTES:
        sums += block.digest()
    return Digests(md5.hexdigest(), sha256.hexdigest(), bytes(sums))


class ColdStorageClient:
    """Uploads and verifies objects at the targets of all storage classes. A `target` is TARGET/BUCKET."""

    def __init__(self, endpoints: RemoteTargets) -> None:
        self._endpoints = endpoints
        self._read = ColdRangeReader(endpoints)

    def get_remote_bucket(self, target: str) -> RemoteBucket:
        name, _, bucket = target.partition("/")
        return self._endpoints.open_bucket(name, bucket)

    async def upload(
        self, open_local: OpenReader, record: Record, location: ColdLocation, digests: Digests
    ) -> None:
        """Uploads the data in one request and verifies it. Raises CodedError if the target rejects or alters it."""
        target, name = location.target, location.name
        await self._put(open_local, target, name, (), _OBJECT_HEADERS, digests)
        if not await self.has_etag(target, name, record.size, digests.md5):
            try:
                await self.verify(record, location, 0, record.size)
            except DataCorrupt:
                raise make_altered_data_error() from None

    async def _put(
        self,
        open_local: OpenReader,
        target: str,
        name: str,
        query: Pairs,
        headers: Mapping[str, str],
        digests: Digests,
    ) -> HttpResponse:
        remote = self.get_remote_bucket(target)
        signed = {**headers, "x-amz-content-sha256": digests.sha256}
        reader = await open_local()
        try:
            size = reader.end - reader.start
            return await remote.send_or_raise("PUT", name, query, signed, iter_bytes(reader), size)
        finally:
            await reader.close()

    async def upload_page(self, target: str, name: str, page: bytes) -> None:
        """Uploads a page of block checksums and reads it back."""
        remote = self.get_remote_bucket(target)
        signed = {**_OBJECT_HEADERS, "x-amz-content-sha256": hashlib.sha256(page).hexdigest()}
        await remote.send_or_raise("PUT", name, (), signed, page, len(page))
        seen = await remote.send_or_raise("GET", name, (), _PLAIN, max_bytes=_RESPONSE_BYTES)
        if seen.body != page:
            raise make_altered_data_error()

    async def begin_upload(self, target: str, name: str) -> str:
        """Creates a multipart upload and returns its id."""
        remote = self.get_remote_bucket(target)
        begun = await remote.send_or_raise("POST", name, (("uploads", ""),), _OBJECT_HEADERS)
        if upload_id := child_text(parse_response(begun), "UploadId"):
            return upload_id
        raise TargetFailed("returned no upload id")

    async def upload_part(
        self,
        open_local: OpenReader,
        target: str,
        name: str,
        upload_id: str,
        number: int,
        digests: Digests,
    ) -> str:
        """Returns the part's ETag, without quotes."""
        query = (("partNumber", str(number)), ("uploadId", upload_id))
        response = await self._put(open_local, target, name, query, {}, digests)
        return response.headers.get("etag", "").strip('"')

    async def complete_upload(
        self, target: str, name: str, upload_id: str, etags: Sequence[str]
    ) -> None:
        parts = "".join(
            f'<Part><PartNumber>{number}</PartNumber><ETag>"{escape(etag)}"</ETag></Part>'
            for number, etag in enumerate(etags, start=1)
        )
        data = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()
        query = (("uploadId", upload_id),)
        await self.get_remote_bucket(target).send_or_raise("POST", name, query, {}, data, len(data))

    async def has_etag(self, target: str, name: str, size: int, etag: str) -> bool:
        """Returns whether the remote object has this size and ETag. Raises if it is missing.

        Reading the last byte also proves that the key may read, and that the target serves ranges.
        """
        last = size - 1
        headers = {**_PLAIN, "range": f"bytes={last}-{last}"}
        seen = await self.get_remote_bucket(target).send_or_raise(
            "GET", name, (), headers, max_bytes=_RESPONSE_BYTES
        )
        has_size = seen.headers.get("content-range") == f"bytes {last}-{last}/{size}"
        return has_size and bool(etag) and seen.headers.get("etag", "").strip('"') == etag

    async def verify(self, record: Record, location: ColdLocation, start: int, end: int) -> None:
        """Reads bytes [start, end) from the target. Raises DataCorrupt or ColdObjectMissing."""
        async for _ in ColdObjectReader(self._read, record, location, start, end).chunks():
            pass


def make_altered_data_error() -> CodedError:
    return CodedError("BadDigest", "returned data that differs from the upload")


def parse_response(response: HttpResponse) -> Element:
    try:
        return fromstring(response.body)
    except ParseError, ValueError:
        raise TargetFailed("returned a response that is not XML") from None


async def iter_bytes(reader: ObjectReader) -> AsyncIterator[bytes]:
    async for chunk in reader.chunks():
        yield bytes(chunk)
