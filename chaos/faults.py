"""Defines the fault types that a scenario can use."""

from __future__ import annotations

import enum

import msgspec


class FaultKind(enum.StrEnum):
    POWER_OFF = "power-off"
    KILL = "kill"
    KILL_WORKER = "kill-worker"
    FREEZE = "freeze"
    FREEZE_HOST = "freeze-host"
    UNPLUG = "unplug"
    MUTE = "mute"
    SLOW_LINK = "slow-link"
    DRIVE_STOP = "drive-stop"
    DRIVE_HANG = "drive-hang"
    DRIVE_FAIL = "drive-fail"
    DRIVE_SLOW = "drive-slow"
    DRIVE_FULL = "drive-full"
    DRIVE_READONLY = "drive-readonly"
    DRIVE_REPLACE = "drive-replace"
    DRIVE_OLDER = "drive-older"


FAULTS: dict[FaultKind, str] = {
    FaultKind.POWER_OFF: "power loss without FIN or RST; the laboratory also drops the page cache",
    FaultKind.KILL: "SIGKILL; peers see their connections close",
    FaultKind.KILL_WORKER: "SIGKILL of one randomly chosen worker process",
    FaultKind.FREEZE: "the processes are paused; the kernel still accepts connections",
    FaultKind.FREEZE_HOST: "the processes are paused and the kernel stops responding",
    FaultKind.UNPLUG: "the network cable is disconnected; the processes keep running",
    FaultKind.MUTE: "one-way partition: the node receives packets, but its own are dropped",
    FaultKind.SLOW_LINK: "adds delay_ms in each direction and drops loss_percent of all frames",
    FaultKind.DRIVE_STOP: "the drive process is paused",
    FaultKind.DRIVE_HANG: "the device hangs and its process blocks in the kernel",
    FaultKind.DRIVE_FAIL: "every block request fails with an I/O error",
    FaultKind.DRIVE_SLOW: "every block request takes delay_ms longer",
    FaultKind.DRIVE_FULL: "the drive has only 4 MiB free",
    FaultKind.DRIVE_READONLY: "the file system becomes read-only",
    FaultKind.DRIVE_REPLACE: "the drive is permanently replaced with an empty one",
    FaultKind.DRIVE_OLDER: "the drive is copied at the start and rolled back at the end; the node is killed both times",
}
DRIVE_FAULTS = frozenset(kind for kind in FaultKind if kind.startswith("drive-"))
UNREACHABLE_FAULTS = frozenset(
    {
        FaultKind.POWER_OFF,
        FaultKind.KILL,
        FaultKind.FREEZE,
        FaultKind.FREEZE_HOST,
        FaultKind.UNPLUG,
        FaultKind.MUTE,
    }
)
NODE_FAULTS = UNREACHABLE_FAULTS | {FaultKind.SLOW_LINK, FaultKind.DRIVE_OLDER}


class Fault(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One scheduled fault. It begins `at` seconds into the load and lasts `seconds` (None: until the load ends)."""

    kind: FaultKind
    nodes: tuple[int, ...]
    at: float = 0.0
    seconds: float | None = None
    drives: tuple[int, ...] = ()  # on each of the nodes
    delay_ms: float = 0.0
    loss_percent: float = 0.0

    @property
    def description(self) -> str:
        where = ", ".join(str(node) for node in self.nodes)
        drives = ", ".join(str(drive) for drive in self.drives)
        text = f"{self.kind} of node{'s' if len(self.nodes) > 1 else ''} {where}"
        return f"{text}, drive{'s' if len(self.drives) > 1 else ''} {drives}" if drives else text
