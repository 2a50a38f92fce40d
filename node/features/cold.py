"""Data that lies at other endpoints: brought there for lifecycle rules, read from there, copied back for a while.

Theory of operation. A document names the object there before its first byte is sent. Only when the endpoint has
acknowledged all of it, and says that it has as much, the version's record is written anew: from then on drives let go
of its shards, as of any data that nobody refers to. What ends a node before that leaves the version as it was, and an
object there that no record names. The same is left by who deletes or overwrites the version later. So the node in
charge goes through the documents once for each day: what no record names any more is deleted there, and then its
document. Before that it writes the version anew, so that no record of a dark drive can name it later. Whoever cannot be
sure keeps both. What is younger than COLD_GRACE_S may be under way, by whatever clock: those that differ by more than
minutes cannot sign for the endpoint. The documents also count what lies there.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol

import msgspec
import xxhash

from node.buckets.documents import Documents
from node.buckets.listing import Lister
from node.buckets.pace import Pace
from node.config.levels import COLD
from node.errors import (
    ClientError,
    CodedError,
    HoldfastError,
    NoSuchBucket,
    NoSuchVersion,
    PreconditionFailed,
    TargetDown,
    TargetFailed,
)
from node.features.remote import Endpoints, RemoteBucket
from node.limits import (
    COLD_BLOCK_BYTES,
    COLD_DEADLINE_S,
    COLD_GRACE_S,
    COLD_LOOK_S,
    COLD_MOST_BYTES,
    COLD_TURN_S,
    LIFECYCLE_AT_ONCE,
    LOOK_AFTER_FAILURE_S,
    MIB,
)
from node.model import cold
from node.model.cold import Place
from node.model.objects import Reading
from node.objects.service import Objects
from node.protocol.record import Kind, Part, Record
from node.quorum.sets import SYSTEM_BUCKET, Cluster
from node.runtime.ports import Rng

_THERE, _SWEEP = "cold/there/", "cold/sweep"
_PAGE = 500
_PLAIN = {"accept-encoding": "identity"}


class Log(Protocol):
    def warning(self, event: str, **fields: object) -> object: ...


class ColdReads:
    """node.objects.cold.ColdData."""

    def __init__(self, endpoints: Endpoints) -> None:
        self._endpoints = endpoints

    async def __call__(self, place: Place, start: int, end: int) -> bytes:
        target, _, bucket = place.target.partition("/")
        there = self._endpoints.bucket(target, bucket, row="read_source")
        headers = {**_PLAIN, "range": f"bytes={start}-{end - 1}"}
        answer = await there.ask("GET", place.name, (), headers, max_bytes=COLD_BLOCK_BYTES + MIB)
        if answer.status not in (200, 206):  # never "not found": the object is known to be there
            raise TargetFailed(f"{place.target} answered {answer.status} for the data of an object")
        return answer.body


class _There(msgspec.Struct, frozen=True):
    """An object there, and the version that it was made for."""

    bucket: str
    key: str
    version: str
    target: str
    size: int
    begun_s: float


class _Sweep(msgspec.Struct, frozen=True):
    """`after`: where the node in charge is among the documents; "": between two days."""

    day: int = 0
    after: str = ""
    objects: int = 0
    size_bytes: int = 0
    told_objects: int = 0  # by the last one that came to its end
    told_bytes: int = 0


@dataclass(slots=True)
class ColdStatus:
    objects: int = 0
    size_bytes: int = 0
    problem: str = ""


class ColdStorage:
    """This node's part of the work. `classes`: TARGET/BUCKET by the name of the storage class."""

    def __init__(
        self,
        cluster: Cluster,
        objects: Objects,
        documents: Documents,
        lister: Lister,
        endpoints: Endpoints,
        classes: Mapping[str, str],
        pace: Pace,
        rng: Rng,
        log: Log,
        day_s: float,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._objects = objects
        self._documents = documents
        self._lister = lister
        self._endpoints = endpoints
        self._classes = classes
        self._pace = pace
        self._rng = rng
        self._log = log
        self._day_s = day_s
        self._looks_at = 0.0
        self._failure = ""  # why the last turn that failed did
        self._asks_at: dict[str, float] = {}  # targets that failed are left alone until then
        self.status = ColdStatus()

    def _deadline(self) -> float:
        return self._clock.monotonic() + COLD_DEADLINE_S

    def _bucket(self, target: str) -> RemoteBucket:
        name, _, bucket = target.partition("/")
        return self._endpoints.bucket(name, bucket)

    # ---- there ----------------------------------------------------------------------------------
    async def move(self, bucket: str, key: str, version: str, storage_class: str) -> bool:
        """-> whether its data lies there now. Small and very large objects, and those that have left, stay as they are.

        Unavailable where the endpoint cannot take it now.
        """
        target = self._classes.get(storage_class)
        if target is None:
            raise TargetFailed(
                f"the storage class {storage_class} is not in HOLDFAST_STORAGE_CLASSES of this node"
            )
        if not self._cluster.supports(COLD):
            return False
        if self._clock.monotonic() < self._asks_at.get(target, 0.0):
            raise TargetDown(f"{target} took no data lately; it is asked again in a while")
        reading = await self._objects.cold.stored(bucket, key, version, deadline=self._deadline())
        try:
            record = reading.record
            if not _may_leave(record):
                return False
            name = f"holdfast/{self._rng.bytes(16).hex()}"
            begun_s = self._clock.now()
            told = _There(bucket, key, version, target, record.size, begun_s)
            await self._write(_THERE + name, told)
            place = await self._send(reading, target, name)
        except TargetFailed as error:
            self._asks_at[target] = self._clock.monotonic() + COLD_LOOK_S
            raise TargetFailed(f"{target} {error}") from None
        finally:
            await reading.close()

        def leave(now: Record) -> Record:
            same = _data_of(now.parts) == _data_of(record.parts)
            if not same or self._clock.now() > begun_s + COLD_GRACE_S / 2:
                raise PreconditionFailed()  # written again meanwhile, or soon taken for left over
            return cold.moved(now, storage_class, place)

        await self._objects.cold.reword(bucket, key, version, leave, deadline=self._deadline())
        return True

    async def _send(self, reading: Reading, target: str, name: str) -> Place:
        """Answers when the endpoint has all of it."""
        there, record = self._bucket(target), reading.record
        sums, md5, block = bytearray(), hashlib.md5(usedforsecurity=False), bytearray()

        async def data() -> AsyncIterator[bytes]:
            async for chunk in reading.chunks():
                piece = bytes(chunk)
                md5.update(piece)
                block.extend(piece)
                while len(block) >= COLD_BLOCK_BYTES:
                    sums.extend(xxhash.xxh3_64_digest(memoryview(block)[:COLD_BLOCK_BYTES]))
                    del block[:COLD_BLOCK_BYTES]
                yield piece
            if block:
                sums.extend(xxhash.xxh3_64_digest(bytes(block)))

        headers = {"content-type": "application/octet-stream"}
        began = self._clock.monotonic()
        answer = await there.call("PUT", name, (), headers, data(), record.size)
        await self._pace.rest(self._clock.monotonic() - began)
        etag = answer.headers.get("etag", "").strip('"')
        await self._check_there(target, name, record.size)
        if (
            len(etag) == 32
            and "x-amz-server-side-encryption" not in answer.headers
            and etag != md5.hexdigest()
        ):
            raise TargetFailed("has other data than was written there")
        parts = tuple(msgspec.structs.replace(part, data_id=b"") for part in record.parts)
        return Place(target, name, bytes(sums), parts)

    async def _check_there(self, target: str, name: str, size: int) -> None:
        """Before anything here is let go."""
        seen = await self._bucket(target).call("HEAD", name, (), _PLAIN)
        if seen.headers.get("content-length") != str(size):
            raise TargetFailed("has another size of what was written there")

    # ---- what lies there ------------------------------------------------------------------------
    async def turn(self) -> None:
        """The node in charge looks through it once for each day."""
        now = self._clock.monotonic()
        if now < self._looks_at or not self._cluster.is_in_charge():
            return
        self._looks_at = now + min(COLD_LOOK_S, self._day_s / 20)
        try:
            await self._sweep(now + COLD_TURN_S)
        except HoldfastError as error:
            self._failure = str(error)
            self._note(self._failure)
            self._looks_at = min(self._looks_at, now + LOOK_AFTER_FAILURE_S)
        else:
            if self.status.problem == self._failure:
                self._note("")

    def _note(self, problem: str) -> None:
        if problem and problem != self.status.problem:
            self._log.warning("data at other endpoints waits", reason=problem)
        self.status.problem = problem

    async def _sweep(self, until: float) -> None:
        document = await self._documents.read(_SWEEP, deadline=self._deadline())
        sweep = msgspec.json.decode(document.data, type=_Sweep) if document else _Sweep()
        self.status.objects, self.status.size_bytes = sweep.told_objects, sweep.told_bytes
        today = int(self._clock.now() / self._day_s)
        if not sweep.after:
            if sweep.day == today:
                return
            self._note("")
        while self._clock.monotonic() < until:
            names = await self._names(sweep.after)
            kept = await self._pace.each(
                names, self._look_at, at_once=LIFECYCLE_AT_ONCE, until=math.inf
            )
            sweep = msgspec.structs.replace(
                sweep,
                day=today,
                after=names[-1] if names else "",
                objects=sweep.objects + sum(size > 0 for size in kept),
                size_bytes=sweep.size_bytes + sum(kept),
            )
            if not names:
                sweep = _Sweep(today, "", 0, 0, sweep.objects, sweep.size_bytes)
            await self._write(_SWEEP, sweep)
            if not names:
                return

    async def _look_at(self, name: str) -> int:
        """-> the bytes that lie there for it. What no version names any more is deleted."""
        document = await self._documents.read(name, deadline=self._deadline())
        if document is None:
            return 0
        there = msgspec.json.decode(document.data, type=_There)
        try:
            if await self._is_needed(there, name.removeprefix(_THERE)):
                return there.size
            await self._delete(there.target, name.removeprefix(_THERE))
            await self._documents.delete(name, expected=document.version, deadline=self._deadline())
        except (
            HoldfastError
        ) as error:  # one endpoint must not hold up the others; tomorrow it is asked again
            self._note(f"{there.target}: {error}")
            return there.size
        return 0

    async def _is_needed(self, there: _There, name: str) -> bool:
        record = await self._objects.version(
            there.bucket, there.key, there.version, deadline=self._deadline()
        )
        place = None if record is None else cold.place_of(record)
        if place is None or place.name != name:
            if self._clock.now() < there.begun_s + COLD_GRACE_S:
                return True  # it may be under way
            await self._write_anew(there, name)
            return False
        assert record is not None
        await self._end_copy(there, place, record)
        return True

    async def _write_anew(self, there: _There, name: str) -> None:
        """Drives that are dark may have a record that names it, and would be believed when they return.

        What is written after that one ends it, as it does with any write that nobody knows the outcome of.
        """

        def same(now: Record) -> Record:
            place = cold.place_of(now)
            if place is not None and place.name == name:
                raise PreconditionFailed()
            return now

        with suppress(NoSuchVersion, NoSuchBucket):  # to delete it was to write, too
            await self._objects.cold.reword(
                there.bucket, there.key, there.version, same, deadline=self._deadline()
            )

    async def _delete(self, target: str, name: str) -> None:
        """Again is harmless."""
        try:
            await self._bucket(target).call("DELETE", name)
        except CodedError as error:
            if error.code != "NoSuchKey":
                raise

    async def _end_copy(self, there: _There, place: Place, record: Record) -> None:
        """Of a copy here that was wanted until now; one whose node lost power over it is made."""
        until_s, name = cold.wanted_until(record), (there.bucket, there.key, there.version)
        if until_s is None:
            return
        with suppress(ClientError):  # it changed since
            if until_s <= self._clock.now():
                await self._check_there(there.target, place.name, there.size)
                await self._objects.cold.reword(*name, cold.let_go, deadline=self._deadline())
            else:
                await self._objects.cold.bring_back(*name, deadline=self._deadline())

    # ---- documents ------------------------------------------------------------------------------
    async def _write(self, name: str, value: msgspec.Struct) -> None:
        data = msgspec.json.encode(value)
        await self._documents.write(name, data, expected=None, deadline=self._deadline())

    async def _names(self, after: str) -> list[str]:
        entries, _ = await self._lister.entries(
            SYSTEM_BUCKET,
            prefix=_THERE.encode(),
            after=after.encode(),
            limit=_PAGE,
            deadline=self._deadline(),
        )
        return [entry.key.decode() for entry in entries]


def _may_leave(record: Record) -> bool:
    """Small objects travel with their records, which costs less than a request."""
    is_here = cold.place_of(record) is None and not record.inline
    return record.kind == Kind.OBJECT and is_here and 0 < record.size <= COLD_MOST_BYTES


def _data_of(parts: tuple[Part, ...]) -> list[bytes]:
    return [part.data_id for part in parts]
