"""Tests the shared memory arena: slab allocation, waiters and pins."""

from __future__ import annotations

import asyncio
import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.base.errors import DeadlineExceeded, Shed
from node.runtime.system import arena as arena_module
from node.runtime.system.arena import PAGE_BYTES, Arena, Slab, SlabQuota


def soon(seconds: float = 5.0) -> float:
    return asyncio.get_running_loop().time() + seconds


@given(st.lists(st.tuples(st.integers(1, 5 * PAGE_BYTES), st.integers(0, 20)), max_size=60))
def test_slabs_never_overlap_and_free_space_coalesces(
    script: list[tuple[int, int]],
) -> None:
    arena = Arena(32 * PAGE_BYTES)
    held: list[Slab] = []
    for nbytes, victim in script:
        slab = arena.try_alloc(nbytes)
        if slab is None:
            if held:
                held.pop(victim % len(held)).release()
        else:
            assert slab.offset % PAGE_BYTES == 0 and len(slab.view) == nbytes
            held.append(slab)
        spans = sorted((s.offset, s.offset + len(s.view)) for s in held)
        assert all(a[1] <= b[0] for a, b in itertools.pairwise(spans))
    for slab in held:
        slab.release()
    whole = arena.try_alloc(32 * PAGE_BYTES)
    assert whole is not None and whole.offset == 0, "free ranges must coalesce"
    arena.close()


def test_pinned_slab_is_not_reused_until_unpinned() -> None:
    arena = Arena(2 * PAGE_BYTES)
    slab = arena.try_alloc(2 * PAGE_BYTES)
    assert slab is not None
    slab.pin()
    slab.pin()
    slab.release()
    slab.release()
    replacement = arena.try_alloc(2 * PAGE_BYTES)
    assert replacement is not None and replacement.offset == slab.offset + 2 * PAGE_BYTES
    replacement.pin()
    replacement.release()  # the reserve is used up
    assert arena.try_alloc(1) is None
    slab.unpin()
    assert arena.try_alloc(1) is None
    slab.unpin()
    replacement.unpin()
    assert arena.try_alloc(1) is not None
    arena.close()


async def test_waiters_are_served_in_order_and_a_small_one_does_not_overtake() -> None:
    arena = Arena(4 * PAGE_BYTES)
    first, second = arena.try_alloc(2 * PAGE_BYTES), arena.try_alloc(2 * PAGE_BYTES)
    assert first is not None and second is not None
    order: list[str] = []

    async def want(name: str, pages: int) -> Slab:
        slab = await arena.alloc(pages * PAGE_BYTES, deadline=soon())
        order.append(name)
        return slab

    large = asyncio.create_task(want("large", 4))
    await asyncio.sleep(0)
    small = asyncio.create_task(want("small", 1))
    await asyncio.sleep(0)
    first.release()
    assert arena.try_alloc(1) is None, "a new request must not overtake waiters"
    second.release()
    (await large).release()
    (await small).release()
    assert order == ["large", "small"]
    assert arena.free_bytes == arena.size_bytes
    arena.close()


async def test_waiting_is_bounded_in_time_and_number(monkeypatch: pytest.MonkeyPatch) -> None:
    arena = Arena(PAGE_BYTES)
    slab = arena.try_alloc(1)
    assert slab is not None
    with pytest.raises(Shed):
        await arena.alloc(2 * PAGE_BYTES, deadline=soon())
    with pytest.raises(DeadlineExceeded):
        await arena.alloc(1, deadline=soon(0.01))
    assert arena.waiter_count == 0
    monkeypatch.setattr(arena_module, "ARENA_WAITERS", 1)
    waiting = asyncio.create_task(arena.alloc(1, deadline=soon()))
    await asyncio.sleep(0)
    with pytest.raises(Shed):
        await arena.alloc(1, deadline=soon())
    slab.release()
    (await waiting).release()
    arena.close()


async def test_a_cancelled_waiter_leaks_nothing() -> None:
    arena = Arena(PAGE_BYTES)
    slab = arena.try_alloc(1)
    assert slab is not None
    early = asyncio.create_task(arena.alloc(1, deadline=soon()))
    late = asyncio.create_task(arena.alloc(1, deadline=soon()))
    await asyncio.sleep(0)
    early.cancel()
    slab.release()  # `late` must get it even if `early` was served first
    late_slab = await late
    late_slab.release()
    again = asyncio.create_task(arena.alloc(1, deadline=soon()))
    await again
    served_then_cancelled = asyncio.create_task(arena.alloc(1, deadline=soon()))
    await asyncio.sleep(0)
    again.result().release()
    served_then_cancelled.cancel()
    with pytest.raises(asyncio.CancelledError):
        await served_then_cancelled
    assert arena.free_bytes == arena.size_bytes
    arena.close()


async def test_peers_can_allocate_when_the_client_share_is_exhausted() -> None:
    arena = Arena(16 * PAGE_BYTES)
    mine = [arena.try_alloc(PAGE_BYTES, SlabQuota.CLIENT) for _ in range(10)]
    assert (
        all(mine) and arena.try_alloc(PAGE_BYTES, SlabQuota.CLIENT) is None
    )  # clients may use ten of sixteen pages
    waiting = asyncio.ensure_future(
        arena.alloc(PAGE_BYTES, deadline=soon(), share=SlabQuota.CLIENT)
    )
    await asyncio.sleep(0)
    theirs = await arena.alloc(6 * PAGE_BYTES, deadline=soon())
    assert not waiting.done()
    theirs.release()
    await asyncio.sleep(0)
    assert not waiting.done()  # clients cannot use the peers' share
    assert mine[0] is not None
    mine[0].release()
    assert (await waiting).view.nbytes == PAGE_BYTES


async def test_spare_memory_is_limited_and_blocks_no_allocation() -> None:
    arena = Arena(32 * PAGE_BYTES)
    spare = list(iter(lambda: arena.try_alloc_low_priority(PAGE_BYTES), None))
    assert len(spare) == 8
    assert arena.try_alloc(20 * PAGE_BYTES, SlabQuota.CLIENT), "clients have all of their share"
    assert arena.try_alloc(4 * PAGE_BYTES, SlabQuota.PEER), "and peers something"
    for slab in spare:
        slab.release()
    assert arena.try_alloc_low_priority(PAGE_BYTES) is None, "too little is free"
