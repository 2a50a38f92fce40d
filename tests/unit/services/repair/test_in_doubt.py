"""Tests that readers and the resolver job resolve in-doubt writes. tests/crash has further cases."""

from __future__ import annotations

import asyncio

import pytest

from node.base.errors import OutcomeUnknown, Unavailable
from node.base.limits import MIB
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate

COORDINATOR = 2
SMALL, LARGE = 2_000, MIB + 300_000
OLD, NEW = b"old", b"new"


@pytest.mark.parametrize("offline", [False, True])
@pytest.mark.parametrize("reached", range(17))
def test_reader_resolves_partial_commit(reached: int, offline: bool) -> None:
    """All commit responses are lost, so only the drives know the outcome."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", OLD, at=COORDINATOR)
        await asyncio.sleep(5)
        disks = world.all_disks()
        chosen = sorted(disks, key=lambda disk: disk.drive_id)[:reached]
        for disk in disks:
            disk.refuse = lambda op, refuses=disk not in chosen: (
                DriveFault.IO if isinstance(op, drive_ops.Commit) and refuses else None
            )
        world.lose = lambda sender, target, what: what == "COMMIT answer"
        with pytest.raises(OutcomeUnknown):
            await world.put("k", NEW, at=COORDINATOR)
        world.lose = lambda sender, target, what: False
        for disk in disks:
            disk.refuse = lambda op: None
        wanted = (NEW,) if reached >= 8 else (OLD,)
        if offline:
            world.power_off(COORDINATOR)
            await world.detect_failures()
            wanted = (OLD, NEW)  # depends on the remaining drives
        first: bytes | None = None
        for node in (1, 3, 4):
            for head_first in (True, False):
                try:
                    if head_first:
                        await world.on(node, lambda o, d: o.head("bucket", "k", deadline=d))
                        await world.keys(at=node)
                    seen = await world.get("k", at=node)
                except Unavailable:
                    assert offline and first is None, "a resolved write must stay readable"
                    continue
                assert seen in wanted
                assert first in (None, seen), "a read changed its result"
                first = seen
        if offline:
            await world.power_on(COORDINATOR)
        for node in (1, 2, 3, 4):
            seen = await world.get("k", at=node)
            assert first in (None, seen)
            first = seen
        await world.repair()
        assert await world.get("k", at=4) == first
        assert not (await world.census()).degraded_keys

    simulate(scenario)


@pytest.mark.system
@pytest.mark.parametrize("reached", range(17))
def test_background_job_resolves_unread_partial_commits(reached: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for key in ("small", "large", "gone"):
            await world.put(key, OLD)
        await asyncio.sleep(5)
        disks = world.all_disks()
        for disk in disks[reached:]:
            disk.refuse = lambda op: DriveFault.IO if isinstance(op, drive_ops.Commit) else None
        world.lose = lambda sender, target, what: what == "COMMIT answer"
        for work in (
            world.put("small", make_data(SMALL)),
            world.put("large", make_data(LARGE)),
            world.delete("gone"),
        ):
            with pytest.raises(OutcomeUnknown):
                await work
        world.lose = lambda sender, target, what: False
        for disk in disks:
            disk.refuse = lambda op: None
        await world.repair()
        if reached >= 8:
            assert await world.get("small", at=3) == make_data(SMALL)
            assert await world.get("large", at=3) == make_data(LARGE)
        else:
            assert await world.get("small", at=3) == OLD
            assert await world.get("large", at=3) == OLD
        # A tombstone has no shards, so one drive suffices to roll it forward.
        assert await world.keys(at=2) == sorted(["small", "large"] + ([] if reached else ["gone"]))

    simulate(scenario)
