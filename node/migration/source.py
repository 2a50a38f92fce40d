"""The bucket that is migrated, at its endpoint: lists, reads, describes. Nothing here writes there.

An object is read in ranges, each a request of its own: every wait is bounded and a break costs one range. The ETag of
each response is checked, so the bytes of two versions never mix. Background work repeats a request that the source
rejects with 503 SlowDown; a read for a client does not. A breaker keeps requests from waiting for a dead source.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from functools import partial

from node.errors import CodedError, PreconditionFailed, TargetFailed
from node.limits import MIB
from node.migration.job import Job
from node.migration.source_description import losses_in, record_of
from node.migration.source_listing import document
from node.migration.source_pages import PLAIN, SourcePages
from node.migration.source_parts import part_count, parts_of
from node.migration.source_versions import SourceVersion
from node.model.objects import MemoryCredit
from node.protocol import record as records
from node.protocol.record import Part, Record
from node.remote_s3.client import Endpoints, Pairs, RemoteBucket, UnknownEndpoint, refusal
from node.runtime.http import HttpResponse
from node.runtime.ports import Clock
from node.s3.messages.codec import strip_etag

MIGRATION_RANGE_BYTES = 4 * MIB  # of an object that is migrated: one request, in memory
_GONE = (404, 405, 412)  # the version that was listed is there no more, or is another one
_DENIED = b"<Code>AccessDenied</Code>"
_WITH_CHECKSUM = {"x-amz-checksum-mode": "ENABLED"}

ThrottleDelay = Callable[[float], Awaitable[None]]


async def no_delay(_worked_s: float) -> None:
    """A client waits."""


class SourceChanged(PreconditionFailed):
    """What was listed is there no more, or is another one by now."""


class Source:
    """One bucket there. TargetFailed and TargetDown where it cannot be asked, CodedError where it refuses."""

    def __init__(
        self,
        name: str,
        bucket: RemoteBucket,
        copy_back: RemoteBucket,
        versioned: bool,
        clock: Clock,
        rest: ThrottleDelay,
    ) -> None:
        """`copy_back`: to write there, which is not repeated by itself. `versioned`: versions are, or were, on.
        `rest`: after a piece of data that took so long."""
        self.name = name
        self.bucket = bucket
        self.copy_back = copy_back
        self.versioned = versioned
        self._rest = rest
        self._clock = clock
        pages = SourcePages(name, bucket, versioned)
        self.page, self.key = pages.page, pages.key

    async def open(self, one: SourceVersion) -> SourceReader:
        """Returns the version with its description. Raises Changed, or CodedError if the source refuses it.

        A small object costs one request. A large one starts with a HEAD, because a range comes without the checksum.
        """
        is_small = one.size <= MIGRATION_RANGE_BYTES
        answer = await self._object("GET" if is_small else "HEAD", one, _WITH_CHECKSUM)
        if is_small and len(answer.body) != one.size:
            raise SourceChanged()
        record = await self._described(one, answer.headers)
        return SourceReader(self, one, record, 0, one.size, answer.body, losses_in(answer.headers))

    async def may_read(self, one: SourceVersion) -> bool:
        answer = await self._request(one, "HEAD", (), {})
        return answer.status not in (401, 403)

    async def describe(self, one: SourceVersion) -> Record:
        """Returns the version's headers, metadata, tags, protection, encryption, checksum and parts."""
        answer = await self._object("HEAD", one, _WITH_CHECKSUM)
        record = await self._described(one, answer.headers)
        return records.replace(record, parts=await self.parts(one))

    async def parts(self, one: SourceVersion) -> tuple[Part, ...]:
        """Returns the parts of a multipart object, or () for any other or if the source does not reveal them."""
        count = part_count(one.etag)
        return await parts_of(partial(self._request, one), one.size, count) if count else ()

    async def range(self, one: SourceVersion, start: int, end: int) -> bytes:
        began = self._clock.monotonic()
        answer = await self._object("GET", one, {"range": f"bytes={start}-{end - 1}"})
        if len(answer.body) != end - start:
            raise SourceChanged()
        await self._rest(self._clock.monotonic() - began)
        return answer.body

    async def _request(
        self, one: SourceVersion, method: str, query: Pairs, headers: Mapping[str, str]
    ) -> HttpResponse:
        return await self.bucket.ask(
            method,
            one.key,
            (*query, *_version(one)),
            {**PLAIN, **headers},
            max_bytes=MIGRATION_RANGE_BYTES + MIB,
        )

    async def _object(
        self, method: str, one: SourceVersion, headers: Mapping[str, str]
    ) -> HttpResponse:
        # SeaweedFS compares If-Match with the current version, whichever version the request names.
        same = {"if-match": f'"{one.etag}"'} if one.etag and not one.version else {}
        answer = self._successful(await self._request(one, method, (), {**same, **headers}))
        if one.etag and strip_etag(answer.headers.get("etag") or one.etag) != one.etag:
            raise SourceChanged()
        return answer

    def _successful(self, answer: HttpResponse) -> HttpResponse:
        if 200 <= answer.status < 300:
            return answer
        error = refusal(answer)
        if answer.status == 403 and _DENIED in answer.body:  # this one: others may be read
            raise CodedError("AccessDenied", f"{self.name} {error}")
        if isinstance(error, TargetFailed):
            raise TargetFailed(f"{self.name} {error}")
        if answer.status == 400:
            hint = "an object with SSE-C cannot be read without the client's key"
            raise CodedError(error.code, f"{self.name} {error}; {hint}")
        raise SourceChanged() if answer.status in _GONE else error

    async def _described(self, one: SourceVersion, headers: Mapping[str, str]) -> Record:
        tags: dict[str, str] = {}
        if headers.get("x-amz-tagging-count", "0") != "0":
            answer = self._successful(await self._request(one, "GET", (("tagging", ""),), {}))
            tags = {
                tag.findtext("{*}Key", ""): tag.findtext("{*}Value", "")
                for tag in document(answer.body).iterfind("{*}TagSet/{*}Tag")
            }
        return record_of(one, headers, tags)


def _version(one: SourceVersion) -> Pairs:
    return (("versionId", one.version),) if one.version else ()


class SourceReader:
    """node.model.objects.ObjectReader of a version there."""

    def __init__(
        self,
        source: Source,
        one: SourceVersion,
        record: Record,
        start: int,
        end: int,
        head: bytes = b"",
        lost: tuple[str, ...] = (),
    ) -> None:
        """`head`: the object's first bytes, where they came along. `lost`: attributes that a copy cannot have."""
        self.lost = lost
        self.record = record
        self.start = start
        self.end = end
        self.least_bytes = min(end - start, MIGRATION_RANGE_BYTES)
        self._source = source
        self.version = one
        self._head = head

    @property
    def key(self) -> str:
        return self.version.key

    def part(self, start: int, end: int) -> SourceReader:
        return SourceReader(self._source, self.version, self.record, start, end, self._head)

    def reopened(self) -> SourceReader:
        """All of it, read once more."""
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
            yield await self._source.range(self.version, at, upto)
            at = upto

    async def close(self) -> None:
        """Nothing is held there."""


class Sources:
    """Buckets at the endpoints that this node knows."""

    def __init__(self, endpoints: Endpoints, clock: Clock) -> None:
        self._endpoints = endpoints
        self._clock = clock

    def of(self, job: Job, rest: ThrottleDelay = no_delay) -> Source:
        """`rest`: taken after each piece of data. UnknownEndpoint."""
        return self._source(job.target, job.source, job.versioned, rest)

    def named(self, target: str, bucket: str = "", *, versioned: bool = False) -> Source:
        """For a migration that has not begun. CodedError where there is no such endpoint."""
        try:
            return self._source(target, bucket, versioned, no_delay)
        except UnknownEndpoint as error:
            raise CodedError("NoSuchTarget", str(error)) from None

    def _source(self, target: str, bucket: str, versioned: bool, rest: ThrottleDelay) -> Source:
        row = "ask_source" if rest is no_delay else "read_source"
        retrying = self._endpoints.bucket(target, bucket, row=row)
        copy_back = self._endpoints.bucket(target, bucket)
        return Source(f"{target}/{bucket}", retrying, copy_back, versioned, self._clock, rest)
