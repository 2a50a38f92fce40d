"""A write whose coordinator learned nothing is settled by whoever meets it, and by the job (more in tests/crash)."""

from __future__ import annotations

import asyncio

import pytest

from node.errors import OutcomeUnknown, Unavailable
from node.limits import MIB
from node.protocol import drive_ops
from node.protocol.drive_ops import DriveFault
from tests.fakes.cluster_world import ClusterWorld, simulate
from tests.unit.test_objects_everyday import content

COORDINATOR = 2
SMALL, LARGE = 2_000, MIB + 300_000
OLD, NEW = b"old", b"new"


@pytest.mark.parametrize("dark", [False, True])
@pytest.mark.parametrize("reached", range(17))
def test_a_commit_that_reached_some_drives_is_settled_by_whoever_reads(
    reached: int, dark: bool
) -> None:
    """And every answer is lost: nobody but the drives knows."""

    async def story(world: ClusterWorld) -> None:
        await world.bucket()
        await world.put("k", OLD, at=COORDINATOR)
        await asyncio.sleep(5)
        disks = [disk for disks in world.disks.values() for disk in disks]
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
        if dark:
            world.power_off(COORDINATOR)
            await world.notice()
            wanted = (OLD, NEW)  # as the eight or more that are left can tell
        first: bytes | None = None
        for node in (1, 3, 4):
            for head_first in (True, False):
                try:
                    if head_first:
                        await world.on(node, lambda o, d: o.head("bucket", "k", deadline=d))
                        await world.keys(at=node)
                    seen = await world.get("k", at=node)
                except Unavailable:
                    assert dark and first is None, "settled by all, or by none yet"
                    continue
                assert seen in wanted
                assert first in (None, seen), "first seen and then gone"
                first = seen
        if dark:
            await world.power_on(COORDINATOR)
        for node in (1, 2, 3, 4):
            seen = await world.get("k", at=node)
            assert first in (None, seen)
            first = seen
        await world.repair()
        assert await world.get("k", at=4) == first
        assert not (await world.census()).short

    simulate(story)


@pytest.mark.parametrize("reached", range(17))
def test_the_repair_job_settles_what_nobody_reads(reached: int) -> None:
    async def story(world: ClusterWorld) -> None:
        await world.bucket()
        for key in ("small", "large", "gone"):
            await world.put(key, OLD)
        await asyncio.sleep(5)
        disks = [disk for disks in world.disks.values() for disk in disks]
        for disk in disks[reached:]:
            disk.refuse = lambda op: DriveFault.IO if isinstance(op, drive_ops.Commit) else None
        world.lose = lambda sender, target, what: what == "COMMIT answer"
        for work in (
            world.put("small", content(SMALL)),
            world.put("large", content(LARGE)),
            world.delete("gone"),
        ):
            with pytest.raises(OutcomeUnknown):
                await work
        world.lose = lambda sender, target, what: False
        for disk in disks:
            disk.refuse = lambda op: None
        await world.repair()
        if reached >= 8:
            assert await world.get("small", at=3) == content(SMALL)
            assert await world.get("large", at=3) == content(LARGE)
        else:
            assert await world.get("small", at=3) == OLD
            assert await world.get("large", at=3) == OLD
        # A tombstone needs no shards, so one drive that holds it can be forwarded.
        assert await world.keys(at=2) == sorted(["small", "large"] + ([] if reached else ["gone"]))

    simulate(story)
