"""Drives that have forgotten what they acknowledged are made new ones, where the others of their set can fill them.

Theory of operation. Such a drive never answers again (node.storage_engine.catalog.watermarks), and what it holds is
old, not lost: as a new drive it takes back every shard file that is still right, and gets the rest from the others
(node.repair.rebuild). Nobody needs to say so while a read quorum of drives is left: one of them knows of whatever was
acknowledged. With fewer, somebody has to decide: perhaps the right content of a drive is at hand.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

from node.drives.gate import DriveGate, LocalDrive
from node.errors import HoldfastError
from node.limits import RENEWAL_PATIENCE_S
from node.protocol.drive_ops import DriveFault
from node.quorum.sets import Cluster
from node.runtime.ports import Clock

REMEDY = "put its right content back, or take it as it is with `holdfast drive accept`"


class Log(Protocol):
    def warning(self, event: str, **fields: object) -> object: ...


class Renewer:
    """Of this node's drives. `turn` now and then."""

    def __init__(
        self,
        cluster: Cluster,
        gate: DriveGate,
        renew: Callable[[str], Awaitable[None]],
        clock: Clock,
        log: Log,
    ) -> None:
        """`renew(path)` takes a drive as a new one."""
        self._cluster = cluster
        self._gate = gate
        self._renew = renew
        self._clock = clock
        self._log = log
        self._waits: dict[str, float] = {}  # by path: since when a drive waits
        self.stuck: dict[str, str] = {}  # by path: why, and what helps, once it has waited for long

    async def turn(self) -> None:
        for drive in self._gate.local_drives():
            why = await self._keeps_waiting(drive)
            if not why:
                self._waits.pop(drive.path, None)
                self.stuck.pop(drive.path, None)
                continue
            since = self._waits.setdefault(drive.path, self._clock.monotonic())
            if self._clock.monotonic() - since < RENEWAL_PATIENCE_S:
                continue  # other nodes are starting, too: taking the drive as it is would be rash
            if drive.path not in self.stuck:
                self._log.warning(
                    "a drive that has forgotten waits", drive=drive.path, reason=why, remedy=REMEDY
                )
            self.stuck[drive.path] = f"It waits, since {why}: {REMEDY}"

    async def _keeps_waiting(self, drive: LocalDrive) -> str:
        """Makes a drive that has forgotten a new one; -> why it could not be done."""
        if drive.fault != DriveFault.FORGETFUL:
            return ""
        why = self._why_not(drive)
        if not why:
            self._log.warning("a drive that has forgotten is made a new one", drive=drive.path)
            try:
                await self._renew(drive.path)
            except HoldfastError as error:
                why = str(error)
        return why

    def _why_not(self, drive: LocalDrive) -> str:
        view = self._cluster.view_of_drive(drive.drive_id)
        if view is None:
            return "it belongs to no set"
        sound = self._cluster.online(view) - self._cluster.filling(view)
        if len(sound) < view.read_quorum:
            return f"only {len(sound)} drives of its set know what was acknowledged"
        return ""
