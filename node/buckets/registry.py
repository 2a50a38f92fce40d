"""Creates, configures, caches and deletes buckets, whose metadata is stored in the internal system bucket.

A bucket's generation is the version of its metadata, and every write carries it.
Deleting a bucket first fences its generation on the drives, so no write is acknowledged into a deleted bucket, and
a recreated bucket has a higher generation. Caching a bucket for BUCKET_CACHE_S is therefore harmless: the drives
refuse a write under an old generation, and a reader of a deleted bucket finds no keys. Absence is never cached.

A change or deletion is acknowledged once every online node has invalidated its cache. An unresponsive node is
awaited until it is declared offline, and a node that sees an offline peer return invalidates all of its buckets.
Only if two nodes cannot reach each other while clients reach both may one use a stale entry until it expires.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import TypeVar
from weakref import WeakValueDictionary

import msgspec

from node import limits
from node.buckets.bucket_documents import (
    StoredBucket,
    compute_labels,
    decode_bucket,
    decode_stored_bucket,
    encode_stored_bucket,
    get_stored_labels,
)
from node.buckets.bucket_limit import BucketLimit
from node.buckets.bucket_listing import BucketLister
from node.buckets.emptiness import EmptinessUndecided, Fence
from node.buckets.listing import KeyLister, Slots
from node.buckets.system_documents import DocumentConflict, DocumentStore, SystemDocument
from node.cluster.membership import PeerStatus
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
from node.limits import BUCKET_CACHE_ENTRIES, BUCKET_CACHE_S, BUCKET_NOTIFY_TIMEOUT_S, MAX_CALL_S
from node.model.buckets import BucketInfo, BucketPage
from node.model.conditions import Condition
from node.model.names import check_dns_labels
from node.observe.metrics.identity import IdentityMetrics
from node.protocol import bucket_labels, drive_ops
from node.protocol import record as records
from node.protocol.bucket_labels import DEFAULT_ACCOUNT, DOCUMENT_PREFIX, EVERY
from node.protocol.record import Record
from node.quorum.coordinator import RecordFactory, WriteCoordinator
from node.quorum.erasure_sets import SYSTEM_BUCKET, Cluster, SetView
from node.quorum.fan_out import FanOut
from node.quorum.slot_requests import run_ops_on_slots
from node.rpc.methods import RpcMethod

BUCKET_NOTIFY_RETRY_S = 0.1
T = TypeVar("T")
RENEWALS = 2  # refreshes of a stale bucket per write
_RELABEL_PAGE = 32  # buckets that are rewritten concurrently

_OLD = float("-inf")
_notices = msgspec.msgpack.Decoder(tuple[str, int])


class BucketRegistry:
    """Stores the metadata of buckets and caches it on this node."""

    def __init__(
        self,
        cluster: Cluster,
        documents: DocumentStore,
        keys: KeyLister,
        region: str,
        guard: Guard,
        observer: IdentityMetrics,
        notify_workers: Callable[[bytes, float], Awaitable[object]] | None,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._documents = documents
        self.lister = BucketLister(cluster, documents, keys)
        self._limit = BucketLimit(self.lister, cluster.clock)
        self._region = region
        self._guard = guard
        self._observer = observer
        self._cache: dict[str, tuple[float, BucketInfo]] = {}
        self._reading: dict[str, asyncio.Future[BucketInfo]] = {}
        self._outdated: dict[str, int] = {}  # buckets that changed while being read
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        # Notifies this node's other processes by a deadline. None if there are none.
        self.notify_workers = notify_workers
        self.change_listeners: list[Callable[[str], None]] = []  # called with a bucket's name
        cluster.membership.add_peer_status_listener(self._on_peer_status_change)

    async def get(
        self, name: str, *, fresh: bool = False, generation: int = 0, deadline: float
    ) -> BucketInfo:
        """Returns a bucket. Raises NoSuchBucket only after a quorum read. A cached `generation` does not expire."""
        if name == SYSTEM_BUCKET:
            return BucketInfo(name=name, created_s=0.0, generation=0, owner="")
        known = self._cache.get(name)
        if known is not None and not fresh:
            until, info = known
            if self._clock.monotonic() < until or info.generation == generation:
                return info
        # Concurrent cache misses share one read, and each waits until its own deadline.
        reading = self._reading.get(name)
        if reading is None:
            reading = self._cluster.spawn_task(self._load_bucket(name))
            self._reading[name] = reading
            reading.add_done_callback(lambda _: self._reading.pop(name, None))
        await asyncio.wait([reading], timeout=max(0.0, deadline - self._clock.monotonic()))
        if not reading.done():
            raise DeadlineExceeded("timed out reading the bucket configuration")
        return reading.result()

    async def list_page(
        self,
        after: str,
        limit: int,
        *,
        setting: str = "",
        label: str = EVERY,
        prefix: str = "",
        deadline: float,
    ) -> BucketPage[BucketInfo]:
        """Returns up to `limit` buckets after the name `after`, optionally only those with a `setting` or `label`.

        The cost depends on the page, not on the other buckets. `self.lister.list_summaries` costs a fraction of it,
        and suffices to learn which buckets have changed. Nothing is cached, so a scan displaces no busy bucket.
        """
        label = bucket_labels.make_setting_label(setting) if setting else label
        page = await self.lister.list_summaries(
            after, limit, label=label, prefix=prefix, deadline=deadline
        )
        found = {
            each.name: info
            for each in page.buckets
            if (info := self.get_cached_even_if_stale(each.name))
            and (info.generation, info.created_s) == (each.generation, each.created_s)
        }
        unknown = [each.name for each in page.buckets if each.name not in found]
        for info in await self.lister.read_buckets(unknown, deadline=deadline):
            if not setting or setting in info.settings:  # it may have changed since it was listed
                found[info.name] = info
        return BucketPage(tuple(found[name] for name in sorted(found)), page.next_after)

    async def _load_bucket(self, name: str) -> BucketInfo:
        """Reads a bucket document under the "config_read" policy. A timeout is 503, never "not found"."""
        policy = ADMIN["config_read"]
        began = self._clock.monotonic()

        async def attempt(until: float) -> SystemDocument | None:
            return await self._documents.read(DOCUMENT_PREFIX + name, deadline=until)

        try:
            document = await self._guard.run_with_retries(
                "config", "config_read", policy, None, attempt, deadline=began + MAX_CALL_S
            )
        except DeadlineExceeded:
            self._observer.count_config_timeout("config")
            raise
        finally:
            self._observer.record_config_read("config", self._clock.monotonic() - began)
        if document is None:
            self.evict(name)
            raise NoSuchBucket(bucket=name)
        return self._add_to_cache(decode_bucket(document))

    def _add_to_cache(self, info: BucketInfo) -> BucketInfo:
        known = self._cache.get(info.name)
        if known is not None and known[1].generation > info.generation:
            return known[1]  # a read that started before a change may finish after it
        if known is None and len(self._cache) >= BUCKET_CACHE_ENTRIES:
            self._cache.pop(next(iter(self._cache)))
        is_old = info.generation < self._outdated.pop(info.name, 0)
        until = _OLD if is_old else self._clock.monotonic() + BUCKET_CACHE_S
        self._cache[info.name] = until, info
        return info

    async def _invalidate_peer_caches(self, name: str, generation: int, deadline: float) -> None:
        """Returns once every online node has invalidated older generations of the bucket.

        Does not wait for an unresponsive node: it is offline, or receives the notice before its next request.
        """
        for listener in self.change_listeners:
            listener(name)
        notice = msgspec.msgpack.encode((name, generation))
        timeout_s = BUCKET_NOTIFY_TIMEOUT_S + self._cluster.membership.timeout_extension_s
        until = min(deadline, self._clock.monotonic() + timeout_s)
        if self.notify_workers is not None:
            await self.notify_workers(notice, until)
        alive = self._cluster.membership.online_peers
        left = set(alive())
        while left and self._clock.monotonic() < until:
            notices: FanOut[str, bytes] = FanOut()
            for peer in left:
                call = self._cluster.peers.call(peer, RpcMethod.BUCKET, notice, deadline=until)
                notices.add(peer, call)
            await notices.wait_for_responsive_nodes(self._cluster.is_unresponsive)
            left = {peer for peer in notices.errors if not self._cluster.is_unresponsive(peer)}
            left &= set(alive())
            if left:
                await self._clock.sleep(BUCKET_NOTIFY_RETRY_S)

    def _on_peer_status_change(self, _peer: str, old: PeerStatus, _new: PeerStatus) -> None:
        """Invalidates the cache when a peer returns, because notices may have been missed in the meantime."""
        if old is PeerStatus.DEAD:
            self._cache = {name: (_OLD, info) for name, (_, info) in self._cache.items()}

    def handle_invalidation(self, _context: object, notice: bytes) -> bytes:
        """Handles RpcMethod.BUCKET by invalidating the cached bucket, which is read again on demand."""
        try:
            name, generation = _notices.decode(notice)
        except msgspec.DecodeError as error:
            raise HoldfastError(f"invalid bucket change notice: {error}") from error
        known = self._cache.get(name)
        if known is not None and known[1].generation < generation:
            self._cache[name] = _OLD, known[1]
        if name in self._reading:
            self._outdated[name] = generation
        for listener in self.change_listeners:
            listener(name)
        return b""

    def get_cached_even_if_stale(self, name: str) -> BucketInfo | None:
        known = self._cache.get(name)
        return None if known is None else known[1]

    def get_cached_unless_invalidated(self, name: str) -> BucketInfo | None:
        until, info = self._cache.get(name, (_OLD, None))
        return None if until == _OLD else info

    def evict(self, name: str) -> None:
        self._cache.pop(name, None)
        self._outdated.pop(name, None)

    async def create(
        self, name: str, owner: str, settings: Mapping[str, str], *, deadline: float
    ) -> BucketInfo:
        check_dns_labels(name)
        if not await self._limit.admit_bucket(deadline=deadline):
            if await self._documents.read(DOCUMENT_PREFIX + name, deadline=deadline) is not None:
                raise BucketAlreadyExists(bucket=name)
            raise CodedError(
                "TooManyBuckets",
                f"The cluster has reached its limit of {limits.MAX_BUCKETS:,} buckets.",
            )
        stored = StoredBucket(name, self._clock.now(), owner, self._region, settings=dict(settings))
        try:
            document = await self._write_bucket(stored, None, deadline)
        except DocumentConflict as error:
            raise BucketAlreadyExists(bucket=name) from error
        return self._add_to_cache(decode_bucket(document))

    async def _write_bucket(
        self,
        stored: StoredBucket,
        previous: SystemDocument | None,
        deadline: float,
        *,
        add_labels: bool = False,
        in_default_account: bool = False,
    ) -> SystemDocument:
        """Replaces the `previous` document. Raises DocumentConflict if it has changed.

        An unlabeled bucket stays so until `add_labels`, which is how the backfill finds what older releases wrote.
        """
        labels = None if previous is None else get_stored_labels(previous)
        annotations = {}
        if labels is not None or previous is None or add_labels:
            is_default = (
                in_default_account
                or (
                    DEFAULT_ACCOUNT in labels
                    if labels
                    else not self.lister.is_account(stored.owner)
                )
                # An older release would delete the account without relabeling its buckets.
                or not self._cluster.is_upgrade_finalized
            )
            current = compute_labels(stored, in_default_account=is_default)
            annotations = bucket_labels.encode_annotations(current, stored.created_s)
        return await self._documents.write(
            DOCUMENT_PREFIX + stored.name,
            encode_stored_bucket(stored),
            expected=0 if previous is None else previous.version,
            owner=stored.owner,
            annotations=annotations,
            deadline=deadline,
        )

    async def label_for_default_account(self, owner: str, deadline: float) -> None:
        """Labels an account's buckets so that the default account lists them once the account is deleted."""
        after: str | None = ""
        while after is not None:
            page = await self.lister.list_summaries(
                after, _RELABEL_PAGE, label=bucket_labels.make_owner_label(owner), deadline=deadline
            )
            names = [DOCUMENT_PREFIX + each.name for each in page.buckets]
            documents = await self._documents.read_many(names, deadline=deadline)
            await asyncio.gather(
                *(self._add_default_label(each, deadline) for each in documents.values())
            )
            after = page.next_after

    async def _add_default_label(self, document: SystemDocument | None, deadline: float) -> None:
        while document is not None:
            labels = get_stored_labels(document)
            if (
                labels is None or DEFAULT_ACCOUNT in labels
            ):  # every listing considers an unlabeled one
                return
            stored = decode_stored_bucket(document.data)
            try:
                document = await self._write_bucket(
                    stored, document, deadline, in_default_account=True
                )
            except DocumentConflict:
                document = await self._documents.read(
                    DOCUMENT_PREFIX + stored.name, deadline=deadline
                )

    async def configure(
        self,
        name: str,
        change: Callable[[dict[str, str]], None],
        *,
        at_once: bool = False,
        add_labels: bool = False,
        deadline: float,
    ) -> BucketInfo:
        """Changes a bucket's settings and increments its generation. Writes in flight survive this by retrying.

        `at_once` also fences the old generation on the drives, so that no node can write with cached settings.
        Changes of one bucket through this node are serialized, so only other nodes can conflict.
        """
        lock = self._locks.setdefault(name, asyncio.Lock())
        try:
            async with asyncio.timeout(deadline - self._clock.monotonic()):
                await lock.acquire()
        except TimeoutError:
            raise DeadlineExceeded("timed out waiting for other changes to the bucket") from None
        try:
            return await self._update_settings(
                name, change, at_once=at_once, add_labels=add_labels, deadline=deadline
            )
        finally:
            lock.release()

    async def _update_settings(
        self,
        name: str,
        change: Callable[[dict[str, str]], None],
        *,
        at_once: bool,
        add_labels: bool,
        deadline: float,
    ) -> BucketInfo:
        # An attempt only fails because another change succeeded.
        while self._clock.monotonic() < deadline:
            document = await self._documents.read(DOCUMENT_PREFIX + name, deadline=deadline)
            if document is None:
                raise NoSuchBucket(bucket=name)
            stored = decode_stored_bucket(document.data)
            settings = dict(stored.settings)
            change(settings)
            stored.settings = settings
            try:
                written = await self._write_bucket(
                    stored, document, deadline, add_labels=add_labels
                )
            except DocumentConflict:
                continue
            info = self._add_to_cache(decode_bucket(written))
            await self._invalidate_peer_caches(name, info.generation, deadline)
            if at_once:
                await self._fence_bucket_writes(name, document.version, deadline)
            return info
        raise LockContended("too many concurrent changes to the bucket")

    async def delete(
        self, name: str, is_empty: Callable[[Fence | None], Awaitable[bool]], *, deadline: float
    ) -> int:
        """Deletes an empty bucket and returns its last generation.

        Checks for keys, fences, checks again and deletes, so no acknowledged write is lost. The second check uses
        only fenced drives, because another drive may accept a write just after responding.
        """
        document = await self._documents.read(DOCUMENT_PREFIX + name, deadline=deadline)
        if document is None:
            raise NoSuchBucket(bucket=name)
        if not await is_empty(None):
            raise BucketNotEmpty(bucket=name)
        fenced = await self._fence_bucket_writes(name, document.version, deadline)
        self.evict(name)
        try:
            empty = await is_empty(Fence(document.version, fenced))
        except EmptinessUndecided:
            raise  # the fence keeps the progress valid for a retry, until a write lifts it
        except BaseException:
            self._cluster.spawn_task(self._bump_bucket_generation(document, deadline))
            raise
        if not empty:
            await self._bump_bucket_generation(document, deadline)
            raise BucketNotEmpty(bucket=name)
        try:
            await self._documents.delete(
                DOCUMENT_PREFIX + name, expected=document.version, deadline=deadline
            )
        except DocumentConflict as error:
            if await self._documents.read(DOCUMENT_PREFIX + name, deadline=deadline) is None:
                raise NoSuchBucket(bucket=name) from error
            raise CodedError(
                "OperationAborted",
                "A conflicting operation is in progress against this bucket. Try again.",
            ) from error
        self.evict(name)
        await self._invalidate_peer_caches(name, document.version + 1, deadline)
        return document.version

    async def lift_deletion_fence(
        self, name: str, generation: int, *, deadline: float
    ) -> BucketInfo:
        """Lifts the fence of a bucket that still exists, for a write that it blocks. Raises NoSuchBucket.

        The DeleteBucket either failed, or is overtaken: its delete is conditional on the document that it read.
        """
        document = await self._documents.read(DOCUMENT_PREFIX + name, deadline=deadline)
        if document is None:
            self.evict(name)
            raise NoSuchBucket(bucket=name)
        if document.version != generation:
            return self._add_to_cache(decode_bucket(document))
        try:
            await self._bump_bucket_generation(document, deadline)
        except DocumentConflict:
            self.evict(name)  # another write was faster, or the bucket was deleted
        return await self.get(name, deadline=deadline)

    async def reload_stale_bucket(self, info: BucketInfo, *, deadline: float) -> BucketInfo:
        """Returns the current bucket after the drives refused the generation in `info`. Raises NoSuchBucket."""
        fresh = await self.get(info.name, fresh=True, deadline=deadline)
        if fresh.generation == info.generation:
            fresh = await self.lift_deletion_fence(info.name, info.generation, deadline=deadline)
        return fresh

    async def _bump_bucket_generation(self, document: SystemDocument, deadline: float) -> None:
        """Rewrites the same document, which gives the bucket a generation above the fence."""
        written = await self._write_bucket(decode_stored_bucket(document.data), document, deadline)
        self._add_to_cache(decode_bucket(written))

    async def _fence_bucket_writes(self, name: str, generation: int, deadline: float) -> Slots:
        """Fences a generation on enough drives of every set that it cannot reach a quorum. Returns those slots."""
        op, views = drive_ops.BucketFence(name, generation), self._cluster.views
        by_set = await asyncio.gather(
            *(
                run_ops_on_slots(
                    self._cluster, view, dict.fromkeys(range(view.n), (op,)), deadline=deadline
                )
                for view in views
            )
        )
        fenced: dict[int, set[int]] = {}
        for view, replies in zip(views, by_set, strict=True):
            done = {slot for slot, (reply,) in replies.items() if isinstance(reply, drive_ops.Done)}
            if len(done) < view.n // 2 + 1:
                raise QuorumLost(
                    f"no quorum to fence the bucket: {len(done)} of {view.n} drives confirmed, "
                    f"{view.n // 2 + 1} needed"
                )
            fenced[view.index] = done
        return fenced


async def retry_if_bucket_stale(
    buckets: BucketRegistry,
    info: BucketInfo,
    attempt: Callable[[BucketInfo], Awaitable[T]],
    *,
    deadline: float,
) -> T:
    """Runs `attempt` with a cached bucket, refreshing it and retrying if the drives refuse its generation."""
    for _ in range(RENEWALS):
        try:
            return await attempt(info)
        except NoSuchBucket:
            info = await buckets.reload_stale_bucket(info, deadline=deadline)
    return await attempt(info)


async def write_retrying_stale_bucket(
    writer: WriteCoordinator,
    buckets: BucketRegistry,
    view: SetView,
    info: BucketInfo,
    key: str,
    make_record: RecordFactory,
    *,
    shards: Mapping[int, bytes] | None = None,
    staged: Collection[int] | None = None,
    condition: Condition | None = None,
    skip_absent: bool = False,
    former: SetView | None = None,
    deadline: float,
) -> Record | None:
    """Runs `WriteCoordinator.write` under a bucket generation that may be stale (see `retry_if_bucket_stale`)."""

    async def attempt(known: BucketInfo) -> Record | None:
        return await writer.write(
            view,
            (known.name, key),
            with_bucket_generation(known, make_record),
            shards=shards,
            staged=staged,
            condition=condition,
            skip_absent=skip_absent,
            former=former,
            deadline=deadline,
        )

    return await retry_if_bucket_stale(buckets, info, attempt, deadline=deadline)


def with_bucket_generation(info: BucketInfo, make_record: RecordFactory) -> RecordFactory:
    def made(epoch: bytes, base: bytes) -> Record:
        record = make_record(epoch, base)
        if record.bucket_generation == info.generation:
            return record
        return records.replace(record, bucket_generation=info.generation)

    return made
