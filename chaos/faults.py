"""The faults that a scenario may name."""

from __future__ import annotations

import enum

import msgspec


class Kind(enum.StrEnum):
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


FAULTS: dict[Kind, str] = {
    Kind.POWER_OFF: "a silent cut: no FIN, no RST; the laboratory loses page caches as well",
    Kind.KILL: "SIGKILL: the kernel tells every peer",
    Kind.KILL_WORKER: "SIGKILL of one of the processes that serve a node's clients, any of them",
    Kind.FREEZE: "the processes stop; their kernel goes on accepting connections",
    Kind.FREEZE_HOST: "the processes stop, and the kernel is silent too",
    Kind.UNPLUG: "the cable is out; the processes run on",
    Kind.MUTE: "a one-way cut: the node hears its peers, and they do not hear it",
    Kind.SLOW_LINK: "delay_ms more each way, and loss_percent of all frames lost",
    Kind.DRIVE_STOP: "the process that serves a drive stops",
    Kind.DRIVE_HANG: "the device does not answer: its process waits in the kernel",
    Kind.DRIVE_FAIL: "every block request ends with an I/O error",
    Kind.DRIVE_SLOW: "every block request takes delay_ms longer",
    Kind.DRIVE_FULL: "4 MiB are left on the drive",
    Kind.DRIVE_READONLY: "the file system becomes read-only",
    Kind.DRIVE_REPLACE: "a new empty drive stands in its place; it stays",
    Kind.DRIVE_OLDER: "at its end the drive is put back as it was at its beginning; the node is killed for both",
}
DRIVE_FAULTS = frozenset(kind for kind in Kind if kind.startswith("drive-"))
UNREACHABLE_FAULTS = frozenset(
    {Kind.POWER_OFF, Kind.KILL, Kind.FREEZE, Kind.FREEZE_HOST, Kind.UNPLUG, Kind.MUTE}
)
NODE_FAULTS = UNREACHABLE_FAULTS | {Kind.SLOW_LINK, Kind.DRIVE_OLDER}


class Fault(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """`at`: seconds after the load began; `seconds`: how long, None until the load has ended."""

    kind: Kind
    nodes: tuple[int, ...]
    at: float = 0.0
    seconds: float | None = None
    drives: tuple[int, ...] = ()  # on each of the nodes
    delay_ms: float = 0.0
    loss_percent: float = 0.0

    @property
    def shown(self) -> str:
        where = ", ".join(str(node) for node in self.nodes)
        drives = ", ".join(str(drive) for drive in self.drives)
        text = f"{self.kind} of node{'s' if len(self.nodes) > 1 else ''} {where}"
        return f"{text}, drive{'s' if len(self.drives) > 1 else ''} {drives}" if drives else text
