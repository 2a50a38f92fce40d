"""Rebuilds a damaged slot while the other slots of its drive serve (decision 0057).

A new slot on the same drive supersedes it. The damaged folder stays until the rebuild has found all data, and its
intact shard files are reused. A drive without an intact slot is rebuilt as a whole instead.
"""

from __future__ import annotations

import math
import shlex

from node.base.errors import ClientError, HoldfastError
from node.base.limits import ROLLBACK_WARN_AFTER_S
from node.base.protocol.drive_ops import DriveFault
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.monitored_drive import LocalDriveStatus
from node.cluster.drives.set_edits import hand_over_slot
from node.cluster.layout.agreement import LayoutAgreement
from node.cluster.quorum.cluster import Cluster, SetView
from node.runtime.observe.log import Log
from node.services.repair.rollback_recovery import (
    CONTESTED,
    JUST_RENEWED_S,
    SPREAD_S,
    IsContested,
    read_backlogs,
)

_CHANGE_TIMEOUT_S = 10.0


class SlotRecovery:
    """Replaces this node's damaged slots, and explains why it cannot."""

    def __init__(
        self,
        cluster: Cluster,
        dispatcher: DriveDispatcher,
        agreement: LayoutAgreement,
        is_contested: IsContested,
        log: Log,
    ) -> None:
        self._cluster, self._clock = cluster, cluster.clock
        self._drives = dispatcher
        self._agreement = agreement
        self._is_contested = is_contested
        self._log = log
        self._found_at: dict[bytes, float] = {}
        self._renewed_at: dict[str, float] = {}  # by path
        self.remedies: dict[bytes, str] = {}  # by slot id, while its rebuild is blocked

    async def run_once(self) -> None:
        now, slots = self._clock.monotonic(), self._drives.damaged_slots()
        self._found_at = {s.slot_id: self._found_at.get(s.slot_id, now) for s in slots}
        remedies = {}
        for slot in slots:
            known_s = now - self._found_at[slot.slot_id]
            if slot.fault == DriveFault.ROLLED_BACK and known_s < SPREAD_S:
                continue
            is_lasting = known_s >= ROLLBACK_WARN_AFTER_S
            if slot.fault == DriveFault.IO and not is_lasting:
                continue  # the drive may still open it
            try:
                await self.renew(slot)
            except HoldfastError as error:
                if not is_lasting:
                    continue  # other nodes may still be starting
                remedies[slot.slot_id] = str(error)
                if slot.slot_id not in self.remedies:
                    self._log.warning(
                        "rebuild of damaged slot blocked", drive=slot.path, reason=str(error)
                    )
        self.remedies = remedies

    def has_just_renewed(self, path: str) -> bool:
        return self._clock.monotonic() - self._renewed_at.get(path, -math.inf) < JUST_RENEWED_S

    async def renew(self, slot: LocalDriveStatus, *, force: bool = False) -> None:
        """Starts the rebuild. Raises ClientError with the remedy if the slot may be needed, or Unavailable."""
        view = self._cluster.set_for_slot(slot.slot_id)
        if view is None and all(slot.slot_id not in v.slot_ids for v in self._cluster.coming_views):
            return  # its keys have moved, and it is about to be dropped
        if view is not None and (remedy := await self._find_obstacle(view, slot, force=force)):
            raise ClientError(remedy)

        def edit(layout: ClusterLayout) -> ClusterLayout:
            if (place := layout.places_by_slot.get(slot.slot_id.hex())) is None:
                return layout
            ids = {bytes.fromhex(each.id) for each in place[0].slots}
            if not place[0].is_new and (view is None or ids != set(view.slot_ids)):
                raise ClientError("the slot's erasure set has just changed: try again")
            return hand_over_slot(layout, slot.slot_id.hex(), slot.drive_id.hex())

        await self._agreement.change(edit, deadline=self._clock.monotonic() + _CHANGE_TIMEOUT_S)
        self._renewed_at[slot.path] = self._clock.monotonic()
        self._log.warning("slot damaged; rebuilding it", drive=slot.path, reason=slot.detail)

    async def _find_obstacle(self, view: SetView, slot: LocalDriveStatus, *, force: bool) -> str:
        name, path = shlex.quote(self._cluster.me + slot.path), shlex.quote(slot.path)
        if not view.geometry.m:
            return f"the slot has no parity: keep its files, stop the node and run `holdfast drive salvage {path}`"
        # Heartbeats alone would not show a slot that was damaged at the same time.
        others = self._cluster.voting_slots(view) - {view.slot_ids.index(slot.slot_id)}
        backlogs, k = await read_backlogs(self._cluster, view, others), view.geometry.k
        is_rolled_back = slot.fault == DriveFault.ROLLED_BACK
        if len(backlogs) < k:  # even with `force`, because the rebuild could never end
            last_resort = (
                f"accept the slot as it is with `holdfast drive accept {name}`"
                if is_rolled_back
                else f"stop the node and run `holdfast drive salvage --last-copy {path}`"
            )
            return (
                f"a rebuild needs {k} of the other drives in erasure set {view.index}, and has {len(backlogs)}: "
                f"bring them back. If they are lost or damaged too, {last_resort}"
            )
        if is_rolled_back and await self._is_contested(slot):
            return CONTESTED
        groups = (group for each in backlogs.values() for group in each.groups if group.count)
        is_needed = any(len(backlogs.keys() - group.missed) < k for group in groups)
        if is_needed and not (force or is_rolled_back):
            return (
                "the other drives have too few shards of some keys (see `holdfast heal unreadable`): bring back "
                f"any missing drives, or rebuild the rest with `holdfast drive rebuild {name} --force`"
            )
        return ""
