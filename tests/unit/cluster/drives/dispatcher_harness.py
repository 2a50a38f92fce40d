"""A dispatcher with scripted drives."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from node.base.errors import HoldfastError, TargetFailed
from node.base.protocol import drive_ops
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.drives.monitored_drive import DriveState
from node.runtime.guard.guard import Guard
from node.runtime.interfaces import Clock
from node.runtime.system.system_resources import SystemClock, SystemRng
from tests.fakes.waiting import until
from tests.unit.cluster.drives.recorded_metrics import Metrics

DRIVE = b"d" * 16
USAGE = drive_ops.DriveHealthReport(100, 50, 1, 0, 0, 0.001)


class FakeDrive:
    """Implements `Drive`. `reply` returns the response to an operation, or None to hold it until `release`."""

    def __init__(self) -> None:
        self.on_change: Callable[[bool], None] | None = None
        self.on_failed: Callable[[bytes], None] | None = None
        self.is_running = False
        self.restarts = 0
        self.frames: list[bytes] = []
        self.held: list[asyncio.Future[bytes]] = []
        self.reply: Callable[[drive_ops.DriveOp], drive_ops.Reply | None] = self.healthy

    @staticmethod
    def healthy(op: drive_ops.DriveOp) -> drive_ops.Reply | None:
        return USAGE if isinstance(op, drive_ops.HealthCheck) else drive_ops.Done()

    def submit(self, frame: bytes, /) -> asyncio.Future[bytes]:
        self.frames.append(frame)
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        if not self.is_running:
            future.set_exception(TargetFailed("not running"))
            return future
        reply = self.reply(drive_ops.decode_op(frame[16:]))
        if reply is None:
            self.held.append(future)
        else:
            if isinstance(reply, drive_ops.Failed) and self.on_failed is not None:
                self.on_failed(drive_ops.encode(reply))
            future.set_result(drive_ops.encode(reply))
        return future

    def send(self, frame: bytes, answered: Callable[[bytes | HoldfastError], None], /) -> None:
        self.submit(frame).add_done_callback(lambda f: answered(f.exception() or f.result()))  # type: ignore[arg-type]

    def release(self, reply: drive_ops.Reply) -> None:
        held, self.held = self.held, []
        for future in held:
            if not future.done():
                future.set_result(drive_ops.encode(reply))

    def start(self) -> None:
        self.up(True)

    def stop(self) -> None:
        self.is_running = False

    def restart(self) -> None:
        self.restarts += 1
        self.frames.clear()
        self.up(False)
        self.reply = self.healthy
        self.up(True)

    def up(self, running: bool) -> None:
        self.is_running = running
        if not running:
            held, self.held = self.held, []
            for future in held:
                if not future.done():
                    future.set_exception(TargetFailed("process ended"))
        if self.on_change is not None:
            self.on_change(running)


class GateHarness:
    def __init__(self, clock: Clock | None = None) -> None:
        self.drive = FakeDrive()
        self.metrics = Metrics()
        clock = clock or SystemClock()
        self.dispatcher = DriveDispatcher(
            [("/d0", self.drive)], Guard(clock, SystemRng()), clock, self.metrics
        )

    def call(self, op: drive_ops.DriveOp, **more: object) -> asyncio.Future[bytes]:
        deadline = asyncio.get_running_loop().time() + 20
        return self.dispatcher.submit_op(DRIVE, op, deadline=deadline, **more)  # type: ignore[arg-type]

    async def until(self, state: DriveState) -> None:
        await until(lambda: self.dispatcher.drive_state(DRIVE) is state)
