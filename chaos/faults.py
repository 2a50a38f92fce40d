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
    STARVE_CPU = "starve-cpu"
    NEW_ADDRESS = "new-address"
    DNS_DOWN = "dns-down"
    DNS_SLOW = "dns-slow"
    DNS_DROP_NAME = "dns-drop-name"
    DNS_DELETE_NAME = "dns-delete-name"
    DRIVE_STOP = "drive-stop"
    DRIVE_HANG = "drive-hang"
    DRIVE_FAIL = "drive-fail"
    DRIVE_SLOW = "drive-slow"
    DRIVE_THROTTLE = "drive-throttle"
    DRIVE_HDD = "drive-hdd"
    DRIVE_FREEZE = "drive-freeze"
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
    FaultKind.SLOW_LINK: "adds delay_ms in each direction, queues above mbit_per_s and drops loss_percent of frames",
    FaultKind.STARVE_CPU: "the nodes together get only cpu_percent of one core",
    FaultKind.NEW_ADDRESS: "power-off; the first node gets a new IP address, and each other the previous one's",
    FaultKind.DNS_DOWN: "the nodes' DNS queries get no response",
    FaultKind.DNS_SLOW: "the nodes' DNS queries take delay_ms",
    FaultKind.DNS_DROP_NAME: "DNS queries for the nodes' names get no response",
    FaultKind.DNS_DELETE_NAME: "DNS reports that the nodes' names do not exist",
    FaultKind.DRIVE_STOP: "the drive process is paused",
    FaultKind.DRIVE_HANG: "the device hangs and its process blocks in the kernel",
    FaultKind.DRIVE_FAIL: "every block request fails with an I/O error",
    FaultKind.DRIVE_SLOW: "every block request takes delay_ms longer",
    FaultKind.DRIVE_THROTTLE: "the drive is limited to mb_per_s and iops",
    FaultKind.DRIVE_HDD: "a hard disk: seek_ms for each non-sequential request, mb_per_s, and flush_ms for each flush",
    FaultKind.DRIVE_FREEZE: "the file system is frozen as for a snapshot; writes block and reads continue",
    FaultKind.DRIVE_FULL: "the drive has only 4 MiB free",
    FaultKind.DRIVE_READONLY: "the file system becomes read-only",
    FaultKind.DRIVE_REPLACE: "the drive is permanently replaced with an empty one",
    FaultKind.DRIVE_OLDER: "the drive is copied at the start and rolled back at the end; the node is killed both times",
}
DRIVE_FAULTS = frozenset(kind for kind in FaultKind if kind.startswith("drive-"))
UNREACHABLE_FAULTS = frozenset(
    {
        FaultKind.POWER_OFF,
        FaultKind.NEW_ADDRESS,
        FaultKind.KILL,
        FaultKind.FREEZE,
        FaultKind.FREEZE_HOST,
        FaultKind.UNPLUG,
        FaultKind.MUTE,
    }
)
NODE_FAULTS = UNREACHABLE_FAULTS | {
    FaultKind.SLOW_LINK,
    FaultKind.STARVE_CPU,
    FaultKind.DRIVE_OLDER,
}
# The rates and costs that each kind of fault accepts.
RATE_SETTINGS: dict[FaultKind, tuple[str, ...]] = {
    FaultKind.SLOW_LINK: ("mbit_per_s",),
    FaultKind.STARVE_CPU: ("cpu_percent",),
    FaultKind.DRIVE_THROTTLE: ("mb_per_s", "iops"),
    FaultKind.DRIVE_HDD: ("seek_ms", "mb_per_s", "flush_ms"),
}


class Fault(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One scheduled fault. It begins `at` seconds into the load and lasts `seconds` (None: until the load ends)."""

    kind: FaultKind
    nodes: tuple[int, ...]
    at: float = 0.0
    seconds: float | None = None
    drives: tuple[int, ...] = ()  # on each of the nodes
    delay_ms: float = 0.0
    loss_percent: float = 0.0
    mbit_per_s: float = 0.0  # 0 means no limit, as for the next two
    mb_per_s: float = 0.0
    iops: float = 0.0
    seek_ms: float = 0.0
    flush_ms: float = 0.0
    cpu_percent: float = 0.0

    def overlaps(self, other: Fault) -> bool:
        first, second = sorted((self, other), key=lambda fault: fault.at)
        return first.seconds is None or first.at + first.seconds > second.at

    @property
    def description(self) -> str:
        where = ", ".join(str(node) for node in self.nodes)
        drives = ", ".join(str(drive) for drive in self.drives)
        text = f"{self.kind} of node{'s' if len(self.nodes) > 1 else ''} {where}"
        return f"{text}, drive{'s' if len(self.drives) > 1 else ''} {drives}" if drives else text
