"""The bucket that is migrated, at its endpoint: lists, reads, describes. Nothing here writes there.

An object is read in ranges, each a request of its own: every wait is bounded, a break costs one range, and the ETag
is a condition, so bytes of two versions never mix. Who asks too much is rejected with 503 SlowDown and asks again,
slower; where the endpoint fails for good, a breaker keeps others from waiting for it. Who reads for a client does not
try again.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, replace

from node.errors import CodedError, PreconditionFailed, TargetFailed
from node.features.remote import Endpoints, Pairs, RemoteBucket, UnknownEndpoint, refusal
from node.limits import MIB, MIGRATION_KEY_VERSIONS, MIGRATION_RANGE_BYTES
from node.migration.job import Job
from node.migration.source_listing import RawPage, document, page_of, time_ns
from node.migration.source_versions import SourceVersion, by_key
from node.model.objects import MemoryCredit
from node.model.protection import UNPROTECTED, Mode, Protection, written_with
from node.protocol import epoch as ep
from node.protocol.record import Kind, Part, Record
from node.runtime.http import Answer
from node.runtime.ports import Clock
from node.s3.messages import headers as wire

_LISTING_BYTES = 8 * MIB
_GONE = (404, 405, 412)  # the version that was listed is there no more, or is another one
_DENIED = b"<Code>AccessDenied</Code>"
_PLAIN = {"accept-encoding": "identity"}


@dataclass(frozen=True, slots=True)
class Page:
    """Whole keys with all their versions; it goes on behind `after`, None: nowhere."""

    keys: dict[str, tuple[SourceVersion, ...]]
    prefixes: tuple[str, ...]
    after: str | None


Rest = Callable[[float], Awaitable[None]]


async def at_once(_worked_s: float) -> None:
    """A client waits."""


class Changed(PreconditionFailed):
    """What was listed is there no more, or is another one by now."""


class Source:
    """One bucket there. TargetFailed and TargetDown where it cannot be asked, CodedError where it refuses."""

    def __init__(
        self,
        name: str,
        bucket: RemoteBucket,
        way_back: RemoteBucket,
        versioned: bool,
        clock: Clock,
        rest: Rest,
    ) -> None:
        """`way_back`: to write there, which is not repeated by itself. `versioned`: versions are, or were, on.
        `rest`: after a piece of data that took so long."""
        self.name = name
        self.bucket = bucket
        self.way_back = way_back
        self.versioned = versioned
        self._rest = rest
        self._clock = clock

    # ---- listing --------------------------------------------------------------------------------
    async def page(
        self, after: str = "", *, prefix: str = "", delimiter: str = "", limit: int = 1000
    ) -> Page:
        """The versions of a key are never cut apart."""
        raw = await self._raw(after, "", prefix, delimiter, limit)
        versions = list(raw.versions)
        while raw.next_key is not None:
            last = versions[-1].key if versions else ""
            whole = [one for one in versions if one.key != last]
            if not self.versioned or raw.next_key != last:
                return Page(by_key(versions), raw.prefixes, raw.next_key)
            if whole or raw.prefixes:
                behind = max([one.key for one in whole[-1:]] + [*raw.prefixes], key=str.encode)
                return Page(by_key(whole), raw.prefixes, behind)
            if len(versions) > MIGRATION_KEY_VERSIONS:
                raise CodedError("InvalidRequest", f"{last} has too many versions")
            raw = await self._raw(last, raw.next_version, prefix, delimiter, 1000)
            versions += raw.versions
        return Page(by_key(versions), raw.prefixes, None)

    async def key(self, key: str) -> tuple[SourceVersion, ...]:
        """All versions of one key, the newest first."""
        found: list[SourceVersion] = []
        after, version = "", ""
        while len(found) <= MIGRATION_KEY_VERSIONS:
            raw = await self._raw(after, version, key, "", 100)
            found += [one for one in raw.versions if one.key == key]
            if raw.next_key is None or raw.next_key != key or not self.versioned:
                break
            after, version = raw.next_key, raw.next_version
        return by_key(found).get(key, ())

    async def _raw(
        self, after: str, version: str, prefix: str, delimiter: str, limit: int
    ) -> RawPage:
        asked = {"encoding-type": "url", "max-keys": str(limit), "prefix": prefix}
        if delimiter:
            asked["delimiter"] = delimiter
            if after.endswith(delimiter):  # behind all that is in a folder
                after += "\U0010ffff"
        if self.versioned:
            asked |= {"versions": "", "key-marker": after, "version-id-marker": version}
        else:
            asked |= {"list-type": "2", "start-after": after}
        query = tuple((name, text) for name, text in asked.items() if text or name == "versions")
        answer = await self.bucket.call("GET", "", query, _PLAIN, max_bytes=_LISTING_BYTES)
        try:
            return page_of(answer.body, with_versions=self.versioned)
        except TargetFailed as error:
            raise TargetFailed(f"{self.name} {error}") from None

    # ---- objects --------------------------------------------------------------------------------
    async def open(self, one: SourceVersion) -> SourceReading:
        """The version with its headers and its first bytes. Changed; CodedError: it is not for us."""
        end = min(one.size, MIGRATION_RANGE_BYTES)
        headers = {} if end == one.size else {"range": f"bytes=0-{end - 1}"}
        answer = await self._object("GET", one, (), headers)
        if len(answer.body) != end:
            raise Changed()
        record = await self._described(one, answer.headers)
        return SourceReading(self, one, record, 0, record.size, answer.body)

    async def may_read(self, one: SourceVersion) -> bool:
        answer = await self.bucket.ask("HEAD", one.key, _version(one), _PLAIN)
        return answer.status not in (401, 403)

    async def describe(self, one: SourceVersion) -> Record:
        return await self._described(one, (await self._object("HEAD", one)).headers)

    async def range(self, one: SourceVersion, start: int, end: int) -> bytes:
        began = self._clock.monotonic()
        answer = await self._object("GET", one, (), {"range": f"bytes={start}-{end - 1}"})
        if len(answer.body) != end - start:
            raise Changed()
        await self._rest(self._clock.monotonic() - began)
        return answer.body

    async def _object(
        self,
        method: str,
        one: SourceVersion,
        query: Pairs = (),
        headers: Mapping[str, str] | None = None,
    ) -> Answer:
        same = {"if-match": f'"{one.etag}"'} if one.etag and not query else {}
        answer = await self.bucket.ask(
            method,
            one.key,
            (*query, *_version(one)),
            {**_PLAIN, **same, **(headers or {})},
            max_bytes=MIGRATION_RANGE_BYTES + MIB,
        )
        if 200 <= answer.status < 300:
            return answer
        error = refusal(answer)
        if answer.status == 403 and _DENIED in answer.body:  # this one: others may be read
            raise CodedError("AccessDenied", f"{self.name} {error}")
        if isinstance(error, TargetFailed):
            raise TargetFailed(f"{self.name} {error}")
        raise Changed() if answer.status in _GONE else error

    async def _described(self, one: SourceVersion, headers: Mapping[str, str]) -> Record:
        tags: dict[str, str] = {}
        if headers.get("x-amz-tagging-count", "0") != "0":
            answer = await self._object("GET", one, (("tagging", ""),))
            tags = {
                tag.findtext("{*}Key", ""): tag.findtext("{*}Value", "")
                for tag in document(answer.body).iterfind("{*}TagSet/{*}Tag")
            }
        return Record(
            epoch=ep.ZERO,
            base=ep.ZERO,
            kind=Kind.OBJECT,
            mtime_ns=one.mtime_ns,
            version_id="" if one.is_null else one.place,
            size=one.size,
            etag=one.etag,
            headers=wire.stored_headers(headers),
            metadata=wire.metadata(headers),
            tags=tags,
            system=written_with(protection_of(headers)),
        )

    async def parts(self, one: SourceVersion) -> tuple[Part, ...]:
        """Of an object that came in parts; () where the endpoint does not tell them apart.

        Most have parts of one size and a rest: then two questions say it all, and the ETag proves it.
        """
        count = int(one.etag.rpartition("-")[2])
        first = await self._part_size(one, 1, count)
        if first is None:
            return ()
        rest = one.size - first * (count - 1)
        sizes = [first] * (count - 1) + [rest]
        last = first if count == 1 else await self._part_size(one, count, count)
        if last != rest:
            others = [await self._part_size(one, number, count) for number in range(2, count + 1)]
            sizes = [first] + [size or 0 for size in others]
        if sum(sizes) != one.size or min(sizes) < 0:
            return ()
        return tuple(Part(number, size, b"", 1) for number, size in enumerate(sizes, start=1))

    async def _part_size(self, one: SourceVersion, number: int, count: int) -> int | None:
        answer = await self._object("HEAD", one, (("partNumber", str(number)),))
        if answer.headers.get("x-amz-mp-parts-count") != str(count):
            return None
        return int(answer.headers.get("content-length", "0"))


def protection_of(headers: Mapping[str, str]) -> Protection:
    """What an object's headers say of its retention and legal hold."""
    mode = headers.get("x-amz-object-lock-mode")
    until = headers.get("x-amz-object-lock-retain-until-date")
    hold = headers.get("x-amz-object-lock-legal-hold")
    found = UNPROTECTED
    if mode and until:
        found = replace(found, mode=Mode(mode), until_ns=time_ns(until))
    return replace(found, legal_hold=hold == "ON") if hold else found


def _version(one: SourceVersion) -> Pairs:
    return (("versionId", one.version),) if one.version else ()


class SourceReading:
    """node.model.objects.Reading of a version there."""

    def __init__(
        self,
        source: Source,
        one: SourceVersion,
        record: Record,
        start: int,
        end: int,
        head: bytes = b"",
    ) -> None:
        """`head`: the object's first bytes, where they came along."""
        self.record = record
        self.start = start
        self.end = end
        self.least_bytes = min(end - start, MIGRATION_RANGE_BYTES)
        self._source = source
        self._one = one
        self._head = head

    @property
    def key(self) -> str:
        return self._one.key

    def part(self, start: int, end: int) -> SourceReading:
        return SourceReading(self._source, self._one, self.record, start, end, self._head)

    def anew(self) -> SourceReading:
        """All of it, read once more."""
        return SourceReading(self._source, self._one, self.record, 0, self.record.size)

    async def chunks(self, credit: MemoryCredit | None = None) -> AsyncIterator[bytes | memoryview]:
        at = self.start
        if at < len(self._head):
            upto = min(self.end, len(self._head))
            yield memoryview(self._head)[at:upto]
            at = upto
        self._head = b""
        while at < self.end:
            upto = min(at + MIGRATION_RANGE_BYTES, self.end)
            yield await self._source.range(self._one, at, upto)
            at = upto

    async def close(self) -> None:
        """Nothing is held there."""


class Sources:
    """Buckets at the endpoints that this node knows."""

    def __init__(self, endpoints: Endpoints, clock: Clock) -> None:
        self._endpoints = endpoints
        self._clock = clock

    def of(self, job: Job, rest: Rest = at_once) -> Source:
        """`rest`: taken after each piece of data. UnknownEndpoint."""
        return self._source(job.target, job.source, job.versioned, rest)

    def named(self, target: str, bucket: str = "", *, versioned: bool = False) -> Source:
        """For a migration that has not begun. CodedError where there is no such endpoint."""
        try:
            return self._source(target, bucket, versioned, at_once)
        except UnknownEndpoint as error:
            raise CodedError("NoSuchTarget", str(error)) from None

    def _source(self, target: str, bucket: str, versioned: bool, rest: Rest) -> Source:
        row = "ask_source" if rest is at_once else "read_source"
        patient = self._endpoints.bucket(target, bucket, row=row)
        way_back = self._endpoints.bucket(target, bucket)
        return Source(f"{target}/{bucket}", patient, way_back, versioned, self._clock, rest)
