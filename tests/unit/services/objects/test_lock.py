"""Tests that Object Lock protects versions on every node and against concurrent requests."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from node.base.errors import HoldfastError, NoSuchVersion
from node.base.model.object_lock_rules import (
    OBJECT_LOCK,
    ObjectLocked,
    ObjectLockState,
    RetentionMode,
    default_retention,
    lock_state_to_metadata,
)
from node.base.model.objects import NewObjectMetadata
from node.cluster.shards.upload_bodies import BytesBody
from tests.fakes.in_process_cluster import InProcessCluster, simulate
from tests.unit.services.objects.versioning import delete, get, hold, locked_bucket, put, versions

DAY_NS = 86_400 * 10**9


async def protection(world: InProcessCluster, version: str = "") -> ObjectLockState:
    async def read(objects, deadline):
        record = await objects.head("bucket", "k", version=version, deadline=deadline)
        return await objects.get_object_lock_state("bucket", "k", record, deadline=deadline)

    return await world.on(4, read)


@pytest.mark.parametrize("newer", [False, True])
def test_a_held_version_stays_until_the_hold_is_lifted(newer: bool) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await locked_bucket(world)
        version = await put(world, "k", b"kept")
        if newer:
            await put(world, "k", b"newer")
        await hold(world, version)
        for at in (1, 2, 3, 4):
            with pytest.raises(ObjectLocked):
                await delete(world, "k", version, at=at)
        await delete(world, "k")  # a marker hides it
        await put(world, "k", b"over it")
        assert await get(world, "k", version) == b"kept"
        await hold(world, version, on=False)
        assert (await protection(world, version)).legal_hold is False
        assert await delete(world, "k", version) == version
        with pytest.raises(NoSuchVersion):
            await hold(world, version)

    simulate(scenario)


def test_explicit_and_default_retention() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await locked_bucket(world, "GOVERNANCE 2 Days")
        now_ns = int(world.clock.now() * 1e9)
        by_default = await put(world, "k", b"1")
        found = await protection(world, by_default)
        assert found.mode is RetentionMode.GOVERNANCE
        assert 2 * DAY_NS <= found.until_ns - now_ns < 2 * DAY_NS + 10**10
        own = ObjectLockState(mode=RetentionMode.COMPLIANCE, until_ns=now_ns + 30 * 10**9)
        new = NewObjectMetadata(system=lock_state_to_metadata(own))
        record = await world.on(
            1, lambda o, d: o.put("bucket", "k", BytesBody(b"2"), new, deadline=d)
        )
        assert await protection(world) == own
        for version, may_bypass in ((by_default, True), (record.version_id, False)):
            for bypass in (False, True):
                remove = world.on(
                    3,
                    lambda o, d, v=version, b=bypass: o.delete(
                        "bucket", "k", version=v, bypass_governance=b, deadline=d
                    ),
                )
                if bypass and may_bypass:
                    await remove
                else:
                    with pytest.raises(ObjectLocked):
                        await remove
        await asyncio.sleep(30)
        await delete(world, "k", record.version_id)
        assert await versions(world) == []

    simulate(scenario)


def test_allowed_retention_changes() -> None:
    now, later, latest = 100, 200, 300
    held = ObjectLockState(mode=RetentionMode.COMPLIANCE, until_ns=later)
    assert (
        held.with_retention(RetentionMode.COMPLIANCE, latest, now, bypass=False).until_ns == latest
    )
    for mode, until_ns in (
        (RetentionMode.COMPLIANCE, later - 1),
        (RetentionMode.GOVERNANCE, latest),
        (None, 0),
    ):
        for bypass in (False, True):
            with pytest.raises(ObjectLocked):
                held.with_retention(mode, until_ns, now, bypass=bypass)
        assert held.with_retention(mode, until_ns, later, bypass=False).mode is mode
        governed = replace(held, mode=RetentionMode.GOVERNANCE)
        if (mode, until_ns) != (RetentionMode.GOVERNANCE, latest):
            with pytest.raises(ObjectLocked):
                governed.with_retention(mode, until_ns, now, bypass=False)
        assert governed.with_retention(mode, until_ns, now, bypass=True).mode is mode
    leap_day = 951_782_400 * 10**9  # 2000-02-29
    a_year = default_retention({OBJECT_LOCK: "COMPLIANCE 1 Years"})
    assert a_year is not None and a_year.retain_until_ns(leap_day) == leap_day + 365 * DAY_NS


@pytest.mark.ci_cases("becoming *")
@pytest.mark.system
@pytest.mark.parametrize("where", ["current", "older", "becoming older", "becoming current"])
def test_concurrent_hold_and_delete_have_one_winner(where: str) -> None:
    """Either the hold is refused or the version survives."""
    outcomes = set()
    # The delete of the newer version runs first, and the other delete queues behind it.
    held_at = 400 if where == "becoming current" else 60
    for moment in range(0, 2 * held_at + 4, held_at // 15):

        async def scenario(world: InProcessCluster, moment: int = moment) -> None:
            await locked_bucket(world)
            version = await put(world, "k", b"held", at=1)
            newer = (
                await put(world, "k", b"newer") if where in ("older", "becoming current") else ""
            )

            async def after(steps: int, work) -> bool:
                await asyncio.sleep(steps * 0.0005)
                try:
                    await work
                except HoldfastError:
                    return False
                return True

            others = []
            if where == "becoming older":
                # Start it after the delete.
                others.append(after(moment // 2 + 1, put(world, "k", b"newer", at=4)))
            if where == "becoming current":
                others.append(after(moment // 2, delete(world, "k", newer, at=4)))
            was_held, was_deleted, *_ = await asyncio.gather(
                after(held_at, hold(world, version, at=2)),
                after(moment, delete(world, "k", version, at=3)),
                *others,
            )
            if was_held:
                assert not was_deleted
                assert await get(world, "k", version) == b"held"
                assert (await protection(world, version)).legal_hold
                with pytest.raises(ObjectLocked):
                    await delete(world, "k", version, at=1)
            outcomes.add((was_held, was_deleted))

        simulate(scenario)
    assert {(True, False), (False, True)} <= outcomes
