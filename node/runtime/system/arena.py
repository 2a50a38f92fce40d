"""Allocates the node's erasure coding buffers as page-aligned slabs of one shared-memory file.

The drive processes map the same memfd, so bulk data is never copied through a socket. First-fit allocation from the
lowest offset touches few pages, and adjacent free ranges are merged. When memory runs out, callers wait in a
bounded FIFO queue until their deadline.

A slab is free once it is released and unpinned. A drive operation pins its slabs until the drive replies or its
process exits, because a hung drive may access the memory long after the caller has timed out. Such abandoned
slabs may take ABANDONED_SHARE of the arena. Further ones are replaced from a reserve behind the arena, whose pages
exist only while they are needed.

Client transfers wait for peers, and a peer needs a slab to respond. To prevent distributed deadlock, clients get at
most CLIENT_SHARE of the arena and have their own queue. Optimizations such as reading several stripes together get
at most SPARE_SHARE, only while plenty is free, and never wait.
"""

from __future__ import annotations

import asyncio
import bisect
import contextlib
import enum
import mmap
import os
from collections import deque

from node.base.errors import DeadlineExceeded, Shed
from node.base.limits import ARENA_BYTES, ARENA_WAITERS
from node.runtime.system.shared_memory import create_memory_file
from node.storage_engine.worker_handoff import ARENA_SHIFT

PAGE_BYTES = mmap.PAGESIZE
CLIENT_SHARE = 0.625
SPARE_SHARE = 0.25
ABANDONED_SHARE = 0.375


class SlabQuota(enum.IntEnum):
    """The share of the buffer memory that an allocation counts against."""

    CLIENT = 0
    PEER = 1
    SPARE = 2


def size_with_reserve(size_bytes: int) -> int:
    """Returns the size of the shared memory of an arena."""
    return 2 * size_bytes


def create_shared_memory(size_bytes: int) -> int:
    """Creates the shared memory for an arena and returns its descriptor."""
    return create_memory_file("holdfast-arena", size_with_reserve(size_bytes))


class Slab:
    """An allocated range of the arena. `view` has the requested length, and `offset` is page-aligned."""

    __slots__ = ("_arena", "_pins", "_released", "_share", "_span_bytes", "offset", "view")

    def __init__(
        self, arena: Arena, offset: int, nbytes: int, span_bytes: int, share: SlabQuota
    ) -> None:
        self._arena = arena
        self._share = share
        self._pins = 0
        self._released = False
        self._span_bytes = span_bytes
        self.offset = offset
        at = offset - arena.base
        self.view = arena.memory[at : at + nbytes]

    def pin(self) -> None:
        assert not self._released, "cannot pin a released slab"
        self._pins += 1

    def unpin(self) -> None:
        assert self._pins > 0
        self._pins -= 1
        if self._released and not self._pins:
            self._arena._release_abandoned_range(self.offset, self._span_bytes, self._share)

    def free_pages_outside(self, start: int, end: int) -> int:
        """Frees the pages outside bytes [start, end) of the view, unless pinned. Returns the size still allocated."""
        if self._released or self._pins:
            return self._span_bytes
        before = start // PAGE_BYTES * PAGE_BYTES
        kept = _round_up_to_pages(end - before)
        behind = self._span_bytes - before - kept
        begin, self.offset, self._span_bytes = self.offset, self.offset + before, kept
        if before:
            self._arena._release_range(begin, before, self._share)
        if behind:
            self._arena._release_range(self.offset + kept, behind, self._share)
        return kept

    def release(self) -> None:
        """Frees the slab once it is unpinned. Safe to call twice."""
        if not self._released:
            self._released = True
            if self._pins:
                self._arena._abandon_range(self.offset, self._span_bytes, self._share)
            else:
                self._arena._release_range(self.offset, self._span_bytes, self._share)


class Arena:
    """An allocator over `size_bytes` of shared memory (a multiple of the page size), for one event loop."""

    def __init__(
        self, size_bytes: int = ARENA_BYTES, *, owner: int = 0, descriptor: int | None = None
    ) -> None:
        """`owner` is the process's number within the node. `descriptor` is existing memory to use."""
        assert size_bytes > 0 and size_bytes % PAGE_BYTES == 0
        self.size_bytes = size_bytes
        self.base = owner << ARENA_SHIFT
        self.descriptor = create_shared_memory(size_bytes) if descriptor is None else descriptor
        self._map = mmap.mmap(self.descriptor, size_with_reserve(size_bytes))
        self.memory = memoryview(self._map)
        self.free_bytes = size_bytes
        self._offsets = [self.base]  # of the free ranges, sorted
        self._sizes = {self.base: len(self._map)}
        self._end = self.base + size_bytes  # of the usable memory
        self._abandoned_bytes = 0  # of the slabs that were not replaced
        self._replaced: set[int] = set()  # the offsets of the others
        self._used = [0, 0, 0]  # by share
        self._limits = [int(size_bytes * CLIENT_SHARE), size_bytes, int(size_bytes * SPARE_SHARE)]
        self._queues: tuple[deque[_Waiter], deque[_Waiter]] = (deque(), deque())

    @property
    def waiter_count(self) -> int:
        return sum(map(len, self._queues))

    def try_alloc(self, nbytes: int, share: SlabQuota = SlabQuota.PEER) -> Slab | None:
        """Returns a slab, or None if there is no space or others in this share are waiting."""
        if self._queues[share]:
            return None
        return self._alloc_first_fit(nbytes, share)

    def try_alloc_low_priority(self, nbytes: int) -> Slab | None:
        """Returns an optional slab, or None if memory is scarce."""
        if self.waiter_count or self.free_bytes - nbytes < self.size_bytes * (1 - CLIENT_SHARE):
            return None
        return self._alloc_first_fit(nbytes, SlabQuota.SPARE)

    async def alloc(
        self, nbytes: int, *, deadline: float, share: SlabQuota = SlabQuota.PEER
    ) -> Slab:
        """Waits for a slab. Raises Shed if it can never fit or the queue is full, and DeadlineExceeded on timeout."""
        span = _round_up_to_pages(nbytes)
        if span > self._limits[share]:
            raise Shed(f"a stripe buffer of {nbytes} bytes exceeds the available memory")
        slab = self.try_alloc(nbytes, share)
        if slab is not None:
            return slab
        queue = self._queues[share]
        if len(queue) >= ARENA_WAITERS:
            raise Shed("too many requests are waiting for stripe buffers")
        loop = asyncio.get_running_loop()
        future: asyncio.Future[Slab] = loop.create_future()
        place = (nbytes, future)
        queue.append(place)
        timer = loop.call_at(deadline, _time_out_waiter, future)
        try:
            return await future
        except BaseException:
            if future.done() and not future.cancelled() and future.exception() is None:
                future.result().release()  # granted at the moment of cancellation
            elif place in queue:
                queue.remove(place)
                self._allocate_for_waiters()  # a smaller request behind it may now fit
            raise
        finally:
            timer.cancel()

    def free_pages_if_unused(self) -> None:
        """Returns the memory to the kernel, unless a slab is in use."""
        if self._sizes.get(self.base) == len(self._map):
            with contextlib.suppress(OSError):  # some sandboxes lack it
                self._map.madvise(mmap.MADV_REMOVE)

    def close(self) -> None:
        """Closes the descriptor. The memory stays mapped while any slab is held."""
        os.close(self.descriptor)

    # ---- abandoned slabs ----
    def _abandon_range(self, offset: int, span: int, share: SlabQuota) -> None:
        has_reserve = self._end + span <= self.base + len(self._map)
        if self._abandoned_bytes + span <= self.size_bytes * ABANDONED_SHARE or not has_reserve:
            self._abandoned_bytes += span
        else:
            self._replaced.add(offset)
            self._extend(span, share)
            self._allocate_for_waiters()

    def _release_abandoned_range(self, offset: int, span: int, share: SlabQuota) -> None:
        if offset in self._replaced:
            self._replaced.remove(offset)
            self._extend(-span, share)
            for free_range in self._sizes.items():
                self._free_pages_behind_end(*free_range)
        else:
            self._abandoned_bytes -= span
        self._release_range(offset, span, share)

    def _extend(self, span: int, share: SlabQuota) -> None:
        self._end += span
        self.free_bytes += span
        self._used[share] -= span

    def _free_pages_behind_end(self, offset: int, span: int) -> None:
        if (start := max(offset, self._end)) < offset + span:
            with contextlib.suppress(OSError):  # some sandboxes lack it
                self._map.madvise(mmap.MADV_REMOVE, start - self.base, offset + span - start)

    # ---- free ranges ----
    def _alloc_first_fit(self, nbytes: int, share: SlabQuota) -> Slab | None:
        span = _round_up_to_pages(nbytes)
        if self._used[share] + span > self._limits[share]:
            return None
        for index, offset in enumerate(self._offsets):
            size = self._sizes[offset]
            if size < span:
                continue
            if offset + span > self._end:
                break
            del self._sizes[offset]
            if size == span:
                del self._offsets[index]
            else:
                self._offsets[index] = offset + span
                self._sizes[offset + span] = size - span
            self.free_bytes -= span
            self._used[share] += span
            return Slab(self, offset, nbytes, span, share)
        return None

    def _release_range(self, offset: int, span: int, share: SlabQuota) -> None:
        self.free_bytes += span
        self._used[share] -= span
        if offset + span > self._end:
            self._free_pages_behind_end(offset, span)
        index = bisect.bisect_left(self._offsets, offset)
        if index < len(self._offsets) and self._offsets[index] == offset + span:
            span += self._sizes.pop(self._offsets.pop(index))
        if index > 0:
            before = self._offsets[index - 1]
            if before + self._sizes[before] == offset:
                self._sizes[before] += span
                self._allocate_for_waiters()
                return
        self._offsets.insert(index, offset)
        self._sizes[offset] = span
        self._allocate_for_waiters()

    def _allocate_for_waiters(self) -> None:
        for share in (SlabQuota.PEER, SlabQuota.CLIENT):
            queue = self._queues[share]
            while queue:
                nbytes, future = queue[0]
                if not future.done():
                    slab = self._alloc_first_fit(nbytes, share)
                    if slab is None:
                        break
                    future.set_result(slab)
                queue.popleft()


_Waiter = tuple[int, asyncio.Future[Slab]]


def _round_up_to_pages(nbytes: int) -> int:
    assert nbytes > 0
    return -(-nbytes // PAGE_BYTES) * PAGE_BYTES


def _time_out_waiter(future: asyncio.Future[Slab]) -> None:
    if not future.done():
        future.set_exception(DeadlineExceeded("timed out waiting for a stripe buffer"))
