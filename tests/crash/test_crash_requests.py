"""Tests that cut a node's power at successive messages of DeleteObjects and CompleteMultipartUpload."""

import asyncio
import contextlib

import pytest

from node.base.errors import HoldfastError, Unavailable
from node.base.limits import MIB, OFFLINE_AFTER_S
from node.base.protocol.record import RecordKind
from tests.fakes.in_process_cluster import InProcessCluster, NodePoweredOff, make_data, simulate
from tests.unit.services.objects.bulk_deletes import (
    assert_listings_empty,
    by_name,
    delete_all,
    fill,
    kinds,
    names,
)
from tests.unit.services.objects.shard_faults import upload_parts_that_were_missed
from tests.unit.services.objects.versioning import versioned, versions

pytestmark = pytest.mark.system


@pytest.mark.ci_cases("4-False", "12-True", "20-False", "28-True")
@pytest.mark.parametrize("with_versions", [False, True])
@pytest.mark.parametrize("message", range(4, 40, 4))
def test_member_power_off_during_batch_delete(message: int, with_versions: bool) -> None:
    """The other nodes form a quorum, and every reported outcome is true."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        if with_versions:
            await versioned(world)
        keys = names(30)
        await fill(world, keys)
        await asyncio.sleep(3)
        sent = 0

        def count(_sender: str, _target: str, _what: str) -> None:
            nonlocal sent
            sent += 1
            if sent == message and world.node(4).process.alive:
                world.power_off(4)

        world.on_send = count
        began = world.clock.monotonic()
        outcomes = await delete_all(world, by_name(keys))
        world.on_send = lambda sender, target, what: None
        assert world.clock.monotonic() - began < OFFLINE_AFTER_S + 3
        assert not [one for one in outcomes if isinstance(one, HoldfastError)]
        await assert_listings_empty(world)
        if not world.node(4).process.alive:
            await world.power_on(4)
        await world.repair()
        await assert_listings_empty(world)
        assert len(await versions(world)) == (2 * len(keys) if with_versions else 0)
        assert not (await world.census()).degraded_keys

    simulate(scenario)


@pytest.mark.parametrize("message", range(2, 60, 6))
def test_coordinator_power_off_during_batch_delete(message: int) -> None:
    """Every key is either intact or deleted, all nodes agree, and the request can be repeated."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await versioned(world)
        keys = names(20)
        await fill(world, keys)
        await asyncio.sleep(3)
        wanted = by_name(keys)
        await world.crash_during(
            2, message, world.node(2).objects.delete_batch("bucket", wanted, deadline=1e9)
        )
        seen = {at: await world.keys(at=at) for at in (1, 3, 4)}
        assert seen[1] == seen[3] == seen[4]
        if not world.node(2).process.alive:
            await world.power_on(2)
        await world.repair()
        assert await world.keys(at=2) == seen[1]
        for key in seen[1]:
            assert await world.get(key, at=3) == make_data(100, keys.index(key))
        there = await versions(world)
        assert {v.key for v in there if not v.is_delete_marker} == set(keys), "no version was lost"
        assert kinds(await delete_all(world, wanted, at=3)) == {RecordKind.MARKER: len(keys)}
        await assert_listings_empty(world)

    simulate(scenario)


@pytest.mark.ci_cases(40, 110, 180)
@pytest.mark.parametrize("step", range(5, 250, 35))
def test_power_off_while_missing_parts_are_rebuilt(step: int) -> None:
    """CompleteMultipartUpload is atomic at every crash point, and a retry finishes it."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        upload_id, chosen = await upload_parts_that_were_missed(world, (4, 3, 1))

        async def complete(at: int) -> None:
            await world.on(
                at,
                lambda o, d: o.complete_upload(
                    "bucket", "big", upload_id, chosen, checksums={}, deadline=d
                ),
            )

        sent = 0

        def count(sender: str, target: str, what: str) -> None:
            nonlocal sent
            if sender == world.names[1]:
                sent += 1
                if sent == step:
                    world.power_off(2)

        world.on_send = count
        with contextlib.suppress(NodePoweredOff, Unavailable):
            await complete(2)
        world.on_send = lambda sender, target, what: None
        if not world.node(2).process.alive:
            await world.detect_failures()
            await world.power_on(2)
        await world.repair()
        await complete(3)
        whole = b"".join(make_data(5 * MIB, n) for n in (1, 2, 3))
        for number in (1, 2, 3, 4):
            assert await world.get("big", at=number) == whole
        await world.repair()
        assert not (await world.census()).degraded_keys

    simulate(scenario, seed=step)
