"""Buckets: documents with a generation that every commit carries.

A bucket that is deleted fences its generation at the drives first, so no write is acknowledged into a
bucket that is gone; a bucket made anew has a higher one. What this node remembers of buckets may be
old: a write under an old generation is refused by the drives, and the reader of a deleted bucket finds
no keys; so a memory of BUCKET_CACHE_S is harmless, and absence is never remembered.
Who changes or deletes a bucket is answered when every living node has heard of it, so none goes by what it
remembers after that. One that keeps silent is waited for until it is dead, and who hears again from a dead one reads
its buckets anew. Only where two nodes cannot hear each other, and clients reach both, may the other one go by its
memory until that has aged.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Protocol, TypeVar
from weakref import WeakValueDictionary

import msgspec

from node.buckets.documents import Document, DocumentConflict, Documents
from node.buckets.listing import Slots
from node.cluster.membership import Status
from node.errors import (
    BucketAlreadyExists,
    BucketNotEmpty,
    CodedError,
    DeadlineExceeded,
    HoldfastError,
    LockContended,
    NoSuchBucket,
    QuorumLost,
)
from node.guard.guard import Guard
from node.guard.policy import ADMIN
from node.limits import BUCKET_CACHE_ENTRIES, BUCKET_CACHE_S, BUCKET_NOTIFY_TIMEOUT_S
from node.model.buckets import BucketInfo
from node.model.conditions import Condition
from node.model.names import check_labels
from node.protocol import drive_ops
from node.protocol import record as records
from node.protocol.record import Record
from node.quorum.coordinator import Coordinator, RecordFactory
from node.quorum.fan_out import FanOut
from node.quorum.sets import SYSTEM_BUCKET, Cluster, SetView, replies
from node.rpc.methods import Method

BUCKET_NOTIFY_RETRY_S = 0.1
T = TypeVar("T")
_PREFIX = "buckets/"
RENEWALS = 2  # of what is known of a bucket, for one write


class ConfigObserver(Protocol):
    def config_read(self, operation: str, seconds: float) -> None: ...

    def config_read_timeout(self, operation: str) -> None: ...


class _Stored(msgspec.Struct):
    name: str
    created_s: float
    owner: str
    region: str = ""
    fenced: int = 0  # generations up to this one are refused by the drives
    settings: dict[str, str] = {}


_OLD = float("-inf")
_notices = msgspec.msgpack.Decoder(tuple[str, int])
_encoder = msgspec.json.Encoder()
_decoder = msgspec.json.Decoder(_Stored)


class BucketRegistry:
    """Bucket documents and what this node remembers of them."""

    def __init__(
        self,
        cluster: Cluster,
        documents: Documents,
        region: str,
        guard: Guard,
        observer: ConfigObserver,
        notify_workers: Callable[[bytes, float], Awaitable[object]] | None,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._documents = documents
        self._region = region
        self._guard = guard
        self._observer = observer
        self._known: dict[str, tuple[float, BucketInfo]] = {}
        self._reading: dict[str, asyncio.Future[BucketInfo]] = {}
        self._outdated: dict[str, int] = {}  # buckets that were changed while they were being read
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        # Tells the other processes of this node, by a deadline; None: there are none.
        self.notify_workers = notify_workers
        cluster.membership.on_change(self._on_member)

    async def get(
        self, name: str, *, fresh: bool = False, generation: int = 0, deadline: float
    ) -> BucketInfo:
        """NoSuchBucket only on a quorum's word. `generation`: what is known of this one does not age."""
        if name == SYSTEM_BUCKET:
            return BucketInfo(name=name, created_s=0.0, generation=0, owner="")
        known = self._known.get(name)
        if known is not None and not fresh:
            until, info = known
            if self._clock.monotonic() < until or info.generation == generation:
                return info
        # Many requests that miss at once share one read, and each waits for it for as long as it may itself.
        reading = self._reading.get(name)
        if reading is None:
            reading = self._cluster.spawn(self._read(name))
            self._reading[name] = reading
            reading.add_done_callback(lambda _: self._reading.pop(name, None))
        await asyncio.wait([reading], timeout=max(0.0, deadline - self._clock.monotonic()))
        if not reading.done():
            raise DeadlineExceeded("the bucket's configuration could not be read in time")
        return reading.result()

    async def _read(self, name: str) -> BucketInfo:
        """A configuration read: 3 s an attempt, 10 s in all, measured; a timeout is 503, never "not found"."""
        policy = ADMIN["config_read"]
        began = self._clock.monotonic()

        async def attempt(until: float) -> Document | None:
            return await self._documents.read(_PREFIX + name, deadline=until)

        try:
            document = await self._guard.run(
                "config",
                "config_read",
                policy,
                None,
                attempt,
                deadline=began + policy.total_s,
            )
        except DeadlineExceeded:
            self._observer.config_read_timeout("config")
            raise
        finally:
            self._observer.config_read("config", self._clock.monotonic() - began)
        if document is None:
            self.forget(name)
            raise NoSuchBucket(bucket=name)
        return self._remember(_info(document))

    def _remember(self, info: BucketInfo) -> BucketInfo:
        known = self._known.get(info.name)
        if known is not None and known[1].generation > info.generation:
            return known[1]  # a read that began before a change may end after it
        if len(self._known) >= BUCKET_CACHE_ENTRIES:
            self._known.pop(next(iter(self._known)))
        is_old = info.generation < self._outdated.pop(info.name, 0)
        self._known[info.name] = (
            _OLD if is_old else self._clock.monotonic() + BUCKET_CACHE_S,
            info,
        )
        return info

    async def _notify_peers(self, name: str, generation: int, deadline: float) -> None:
        """Returns when no living node goes by what it remembers of an older generation.

        Who keeps silent is not waited for: it is dark, or hears of it before what it is asked next.
        """
        notice = msgspec.msgpack.encode((name, generation))
        until = min(deadline, self._clock.monotonic() + BUCKET_NOTIFY_TIMEOUT_S)
        if self.notify_workers is not None:
            await self.notify_workers(notice, until)
        alive = self._cluster.membership.alive
        left = set(alive())
        while left and self._clock.monotonic() < until:
            told: FanOut[str, bytes] = FanOut()
            for peer in left:
                call = self._cluster.peers.call(peer, Method.BUCKET, notice, deadline=until)
                told.add(peer, call)
            await told.all_but(self._cluster.is_unresponsive)
            left = {peer for peer in told.errors if not self._cluster.is_unresponsive(peer)}
            left &= set(alive())
            if left:
                await self._clock.sleep(BUCKET_NOTIFY_RETRY_S)

    def _on_member(self, _peer: str, old: Status, _new: Status) -> None:
        """Who was dead may have changed buckets meanwhile, or others for whom this node was."""
        if old is Status.DEAD:
            self._known = {name: (_OLD, info) for name, (_, info) in self._known.items()}

    def on_changed(self, _context: object, notice: bytes) -> bytes:
        """The inbound side of Method.BUCKET: what is remembered is old. It is read anew when it is needed."""
        try:
            name, generation = _notices.decode(notice)
        except msgspec.DecodeError as error:
            raise HoldfastError(f"this is no notice of a bucket: {error}") from error
        known = self._known.get(name)
        if known is not None and known[1].generation < generation:
            self._known[name] = _OLD, known[1]
        if name in self._reading:
            self._outdated[name] = generation
        return b""

    def remembered(self, name: str) -> BucketInfo | None:
        """As the last request found it, which may be old."""
        known = self._known.get(name)
        return None if known is None else known[1]

    def unchanged(self, name: str) -> BucketInfo | None:
        """The same, unless somebody has changed the bucket since."""
        until, info = self._known.get(name, (_OLD, None))
        return None if until == _OLD else info

    def forget(self, name: str) -> None:
        self._known.pop(name, None)
        self._outdated.pop(name, None)

    async def create(
        self, name: str, owner: str, settings: Mapping[str, str], *, deadline: float
    ) -> BucketInfo:
        check_labels(name)
        now = self._clock.now()
        stored = _Stored(name, now, owner, self._region, settings=dict(settings))
        try:
            document = await self._documents.write(
                _PREFIX + name, _encoder.encode(stored), expected=0, deadline=deadline
            )
        except DocumentConflict as error:
            raise BucketAlreadyExists(bucket=name) from error
        return self._remember(_info(document))

    async def configure(
        self,
        name: str,
        change: Callable[[dict[str, str]], None],
        *,
        at_once: bool = False,
        deadline: float,
    ) -> BucketInfo:
        """Changes a bucket's settings; its generation grows with it, which open writes survive by a retry.

        `no_delay`: the older generation is closed at the drives, so that no node goes on by what it remembers.
        Changes of one bucket through this node take turns, so that only other nodes can come between.
        """
        turn = self._locks.setdefault(name, asyncio.Lock())
        try:
            async with asyncio.timeout(deadline - self._clock.monotonic()):
                await turn.acquire()
        except TimeoutError:
            raise DeadlineExceeded("others change the bucket") from None
        try:
            return await self._configure(name, change, at_once=at_once, deadline=deadline)
        finally:
            turn.release()

    async def _configure(
        self,
        name: str,
        change: Callable[[dict[str, str]], None],
        *,
        at_once: bool,
        deadline: float,
    ) -> BucketInfo:
        while (
            self._clock.monotonic() < deadline
        ):  # an attempt is lost only to a change that was made
            document = await self._documents.read(_PREFIX + name, deadline=deadline)
            if document is None:
                raise NoSuchBucket(bucket=name)
            stored = _decoder.decode(document.data)
            settings = dict(stored.settings)
            change(settings)
            stored.settings = settings
            try:
                written = await self._documents.write(
                    _PREFIX + name,
                    _encoder.encode(stored),
                    expected=document.version,
                    deadline=deadline,
                )
            except DocumentConflict:
                continue
            info = self._remember(_info(written))
            await self._notify_peers(name, info.generation, deadline)
            if at_once:
                await self._fence(name, document.version, deadline)
            return info
        raise LockContended("other nodes change the bucket all the time")

    async def delete(
        self, name: str, is_empty: Callable[[Slots | None], Awaitable[bool]], *, deadline: float
    ) -> int:
        """Look, fence, look again, delete: nothing acknowledged can be in it when it goes. -> its last generation.

        The second look is at fenced drives alone: another one may take a write right after it was asked.
        """
        document = await self._documents.read(_PREFIX + name, deadline=deadline)
        if document is None:
            raise NoSuchBucket(bucket=name)
        if not await is_empty(None):
            raise BucketNotEmpty(bucket=name)
        fenced = await self._fence(name, document.version, deadline)
        self.forget(name)
        try:
            empty = await is_empty(fenced)
        except BaseException:
            self._cluster.spawn(self._reopen(name, document, deadline))
            raise
        if not empty:
            await self._reopen(name, document, deadline)
            raise BucketNotEmpty(bucket=name)
        try:
            await self._documents.delete(
                _PREFIX + name, expected=document.version, deadline=deadline
            )
        except DocumentConflict as error:
            if await self._documents.read(_PREFIX + name, deadline=deadline) is None:
                raise NoSuchBucket(bucket=name) from error
            raise CodedError(
                "OperationAborted",
                "A conflicting operation is in progress against this bucket. Try again.",
            ) from error
        self.forget(name)
        await self._notify_peers(name, document.version + 1, deadline)
        return document.version

    async def reopen(self, name: str, generation: int, *, deadline: float) -> BucketInfo:
        """For a write that finds the bucket there and its generation closed: by a DeleteBucket that died,
        or that this write overtakes (its delete is conditional on the document it read). NoSuchBucket.
        """
        document = await self._documents.read(_PREFIX + name, deadline=deadline)
        if document is None:
            self.forget(name)
            raise NoSuchBucket(bucket=name)
        if document.version != generation:
            return self._remember(_info(document))
        try:
            await self._reopen(name, document, deadline)
        except DocumentConflict:
            self.forget(name)  # another one was faster, or the bucket has gone
        return await self.get(name, deadline=deadline)

    async def renew(self, info: BucketInfo, *, deadline: float) -> BucketInfo:
        """The bucket as it is, for a write that the drives refused by the generation in `info`. NoSuchBucket."""
        fresh = await self.get(info.name, fresh=True, deadline=deadline)
        if fresh.generation == info.generation:
            fresh = await self.reopen(info.name, info.generation, deadline=deadline)
        return fresh

    async def _reopen(self, name: str, document: Document, deadline: float) -> None:
        """Not deleted after all: the same document again has a generation above the fence."""
        written = await self._documents.write(
            _PREFIX + name, document.data, expected=document.version, deadline=deadline
        )
        self._remember(_info(written))

    async def _fence(self, name: str, generation: int, deadline: float) -> Slots:
        """So many drives of every set that none can accept the generation by a quorum any more; -> which."""
        fenced: dict[int, set[int]] = {}
        op = drive_ops.encode(drive_ops.BucketFence(name, generation))
        for view in self._cluster.views:
            fan_out: FanOut[str, tuple[bytes, ...] | bytes] = FanOut()
            done = fenced[view.index] = set()
            for member in self._cluster.reachable(view):
                items = tuple((drive, op) for drive in member.drives)
                fan_out.add(member.node, self._cluster.run_ops(member, items, deadline=deadline))
            await fan_out.until(lambda: False, deadline - self._clock.monotonic())
            for node, answer in fan_out.results.items():
                for slot, data in zip(view.by_node[node].slots, replies(answer), strict=False):
                    if isinstance(drive_ops.decode_reply(data), drive_ops.Done):
                        done.add(slot)
            if len(done) < view.n // 2 + 1:
                raise QuorumLost(f"{len(done)} of {view.n} drives closed the bucket")
        return fenced


async def renewed(
    buckets: BucketRegistry,
    info: BucketInfo,
    attempt: Callable[[BucketInfo], Awaitable[T]],
    *,
    deadline: float,
) -> T:
    """`attempt` by what is known of a bucket, which may be old: when it is refused, the bucket is read anew."""
    for _ in range(RENEWALS):
        try:
            return await attempt(info)
        except NoSuchBucket:
            info = await buckets.renew(info, deadline=deadline)
    return await attempt(info)


async def write_renewed(
    writer: Coordinator,
    buckets: BucketRegistry,
    view: SetView,
    info: BucketInfo,
    key: str,
    make: RecordFactory,
    *,
    shards: Mapping[int, bytes] | None = None,
    staged: Collection[int] | None = None,
    condition: Condition | None = None,
    skip_absent: bool = False,
    former: SetView | None = None,
    deadline: float,
) -> Record | None:
    """A write under a generation that may be old (see `renewed`, and Writer.write)."""

    async def attempt(known: BucketInfo) -> Record | None:
        return await writer.write(
            view,
            (known.name, key),
            with_generation(known, make),
            shards=shards,
            staged=staged,
            condition=condition,
            skip_absent=skip_absent,
            former=former,
            deadline=deadline,
        )

    return await renewed(buckets, info, attempt, deadline=deadline)


def with_generation(info: BucketInfo, make: RecordFactory) -> RecordFactory:
    """Records that carry the bucket's generation as it is known now."""

    def made(epoch: bytes, base: bytes) -> Record:
        record = make(epoch, base)
        if record.bucket_generation == info.generation:
            return record
        return records.replace(record, bucket_generation=info.generation)

    return made


def _info(document: Document) -> BucketInfo:
    stored = _decoder.decode(document.data)
    return BucketInfo(
        name=stored.name,
        created_s=stored.created_s,
        generation=document.version,
        owner=stored.owner,
        region=stored.region,
        settings=stored.settings,
    )
