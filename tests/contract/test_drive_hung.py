"""Tests a drive process stopped by SIGSTOP: its node continues, and does not reuse shared memory too early."""

from __future__ import annotations

import asyncio
import os
import signal
from dataclasses import replace
from pathlib import Path

import pytest

from node.drives import dispatcher as drive_gate
from node.drives import health_monitor
from node.drives.dispatcher import DriveDispatcher
from node.drives.monitored_drive import DriveState
from node.errors import DeadlineExceeded, TargetDown
from node.guard.guard import Guard
from node.guard.policy import DRIVE_OPERATIONS
from node.protocol import drive_ops
from node.runtime.arena import Arena
from node.runtime.drive_client import DriveProcess, DriveProcessOptions
from node.runtime.system_resources import SystemClock, SystemRng
from tests.contract.drive_harness import DRIVE, FORMAT, NO_RESERVE
from tests.fakes.waiting import until
from tests.unit.test_drive_gate import Metrics


async def test_hung_drive_fails_fast_and_recovers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rows = {n: replace(r, attempt_s=r.attempt_s / 6) for n, r in DRIVE_OPERATIONS.items()}
    monkeypatch.setattr(drive_gate, "DRIVE_OPERATIONS", rows)
    monkeypatch.setattr(health_monitor, "DRIVE_STATE_CHECK_S", 0.5)
    clock, arena, metrics = SystemClock(), Arena(1 << 20), Metrics()
    settings = DriveProcessOptions(reserve=NO_RESERVE)
    paths = [tmp_path / "a", tmp_path / "b"]
    for path in paths:
        path.mkdir()
    services = [DriveProcess(str(path), arena, settings) for path in paths]
    guard = Guard(clock, SystemRng())
    gate = DriveDispatcher(
        [(str(p), s) for p, s in zip(paths, services, strict=True)], guard, clock, metrics
    )
    gate.start()
    ids = [DRIVE, DRIVE[::-1]]

    def soon() -> float:
        return clock.monotonic() + 10

    for index, drive_id in enumerate(ids):
        data = FORMAT.replace(DRIVE.hex().encode(), drive_id.hex().encode())
        await until_formatted(gate, index, data)
        gate.bind_drive_id(index, drive_id)
        await until(lambda d=drive_id: gate.drive_state(d) is DriveState.ONLINE)  # type: ignore[misc]
    hung = services[0].pid
    assert hung is not None
    os.kill(hung, signal.SIGSTOP)
    try:
        slab = await arena.alloc(4096, deadline=soon())
        reading = gate.submit_op(
            ids[0],
            drive_ops.ShardRead(b"x" * 16, 0, 4096, slab.offset),
            deadline=soon(),
            slabs=(slab,),
        )
        with pytest.raises(DeadlineExceeded):
            await reading
        slab.release()
        assert arena.free_bytes < arena.size_bytes, "the hung process may still write there"
        await until(lambda: gate.drive_state(ids[0]) is DriveState.HUNG)
        with pytest.raises(TargetDown):
            await gate.submit_op(ids[0], drive_ops.Read(b"b\0k"), deadline=soon())
        other = await gate.request_decoded_reply(ids[1], drive_ops.Read(b"b\0k"), deadline=soon())
        assert isinstance(other, drive_ops.KeyState)
    finally:
        os.kill(hung, signal.SIGCONT)
    await until(lambda: gate.drive_state(ids[0]) is DriveState.ONLINE)
    assert services[0].pid == hung and services[0].starts == 1, "it was never restarted"
    assert isinstance(
        await gate.request_decoded_reply(ids[0], drive_ops.Read(b"b\0k"), deadline=soon()),
        drive_ops.KeyState,
    )
    await until(lambda: arena.free_bytes == arena.size_bytes)
    gate.stop()
    arena.close()


async def until_formatted(gate: DriveDispatcher, index: int, data: bytes) -> None:
    """Formats the drive. With this test's short timeouts, a busy machine may need several attempts."""
    async with asyncio.timeout(30):
        while True:
            try:
                deadline = asyncio.get_running_loop().time() + 10
                await gate.request_by_drive_index(
                    index, drive_ops.FormatWrite(data), deadline=deadline
                )
                return
            except (DeadlineExceeded, TargetDown):
                await asyncio.sleep(0.1)
