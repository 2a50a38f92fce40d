"""The state that a node keeps for each local drive, and the interface to the process that serves it."""

from __future__ import annotations

import asyncio
import enum
import math
from collections.abc import Callable
from typing import Protocol

import msgspec

from node.base.errors import HoldfastError
from node.base.limits import DRIVE_STATE_CHECK_S
from node.base.protocol import drive_ops
from node.runtime.guard.targets import CallTarget

ReplyCallback = Callable[[bytes | HoldfastError], None]

NO_DRIVE = bytes(16)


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


class DriveProcessClient(Protocol):
    """Starts and stops the process that serves one drive, and sends it requests (see node.runtime.drive_client)."""

    on_change: Callable[[bool], None] | None
    on_failed: Callable[[bytes], None] | None

    @property
    def is_running(self) -> bool: ...

    @property
    def is_exiting(self) -> bool:
        """Whether the process was just stopped, and may still have the drive's files open."""

    def submit(self, frame: bytes, /) -> asyncio.Future[bytes]: ...

    def send(self, frame: bytes, on_reply: ReplyCallback, /) -> None: ...

    def start(self) -> None: ...

    def stop(self) -> None: ...

    def restart(self) -> None: ...


class SlotBinding(msgspec.Struct, array_like=True, frozen=True):
    slot_id: bytes
    set_index: int
    position: int

    @property
    def label(self) -> str:
        return f"{self.set_index}-{self.position}"


class DriveBinding(msgspec.Struct, array_like=True, frozen=True):
    """Which drive of the stored layout a path is. Without a `number` it is neither checked nor reported."""

    path: str
    number: int | None = None
    slots: tuple[SlotBinding, ...] = ()
    drive_id: bytes = b""  # empty unless it may serve
    problem: str = ""  # why the path does not hold that drive


class LocalDriveStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The status of a local drive. `drive_id` is b"" until known; `usage` is from the last good check."""

    index: int  # for `request_by_drive_index`
    number: int = 0  # in the layout, in heartbeat masks and in reports
    path: str
    label: str  # "set-drive"
    drive_id: bytes
    slot_id: bytes = b""  # only from `local_slots` and `damaged_slots`
    state: DriveState
    detail: str
    usage: drive_ops.DriveHealthReport | None
    checked_at: float  # clock.monotonic() of the last good check; 0.0: never
    fault: str = ""  # the DriveFault of the last check, if it failed
    delay_s: float = 0.0  # how long its operations have recently waited; 0 if not noticeably
    saturated: bool = False  # online, and operations queue for it
    resting: bool = False  # online, and its disk may be spun down or spinning up


class MonitoredDrive:
    """The health and connection state of one local drive."""

    def __init__(
        self, index: int, path: str, service: DriveProcessClient, target: CallTarget
    ) -> None:
        self.index = self.number = index
        self.is_listed = True  # False if the stored layout has no drive at this path
        self.path = path
        self.label = f"0-{index}"
        self.slots: tuple[SlotBinding, ...] = ()  # empty while the drive has no id
        self.is_spare = False
        self.process = service
        self.target = target
        self.drive_id = b""
        self.left_out = ""  # why the drive is not part of the known cluster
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
        self.is_check_outdated = False  # the drive has changed since `check` was sent
        self.check_sent_at = 0.0
        self.due_at = float("-inf")  # next check, unless the drive is unresponsive
        self.restart_at = 0.0
        self.restart_pause_s = DRIVE_STATE_CHECK_S
        self.count = 0
        self.shared_delay_s = 0.0  # as the node's other processes see it

    def find_slot_usage(self, slot_id: bytes) -> drive_ops.DriveHealthReport | None:
        """Returns a slot's last report, or None if it was not open."""
        if self.usage is None or (slot_id == self.drive_id and not self.usage.slots):
            return self.usage
        return next((usage for each, usage in self.usage.slots if each == slot_id), None)

    def is_slot_serving(self, slot_id: bytes) -> bool:
        usage = self.find_slot_usage(slot_id)
        return usage is not None and usage.rollback_checked

    def is_slot_rebuilding(self, slot_id: bytes) -> bool:
        usage = self.find_slot_usage(slot_id)
        return usage is not None and usage.rebuilding

    @property
    def is_resting(self) -> bool:
        return self.target.rested_until == math.inf

    @property
    def has_starting_slot(self) -> bool:
        damaged = dict(self.usage.damaged) if self.usage else {}
        return not all(self.is_slot_serving(s.slot_id) or s.slot_id in damaged for s in self.slots)

    @property
    def has_rebuilding_slot(self) -> bool:
        return any(self.is_slot_rebuilding(slot.slot_id) for slot in self.slots)

    def delay_s(self, now: float) -> float:
        """Returns how long operations are waiting, or have recently waited."""
        return max(self.target.delay_s(now), self.shared_delay_s)
