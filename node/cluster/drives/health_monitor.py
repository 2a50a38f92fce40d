"""Starts the drive processes, checks their health and derives each drive's state.

Each drive is checked every DRIVE_STATE_CHECK_S, with the same timeout. A HUNG or OFFLINE drive is checked every
DRIVE_UNRESPONSIVE_CHECK_S. The states are:

- ONLINE: the last check succeeded.
- STARTING: the process was just started and operations queue. One good check and the rollback check make it ONLINE.
- HUNG: the drive made no progress while a check was outstanding, or its circuit breaker is open. Operations fail
  immediately, so that no client request serves as the probe. Three consecutive good checks make it ONLINE.
- CONDEMNED: a sync or write failed. Operations are rejected, and the process is restarted and rereads the device
  (node.storage_engine.sync_failure_recovery). Three good checks make it ONLINE.
- UNFORMATTED, FOREIGN, WRONG, CORRUPT: reported by the check. The drive itself rejects operations.

A check that is still outstanding when the next is due, or that the breaker rejects, counts as a timeout. One hung
drive therefore produces two timeouts in three seconds, which is the threshold of the alert. A drive that makes
progress, or that stalls together with its peers, stays ONLINE and is reported as saturated
(node.runtime.guard.backpressure).

An ONLINE drive that nothing uses answers without testing its disk (node.storage_engine.rest). From then until it
passes a full check, its calls may take STALL_TIMEOUT_S, because the disk may have to spin up.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Sequence
from functools import partial

from node.base.errors import DeadlineExceeded, TargetDown, TargetFailed
from node.base.limits import (
    DRIVE_RESPAWN_MAX_S,
    DRIVE_START_S,
    DRIVE_STATE_CHECK_S,
    DRIVE_UNRESPONSIVE_CHECK_S,
    MAX_CALL_S,
    NOTICEABLE_DELAY_S,
    SLOW_BACKGROUND_TICK_S,
    STALL_TIMEOUT_S,
    START_PER_DRIVE_S,
)
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.cluster.drives.monitored_drive import (
    NO_DRIVE,
    DriveState,
    LocalDriveStatus,
    MonitoredDrive,
)
from node.runtime.guard.breaker import BreakerState
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import CallPolicy
from node.runtime.interfaces import Clock
from node.runtime.observe.metrics.drives import DriveMetrics
from node.runtime.system.idle_pacer import delay_until_multiple
from node.runtime.system.scheduling import align_delay_to_tick

_GOOD_CHECKS = 3
NEXT_PROBE_S = 0.3  # between the checks that bring a drive back online
_FIRST_PROBE_S = 1.2  # after a drive is marked hung; its breaker admits a probe by then
_TIMER_SLACK_S = 0.01
_STALLED_CHECK_S = STALL_TIMEOUT_S - DRIVE_STATE_CHECK_S  # a stall can begin between two checks
_STATE_BY_FAULT = {
    DriveFault.UNFORMATTED: DriveState.UNFORMATTED,
    DriveFault.REBUILDING: DriveState.STARTING,
    DriveFault.FOREIGN: DriveState.FOREIGN,
    DriveFault.WRONG_DRIVE: DriveState.WRONG,
    DriveFault.CORRUPT: DriveState.CORRUPT,
    DriveFault.ROLLED_BACK: DriveState.CORRUPT,
    DriveFault.CONDEMNED: DriveState.CONDEMNED,
}
_UNRESPONSIVE = frozenset({DriveState.HUNG, DriveState.OFFLINE})


class DriveHealthMonitor:
    """Checks this node's drives. Call `start` on its event loop."""

    def __init__(
        self,
        drives: Sequence[MonitoredDrive],
        guard: Guard,
        clock: Clock,
        metrics: DriveMetrics,
        policy: CallPolicy,
    ) -> None:
        self._drives = drives
        self._guard = guard
        self._clock = clock
        self._metrics = metrics
        self.policy = policy
        self._task: asyncio.Task[None] | None = None
        self.slot_masks: dict[str, int] | None = None  # the dispatcher's cache
        self.state_listeners: list[Callable[[LocalDriveStatus], None]] = []
        self.full_listeners: list[Callable[[LocalDriveStatus], None]] = []

    # ---- lifecycle ----
    def start(self) -> None:
        for drive in self._drives:
            self.start_process(drive)
        self._task = asyncio.get_running_loop().create_task(
            self._health_check_loop(), name="drive checks"
        )

    def stop(self) -> None:
        """Stops the drive processes without waiting for them."""
        if self._task is not None:
            self._task.cancel()
            self._task = None
        for drive in self._drives:
            drive.process.on_change = drive.process.on_failed = None
            drive.process.stop()

    def start_process(self, drive: MonitoredDrive) -> None:
        drive.process.on_change = partial(self._on_process_start_or_exit, drive)
        drive.process.on_failed = partial(self._on_failed_reply, drive)
        drive.process.start()

    def forget_state(self, drive: MonitoredDrive) -> None:
        """Discards the results of earlier checks, because the path now stands for another drive, or for none."""
        drive.changes += 1
        self._set_resting(drive, False)
        drive.usage, drive.started_at = None, self._clock.monotonic()
        if not drive.is_listed:
            drive.state, drive.needs_verification = DriveState.STARTING, False
            self._metrics.forget_drive(drive.path)
        elif drive.state is DriveState.ONLINE:
            self._set_state(drive, DriveState.STARTING, "")

    def check_soon(self, drive: MonitoredDrive) -> None:
        if self._task is not None:
            asyncio.get_running_loop().call_soon(self.check_now, drive)

    def mark_hung_if_breaker_open(self, drive: MonitoredDrive) -> None:
        breaker = drive.target.breaker
        refuses = breaker.state is BreakerState.OPEN and breaker.would_refuse(
            self._clock.monotonic()
        )
        if refuses and drive.state is DriveState.ONLINE:
            self._set_state(drive, DriveState.HUNG, "too many operations failed or were slow")

    # ---- health checks ----
    async def _health_check_loop(self) -> None:
        pacer = self._guard.pacer
        while True:
            if any(self._needs_attention(drive) for drive in self._drives if drive.is_listed):
                pacer.wake()
            pacer.review()
            now = self._clock.monotonic()
            for drive in self._drives:
                if drive.is_listed and (
                    drive.state in _UNRESPONSIVE
                    or (pacer.is_idle and drive.check is None)
                    or now >= drive.due_at - DRIVE_UNRESPONSIVE_CHECK_S / 2
                ):
                    drive.due_at = now + DRIVE_STATE_CHECK_S
                    self._run_scheduled_health_check(drive)
                elif drive.state is DriveState.ONLINE and drive.has_starting_slot:
                    self.check_now(drive)
            await self._wait_for_next_checks()

    async def _wait_for_next_checks(self) -> None:
        pacer, now = self._guard.pacer, self._clock.monotonic()
        if not pacer.is_idle:
            await self._clock.sleep(align_delay_to_tick(now, DRIVE_UNRESPONSIVE_CHECK_S))
            return
        if pacer.has_peers:
            delay_s = align_delay_to_tick(now, SLOW_BACKGROUND_TICK_S)
            asyncio.get_running_loop().call_later(delay_s, self._wake_if_check_is_late)
        await self._clock.sleep(delay_until_multiple(now, DRIVE_STATE_CHECK_S))

    def _wake_if_check_is_late(self) -> None:
        """The peers must learn of a delay before their own checks time out (node.cluster.quorum.quorum_delay)."""
        if any(drive.check is not None for drive in self._drives):
            self._guard.pacer.wake()

    def _needs_attention(self, drive: MonitoredDrive) -> bool:
        """Returns whether jobs or peers may have to react to the drive's condition."""
        usage = drive.usage
        return (
            drive.state is not DriveState.ONLINE
            or drive.has_starting_slot
            or drive.has_rebuilding_slot
            or (usage is not None and bool(usage.full or usage.damaged))
        )

    def _run_scheduled_health_check(self, drive: MonitoredDrive) -> None:
        if not drive.process.is_running:
            self._metrics.count_state_check_timeout(drive.label)
            self._set_state(drive, DriveState.OFFLINE, "its process is not running")
        elif drive.check is not None and self._is_starting(drive):
            return
        elif drive.check is not None and drive.is_resting and not self._has_stalled(drive):
            self._guard.pacer.wake()  # the disk is spinning up
        elif drive.check is not None:
            self._metrics.count_state_check_timeout(drive.label)
            self._metrics.record_state_check(DRIVE_STATE_CHECK_S)
            if self._has_stalled(drive):
                self._set_state(drive, DriveState.HUNG, "a health check timed out")
        else:
            self._send_health_check(drive)

    def _has_stalled(self, drive: MonitoredDrive) -> bool:
        """Returns whether the drive has made no progress for too long since its last check was sent."""
        stalled_at = self._guard.backpressure.call_expires_at(
            drive.target, drive.check_sent_at, DRIVE_STATE_CHECK_S
        )
        return self._clock.monotonic() >= stalled_at - _TIMER_SLACK_S

    def _expire_calls_after_stall(self, drive: MonitoredDrive) -> None:
        """Ends the calls that reached a hung drive at the end of a long stall.

        Their requests may have spent the stall in a queue or an earlier attempt, and must not wait again.
        """
        silent_s = self._clock.monotonic() - max(drive.check_sent_at, drive.target.progress_at)
        if drive.check is not None and silent_s >= _STALLED_CHECK_S:
            # A timeout rather than a refusal, because the drive may still apply them.
            message = f"drive {drive.path} made no progress for {silent_s:.0f} s"
            for fail in list(drive.target.waiting.values()):
                fail(DeadlineExceeded(message))

    def _is_suspect(self, drive: MonitoredDrive) -> bool:
        return (
            drive.state is not DriveState.ONLINE
            or drive.has_starting_slot
            or drive.target.breaker.state is not BreakerState.CLOSED
            or self._metrics.is_suspect(drive.path)
        )

    def _set_resting(self, drive: MonitoredDrive, is_resting: bool) -> None:
        if is_resting != drive.is_resting:
            drive.target.rested_until = math.inf if is_resting else self._clock.monotonic()
            self._guard.has_resting_drive = any(d.is_resting and d.slots for d in self._drives)
        self._guard.pacer.set_drives_resting(
            is_resting and all(each.is_resting for each in self._drives if each.is_listed)
        )

    def _send_health_check(self, drive: MonitoredDrive) -> None:
        """Sends one check. `drive.check` stays set until the drive replies."""
        check = drive_ops.HealthCheck(may_rest=not self._is_suspect(drive))
        frame = (drive.drive_id or NO_DRIVE) + drive_ops.encode(check)

        def begin() -> asyncio.Future[bytes]:
            sent = drive.process.submit(frame)
            drive.check, drive.check_sent_at, drive.is_check_outdated = sent, began, False
            outer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

            def on_reply(future: asyncio.Future[bytes]) -> None:
                if drive.check is future:
                    drive.check = None
                    if outer.done() and future.exception() is None and drive.process.is_running:
                        self._send_health_check(drive)  # recovered from a hang: check it again now
                copy_future_result(future, outer)

            sent.add_done_callback(on_reply)
            return outer

        began = self._clock.monotonic()
        checked = self._guard.start_call(
            "drive",
            "Check",
            self.policy,
            drive.target,
            begin,
            deadline=began + MAX_CALL_S,
        )
        changes = drive.changes

        def on_checked(future: asyncio.Future[bytes]) -> None:
            if not future.cancelled():
                error = future.exception()
                if drive.changes != changes:
                    self.check_soon(drive)
                elif drive.is_listed:
                    self._apply_check_result(drive, began, future, error)

        checked.add_done_callback(on_checked)

    def _apply_check_result(
        self,
        drive: MonitoredDrive,
        began: float,
        future: asyncio.Future[bytes],
        error: BaseException | None,
    ) -> None:
        seconds = self._clock.monotonic() - began
        if isinstance(error, DeadlineExceeded | TargetDown) and self._is_starting(drive):
            return  # format reads that time out meanwhile may also have opened the breaker
        if isinstance(error, DeadlineExceeded) and not self._has_stalled(drive):
            return
        if isinstance(error, DeadlineExceeded | TargetDown):
            # A check that the breaker rejected counts as a timeout too.
            self._metrics.count_state_check_timeout(drive.label)
            self._metrics.record_state_check(max(seconds, DRIVE_STATE_CHECK_S))
            drive.passed_checks = 0
            self._set_state(drive, DriveState.HUNG, str(error))
            return
        if error is not None:
            if not drive.process.is_running:
                self._set_state(drive, DriveState.OFFLINE, str(error))
            return
        reply = drive_ops.decode_reply(future.result())
        rests = isinstance(reply, drive_ops.DriveHealthReport) and reply.resting
        # Neither a skipped test nor a spin-up shows how fast the disk is.
        is_measured = not rests and not drive.is_resting
        self._set_resting(drive, rests and drive.state is DriveState.ONLINE)
        if is_measured:
            self._metrics.record_state_check(seconds)
        if isinstance(reply, drive_ops.DriveHealthReport):
            if is_measured:
                self._metrics.record_sync_duration(drive.path, reply.sync_seconds)
            self._on_check_passed(drive, reply)
        elif isinstance(reply, drive_ops.Failed):
            self._on_check_failed(drive, reply)

    def _on_check_passed(self, drive: MonitoredDrive, usage: drive_ops.DriveHealthReport) -> None:
        was_full = drive.usage is not None and drive.usage.full
        drive.usage, self.slot_masks = usage, None
        if self._needs_attention(drive):
            self._guard.pacer.wake()
        if usage.full is not was_full:
            for listener in self.full_listeners:
                listener(self.build_status(drive))
        drive.checked_at = self._clock.monotonic()
        drive.fault = ""
        drive.passed_checks += 1
        self._metrics.set_drive_usage(
            drive.path, usage.total_bytes, usage.free_bytes, usage.reserve_bytes
        )
        is_suspect = drive.needs_verification or drive.state is DriveState.HUNG
        if is_suspect and drive.passed_checks < _GOOD_CHECKS:
            asyncio.get_running_loop().call_later(NEXT_PROBE_S, self.check_now, drive)
            return
        drive.needs_verification = False
        drive.restart_pause_s = DRIVE_STATE_CHECK_S
        self._set_state(drive, *_state_after_good_check(drive, usage))
        if drive.is_check_outdated and (usage.slots or drive.has_starting_slot):
            self.check_soon(drive)

    def check_now(self, drive: MonitoredDrive) -> None:
        """Sends an extra check, unless one is outstanding or the breaker would reject it."""
        if self._task is None or drive.check is not None or not drive.process.is_running:
            return
        if drive.is_listed and not drive.target.breaker.would_refuse(self._clock.monotonic()):
            self._send_health_check(drive)

    def _is_starting(self, drive: MonitoredDrive) -> bool:
        """Returns whether the process is still within the time allowed for opening its drive."""
        starting_together = len(self._drives) if drive.changes <= 1 else 1
        allowed_s = max(DRIVE_START_S, starting_together * START_PER_DRIVE_S)
        return (
            drive.state is DriveState.STARTING or drive.needs_verification
        ) and self._clock.monotonic() - drive.started_at < allowed_s

    def _on_check_failed(self, drive: MonitoredDrive, failed: drive_ops.Failed) -> None:
        drive.passed_checks, drive.fault = 0, failed.fault
        state = _STATE_BY_FAULT.get(DriveFault(failed.fault), DriveState.OFFLINE)
        self._set_state(drive, state, failed.detail)
        if state is DriveState.CONDEMNED:
            self._restart_with_backoff(drive)

    def _restart_with_backoff(self, drive: MonitoredDrive) -> None:
        now = self._clock.monotonic()
        if now >= drive.restart_at:
            drive.restart_at = now + drive.restart_pause_s
            drive.restart_pause_s = min(drive.restart_pause_s * 2, 3 * DRIVE_RESPAWN_MAX_S)
            drive.process.restart()

    def _on_process_start_or_exit(self, drive: MonitoredDrive, is_running: bool) -> None:
        drive.passed_checks = 0
        drive.changes += 1
        if not is_running:
            drive.check = None
            self._set_state(drive, DriveState.OFFLINE, "its process exited")
            return
        drive.started_at = self._clock.monotonic()
        if drive.needs_verification:
            self._set_state(drive, DriveState.CONDEMNED, "being verified after a failed sync")
        else:
            self._set_state(drive, DriveState.STARTING, "")
        self._guard.allow_breaker_probes(drive.path)
        self.check_soon(drive)

    def _on_failed_reply(self, drive: MonitoredDrive, reply: bytes) -> None:
        """Checks the drive immediately if a Failed reply suggests a device error."""
        if not drive.is_listed:
            failed = drive_ops.decode_reply(reply)
            if isinstance(failed, drive_ops.Failed) and failed.fault == DriveFault.CONDEMNED:
                asyncio.get_running_loop().call_soon(self._restart_with_backoff, drive)
        elif drive.state is DriveState.ONLINE and drive.check is None:
            failed = drive_ops.decode_reply(reply)
            if isinstance(failed, drive_ops.Failed) and failed.fault in (
                DriveFault.CONDEMNED,
                DriveFault.IO,
            ):
                self.check_soon(drive)

    def _set_state(self, drive: MonitoredDrive, state: DriveState, detail: str) -> None:
        if not drive.is_listed:
            return
        drive.detail = detail
        drive.needs_verification |= state is DriveState.CONDEMNED
        if state is DriveState.HUNG and drive.state is not DriveState.HUNG:
            drive.passed_checks = 0
            asyncio.get_running_loop().call_later(_FIRST_PROBE_S, self.check_now, drive)
        if state is DriveState.HUNG and drive.target.waiting:
            asyncio.get_running_loop().call_soon(self._expire_calls_after_stall, drive)
        if state is drive.state:
            return
        drive.state, self.slot_masks = state, None
        self._guard.pacer.wake()
        self._set_resting(drive, False)
        self._metrics.set_drive_state(drive.path, int(state))
        for listener in self.state_listeners:
            listener(self.build_status(drive))

    def build_status(self, drive: MonitoredDrive) -> LocalDriveStatus:
        delay_s = drive.delay_s(self._clock.monotonic())
        delay_s = delay_s if delay_s >= NOTICEABLE_DELAY_S else 0.0
        # A drive that its peers have left behind is not merely busy.
        is_busy = drive.state is DriveState.ONLINE and not drive.target.is_late
        return LocalDriveStatus(
            index=drive.index,
            number=drive.number,
            path=drive.path,
            label=drive.label,
            drive_id=drive.drive_id,
            state=drive.state,
            detail=drive.detail,
            usage=drive.usage,
            checked_at=drive.checked_at,
            fault=drive.fault,
            delay_s=delay_s,
            saturated=is_busy and delay_s > 0,
            resting=drive.is_resting,
        )


def _state_after_good_check(
    drive: MonitoredDrive, usage: drive_ops.DriveHealthReport
) -> tuple[DriveState, str]:
    if not usage.formatted:
        return DriveState.UNFORMATTED, ""
    if drive.left_out:
        return DriveState.FOREIGN, drive.left_out
    if not drive.drive_id:
        return DriveState.STARTING, "waiting to join the cluster"
    if _awaits_rollback_check(drive, usage):
        return DriveState.STARTING, "waiting for the rollback check by other nodes"
    return DriveState.ONLINE, usage.shortage


def _awaits_rollback_check(drive: MonitoredDrive, usage: drive_ops.DriveHealthReport) -> bool:
    """A drive is online from when its first slot serves. Slots that are added or dropped later do not change that."""
    has_only_top_slot = [slot.slot_id for slot in drive.slots] == [drive.drive_id]
    if drive.state is DriveState.ONLINE and not has_only_top_slot:
        return False
    reports = [report for _, report in usage.slots] or [usage]
    return not any(report.rollback_checked for report in reports)


def copy_future_result(future: asyncio.Future[bytes], outer: asyncio.Future[bytes]) -> None:
    error = future.exception() if not future.cancelled() else TargetFailed("cancelled")
    if outer.done():
        return
    if error is not None:
        outer.set_exception(error)
    else:
        outer.set_result(future.result())
