"""Tests a drive process stopped by SIGSTOP: its node continues, and does not reuse shared memory too early."""

from __future__ import annotations

import asyncio
import os
import signal
from dataclasses import replace
from pathlib import Path

import pytest

from node.base.errors import DeadlineExceeded, TargetDown
from node.base.protocol import drive_ops
from node.cluster.drives import dispatcher as dispatcher_module
from node.cluster.drives import health_monitor
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.drives.monitored_drive import DriveState
from node.runtime.drive_client import DriveProcess, DriveProcessOptions
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import DRIVE_OPERATIONS
from node.runtime.system.arena import Arena, SlabQuota
from node.runtime.system.system_resources import SystemClock, SystemRng
from tests.contract.drive_harness import DRIVE, FORMAT, NO_RESERVE
from tests.fakes.waiting import until
from tests.unit.cluster.drives.recorded_metrics import Metrics


async def test_hung_drive_fails_fast_and_recovers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rows = {n: replace(r, attempt_s=r.attempt_s / 6) for n, r in DRIVE_OPERATIONS.items()}
    monkeypatch.setattr(dispatcher_module, "DRIVE_OPERATIONS", rows)
    monkeypatch.setattr(health_monitor, "DRIVE_STATE_CHECK_S", 0.5)
    clock, arena, metrics = SystemClock(), Arena(1 << 20), Metrics()
    settings = DriveProcessOptions(reserve=NO_RESERVE)
    paths = [tmp_path / "a", tmp_path / "b"]
    for path in paths:
        path.mkdir()
    services = [DriveProcess(str(path), arena, settings) for path in paths]
    guard = Guard(clock, SystemRng())
    dispatcher = DriveDispatcher(
        [(str(p), s) for p, s in zip(paths, services, strict=True)], guard, clock, metrics
    )
    dispatcher.start()
    ids = [DRIVE, DRIVE[::-1]]

    def soon() -> float:
        return clock.monotonic() + 10

    for index, drive_id in enumerate(ids):
        data = FORMAT.replace(DRIVE.hex().encode(), drive_id.hex().encode())
        await until_formatted(dispatcher, index, data)
        dispatcher.bind_drive_id(index, drive_id)
        await until(lambda d=drive_id: dispatcher.drive_state(d) is DriveState.ONLINE)  # type: ignore[misc]
    hung = services[0].pid
    assert hung is not None
    os.kill(hung, signal.SIGSTOP)
    try:
        slab = await arena.alloc(4096, deadline=soon())
        reading = dispatcher.submit_op(
            ids[0],
            drive_ops.ShardRead(b"x" * 16, 0, 4096, slab.offset),
            deadline=soon(),
            slabs=(slab,),
        )
        with pytest.raises(DeadlineExceeded):
            await reading
        slab.release()
        assert arena.free_bytes < arena.size_bytes, "the hung process may still write there"
        await until(lambda: dispatcher.drive_state(ids[0]) is DriveState.HUNG)
        with pytest.raises(TargetDown):
            await dispatcher.submit_op(ids[0], drive_ops.Read(b"b\0k"), deadline=soon())
        other = await dispatcher.request_decoded_reply(
            ids[1], drive_ops.Read(b"b\0k"), deadline=soon()
        )
        assert isinstance(other, drive_ops.KeyState)
    finally:
        os.kill(hung, signal.SIGCONT)
    await until(lambda: dispatcher.drive_state(ids[0]) is DriveState.ONLINE)
    assert services[0].pid == hung and services[0].starts == 1, "it was never restarted"
    assert isinstance(
        await dispatcher.request_decoded_reply(ids[0], drive_ops.Read(b"b\0k"), deadline=soon()),
        drive_ops.KeyState,
    )
    await until(lambda: arena.free_bytes == arena.size_bytes)
    dispatcher.stop()
    arena.close()


async def test_buffers_that_a_hung_drive_holds_are_replaced(tmp_path: Path) -> None:
    clock, arena, size = SystemClock(), Arena(1 << 20), 1 << 17
    ids, drives = [DRIVE, DRIVE[::-1]], []
    for name in "ab":
        (path := tmp_path / name).mkdir()
        drives.append(DriveProcess(str(path), arena, DriveProcessOptions(reserve=NO_RESERVE)))
    guard = Guard(clock, SystemRng())
    dispatcher = DriveDispatcher([(each.path, each) for each in drives], guard, clock, Metrics())
    dispatcher.start()
    for index, drive_id in enumerate(ids):
        await until_formatted(
            dispatcher, index, FORMAT.replace(DRIVE.hex().encode(), drive_id.hex().encode())
        )
        dispatcher.bind_drive_id(index, drive_id)
    await until(lambda: dispatcher.online_drives_bitmask() == 0b11)
    deadline, data_id, data = clock.monotonic() + 60, b"x" * 16, os.urandom(size)
    os.kill(drives[0].pid, signal.SIGSTOP)
    try:
        held = [
            arena.try_alloc(size, share) for share in [SlabQuota.CLIENT] * 5 + [SlabQuota.PEER] * 3
        ]
        assert arena.free_bytes == 0
        for slab in held:
            read = drive_ops.ShardRead(data_id, 0, size, slab.offset)
            dispatcher.submit_op(ids[0], read, deadline=deadline, slabs=(slab,)).cancel()
            slab.release()
        source, copy = (arena.try_alloc(size, SlabQuota.CLIENT) for _ in range(2))
        assert source and copy
        assert {source.offset, copy.offset}.isdisjoint(slab.offset for slab in held)
        source.view[:] = data
        for op in (
            drive_ops.StageOpen(data_id, b"head"),
            drive_ops.StageWrite(data_id, 4, source.offset, size),
            drive_ops.StageSync(data_id, 4 + size),
            drive_ops.ShardRead(data_id, 4, size, copy.offset),
        ):
            await dispatcher.request_decoded_reply(ids[1], op, deadline=deadline)
        source.release()
        os.kill(drives[0].pid, signal.SIGCONT)
        await until(lambda: arena.free_bytes == arena.size_bytes - size and not any(source.view))
        assert copy.view == data
        copy.release()
        assert not any(copy.view), "the reserve's pages were returned to the kernel"
        assert arena.try_alloc(arena.size_bytes) and not arena.try_alloc(1, SlabQuota.CLIENT)
    finally:
        os.kill(drives[0].pid, signal.SIGCONT)
        dispatcher.stop()
        arena.close()


async def until_formatted(dispatcher: DriveDispatcher, index: int, data: bytes) -> None:
    """Formats the drive. With this test's short timeouts, a busy machine may need several attempts."""
    async with asyncio.timeout(30):
        while True:
            try:
                deadline = asyncio.get_running_loop().time() + 10
                await dispatcher.request_by_drive_index(
                    index, drive_ops.FormatWrite(data), deadline=deadline
                )
                return
            except DeadlineExceeded, TargetDown:
                await asyncio.sleep(0.1)
