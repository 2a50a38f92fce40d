"""Caches the metadata of buckets in each process, and invalidates it on all nodes when a bucket changes.

Caching a bucket for BUCKET_CACHE_S is harmless: the drives refuse a write under an old generation
(node.services.buckets.registry), and a reader of a deleted bucket finds no keys. Absence is never cached.

A change or deletion is acknowledged once every online node has invalidated its cache. An unresponsive node is
awaited until it is declared offline, and a node that sees an offline peer return invalidates all of its buckets.
Only if two nodes cannot reach each other while clients reach both may one use a stale entry until it expires.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import msgspec

from node.base.errors import DeadlineExceeded, HoldfastError, NoSuchBucket
from node.base.limits import (
    BUCKET_CACHE_BYTES,
    BUCKET_CACHE_ENTRIES,
    BUCKET_CACHE_S,
    BUCKET_NOTIFY_TIMEOUT_S,
    LARGE_BUCKET_BYTES,
    MAX_CALL_S,
)
from node.base.model.buckets import BucketInfo
from node.base.protocol.bucket_labels import DOCUMENT_PREFIX
from node.cluster.quorum.cluster import SYSTEM_BUCKET, Cluster
from node.cluster.quorum.fan_out import FanOut
from node.cluster.rpc.methods import RpcMethod
from node.cluster.state.membership import PeerStatus
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import ADMIN
from node.runtime.observe.metrics.identity import IdentityMetrics
from node.services.buckets.bucket_documents import decode_bucket
from node.services.documents.store import DocumentStore, SystemDocument

BUCKET_NOTIFY_RETRY_S = 0.1

_OLD = float("-inf")
_notices = msgspec.msgpack.Decoder(tuple[str, int])


class BucketCache:
    """This process's copy of the buckets that it has used."""

    def __init__(
        self,
        cluster: Cluster,
        documents: DocumentStore,
        guard: Guard,
        observer: IdentityMetrics,
        notify_workers: Callable[[bytes, float], Awaitable[object]] | None,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._documents = documents
        self._guard = guard
        self._observer = observer
        self._cache: dict[str, tuple[float, BucketInfo]] = {}
        # Large entries displace only each other, so that one account cannot cheaply empty the cache.
        self._large_sizes: dict[str, int] = {}  # oldest first
        self._large_bytes = 0
        self._reading: dict[str, asyncio.Future[BucketInfo]] = {}
        self._outdated: dict[str, int] = {}  # buckets that changed while being read
        # Notifies this node's other processes by a deadline. None if there are none.
        self._notify_workers = notify_workers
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

    async def _load_bucket(self, name: str) -> BucketInfo:
        """Reads a bucket document under the "config_read" policy. A timeout is 503, never "not found"."""
        policy = ADMIN["config_read"]
        began = self._clock.monotonic()

        async def attempt(until: float) -> SystemDocument | None:
            return await self._documents.read(DOCUMENT_PREFIX + name, deadline=until)

        known = self.get_cached_even_if_stale(name)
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
        is_older = known is not None and document.version < known.generation
        if is_older and known is self.get_cached_even_if_stale(name):
            self.evict(name)  # that generation was lost with the target of a move
        return self.add_bucket(decode_bucket(document))

    def add_bucket(self, info: BucketInfo) -> BucketInfo:
        known = self._cache.get(info.name)
        if known is not None and known[1].generation > info.generation:
            return known[1]  # a read that started before a change may finish after it
        if known is None and len(self._cache) >= BUCKET_CACHE_ENTRIES:
            self._drop(next(iter(self._cache)))
        self._count_size(info)
        is_old = info.generation < self._outdated.pop(info.name, 0)
        until = _OLD if is_old else self._clock.monotonic() + BUCKET_CACHE_S
        self._cache[info.name] = until, info
        return info

    def _count_size(self, info: BucketInfo) -> None:
        self._large_bytes -= self._large_sizes.pop(info.name, 0)
        size = info.estimate_settings_bytes()
        if size > LARGE_BUCKET_BYTES:
            while self._large_sizes and self._large_bytes + size > BUCKET_CACHE_BYTES:
                self._drop(next(iter(self._large_sizes)))
            self._large_sizes[info.name] = size
            self._large_bytes += size

    def _drop(self, name: str) -> None:
        known = self._cache.pop(name, None)
        self._large_bytes -= self._large_sizes.pop(name, 0)
        if known is not None and name in self._reading:  # it may return an older generation
            self._outdated[name] = max(known[1].generation, self._outdated.get(name, 0))

    async def invalidate_peer_caches(self, name: str, generation: int, deadline: float) -> None:
        """Returns once every online node has invalidated older generations of the bucket.

        Does not wait for an unresponsive node: it is offline, or receives the notice before its next request.
        """
        for listener in self.change_listeners:
            listener(name)
        notice = msgspec.msgpack.encode((name, generation))
        if self._notify_workers is not None:
            await self._notify_workers(notice, deadline)
        timeout_s = BUCKET_NOTIFY_TIMEOUT_S + self._cluster.membership.timeout_extension_s
        until = min(deadline, self._clock.monotonic() + timeout_s)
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
        """Invalidates the cache when a peer returns or is first seen, because its notices may have been missed."""
        if old in (PeerStatus.DEAD, PeerStatus.UNKNOWN):
            self.invalidate_all()

    def invalidate_all(self) -> None:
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
        self._drop(name)
        self._outdated.pop(name, None)
