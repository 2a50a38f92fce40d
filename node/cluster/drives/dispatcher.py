"""Dispatches requests to the processes that serve this node's drives.

An operation goes through Guard.start_call, which costs one future and no task. Arena slabs that it refers to stay
pinned until the drive replies or its process exits, even after the guard has timed out.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial

import msgspec

from node.base.config.drive_reserve import MOVES_WAIT_BELOW
from node.base.errors import DriveFailed, HoldfastError, Shed, TargetDown
from node.base.limits import DRIVE_BULK_GROUPS, LATE_DRIVE_S
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.cluster.drives.drive_load import DriveLoad
from node.cluster.drives.health_monitor import DriveHealthMonitor, copy_future_result
from node.cluster.drives.monitored_drive import (
    NO_DRIVE,
    DriveBinding,
    DriveProcessClient,
    DriveState,
    LocalDriveStatus,
    MonitoredDrive,
    ReplyCallback,
    SlotBinding,
)
from node.cluster.drives.polls import POLLS
from node.cluster.drives.slot_masks import build_slot_masks, is_drive_rebuilding
from node.runtime.guard.adaptive_window import AdaptiveWindow
from node.runtime.guard.breaker import CLOSED
from node.runtime.guard.calls import PENDING, Outcome, Send
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import DRIVE_OPERATIONS, CallPolicy
from node.runtime.guard.targets import CallTarget
from node.runtime.interfaces import Clock
from node.runtime.observe.metrics.drives import DriveMetrics
from node.runtime.system.arena import Slab
from node.runtime.system.shielding import shield

_STRIPE_TARGET_S = 0.5  # the stripes in progress on a drive should take no longer than this
# A drive gets no more work while this many operations have waited this long, and its peers are faster.
_BACKLOG_CALLS, _BACKLOG_S = 16, 1.5
QUEUED_DRIVE_S = 0.02  # a drive whose operations wait this long has a queue
_SAMPLE = 8  # one in this many small operations is timed; bulk operations always are
LATE_REPLY = drive_ops.encode(drive_ops.Failed(DriveFault.IO, "timed out"))
_OPERATIONS: dict[int, str] = {
    int(op.__struct_config__.tag): drive_ops.metric_label(op) for op in drive_ops.DriveOp.__args__
}
_REFUSING = frozenset({DriveState.HUNG, DriveState.CONDEMNED})


class DriveDispatcher:
    """Sends requests to this node's drives, with timeouts. Call `start` on its event loop."""

    def __init__(
        self,
        drives: Sequence[tuple[str, DriveProcessClient]],
        guard: Guard,
        clock: Clock,
        metrics: DriveMetrics,
        groups: int = DRIVE_BULK_GROUPS,
    ) -> None:
        """`drives` lists (path, service) in volume order. `groups` limits the stripes in flight per set."""
        self._guard, self._pacer = guard, guard.pacer
        self._clock = clock
        self._metrics = metrics
        self._drives = [
            MonitoredDrive(index, path, service, guard.get_target("drive", path, "drive"))
            for index, (path, service) in enumerate(drives)
        ]
        self._by_id: dict[bytes, MonitoredDrive] = {}  # by drive id and by slot id
        self._set_by_slot: dict[bytes, int] = {}
        self._policies = _scale_policies(len(drives))
        self._listed = list(self._drives)
        self.follows_layout = False  # `apply_bindings` has taken over from `bind_drive_id`
        self._health = DriveHealthMonitor(
            self._drives, guard, clock, metrics, self._policies["Check"]
        )
        self._groups = groups
        self._stripe_windows: dict[int, AdaptiveWindow] = {}  # by erasure set
        self._shared_stripe_delay_s = 0.0
        self.backpressure = guard.backpressure

    def start(self) -> None:
        self._health.start()

    def stop(self) -> None:
        """Stops the drive processes without waiting for them."""
        self._health.stop()

    def add_path(self, path: str, process: DriveProcessClient) -> None:
        """Starts a process under the next index. It takes only requests by index until a binding numbers it."""
        target = self._guard.get_target("drive", path, "drive")
        drive = MonitoredDrive(len(self._drives), path, process, target)
        drive.is_listed = False
        self._drives.append(drive)
        self._policies = _scale_policies(len(self._drives))
        self._health.policy = self._policies["Check"]
        self._health.start_process(drive)

    def apply_bindings(self, bindings: Sequence[DriveBinding]) -> None:
        """Applies the stored layout. `bindings` is ordered by index."""
        self.follows_layout = True
        for drive, new in zip(self._drives, bindings, strict=False):
            is_listed = new.number is not None
            is_other = is_listed != drive.is_listed or drive.drive_id not in (b"", new.drive_id)
            drive.is_listed = is_listed
            if is_other:
                self._health.forget_state(drive)
            if is_other or (drive.drive_id, drive.left_out) != (new.drive_id, new.problem):
                drive.drive_id, drive.left_out, drive.fault = new.drive_id, new.problem, ""
                self._health.check_soon(drive)
            slots = new.slots if new.drive_id else ()
            # A new layout often follows the end of a rebuild, which a worker has not seen yet.
            if slots != drive.slots or drive.has_rebuilding_slot:
                drive.slots = slots
                self._health.check_soon(drive)
            if new.number is not None:
                drive.number, drive.is_spare = new.number, not new.slots
                drive.label = new.slots[0].label if new.slots else f"spare-{new.number}"
        self._listed = sorted((d for d in self._drives if d.is_listed), key=lambda d: d.number)
        self._index_drives()

    def _index_drives(self) -> None:
        slots = [(slot, drive) for drive in self._listed for slot in drive.slots]
        self._by_id = {drive.drive_id: drive for drive in self._listed if drive.drive_id}
        self._by_id.update((slot.slot_id, drive) for slot, drive in slots)
        self._set_by_slot = {slot.slot_id: slot.set_index for slot, _ in slots}
        self._health.slot_masks = None
        for dropped in self._stripe_windows.keys() - self._set_by_slot.values():
            del self._stripe_windows[dropped]

    def bind_drive_id(self, index: int, drive_id: bytes, label: str | None = None) -> None:
        """Sets a drive's id (b"" clears it). `label` is its position, as "set-drive"."""
        drive = self._drives[index]
        if drive_id != drive.drive_id or not drive_id:
            drive.left_out, drive.fault = "" if drive_id else "not part of this cluster", ""
            self._health.check_soon(drive)
        drive.drive_id = drive_id
        drive.label = label or drive.label
        set_index, position = map(int, drive.label.split("-"))
        drive.slots = (SlotBinding(drive_id, set_index, position),) if drive_id else ()
        self._index_drives()

    def check_health_now(self, drive_id: bytes) -> None:
        """Checks a drive immediately, because it may have become ready."""
        if (drive := self._by_id.get(drive_id)) is not None:
            drive.is_check_outdated = True
            self._health.check_now(drive)

    def check_all_drives_soon(self) -> None:
        for drive in self._drives:
            if drive.state is DriveState.ONLINE:
                self._health.check_soon(drive)

    def add_state_listener(self, listener: Callable[[LocalDriveStatus], None]) -> None:
        self._health.state_listeners.append(listener)

    def add_drive_full_listener(self, listener: Callable[[LocalDriveStatus], None]) -> None:
        self._health.full_listeners.append(listener)

    def local_drives(self) -> tuple[LocalDriveStatus, ...]:
        return tuple(map(self._health.build_status, self._listed))

    def local_slots(self) -> tuple[LocalDriveStatus, ...]:
        """Returns the slots that are in a set, each with its own label and report. Drives without an id have none.

        A slot of an online drive is STARTING, and has no report, until it is open and has passed its rollback check.
        """
        found = []
        for drive in self._listed:
            status = self._health.build_status(drive)
            for slot in drive.slots:
                usage, state = drive.find_slot_usage(slot.slot_id), drive.state
                if not drive.is_slot_serving(slot.slot_id):
                    usage = None
                    state = DriveState.STARTING if state is DriveState.ONLINE else state
                found.append(
                    msgspec.structs.replace(
                        status, slot_id=slot.slot_id, label=slot.label, usage=usage, state=state
                    )
                )
        return tuple(found)

    def damaged_slots(self) -> list[LocalDriveStatus]:
        """Returns the damaged slots of the drives that work otherwise, each with its own fault and detail."""
        return [
            msgspec.structs.replace(
                self._health.build_status(drive),
                slot_id=slot_id,
                fault=failed.fault,
                detail=failed.detail,
            )
            for drive in self._listed
            if drive.usage and drive.state in (DriveState.ONLINE, DriveState.STARTING)
            for slot_id, failed in drive.usage.damaged
            if slot_id in self._set_by_slot
        ]

    def drive_delays_s(self) -> dict[int, float]:
        """Returns how long operations wait at each drive, by number. Idle spares would hide a common delay."""
        now = self._clock.monotonic()
        return {drive.number: drive.delay_s(now) for drive in self._listed if not drive.is_spare}

    def spin_up_delay_s(self) -> float:
        """Returns how long operations have been waiting for a resting drive."""
        now = self._clock.monotonic()
        return max([d.target.waited_s(now) for d in self._listed if d.is_resting], default=0.0)

    def stripe_queue_delay_s(self) -> float:
        """Returns how long stripes wait before they are sent to the drives."""
        return max(self._own_stripe_delay_s(), self._shared_stripe_delay_s)

    def _own_stripe_delay_s(self) -> float:
        now = self._clock.monotonic()
        return max((each.queue_delay_s(now) for each in self._stripe_windows.values()), default=0.0)

    def measure_own_load(self) -> DriveLoad | None:
        """Returns the delays of this process's operations, or None if nothing queues."""
        now, stripes_s = self._clock.monotonic(), self._own_stripe_delay_s()
        delays_s = tuple([drive.target.delay_s(now) for drive in self._drives])
        if max(stripes_s, *delays_s) <= QUEUED_DRIVE_S:
            return None
        return DriveLoad(delays_s, tuple([d.target.progress_at for d in self._drives]), stripes_s)

    def set_shared_load(self, load: DriveLoad | None) -> None:
        """Applies the delays that the node's other processes have measured."""
        self._shared_stripe_delay_s = load.stripe_delay_s if load else 0.0
        for index, drive in enumerate(self._drives):
            drive.shared_delay_s = 0.0
            if load and index < len(load.delays_s):  # the processes learn of a new drive in turn
                drive.shared_delay_s = load.delays_s[index]
                drive.target.progress_at = max(drive.target.progress_at, load.progress_at[index])

    def online_drives_bitmask(self) -> int:
        return sum([1 << d.number for d in self._listed if d.state is DriveState.ONLINE])

    def connected_drives_bitmask(self) -> int:
        return sum([1 << d.number for d in self._listed if d.process.is_running])

    def rebuilding_drives_bitmask(self) -> int:
        return sum([1 << d.number for d in self._listed if is_drive_rebuilding(d)])

    def slot_masks(self) -> Mapping[str, int]:
        """Returns the heartbeat fields of the slots whose state is not that of their drive."""
        if self._health.slot_masks is None:
            self._health.slot_masks = build_slot_masks(self._listed) if self.follows_layout else {}
        return self._health.slot_masks

    def is_any_slot_rebuilding(self) -> bool:
        return any(drive.has_rebuilding_slot for drive in self._listed)

    def full_drives_bitmask(self) -> int:
        usages = [(d.number, d.usage) for d in self._listed if d.usage]
        return sum(
            1 << number
            for number, u in usages
            if (u.free_bytes < u.reserve_bytes * MOVES_WAIT_BELOW if u.reserve_bytes else u.full)
        )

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

    def submit_to_drives[T](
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
        if self._pacer.is_quiet and operation not in POLLS:
            self._pacer.wake()
        sends: list[tuple[CallTarget, Send] | HoldfastError] = []
        for drive_id, op in calls:
            drive = self._by_id.get(drive_id)
            if drive is None:
                detail = f"{drive_id.hex()} is not a drive of this node"
                sends.append(DriveFailed(DriveFault.WRONG_DRIVE, detail))
                continue
            if drive.target.breaker.state is not CLOSED:
                self._health.mark_hung_if_breaker_open(drive)
            if drive.state in _REFUSING:
                sends.append(TargetDown(f"drive {drive.path} is {drive.state.name.lower()}"))
                continue
            if len(drive.target.waiting) > _BACKLOG_CALLS and self._has_backlog(drive):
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

    def _has_backlog(self, drive: MonitoredDrive) -> bool:
        waited_s = drive.target.waited_s(self._clock.monotonic(), _BACKLOG_CALLS)
        return waited_s > _BACKLOG_S and waited_s > self.backpressure.extend_for_drives(_BACKLOG_S)

    async def send_stripe_throttled[T](
        self, slot_id: bytes, call_group: Callable[[], asyncio.Future[T]]
    ) -> T:
        """Waits for room in the window of the slot's erasure set, and holds it until the drives reply."""
        set_index = self._set_by_slot.get(slot_id, 0)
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
        return await shield(sent)  # the drives continue even if the caller is cancelled

    def _send_and_record_latency(
        self,
        drive: MonitoredDrive,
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
        reply = await self._submit_with_timeout(drive, NO_DRIVE, op, None, deadline, ())
        if isinstance(op, drive_ops.FormatWrite) and drive.has_starting_slot:
            self.check_health_now(drive.drive_id)
        return _decode_or_raise(reply)

    def _submit_with_timeout(
        self,
        drive: MonitoredDrive,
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
        if self._pacer.is_quiet and name not in POLLS:
            self._pacer.wake()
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
        self._health.mark_hung_if_breaker_open(drive)
        return future

    def _record_latency(
        self, drive: MonitoredDrive, name: str, began: float, future: asyncio.Future[bytes]
    ) -> None:
        if not future.cancelled() and future.exception() is None:
            seconds = self._clock.monotonic() - began
            self._metrics.record_operation(drive.path, name, seconds)


def _scale_policies(drives: int) -> dict[str, CallPolicy]:
    return {
        name: replace(policy, max_running=policy.max_running * max(1, drives))
        for name, policy in DRIVE_OPERATIONS.items()
    }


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
        copy_future_result(future, outer)

    sent.add_done_callback(on_reply)
    return outer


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
    is_last = isinstance(op, drive_ops.StageSync | drive_ops.StageFile)
    return failed.fault == DriveFault.IO and not is_last


def peek_operation_name(data: bytes) -> str | None:
    return _OPERATIONS.get(data[1]) if len(data) > 1 else None
