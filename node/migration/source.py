"""Read-only client for the source bucket of a migration: lists versions and reads their metadata and data.

An object is read with one request per range, so every wait has a timeout and a failure costs one range. The ETag of
each response is checked, so the bytes of two versions never mix. Background work retries after 503 SlowDown; a read
for a client does not. A circuit breaker keeps requests from waiting for an offline source.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import partial

from node.api.s3.messages.codec import unquote_etag
from node.base.errors import CodedError, PreconditionFailed, TargetFailed
from node.base.limits import MIB
from node.base.model.objects import MemoryCredit
from node.base.protocol import record as records
from node.base.protocol.record import Part, Record
from node.migration.job import MigrationJob
from node.migration.listing_parser import parse_xml
from node.migration.source_lister import PLAIN, SourceLister
from node.migration.source_metadata import (
    record_from_headers,
    unsupported_attributes,
    with_original_encryption,
)
from node.migration.source_parts import discover_parts, part_count_from_etag
from node.migration.source_versions import SourceVersion
from node.runtime.network.http_client import HttpResponse
from node.services.remote_s3.client import (
    Pairs,
    RemoteBucket,
    RemoteTargets,
    UnknownRemoteTarget,
    error_from_response,
)

MIGRATION_RANGE_BYTES = 4 * MIB  # read with one request and held in memory
_GONE = (404, 405, 412)  # the listed version was deleted or replaced
_DENIED = b"<Code>AccessDenied</Code>"
_WITH_CHECKSUM = {"x-amz-checksum-mode": "ENABLED"}

StepFactory = Callable[[], AbstractAsyncContextManager[None]]


class SourceChanged(PreconditionFailed):
    """The listed version was deleted or replaced at the source."""


class SourceBucket:
    """A source bucket. Methods raise TargetFailed or TargetDown if it is unreachable, and CodedError if it refuses."""

    def __init__(
        self,
        name: str,
        bucket: RemoteBucket,
        copy_back: RemoteBucket,
        versioned: bool,
        step: StepFactory,
    ) -> None:
        """`copy_back` is the client for writes, which does not retry. `versioned` includes suspended versioning.
        Each range of a large object is read within a `step`.
        """
        self.name = name
        self.bucket = bucket
        self.copy_back = copy_back
        self.versioned = versioned
        self.restores_originals = False  # describe a replica with the encryption of its original
        self._step = step
        self.lister = SourceLister(name, bucket, versioned)

    async def open(self, version: SourceVersion) -> SourceReader:
        """Returns the version with its description. Raises SourceChanged, or CodedError if the source refuses it.

        A small object costs one request. A large one starts with a HEAD, because a range comes without the checksum.
        """
        is_small = version.size <= MIGRATION_RANGE_BYTES
        method = "GET" if is_small else "HEAD"
        response = await self._request_object(method, version, _WITH_CHECKSUM)
        if is_small and len(response.body) != version.size:
            raise SourceChanged()
        record = await self._build_record(version, response.headers)
        lost = unsupported_attributes(response.headers)
        return SourceReader(self, version, record, 0, version.size, response.body, lost)

    async def can_read(self, version: SourceVersion) -> bool:
        response = await self._send_request(version, "HEAD", (), {})
        return response.status not in (401, 403)

    async def fetch_metadata(self, version: SourceVersion) -> Record:
        """Returns the version's headers, metadata, tags, protection, encryption, checksum and parts."""
        response = await self._request_object("HEAD", version, _WITH_CHECKSUM)
        record = await self._build_record(version, response.headers)
        return records.replace(record, parts=await self.fetch_parts(version))

    async def fetch_parts(self, version: SourceVersion) -> tuple[Part, ...]:
        """Returns the parts of a multipart object, or () for any other or if the source does not reveal them."""
        count = part_count_from_etag(version.etag)
        if not count:
            return ()
        return await discover_parts(partial(self._send_request, version), version.size, count)

    async def read_range(self, version: SourceVersion, start: int, end: int) -> bytes:
        headers = {"range": f"bytes={start}-{end - 1}"}
        async with self._step():
            response = await self._request_object("GET", version, headers)
        if len(response.body) != end - start:
            raise SourceChanged()
        return response.body

    async def _send_request(
        self, version: SourceVersion, method: str, query: Pairs, headers: Mapping[str, str]
    ) -> HttpResponse:
        if version.version:
            query = (*query, ("versionId", version.version))
        return await self.bucket.send_request(
            method, version.key, query, {**PLAIN, **headers}, max_bytes=MIGRATION_RANGE_BYTES + MIB
        )

    async def _request_object(
        self, method: str, version: SourceVersion, headers: Mapping[str, str]
    ) -> HttpResponse:
        # SeaweedFS compares If-Match with the current version, whichever version the request names.
        same = {"if-match": f'"{version.etag}"'} if version.etag and not version.version else {}
        response = await self._send_request(version, method, (), {**same, **headers})
        self._check_response(response)
        etag = unquote_etag(response.headers.get("etag") or version.etag)
        if version.etag and etag != version.etag:
            raise SourceChanged()
        return response

    def _check_response(self, response: HttpResponse) -> None:
        if 200 <= response.status < 300:
            return
        error = error_from_response(response)
        if response.status == 403 and _DENIED in response.body:  # only this object is denied
            raise CodedError("AccessDenied", f"{self.name} {error}")
        if isinstance(error, TargetFailed):
            raise TargetFailed(f"{self.name} {error}")
        if response.status == 400:
            hint = "an object with SSE-C cannot be read without the client's key"
            raise CodedError(error.code, f"{self.name} {error}; {hint}")
        raise SourceChanged() if response.status in _GONE else error

    async def _build_record(self, version: SourceVersion, headers: Mapping[str, str]) -> Record:
        tags: dict[str, str] = {}
        if headers.get("x-amz-tagging-count", "0") != "0":
            response = await self._send_request(version, "GET", (("tagging", ""),), {})
            self._check_response(response)
            tags = {
                tag.findtext("{*}Key", ""): tag.findtext("{*}Value", "")
                for tag in parse_xml(response.body).iterfind("{*}TagSet/{*}Tag")
            }
        if self.restores_originals:
            headers = with_original_encryption(headers)
        return record_from_headers(version, headers, tags)


class SourceReader:
    """Implements `ObjectReader` for a source version."""

    def __init__(
        self,
        source: SourceBucket,
        version: SourceVersion,
        record: Record,
        start: int,
        end: int,
        head: bytes = b"",
        lost: tuple[str, ...] = (),
    ) -> None:
        """`head` has the object's first bytes, if already fetched. `lost` lists attributes that cannot be copied."""
        self.lost = lost
        self.record = record
        self.start = start
        self.end = end
        self.min_memory_bytes = min(end - start, MIGRATION_RANGE_BYTES)
        self._source = source
        self.version = version
        self._head = head

    @property
    def key(self) -> str:
        return self.version.key

    def slice(self, start: int, end: int) -> SourceReader:
        return SourceReader(self._source, self.version, self.record, start, end, self._head)

    def new_whole_version_reader(self) -> SourceReader:
        return SourceReader(self._source, self.version, self.record, 0, self.record.size)

    async def chunks(self, credit: MemoryCredit | None = None) -> AsyncIterator[bytes | memoryview]:
        at = self.start
        if at < len(self._head):
            upto = min(self.end, len(self._head))
            yield memoryview(self._head)[at:upto]
            at = upto
        self._head = b""
        while at < self.end:
            upto = min(at + MIGRATION_RANGE_BYTES, self.end)
            yield await self._source.read_range(self.version, at, upto)
            at = upto

    async def close(self) -> None:
        """Does nothing: no connection is held between ranges."""


class SourceBucketFactory:
    """Creates `SourceBucket` clients for the configured remote targets."""

    def __init__(self, endpoints: RemoteTargets) -> None:
        self._endpoints = endpoints

    def for_job(self, job: MigrationJob, step: StepFactory | None = None) -> SourceBucket:
        """Returns the job's source for a client or, with `step`, for background work. Raises UnknownRemoteTarget."""
        source = self._create_client(job.target, job.source, job.versioned, step)
        source.restores_originals = job.objects_only
        return source

    def for_target(self, target: str, bucket: str = "", *, versioned: bool = False) -> SourceBucket:
        """Returns the source of a migration that has not started. Raises CodedError for an unknown target."""
        try:
            return self._create_client(target, bucket, versioned, None)
        except UnknownRemoteTarget as error:
            raise CodedError("NoSuchTarget", str(error)) from None

    def _create_client(
        self, target: str, bucket: str, versioned: bool, step: StepFactory | None
    ) -> SourceBucket:
        row = "ask_source" if step is None else "read_source"
        retrying = self._endpoints.open_bucket(target, bucket, row=row)
        copy_back = self._endpoints.open_bucket(target, bucket)
        return SourceBucket(
            f"{target}/{bucket}", retrying, copy_back, versioned, step or nullcontext
        )
