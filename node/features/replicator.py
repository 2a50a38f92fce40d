"""Brings versions to other S3 endpoints, and notes in their records how that went.

Theory of operation. An event names a version; what is sent is read when its turn comes, so a version that is gone by
then needs nothing, and one that arrived already is not sent again. Whoever is in charge may lose power at any moment
and another node begins anew: a Holdfast on the other side knows the version by its id and keeps it once. Endpoints of
others give ids of their own, and may have a version twice after such a moment; what comes late is sent to them only
while it is the current version, since they would take it for the newest.

What was said of a version after it had arrived goes there by itself (node.model.changes), without the data.

An object that was uploaded in parts is sent in the same parts, so that its ETag stays what it was.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import suppress
from typing import Protocol
from xml.sax.saxutils import escape

from node.errors import CodedError, HoldfastError, TargetDown, TargetFailed
from node.features.delivery import Failure
from node.features.description import Canned, Description, digests, headers_of
from node.features.remote import Endpoints, RemoteBucket, UnknownEndpoint
from node.guard.guard import Guard
from node.guard.policy import JOBS
from node.limits import REPLICATION_OPEN_S, REPLICATION_PART_TRIES
from node.model.changes import changes_of, lacking, told
from node.model.grants import ACL
from node.model.notifications import Event
from node.model.objects import Aspect, Reading
from node.model.replication import LATE, REPLICA_HEADER, Replica, State, marked, states
from node.model.versions import place_of, public_id
from node.objects.service import Objects
from node.protocol.record import Kind, Part, Record
from node.runtime.ports import Clock

# What an endpoint says of a version that it had.
_GONE = frozenset({"NoSuchKey", "NoSuchVersion", "MethodNotAllowed"})
_BEGIN = (("uploads", ""),)
_UPLOAD_ID = re.compile(rb"<UploadId>([^<]+)</UploadId>")
_ETAG = re.compile(rb'<ETag>(?:&quot;|&#34;|")?([^<&"]+)')


class MayCopy(Protocol):
    """Whether the configuration of the bucket lets this version go to `destination`, the other bucket. Unavailable."""

    async def __call__(
        self, bucket: str, key: str, record: Record, destination: str, *, deadline: float
    ) -> bool: ...


async def _all(bucket: str, key: str, record: Record, destination: str, *, deadline: float) -> bool:
    return True


class Replicator:
    """node.features.delivery.Courier: an event's target is a destination, its `record` a version's id."""

    def __init__(
        self,
        objects: Objects,
        endpoints: Endpoints,
        guard: Guard,
        clock: Clock,
        canned: Canned,
    ) -> None:
        self.targets = endpoints.names
        self.may_copy: MayCopy = _all
        self._objects = objects
        self._endpoints = endpoints
        self._guard = guard
        self._clock = clock
        self._canned = canned

    async def bring(self, event: Event) -> Failure | None:
        name, _, bucket = event.target.partition("/")
        try:
            there = self._endpoints.bucket(name, bucket)
        except UnknownEndpoint as error:
            return Failure(str(error), whole=True)
        policy = JOBS["replicate"]
        try:
            await self._guard.run(
                "job",
                "replicate",
                policy,
                self._guard.target("remote", event.target, "remote"),
                lambda _deadline: self._replicate(event, there),
                deadline=self._clock.monotonic() + policy.total_s,
            )
        except (TargetFailed, TargetDown) as error:
            return Failure(f"the replication target {event.target} {error}", whole=True)
        except HoldfastError as error:
            return Failure(f"{event.bucket}/{event.key} to {event.target}: {error}", whole=False)
        return None

    async def give_up(self, event: Event) -> None:
        await self._note(event, lambda record: marked(record, {event.target: State.FAILED}))

    async def _note(self, event: Event, note: Callable[[Record], Record]) -> None:
        await self._objects.replicated(
            event.bucket, event.key, _version(event), note, deadline=self._deadline()
        )

    def _deadline(self) -> float:
        return self._clock.monotonic() + REPLICATION_OPEN_S

    async def _replicate(self, event: Event, there: RemoteBucket) -> None:
        record = await self._objects.version(
            event.bucket, event.key, _version(event), deadline=self._deadline()
        )
        if record is None or states(record).get(event.target) is State.COMPLETED:
            return
        bucket = event.target.partition("/")[2]
        if not await self.may_copy(
            event.bucket, event.key, record, bucket, deadline=self._deadline()
        ):
            await self.give_up(event)
            return
        changes = changes_of(record)
        is_there = event.target in changes.behind
        if (is_there or event.record.endswith(LATE)) and not await self._finds_its_place(
            event, there
        ):
            await self.give_up(event)
            return
        aspects = changes.aspects
        if not is_there:
            replica = {REPLICA_HEADER: str(Replica(place_of(record)[:48], record.mtime_ns))}
            await self._bring_whole(event, there, record, replica)
            # Who had it already, from a sender that lost power, has it as it was then.
            aspects |= {Aspect.ACL} if ACL in record.system else set()
            if aspects:  # so that a refusal of these does not bring the data again
                await self._note(event, lambda now: lacking(now, event.target, aspects))
        try:
            if aspects:
                await self._describe(event, there, record, aspects)
        except CodedError as error:
            if error.code not in _GONE:
                raise
            await self.give_up(event)  # it was deleted there, and newer ones of its key wait
            return
        await self._note(event, lambda record: told(record, event.target, changes.count))

    async def _describe(
        self, event: Event, there: RemoteBucket, record: Record, aspects: Collection[str]
    ) -> None:
        named = (("versionId", place_of(record)[:48]),) if await there.keeps_ids() else ()
        protection = await self._objects.protection(
            event.bucket, event.key, record, deadline=self._deadline()
        )
        await Description(there, event.key, named).tell(record, protection, aspects, self._canned)

    async def bring_to(self, there: RemoteBucket, bucket: str, key: str, record: Record) -> str:
        """One version to any bucket, whatever the rules say; -> the ETag that it has there, "" of a delete marker.

        One with an id keeps it where that can be.
        """
        event = Event("", bucket, key, "", self._clock.now(), public_id(record))
        replica = {REPLICA_HEADER: str(Replica(record.version_id, record.mtime_ns))}
        return await self._bring_whole(event, there, record, replica if record.version_id else {})

    async def _bring_whole(
        self, event: Event, there: RemoteBucket, record: Record, replica: Mapping[str, str]
    ) -> str:
        if record.kind == Kind.MARKER:
            await there.call("DELETE", event.key, headers=replica)
            return ""
        protection = await self._objects.protection(
            event.bucket, event.key, record, deadline=self._deadline()
        )
        headers = {**replica, **headers_of(record, protection)}
        if "-" in record.etag:
            return await self._send_parts(event, there, record, headers)
        headers |= digests(record.etag, record.checksums)
        return (await self._send_data(event, there, headers)).strip('"')

    async def _finds_its_place(self, event: Event, there: RemoteBucket) -> bool:
        current = await self._objects.version(
            event.bucket, event.key, "", deadline=self._deadline()
        )
        is_current = current is not None and public_id(current) == _version(event)
        return is_current or await there.keeps_ids()

    async def _open(self, event: Event, part_number: int | None) -> Reading:
        return await self._objects.get(
            event.bucket,
            event.key,
            version=_version(event),
            part_number=part_number,
            deadline=self._deadline(),
        )

    async def _send_data(
        self,
        event: Event,
        there: RemoteBucket,
        headers: Mapping[str, str],
        query: tuple[tuple[str, str], ...] = (),
        part_number: int | None = None,
    ) -> str:
        """-> the ETag there."""
        reading = await self._open(event, part_number)
        try:
            answer = await there.call(
                "PUT", event.key, query, headers, _bytes_of(reading), reading.end - reading.start
            )
        finally:
            await reading.close()
        return answer.headers.get("etag", "")

    async def _send_parts(
        self, event: Event, there: RemoteBucket, record: Record, headers: dict[str, str]
    ) -> str:
        algorithm = next(iter(record.checksums), "")
        if algorithm:
            composite = "-" in record.checksums[algorithm]
            kind = "COMPOSITE" if composite else "FULL_OBJECT"
            summed = {"x-amz-checksum-algorithm": algorithm, "x-amz-checksum-type": kind}
            try:
                begun = await there.call("POST", event.key, _BEGIN, headers | summed)
            except CodedError:  # not every endpoint knows every algorithm
                algorithm = ""
        if not algorithm:
            begun = await there.call("POST", event.key, _BEGIN, headers)
        match = _UPLOAD_ID.search(begun.body)
        if match is None:
            raise TargetFailed("began no upload")
        upload = (("uploadId", match[1].decode()),)
        try:
            parts = [
                await self._send_part(event, there, upload, number, part, algorithm)
                for number, part in enumerate(record.parts, start=1)
            ]
            document = f"<CompleteMultipartUpload>{''.join(parts)}</CompleteMultipartUpload>"
            data = document.encode()
            done = await there.call("POST", event.key, upload, body=data, size=len(data))
        except BaseException:
            with suppress(HoldfastError, TimeoutError):
                async with asyncio.timeout(REPLICATION_OPEN_S):
                    await there.call("DELETE", event.key, upload)
            raise
        etag = _ETAG.search(done.body)
        return etag[1].decode() if etag else ""

    async def _send_part(
        self,
        event: Event,
        there: RemoteBucket,
        upload: tuple[tuple[str, str], ...],
        number: int,
        part: Part,
        algorithm: str,
    ) -> str:
        """-> its element in the document that completes the upload."""
        checksums = {algorithm: part.checksums[algorithm]} if algorithm in part.checksums else {}
        for attempt in range(1, REPLICATION_PART_TRIES + 1):
            try:
                etag = await self._send_data(
                    event,
                    there,
                    digests(part.etag, checksums),
                    (("partNumber", str(number)), *upload),
                    part.number,
                )
                break
            except TargetFailed:  # a break in the middle of a large object costs one part
                if attempt == REPLICATION_PART_TRIES:
                    raise
        told = "".join(f"<Checksum{n}>{v}</Checksum{n}>" for n, v in checksums.items())
        return f"<Part><PartNumber>{number}</PartNumber><ETag>{escape(etag)}</ETag>{told}</Part>"


def _version(event: Event) -> str:
    return event.record.removesuffix(LATE)


async def _bytes_of(reading: Reading) -> AsyncIterator[bytes]:
    async for chunk in reading.chunks():
        yield bytes(chunk)
