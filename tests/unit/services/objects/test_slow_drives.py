"""Tests that many concurrent uploads to slow drives take longer but do not fail."""

from __future__ import annotations

import asyncio
import random
from collections import Counter

import pytest

from node.base.limits import DRIVE_BULK_GROUPS
from node.base.protocol import drive_ops
from node.cluster.drives.monitored_drive import DriveState
from tests.fakes.in_process_cluster import InProcessCluster, simulate
from tests.fakes.memory_drive import MemoryDrive

WRITE_S = 0.25  # per shard write; a drive writes one at a time
UPLOADS = 16
SIZE = 1_100_000  # two stripes


def make_drives_slow(monkeypatch: pytest.MonkeyPatch) -> Counter[MemoryDrive]:
    """Serializes and slows down shard writes. Returns each drive's peak queue length."""
    free_at: dict[MemoryDrive, float] = {}
    waiting: Counter[MemoryDrive] = Counter()
    most: Counter[MemoryDrive] = Counter()
    submit = MemoryDrive.submit

    def submit_slowly(self: MemoryDrive, frame: bytes) -> asyncio.Future[bytes]:
        if not isinstance(drive_ops.decode_op(frame[16:]), drive_ops.StageWrite):
            return submit(self, frame)
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[bytes] = loop.create_future()
        waiting[self] += 1
        most[self] = max(most[self], waiting[self])
        free_at[self] = max(free_at.get(self, 0.0), loop.time()) + WRITE_S

        def work() -> None:
            waiting[self] -= 1
            done = submit(self, frame)
            done.add_done_callback(lambda d: answer.done() or answer.set_result(d.result()))

        loop.call_at(free_at[self], work)
        return answer

    monkeypatch.setattr(MemoryDrive, "submit", submit_slowly)
    return most


def test_uploads_queue_on_slow_drives_without_failing(monkeypatch: pytest.MonkeyPatch) -> None:
    most = make_drives_slow(monkeypatch)

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        data = {f"k{n}": random.Random(n).randbytes(SIZE) for n in range(UPLOADS)}
        work = [asyncio.ensure_future(world.put(key, data[key])) for key in data]
        await asyncio.wait(work)
        assert [task.exception() for task in work if task.exception()] == []
        for key in ("k0", f"k{UPLOADS - 1}"):
            assert await world.get(key) == data[key]
        for node in world.up():
            states = {drive.state for drive in node.dispatcher.local_drives()}
            assert states == {DriveState.ONLINE}, "a drive that was only busy is out"

    simulate(scenario)
    assert 1 < max(most.values()) <= DRIVE_BULK_GROUPS
