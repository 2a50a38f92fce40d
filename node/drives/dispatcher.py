"""Dispatches requests to the processes that serve this node's drives, and monitors each drive's health.

An operation goes through Guard.start_call, which costs one future and no task. Arena slabs that it refers to stay
pinned until the drive replies or its process exits, even after the guard has timed out.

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
progress, or that stalls together with its peers, stays ONLINE and is reported as saturated (node.guard.backpressure).
"""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Protocol, TypeVar

from node.errors import DeadlineExceeded, DriveFailed, HoldfastError, Shed, TargetDown, TargetFailed
from node.guard.adaptive_window import AdaptiveWindow
from node.guard.breaker import CLOSED, BreakerState
from node.guard.calls import PENDING, Outcome, Send
from node.guard.guard import Guard
from node.guard.policy import DRIVE_OPERATIONS
from node.guard.targets import CallTarget
from node.limits import (
    DRIVE_BULK_GROUPS,
    DRIVE_RESPAWN_MAX_S,
    DRIVE_START_S,
    DRIVE_STATE_CHECK_S,
    DRIVE_UNRESPONSIVE_CHECK_S,
    LATE_DRIVE_S,
    MAX_CALL_S,
    NOTICEABLE_DELAY_S,
    START_PER_DRIVE_S,
)
from node.observe.metrics.drives import DriveMetrics
from node.protocol import drive_ops
from node.protocol.drive_ops import DriveFault
from node.runtime.arena import Slab
from node.runtime.interfaces import Clock
from node.runtime.scheduling import align_delay_to_tick

T = TypeVar("T")
ReplyCallback = Callable[[bytes | HoldfastError], None]

NO_DRIVE = bytes(16)
_GOOD_CHECKS = 3
NEXT_PROBE_S = 0.3  # between the checks that bring a drive back online
_FIRST_PROBE_S = 1.2  # after a drive is marked hung; its breaker admits a probe by then
_STRIPE_TARGET_S = 0.5  # the stripes in progress on a drive should take no longer than this
# A drive gets no more work while this many operations have waited this long, and its peers are faster.
_BACKLOG_CALLS, _BACKLOG_S = 16, 1.5
_TIMER_SLACK_S = 0.01
_SAMPLE = 8  # one in this many small operations is timed; bulk operations always are
LATE_REPLY = drive_ops.encode(drive_ops.Failed(DriveFault.IO, "timed out"))
_OPERATIONS: dict[int, str] = {
    int(op.__struct_config__.tag): drive_ops.metric_label(op) for op in drive_ops.DriveOp.__args__
}


class DriveState(enum.IntEnum):
    """The health of a local drive. The values are exported as a metric."""

    ONLINE = 0
    STARTING = 1
    UNFORMATTED = 2
    FOREIGN = 3
    WRONG = 4
    CORRUPT = 5
    CONDEMNED = 6
    HUNG = 7
    OFFLINE = 8


_STATE_BY_FAULT = {
    DriveFault.UNFORMATTED: DriveState.UNFORMATTED,
    DriveFault.FOREIGN: DriveState.FOREIGN,
    DriveFault.WRONG_DRIVE: DriveState.WRONG,
    DriveFault.CORRUPT: DriveState.CORRUPT,
    DriveFault.ROLLED_BACK: DriveState.CORRUPT,
    DriveFault.CONDEMNED: DriveState.CONDEMNED,
}
_UNRESPONSIVE = frozenset({DriveState.HUNG, DriveState.OFFLINE})
_REFUSING = frozenset({DriveState.HUNG, DriveState.CONDEMNED})


class DriveProcessClient(Protocol):
    """Starts and stops the process that serves one drive, and sends it requests (see node.runtime.drive_client)."""

    on_change: Callable[[bool], None] | None
    on_failed: Callable[[bytes], None] | None

    @property
    def is_running(self) -> bool: ...

    def submit(self, frame: bytes, /) -> asyncio.Future[bytes]: ...

    def send(self, frame: bytes, on_reply: ReplyCallback, /) -> None: ...

    def start(self) -> None: ...

    def stop(self) -> None: ...

    def restart(self) -> None: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalDriveStatus:
    """The status of a local drive. `drive_id` is b"" until known; `usage` is from the last good check."""

    index: int
    path: str
    label: str  # "set-drive"
    drive_id: bytes
    state: DriveState
    detail: str
    usage: drive_ops.DriveHealthReport | None
    checked_at: float  # clock.monotonic() of the last good check; 0.0: never
    fault: str = ""  # the DriveFault of the last check, if it failed
    delay_s: float = 0.0  # how long its operations have recently waited; 0 if not noticeably
    saturated: bool = False  # online, and operations queue for it


class _MonitoredDrive:
    """The health and connection state of one local drive."""

    def __init__(
        self, index: int, path: str, service: DriveProcessClient, target: CallTarget
    ) -> None:
        self.index = index
        self.path = path
        self.label = f"0-{index}"
        self.set_index = 0
        self.process = service
        self.target = target
        self.drive_id = b""
        self.left_out = False  # the drive is not part of the known cluster
        self.state = DriveState.STARTING
        self.detail = ""
        self.usage: drive_ops.DriveHealthReport | None = None
        self.checked_at = 0.0
        self.fault = ""
        self.passed_checks = 0
        self.needs_verification = False  # condemned, and not verified since
        self.started_at = 0.0
        self.changes = 0  # process starts and exits; a check result applies to one process
        self.check: asyncio.Future[bytes] | None = None  # outstanding at the drive
        self.check_sent_at = 0.0
        self.due_at = float("-inf")  # next check, unless the drive is unresponsive
        self.restart_at = 0.0
        self.restart_pause_s = DRIVE_STATE_CHECK_S
        self.count = 0


class DriveDispatcher:
    """Sends requests to this node's drives with timeouts and checks their health. Call `start` on its event loop."""

    def __init__(
        self,
        drives: Sequence[tuple[str, DriveProcessClient]],
        guard: Guard,
        clock: Clock,
        metrics: DriveMetrics,
        groups: int = DRIVE_BULK_GROUPS,
    ) -> None:
        """`drives` lists (path, service) in volume order. `groups` limits the stripes in flight per set."""
        self._guard = guard
        self._clock = clock
        self._metrics = metrics
        self._drives = [
            _MonitoredDrive(index, path, service, guard.get_target("drive", path, "drive"))
            for index, (path, service) in enumerate(drives)
        ]
        self._by_id: dict[bytes, _MonitoredDrive] = {}
        self._task: asyncio.Task[None] | None = None
        self._listeners: list[Callable[[LocalDriveStatus], None]] = []
        self._full_listeners: list[Callable[[LocalDriveStatus], None]] = []
        self._policies = {
            name: replace(policy, max_running=policy.max_running * max(1, len(drives)))
            for name, policy in DRIVE_OPERATIONS.items()
        }
        self._groups = groups
        self._stripe_windows: dict[int, AdaptiveWindow] = {}  # by erasure set
        self.backpressure = guard.backpressure

    # ---- lifecycle ----
    def start(self) -> None:
        for drive in self._drives:
            drive.process.on_change = lambda is_running, d=drive: self._on_process_start_or_exit(
                d, is_running
            )
            drive.process.on_failed = lambda reply, d=drive: self._on_failed_reply(d, reply)
            drive.process.start()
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

    def bind_drive_id(self, index: int, drive_id: bytes, label: str | None = None) -> None:
        """Sets a drive's id (b"" clears it). `label` is its position, as "set-drive"."""
        drive = self._drives[index]
        if drive.drive_id:
            self._by_id.pop(drive.drive_id, None)
        if drive_id != drive.drive_id or not drive_id:
            drive.left_out, drive.fault = not drive_id, ""
            if self._task is not None:
                asyncio.get_running_loop().call_soon(self._send_extra_health_check, drive)
        drive.drive_id = drive_id
        if drive_id:
            self._by_id[drive_id] = drive
        if label is not None:
            drive.label, drive.set_index = label, int(label.partition("-")[0])

    def check_health_now(self, drive_id: bytes) -> None:
        """Checks a drive immediately, because it may have become ready."""
        if (drive := self._by_id.get(drive_id)) is not None:
            self._send_extra_health_check(drive)

    def add_state_listener(self, listener: Callable[[LocalDriveStatus], None]) -> None:
        self._listeners.append(listener)

    def add_drive_full_listener(self, listener: Callable[[LocalDriveStatus], None]) -> None:
        self._full_listeners.append(listener)

    def local_drives(self) -> tuple[LocalDriveStatus, ...]:
        return tuple(map(self._build_status, self._drives))

    def drive_delays_s(self) -> list[float]:
        """Returns how long operations wait at each drive, by index."""
        now = self._clock.monotonic()
        return [drive.target.delay_s(now) for drive in self._drives]

    def stripe_queue_delay_s(self) -> float:
        """Returns how long stripes wait before they are sent to the drives."""
        now = self._clock.monotonic()
        return max((each.queue_delay_s(now) for each in self._stripe_windows.values()), default=0.0)

    def online_drives_bitmask(self) -> int:
        return sum([1 << d.index for d in self._drives if d.state is DriveState.ONLINE])

    def rebuilding_drives_bitmask(self) -> int:
        return sum([1 << d.index for d in self._drives if d.usage and d.usage.rebuilding])

    def drive_state(self, drive_id: bytes) -> DriveState:
        """Returns the drive's state, or OFFLINE if it is not a local drive."""
        drive = self._by_id.get(drive_id)
        return DriveState.OFFLINE if drive is None else drive.state

    # ---- drive operations ----
    def submit_op(
        self,
        drive_id: bytes,
        op: drive_ops.DriveOp | bytes,
        *,
        operation: str | None = None,
        deadline: float,
        slabs: Sequence[Slab] = (),
    ) -> asyncio.Future[bytes]:
        """Sends an operation and returns the encoded reply, which may be a Failed. Guard errors are Unavailable."""
        drive = self._by_id.get(drive_id)
        if drive is None:
            detail = f"{drive_id.hex()} is not a drive of this node"
            return _make_resolved_future(drive_ops.Failed(DriveFault.WRONG_DRIVE, detail))
        return self._submit_with_timeout(drive, drive_id, op, operation, deadline, slabs)

    def submit_to_drives(
        self,
        calls: Sequence[tuple[bytes, bytes]],
        combine_replies: Callable[[tuple[bytes, ...]], T],
        *,
        operation: str,
        deadline: float,
        max_late: int | None = None,
        slabs: Sequence[Slab] = (),
    ) -> asyncio.Future[T]:
        """Sends each (drive id, encoded operation) and passes the encoded replies, in order, to `combine_replies`.

        A drive that fails, is rejected or lags behind the others yields an encoded Failed. `max_late` limits how
        many drives are left out for lagging.
        """
        sends: list[tuple[CallTarget, Send] | HoldfastError] = []
        for drive_id, op in calls:
            drive = self._by_id.get(drive_id)
            if drive is None:
                detail = f"{drive_id.hex()} is not a drive of this node"
                sends.append(DriveFailed(DriveFault.WRONG_DRIVE, detail))
                continue
            if drive.target.breaker.state is not CLOSED:
                self._mark_hung_if_breaker_open(drive)
            if drive.state in _REFUSING:
                sends.append(TargetDown(f"drive {drive.path} is {drive.state.name.lower()}"))
                continue
            if drive.target.is_late and self._has_backlog(drive):
                sends.append(Shed(f"drive {drive.path} is falling behind the other drives"))
                continue
            drive.count += 1
            if slabs or not drive.count % _SAMPLE:
                send: Send = partial(
                    self._send_and_record_latency, drive, drive_id + op, operation, slabs
                )
            else:
                send = partial(drive.process.send, drive_id + op)
            sends.append((drive.target, send))
        return self._guard.start_call_group(
            "drive",
            operation,
            self._policies[operation],
            sends,
            combine_replies,
            stand_in=_encode_reply_or_error,
            late_s=LATE_DRIVE_S,
            max_late=max_late,
            deadline=deadline,
        )

    def _has_backlog(self, drive: _MonitoredDrive) -> bool:
        waited_s = drive.target.waited_s(self._clock.monotonic(), _BACKLOG_CALLS)
        return waited_s > _BACKLOG_S and waited_s > self.backpressure.extend_for_drives(_BACKLOG_S)

    async def send_stripe_throttled(
        self, drive_id: bytes, call_group: Callable[[], asyncio.Future[T]]
    ) -> T:
        """Waits for room in the window of the drive's erasure set, and holds it until the drives reply."""
        drive = self._by_id.get(drive_id)
        set_index = 0 if drive is None else drive.set_index
        if (window := self._stripe_windows.get(set_index)) is None:
            window = self._stripe_windows[set_index] = AdaptiveWindow(
                "stripe writes",
                self._clock,
                self.backpressure,
                target_s=_STRIPE_TARGET_S,
                least=2,  # keeps the drives busy between two stripes
                most=self._groups,
            )
        release = await window.acquire()
        try:
            sent = call_group()
        except BaseException:
            release()
            raise
        sent.add_done_callback(lambda _: release())
        return await asyncio.shield(sent)  # the drives continue even if the caller is cancelled

    def _mark_hung_if_breaker_open(self, drive: _MonitoredDrive) -> None:
        breaker = drive.target.breaker
        refuses = breaker.state is BreakerState.OPEN and breaker.would_refuse(
            self._clock.monotonic()
        )
        if refuses and drive.state is DriveState.ONLINE:
            self._set_state(drive, DriveState.HUNG, "too many operations failed or were slow")

    def _send_and_record_latency(
        self,
        drive: _MonitoredDrive,
        frame: bytes,
        operation: str,
        slabs: Sequence[Slab],
        on_reply: ReplyCallback,
    ) -> None:
        """Sends an operation, records its latency, and keeps `slabs` pinned until the drive replies."""
        began = self._clock.monotonic()
        for slab in slabs:
            slab.pin()

        def on_timed_reply(response: bytes | HoldfastError) -> None:
            for slab in slabs:
                slab.unpin()
            if isinstance(response, bytes):
                seconds = self._clock.monotonic() - began
                self._metrics.record_operation(drive.path, operation, seconds)
            on_reply(response)

        drive.process.send(frame, on_timed_reply)

    async def request_decoded_reply(
        self, drive_id: bytes, op: drive_ops.DriveOp, *, deadline: float, slabs: Sequence[Slab] = ()
    ) -> drive_ops.Reply:
        """Sends an operation and returns the decoded reply. Raises DriveFailed for a Failed reply."""
        return _decode_or_raise(await self.submit_op(drive_id, op, deadline=deadline, slabs=slabs))

    async def request_by_drive_index(
        self, index: int, op: drive_ops.DriveOp, *, deadline: float
    ) -> drive_ops.Reply:
        """Addresses a drive by index, before its id is known: FormatRead, FormatWrite, HealthCheck."""
        drive = self._drives[index]
        return _decode_or_raise(
            await self._submit_with_timeout(drive, NO_DRIVE, op, None, deadline, ())
        )

    def _submit_with_timeout(
        self,
        drive: _MonitoredDrive,
        drive_id: bytes,
        op: drive_ops.DriveOp | bytes,
        operation: str | None,
        deadline: float,
        slabs: Sequence[Slab],
    ) -> asyncio.Future[bytes]:
        data = op if isinstance(op, bytes) else drive_ops.encode(op)
        name = operation or peek_operation_name(data)
        if name is None:
            failed = drive_ops.Failed(DriveFault.BAD_REQUEST, "unknown drive operation")
            return _make_resolved_future(failed)
        if drive.state in _REFUSING:
            refused: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
            refused.set_exception(TargetDown(f"drive {drive.path} is {drive.state.name.lower()}"))
            return refused
        frame = drive_id + data
        send = partial(drive.process.submit, frame)
        if slabs:
            send = partial(_pin_buffers_and_submit, drive.process.submit, frame, slabs)
        future = self._guard.start_call(
            "drive", name, self._policies[name], drive.target, send, deadline=deadline
        )
        drive.count += 1
        if slabs or not drive.count % _SAMPLE:
            began = self._clock.monotonic()
            future.add_done_callback(lambda f: self._record_latency(drive, name, began, f))
        self._mark_hung_if_breaker_open(drive)
        return future

    def _record_latency(
        self, drive: _MonitoredDrive, name: str, began: float, future: asyncio.Future[bytes]
    ) -> None:
        if not future.cancelled() and future.exception() is None:
            seconds = self._clock.monotonic() - began
            self._metrics.record_operation(drive.path, name, seconds)

    # ---- health checks ----
    async def _health_check_loop(self) -> None:
        while True:
            now = self._clock.monotonic()
            for drive in self._drives:
                if (
                    drive.state in _UNRESPONSIVE
                    or now >= drive.due_at - DRIVE_UNRESPONSIVE_CHECK_S / 2
                ):
                    drive.due_at = now + DRIVE_STATE_CHECK_S
                    self._run_scheduled_health_check(drive)
            await self._clock.sleep(
                align_delay_to_tick(self._clock.monotonic(), DRIVE_UNRESPONSIVE_CHECK_S)
            )

    def _run_scheduled_health_check(self, drive: _MonitoredDrive) -> None:
        if not drive.process.is_running:
            self._metrics.count_state_check_timeout(drive.label)
            self._set_state(drive, DriveState.OFFLINE, "its process is not running")
        elif drive.check is not None and self._is_starting(drive):
            return
        elif drive.check is not None:
            self._metrics.count_state_check_timeout(drive.label)
            self._metrics.record_state_check(DRIVE_STATE_CHECK_S)
            if self._has_stalled(drive):
                self._set_state(drive, DriveState.HUNG, "a health check timed out")
        else:
            self._send_health_check(drive)

    def _has_stalled(self, drive: _MonitoredDrive) -> bool:
        """Returns whether the drive has made no progress for too long since its last check was sent."""
        stalled_at = self.backpressure.call_expires_at(
            drive.target, drive.check_sent_at, DRIVE_STATE_CHECK_S
        )
        return self._clock.monotonic() >= stalled_at - _TIMER_SLACK_S

    def _send_health_check(self, drive: _MonitoredDrive) -> None:
        """Sends one check. `drive.check` stays set until the drive replies."""
        frame = (drive.drive_id or NO_DRIVE) + drive_ops.encode(drive_ops.HealthCheck())

        def begin() -> asyncio.Future[bytes]:
            sent = drive.process.submit(frame)
            drive.check, drive.check_sent_at = sent, began
            outer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

            def on_reply(future: asyncio.Future[bytes]) -> None:
                if drive.check is future:
                    drive.check = None
                    if outer.done() and future.exception() is None and drive.process.is_running:
                        self._send_health_check(drive)  # recovered from a hang: check it again now
                _copy_future_result(future, outer)

            sent.add_done_callback(on_reply)
            return outer

        began = self._clock.monotonic()
        checked = self._guard.start_call(
            "drive",
            "Check",
            self._policies["Check"],
            drive.target,
            begin,
            deadline=began + MAX_CALL_S,
        )
        changes = drive.changes

        def on_checked(future: asyncio.Future[bytes]) -> None:
            if not future.cancelled():
                error = future.exception()
                if drive.changes == changes:
                    self._apply_check_result(drive, began, future, error)

        checked.add_done_callback(on_checked)

    def _apply_check_result(
        self,
        drive: _MonitoredDrive,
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
        self._metrics.record_state_check(seconds)
        reply = drive_ops.decode_reply(future.result())
        if isinstance(reply, drive_ops.DriveHealthReport):
            self._on_check_passed(drive, reply)
        elif isinstance(reply, drive_ops.Failed):
            self._on_check_failed(drive, reply)

    def _on_check_passed(self, drive: _MonitoredDrive, usage: drive_ops.DriveHealthReport) -> None:
        was_full = drive.usage is not None and drive.usage.full
        drive.usage = usage
        if usage.full is not was_full:
            for listener in self._full_listeners:
                listener(self._build_status(drive))
        drive.checked_at = self._clock.monotonic()
        drive.fault = ""
        drive.passed_checks += 1
        self._metrics.set_drive_usage(
            drive.path, usage.total_bytes, usage.free_bytes, usage.reserve_bytes
        )
        self._metrics.record_sync_duration(drive.path, usage.sync_seconds)
        is_suspect = drive.needs_verification or drive.state is DriveState.HUNG
        if is_suspect and drive.passed_checks < _GOOD_CHECKS:
            asyncio.get_running_loop().call_later(
                NEXT_PROBE_S, self._send_extra_health_check, drive
            )
            return
        drive.needs_verification = False
        drive.restart_pause_s = DRIVE_STATE_CHECK_S
        self._set_state(drive, *_state_after_good_check(drive, usage))

    def _send_extra_health_check(self, drive: _MonitoredDrive) -> None:
        """Sends an extra check, unless one is outstanding or the breaker would reject it."""
        if self._task is None or drive.check is not None or not drive.process.is_running:
            return
        if not drive.target.breaker.would_refuse(self._clock.monotonic()):
            self._send_health_check(drive)

    def _is_starting(self, drive: _MonitoredDrive) -> bool:
        """Returns whether the process is still within the time allowed for opening its drive."""
        starting_together = len(self._drives) if drive.changes <= 1 else 1
        allowed_s = max(DRIVE_START_S, starting_together * START_PER_DRIVE_S)
        return (
            drive.state is DriveState.STARTING or drive.needs_verification
        ) and self._clock.monotonic() - drive.started_at < allowed_s

    def _on_check_failed(self, drive: _MonitoredDrive, failed: drive_ops.Failed) -> None:
        drive.passed_checks, drive.fault = 0, failed.fault
        state = _STATE_BY_FAULT.get(DriveFault(failed.fault), DriveState.OFFLINE)
        self._set_state(drive, state, failed.detail)
        now = self._clock.monotonic()
        if state is DriveState.CONDEMNED and now >= drive.restart_at:
            drive.restart_at = now + drive.restart_pause_s
            drive.restart_pause_s = min(drive.restart_pause_s * 2, 3 * DRIVE_RESPAWN_MAX_S)
            drive.process.restart()

    def _on_process_start_or_exit(self, drive: _MonitoredDrive, is_running: bool) -> None:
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
        if self._task is not None:
            asyncio.get_running_loop().call_soon(self._send_extra_health_check, drive)

    def _on_failed_reply(self, drive: _MonitoredDrive, reply: bytes) -> None:
        """Checks the drive immediately if a Failed reply suggests a device error."""
        if drive.state is DriveState.ONLINE and drive.check is None:
            failed = drive_ops.decode_reply(reply)
            if isinstance(failed, drive_ops.Failed) and failed.fault in (
                DriveFault.CONDEMNED,
                DriveFault.IO,
            ):
                asyncio.get_running_loop().call_soon(self._send_extra_health_check, drive)

    def _set_state(self, drive: _MonitoredDrive, state: DriveState, detail: str) -> None:
        drive.detail = detail
        drive.needs_verification |= state is DriveState.CONDEMNED
        if state is DriveState.HUNG and drive.state is not DriveState.HUNG:
            drive.passed_checks = 0
            asyncio.get_running_loop().call_later(
                _FIRST_PROBE_S, self._send_extra_health_check, drive
            )
        if state is drive.state:
            return
        drive.state = state
        self._metrics.set_drive_state(drive.path, int(state))
        for listener in self._listeners:
            listener(self._build_status(drive))

    def _build_status(self, drive: _MonitoredDrive) -> LocalDriveStatus:
        delay_s = drive.target.delay_s(self._clock.monotonic())
        delay_s = delay_s if delay_s >= NOTICEABLE_DELAY_S else 0.0
        # A drive that its peers have left behind is not merely busy.
        is_busy = drive.state is DriveState.ONLINE and not drive.target.is_late
        return LocalDriveStatus(
            index=drive.index,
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
        )


def _state_after_good_check(
    drive: _MonitoredDrive, usage: drive_ops.DriveHealthReport
) -> tuple[DriveState, str]:
    if not usage.formatted:
        return DriveState.UNFORMATTED, ""
    if drive.left_out:
        return DriveState.FOREIGN, "not part of this cluster"
    if not drive.drive_id:
        return DriveState.STARTING, "the cluster is not known yet"
    if not usage.rollback_checked:
        return DriveState.STARTING, "waiting for the rollback check by other nodes"
    return DriveState.ONLINE, ""


def _pin_buffers_and_submit(
    submit: Callable[[bytes], asyncio.Future[bytes]], frame: bytes, slabs: Sequence[Slab]
) -> asyncio.Future[bytes]:
    """Submits with the slabs pinned until the drive replies. Returns a future that the guard may fail earlier."""
    for slab in slabs:
        slab.pin()
    sent = submit(frame)
    outer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    def on_reply(future: asyncio.Future[bytes]) -> None:
        for slab in slabs:
            slab.unpin()
        _copy_future_result(future, outer)

    sent.add_done_callback(on_reply)
    return outer


def _copy_future_result(future: asyncio.Future[bytes], outer: asyncio.Future[bytes]) -> None:
    error = future.exception() if not future.cancelled() else TargetFailed("cancelled")
    if outer.done():
        return
    if error is not None:
        outer.set_exception(error)
    else:
        outer.set_result(future.result())


def _decode_or_raise(data: bytes) -> drive_ops.Reply:
    reply = drive_ops.decode_reply(data)
    if isinstance(reply, drive_ops.Failed):
        raise DriveFailed(reply.fault, reply.detail)
    return reply


def _make_resolved_future(reply: drive_ops.Reply) -> asyncio.Future[bytes]:
    future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
    future.set_result(drive_ops.encode(reply))
    return future


def _encode_reply_or_error(response: Outcome) -> bytes:
    if isinstance(response, bytes):
        return response
    if response is PENDING:
        return LATE_REPLY
    if isinstance(response, DriveFailed):
        return drive_ops.encode(drive_ops.Failed(response.fault, response.detail))
    return drive_ops.encode(
        drive_ops.Failed(DriveFault.IO, f"{type(response).__name__}: {response}")
    )


def may_leave_shard_file_open(op: drive_ops.DriveOp, failed: drive_ops.Failed) -> bool:
    """Returns whether a dropped drive may still have an open shard file because it only timed out.

    A drive discards a file whose operation failed, and a late StageSync leaves a complete file that a commit may
    use.
    """
    return failed.fault == DriveFault.IO and not isinstance(op, drive_ops.StageSync)


def peek_operation_name(data: bytes) -> str | None:
    return _OPERATIONS.get(data[1]) if len(data) > 1 else None
