"""Tests `DriveDispatcher` with a scripted drive."""

from __future__ import annotations

import asyncio

import pytest

from node.base.errors import DeadlineExceeded, DriveFailed, TargetDown, TargetFailed
from node.base.limits import DRIVE_START_S, DRIVE_STATE_CHECK_S
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.cluster.drives import dispatcher
from node.cluster.drives.monitored_drive import DriveState
from node.runtime.guard.policy import DRIVE_OPERATIONS
from tests.fakes.virtual_time import LoopClock, run_virtual
from tests.fakes.waiting import until
from tests.unit.cluster.drives.dispatcher_harness import DRIVE, USAGE, FakeDrive, GateHarness


class Slab:
    def __init__(self) -> None:
        self.pins = 0

    def pin(self) -> None:
        self.pins += 1

    def unpin(self) -> None:
        self.pins -= 1


def with_started_dispatcher(scenario):
    """Runs the scenario in virtual time, so that a busy machine cannot make a drive miss a timeout."""

    async def run() -> None:
        world = GateHarness(LoopClock())
        world.dispatcher.start()
        world.dispatcher.bind_drive_id(0, DRIVE, "2-7")
        try:
            await scenario(world)
        finally:
            world.dispatcher.stop()

    return lambda: run_virtual(run())


@with_started_dispatcher
async def test_operations_are_routed_by_drive_id(world: GateHarness) -> None:
    await world.until(DriveState.ONLINE)
    assert await world.call(drive_ops.Read(b"k")) == drive_ops.encode(drive_ops.Done())
    assert world.drive.frames[-1] == DRIVE + drive_ops.encode(drive_ops.Read(b"k"))
    deadline = asyncio.get_running_loop().time() + 20
    with pytest.raises(DriveFailed) as refused:
        await world.dispatcher.request_decoded_reply(
            b"?" * 16, drive_ops.Read(b"k"), deadline=deadline
        )
    assert refused.value.fault == DriveFault.WRONG_DRIVE
    reply = drive_ops.decode_reply(
        await world.dispatcher.submit_op(DRIVE, b"\x93", deadline=deadline)
    )
    assert isinstance(reply, drive_ops.Failed) and reply.fault == DriveFault.BAD_REQUEST
    await world.dispatcher.request_by_drive_index(0, drive_ops.FormatRead(), deadline=deadline)
    assert world.drive.frames[-1] == bytes(16) + drive_ops.encode(drive_ops.FormatRead())
    (drive,) = world.dispatcher.local_drives()
    assert (drive.index, drive.label, drive.usage) == (0, "2-7", USAGE)


async def test_every_operation_has_a_policy_and_a_tag() -> None:
    assert {
        dispatcher.peek_operation_name(drive_ops.encode(v))
        for v in (drive_ops.HealthCheck(), drive_ops.Scan("b"))
    } == {
        "Check",
        "Scan",
    }
    assert {drive_ops.metric_label(op) for op in drive_ops.DriveOp.__args__} == set(
        DRIVE_OPERATIONS
    )


@with_started_dispatcher
async def test_slab_stays_pinned_until_the_drive_responds(world: GateHarness) -> None:
    await world.until(DriveState.ONLINE)
    slab = Slab()
    world.drive.reply = lambda op: None if isinstance(op, drive_ops.ShardRead) else USAGE
    call = world.call(drive_ops.ShardRead(b"d" * 16, 0, 1, 0), slabs=(slab,))
    with pytest.raises(DeadlineExceeded):
        await call
    assert slab.pins == 1, "the drive may still write into it"
    cancelled = world.call(drive_ops.ShardRead(b"d" * 16, 0, 1, 0), slabs=(slab,))
    cancelled.cancel()
    await asyncio.sleep(0)
    assert slab.pins == 2
    world.drive.release(drive_ops.ByteCount(1))
    await asyncio.sleep(0)
    assert slab.pins == 0
    ended = world.call(drive_ops.ShardRead(b"d" * 16, 0, 1, 0), slabs=(slab,))
    world.drive.up(False)
    with pytest.raises(TargetFailed):
        await ended
    assert slab.pins == 0
    assert world.dispatcher.drive_state(DRIVE) is DriveState.OFFLINE


@with_started_dispatcher
async def test_hung_drive_is_refused_counted_and_recovers_automatically(world: GateHarness) -> None:
    await world.until(DriveState.ONLINE)
    world.drive.reply = lambda op: None
    await world.until(DriveState.HUNG)
    with pytest.raises(TargetDown):
        await world.call(drive_ops.Read(b"k"))
    sent = len(world.drive.frames)
    counted = len(world.metrics.timeouts)
    # Each due check counts as a timeout, although none is sent to a hung drive.
    await until(lambda: len(world.metrics.timeouts) >= counted + 4)
    assert len(world.drive.frames) == sent
    assert set(world.metrics.timeouts) == {"2-7"}
    assert max(world.metrics.checks) >= DRIVE_STATE_CHECK_S
    answered: list[drive_ops.DriveOp] = []

    def back(op: drive_ops.DriveOp) -> drive_ops.Reply | None:
        answered.append(op)
        return FakeDrive.healthy(op)

    world.drive.reply = back
    world.drive.release(USAGE)
    await world.until(DriveState.ONLINE)
    assert len(answered) >= 3 and all(isinstance(v, drive_ops.HealthCheck) for v in answered)
    await world.call(drive_ops.Read(b"k"))


@with_started_dispatcher
async def test_consecutive_timeouts_mark_the_drive_hung_before_the_next_check(
    world: GateHarness,
) -> None:
    await world.until(DriveState.ONLINE)
    world.drive.reply = lambda op: None if isinstance(op, drive_ops.Read) else USAGE
    for outcome in await asyncio.gather(
        *(world.call(drive_ops.Read(b"k")) for _ in range(3)), return_exceptions=True
    ):
        assert isinstance(outcome, DeadlineExceeded)
    with pytest.raises(TargetDown):
        await world.call(drive_ops.Read(b"k"))
    assert DriveState.HUNG in world.metrics.states


@with_started_dispatcher
async def test_condemned_drive_is_restarted(world: GateHarness) -> None:
    await world.until(DriveState.ONLINE)
    world.drive.reply = lambda op: drive_ops.Failed(DriveFault.CONDEMNED, "sync failed")
    await world.call(drive_ops.Read(b"k"))
    await until(lambda: world.drive.restarts > 0)
    with pytest.raises(TargetDown):
        await world.call(drive_ops.Read(b"k"))
    await world.until(DriveState.ONLINE)
    assert world.drive.restarts == 1
    assert (world.metrics.states[-4:]) == [
        DriveState.CONDEMNED,
        DriveState.OFFLINE,
        DriveState.CONDEMNED,
        DriveState.ONLINE,
    ]
    check = drive_ops.encode(drive_ops.HealthCheck())
    assert len(world.drive.frames) >= 3
    assert {frame[16:] for frame in world.drive.frames} == {check}


def test_drive_with_failing_syncs_restarts_with_backoff_and_stays_offline() -> None:
    async def scenario() -> None:
        world = GateHarness(LoopClock())
        world.dispatcher.start()
        world.dispatcher.bind_drive_id(0, DRIVE)
        await asyncio.sleep(10)
        world.metrics.states.clear()
        good = 0

        def failing(op: drive_ops.DriveOp) -> drive_ops.Reply:
            """Fails every second sync, so that three checks never pass in a row."""
            nonlocal good
            good += 1
            return USAGE if good % 2 else drive_ops.Failed(DriveFault.CONDEMNED, "sync failed")

        restart = world.drive.restart

        def restart_failing() -> None:
            restart()
            world.drive.reply = failing

        world.drive.restart = restart_failing  # type: ignore[method-assign]
        world.drive.reply = failing
        await asyncio.sleep(300)
        assert DriveState.ONLINE not in world.metrics.states
        assert 5 <= world.drive.restarts <= 20
        world.drive.restart = restart  # type: ignore[method-assign]
        world.drive.reply = FakeDrive.healthy
        await asyncio.sleep(30)
        assert world.dispatcher.drive_state(DRIVE) is DriveState.ONLINE
        world.dispatcher.stop()

    run_virtual(scenario())


@pytest.mark.parametrize("how", ["silent", "gone"])
def test_one_hung_drive_is_enough_for_the_alert_on_timeouts(how: str) -> None:
    """DiskStateCheckTimeoutHigh needs more than 0.5 timeouts per second. A healthy drive causes none."""

    async def scenario() -> None:
        world = GateHarness(LoopClock())
        world.dispatcher.start()
        world.dispatcher.bind_drive_id(0, DRIVE, "2-7")
        await asyncio.sleep(60)
        assert not world.metrics.timeouts
        checks = [
            f
            for f in world.drive.frames
            if f[16:] == drive_ops.encode(drive_ops.HealthCheck(may_rest=True))
        ]
        assert 15 <= len(checks) <= 25, "a drive that answers is asked every three seconds"
        if how == "gone":
            world.drive.up(False)
        world.drive.reply = lambda op: None
        await asyncio.sleep(30)
        before = len(world.metrics.timeouts)
        await asyncio.sleep(300)
        assert 0.6 * 300 <= len(world.metrics.timeouts) - before <= 0.7 * 300
        world.drive.reply = FakeDrive.healthy
        world.drive.up(True)
        world.drive.release(USAGE)
        await asyncio.sleep(30)
        assert world.dispatcher.drive_state(DRIVE) is DriveState.ONLINE
        world.dispatcher.stop()

    run_virtual(scenario())


@with_started_dispatcher
async def test_a_process_that_takes_long_to_start_is_not_hung(world: GateHarness) -> None:
    await world.until(DriveState.ONLINE)
    counted = len(world.metrics.timeouts)
    world.drive.up(False)
    world.drive.reply = lambda op: None
    world.drive.up(True)
    early = world.call(drive_ops.Read(b"k"))
    with pytest.raises(DeadlineExceeded):  # it is queued until its timeout
        await early
    await asyncio.sleep(DRIVE_START_S - DRIVE_OPERATIONS["Read"].attempt_s - 0.1)
    assert world.dispatcher.drive_state(DRIVE) is DriveState.STARTING
    assert len(world.metrics.timeouts) == counted
    world.drive.reply = FakeDrive.healthy
    world.drive.release(USAGE)
    await world.until(DriveState.ONLINE)
    world.drive.up(False)
    world.drive.reply = lambda op: None
    world.drive.up(True)
    await world.until(DriveState.HUNG)


@with_started_dispatcher
async def test_state_follows_the_health_check(world: GateHarness) -> None:
    await world.until(DriveState.ONLINE)
    seen: list[DriveState] = []
    world.dispatcher.add_state_listener(lambda drive: seen.append(drive.state))
    for fault, state in (
        (DriveFault.FOREIGN, DriveState.FOREIGN),
        (DriveFault.WRONG_DRIVE, DriveState.WRONG),
        (DriveFault.CORRUPT, DriveState.CORRUPT),
        (DriveFault.UNFORMATTED, DriveState.UNFORMATTED),
        (DriveFault.IO, DriveState.OFFLINE),
    ):
        world.drive.reply = lambda op, f=fault: drive_ops.Failed(f, "why")  # type: ignore[misc]
        await world.until(state)
        assert world.dispatcher.local_drives()[0].detail == "why"
    world.drive.reply = FakeDrive.healthy
    await world.until(DriveState.ONLINE)
    assert seen[-1] is DriveState.ONLINE and world.drive.restarts == 0


def test_slow_drive_stays_online_and_its_queue_stays_short() -> None:
    """It completes 10 of the 200 operations that arrive each second, while no quorum needs it."""

    async def scenario() -> None:
        world = GateHarness(LoopClock())
        world.dispatcher.start()
        world.dispatcher.bind_drive_id(0, DRIVE)
        await asyncio.sleep(1.0)
        world.drive.reply = lambda op: USAGE if isinstance(op, drive_ops.HealthCheck) else None
        commit, longest = drive_ops.encode(drive_ops.Commit(b"k", b"")), 0
        for tick in range(200 * 30):
            deadline = asyncio.get_running_loop().time() + 60
            world.dispatcher.submit_to_drives(
                [(DRIVE, commit)], len, operation="Commit", deadline=deadline
            )
            if tick % 20 == 19:
                world.drive.held.pop(0).set_result(drive_ops.encode(drive_ops.Done()))
            longest = max(longest, len(world.drive.held))
            await asyncio.sleep(0.005)
        assert world.metrics.states == [DriveState.ONLINE]
        assert longest < 2 * 200, "more than two seconds of arrivals were queued"
        world.dispatcher.stop()

    run_virtual(scenario())
