"""Tests that small keys share the messages of a move, and that a page never undoes a client's write."""

from __future__ import annotations

import asyncio
import itertools
from contextlib import suppress

import pytest

from node.base.errors import DeadlineExceeded, PlacementChanged, QuorumLost
from node.services.rebalance import key_mover, page_mover
from tests.fakes.catalog_rows import count_work
from tests.fakes.in_process_cluster import make_data, simulate_with
from tests.fakes.mixed_pools import MixedPools
from tests.unit.services.rebalance.move_ranges import move_range, put_small_keys
from tests.unit.services.rebalance.rebalancing import live_keys, move

CODES = ("2+1", "2+2")


def count_messages(keys: int, size: int, deleter: int = 1) -> int:
    counts = []

    async def scenario(world: MixedPools) -> None:
        await world.bucket()
        data = {f"k{number}": make_data(size, number) for number in range(keys)}
        for key, value in data.items():
            await world.put(key, value)
        await asyncio.sleep(1)
        world.set_weights(0, 1)
        with count_work(world) as work:
            await world.spawn(world.node(1).process, move_range(world, deleter))
        counts.append(work.messages)
        assert not live_keys(world, 0)
        assert {key: await world.get(key) for key in data} == data

    simulate_with(MixedPools, scenario, codes=CODES)
    return counts[0]


def test_messages_grow_with_pages_and_bytes_but_not_with_keys() -> None:
    few = count_messages(3, 1000)
    assert count_messages(30, 1000) == few
    assert few < count_messages(3, 10_000) < count_messages(30, 100_000) < 3 * few


def test_a_page_is_deleted_through_a_drive_without_the_fence() -> None:
    assert count_messages(3, 1000, deleter=3) == count_messages(30, 1000, deleter=3)


@pytest.mark.parametrize("missed", ["put", "delete"])
def test_a_page_is_deleted_through_a_drive_that_missed_a_write(missed: str) -> None:
    async def scenario(world: MixedPools) -> None:
        await world.bucket()
        data = await put_small_keys(world, 3)
        world.power_off(3)
        await world.detect_failures()
        await world.delete("k0")
        del data["k0"]
        if missed == "put":
            data["k0"] = b"new"
            await world.put("k0", b"new")
        await world.power_on(3)
        world.set_weights(0, 1)
        await world.spawn(world.node(1).process, move_range(world, deleter=3))
        assert {key: await world.get(key) for key in await world.keys()} == data
        await move(world)
        assert {key: await world.get(key) for key in await world.keys()} == data

    simulate_with(MixedPools, scenario, codes=CODES)


@pytest.mark.parametrize("is_sealed", [False, True])
def test_client_wins_before_each_round_of_a_page(
    monkeypatch: pytest.MonkeyPatch, is_sealed: bool
) -> None:
    """The page's locks have expired, and node 4 still has the old placement."""
    run_ops, commit = page_mover.run_ops_on_slots, page_mover.GroupCommitter.commit
    interrupted: list[int] = []

    async def scenario(world: MixedPools) -> None:
        await world.bucket()
        data = await put_small_keys(world, 4)
        world.uninformed = {world.names[3]}
        world.set_weights(0, 1, only=(1, 2, 3))
        if is_sealed:
            world.sealed = world.revision
            world.publish_topology(only=(1, 2, 3))
        rounds = itertools.count()

        async def interrupt() -> None:
            if next(rounds) != chosen:
                return
            interrupted.append(chosen)
            await world.put("k0", b"new", at=2)
            await world.delete("k1", at=3)
            data["k0"] = b"new"
            del data["k1"]
            with suppress(PlacementChanged, *([DeadlineExceeded] if is_sealed else [])):
                await world.put("k2", b"stale", at=4)
                data["k2"] = b"stale"
            await asyncio.sleep(1)

        def after_clients(step):
            async def run(*arguments, **options):
                await interrupt()
                return await step(*arguments, **options | {"deadline": world.clock.monotonic() + 9})

            return run

        monkeypatch.setattr(page_mover, "key_lock_resource", lambda name: f"object:other/{name}")
        monkeypatch.setattr(page_mover, "run_ops_on_slots", after_clients(run_ops))
        monkeypatch.setattr(page_mover.GroupCommitter, "commit", after_clients(commit))
        await world.spawn(world.node(1).process, move_range(world))
        world.uninformed = set()
        world.publish_topology()
        await move(world)
        assert {key: await world.get(key) for key in await world.keys()} == data

    for chosen in range(4 if is_sealed else 6):
        simulate_with(MixedPools, scenario, codes=CODES)
        assert interrupted[-1] == chosen


def test_an_empty_replacement_proves_nothing_while_heartbeats_lag() -> None:
    async def scenario(world: MixedPools) -> None:
        await world.bucket()
        await put_small_keys(world, 2)
        world.power_off(1)
        await world.replace(1, 0)
        world.set_weights(0, 1)
        node = world.node(1)
        node.engine.cluster.rebuilding_slots = lambda view: frozenset()
        run_range = node.engine.scheduler.executor.handlers["rebalance"]
        request = key_mover.encode(key_mover.MoveRequest(world.revision, 0, 0.0, b"b", None, 9))
        result = await world.spawn(node.process, run_range(request))
        assert key_mover.decode_move_result(result).misplaced == 2
        world.power_off(2)
        await world.detect_failures()
        with pytest.raises(QuorumLost, match="too few drives"):
            await world.spawn(node.process, run_range(request))

    simulate_with(MixedPools, scenario, codes=("1+1", "2+2"))
