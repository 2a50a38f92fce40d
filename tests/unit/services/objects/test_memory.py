"""Tests that operations free their memory without the garbage collector.

Collections are rare and pause the node, and listing pages and shards are large.
"""

from __future__ import annotations

import asyncio
import gc
import weakref
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Coroutine
from typing import Any

import pytest

from node.base.limits import MIB
from node.cluster.shards.download_streams import ShardStream, StripeFrames
from tests.fakes.in_process_cluster import InProcessCluster
from tests.fakes.virtual_time import run_virtual

Scenario = Callable[[InProcessCluster, str], Coroutine[Any, Any, Any]]


async def put_small(world: InProcessCluster, key: str) -> None:
    await world.put(key, b"small")


async def put_large(world: InProcessCluster, key: str) -> None:
    await world.put(key, bytes(9 * MIB))


async def get_small(world: InProcessCluster, _key: str) -> None:
    assert await world.get("small") == b"small"


async def get_large(world: InProcessCluster, _key: str) -> None:
    assert len(await world.get("large")) == 9 * MIB


async def delete(world: InProcessCluster, _key: str) -> None:
    await world.delete("small")


async def list_keys(world: InProcessCluster, _key: str) -> None:
    assert {"large", "small"} <= set(await world.keys())


async def take_census(world: InProcessCluster, _key: str) -> None:
    assert (await world.census()).object_count >= 2


@pytest.mark.parametrize(
    "scenario", [put_small, put_large, get_small, get_large, list_keys, take_census, delete]
)
def test_an_operation_leaves_nothing_to_the_garbage_collector(scenario: Scenario) -> None:
    async def run() -> None:
        async with InProcessCluster() as world:
            await world.bucket()
            await put_small(world, "small")
            await world.put("large", bytes(9 * MIB))
            await scenario(world, "first")
            await world.clock.sleep(5)
            gc.collect()
            gc.disable()
            gc.set_debug(gc.DEBUG_SAVEALL)
            for number in range(10):
                await scenario(world, f"key{number}")
            gc.collect()

    try:
        run_virtual(run())
        left = Counter(type(each).__qualname__ for each in gc.garbage)
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
        gc.enable()
    assert left.total() < 10, left


async def test_closing_a_waiting_stream_frees_its_buffers() -> None:
    """This happens whenever a client is slow or disconnects."""
    waits, ended = asyncio.Event(), asyncio.Event()
    held = []

    async def frames() -> AsyncGenerator[StripeFrames]:
        message = memoryview(bytearray(MIB))
        held.append(weakref.ref(message))
        try:
            bound = asyncio.timeout(60)  # refers to its task
            async with bound:
                waits.set()
                await asyncio.Event().wait()
            yield StripeFrames(0, [message])
        finally:
            asyncio.get_running_loop().call_soon(ended.set)

    gc.disable()
    try:
        stream = ShardStream("node", (0,), 0, 1)
        stream.start(frames(), lambda seconds: None)
        await waits.wait()
        stream.close()
        del stream
        await ended.wait()
        assert held[0]() is None
    finally:
        gc.enable()
