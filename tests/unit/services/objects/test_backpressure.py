"""Tests the quorum delay, and the rules of the commit protocol that long waits depend on."""

from __future__ import annotations

import asyncio
import math

import pytest

from node.base.limits import DRIVE_RECALL_S, MIB
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.cluster.quorum.group_commit import tombstone_factory
from node.cluster.quorum.quorum_delay import DRIVE_DELAY
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate


@pytest.mark.parametrize(
    ("slow_drives", "offline", "expected_s"),
    [(7, None, 0.0), (8, None, 2.0), (3, 4, 0.0), (4, 4, 2.0)],
)
def test_slow_drives_count_only_if_a_write_quorum_needs_one(slow_drives, offline, expected_s):
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        if offline:
            world.power_off(offline)
            await world.detect_failures()
        await asyncio.sleep(30.0)
        for number in range(slow_drives):
            published = world.node(2 + number // 4).membership.propagated
            published[DRIVE_DELAY.format(number % 4)] = 2000
        assert world.node(1).guard.backpressure.measure().drives_s == expected_s

    simulate(scenario)


@pytest.mark.parametrize(("age_s", "is_refused"), [(1.0, True), (DRIVE_RECALL_S + 1.0, False)])
def test_refusals_prove_an_abort_only_while_drives_remember_the_attempt(age_s, is_refused):
    """A reader may have completed the write, and the drives may have superseded and forgotten it."""

    async def scenario(world: InProcessCluster) -> None:
        engine = world.node(1).engine
        view = engine.cluster.views[0]
        attempt = engine.data_path.writer.new_attempt(
            view, b"bucket\0key", tombstone_factory(0, 0), ep.ZERO, None, None
        )
        for member in view.members:
            attempt.mark_sent(member)
        accepted = drive_ops.encode(drive_ops.CommitVote(True, attempt.record.epoch))
        attempt.count_votes(view.members[0].slots, (accepted,) * 4)
        await asyncio.sleep(age_s)
        refused = drive_ops.encode(drive_ops.CommitVote(False, attempt.record.epoch))
        for member in view.members[1:]:
            attempt.count_votes(member.slots, (refused,) * 4)
        assert attempt.is_refused is is_refused

    simulate(scenario)


def test_upload_completes_if_half_of_the_drives_dropped_its_shards_before_the_commit(monkeypatch):
    """Drives drop them if another writer overwrites an earlier attempt, which slow nodes make likely."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        writer = world.node(1).engine.data_path.writer
        write = writer.write
        dropped = []

        async def drop_shards_and_write(*arguments, **options):
            await asyncio.sleep(1.0)  # every drive has synced its shard file
            for drive in (*world.node(3).drives, *world.node(4).drives):
                dropped.extend(drive.catalog.staged)
                drive.housekeep(now_s=math.inf)
            return await write(*arguments, **options)

        monkeypatch.setattr(writer, "write", drop_shards_and_write)
        data = make_data(2 * MIB + 77)
        await world.put("key", data)
        assert len(dropped) == 8
        assert await world.get("key", at=3) == data

    simulate(scenario)
