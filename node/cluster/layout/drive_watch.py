"""Notes how long each drive has been online or failed. Every node watches, so a new leader knows it too."""

from __future__ import annotations

from typing import NamedTuple

from node.base.config.settings import Settings
from node.base.limits import HEARTBEAT_INTERVAL_S
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.members import MemberState
from node.cluster.quorum.cluster import DRIVES_ONLINE, Cluster

SETTLE_S = 3.0  # drives that are added together are planned together
RETURN_S = 600.0  # a drive that has failed must work for this long before it gets data again


class _Status(NamedTuple):
    is_online: bool
    has_node: bool
    since: float


class DriveWatch:
    def __init__(self, settings: Settings, cluster: Cluster) -> None:
        self._settings = settings
        self._cluster = cluster
        self._seen: object = None
        self._statuses: dict[str, _Status] = {}
        self._voting_since: dict[int, float] = {}  # by new set
        self.failed: frozenset[str] = frozenset()  # of the drives that have or will get a slot

    def update(self, layout: ClusterLayout) -> None:
        cluster, members = self._cluster, self._cluster.membership
        self._voting_since = {
            view.index: self._voting_since.get(view.index, cluster.clock.monotonic())
            for view in cluster.coming_views
            if len(cluster.voting_slots(view)) == view.n
        }
        masks = {p: members.peer_heartbeat_value(p, DRIVES_ONLINE) for p in members.online_peers()}
        masks[cluster.me] = cluster.own_drives()
        if self._seen == (layout.revision, masks):
            return
        self._seen, old, self._statuses = (layout.revision, masks), self._statuses, {}
        for drive in layout.drives:
            has_bit = bool(masks.get(drive.node, 0) >> drive.number & 1)
            is_online = has_bit and drive.state is not MemberState.LOST
            new = _Status(is_online, drive.node in masks, cluster.clock.monotonic())
            # The time also restarts when a node returns, because its drives are still starting.
            known = old.get(drive.id, new)
            self._statuses[drive.id] = known if known[:2] == new[:2] else new
        needed = layout.planned_drives.union(layout.slots_by_drive)
        self.failed = frozenset(drive for drive in needed if not self.is_online(drive))

    def is_announced(self, index: int) -> bool:
        """Returns whether heartbeats have told the nodes that a new set works. Their readiness will depend on it."""
        now = self._cluster.clock.monotonic()
        return now - self._voting_since.get(index, now) >= HEARTBEAT_INTERVAL_S

    def is_online(self, drive: str) -> bool:
        return drive in self._statuses and self._statuses[drive].is_online

    def measure_age_s(self, drive: str) -> float:
        return self._cluster.clock.monotonic() - self._statuses[drive].since

    def seconds_until_recovery(self, drive: str) -> float | None:
        """Returns None unless the drive has failed. The delay is infinite if it is switched off."""
        if drive not in self.failed:
            return None
        settings, has_node = self._settings, self._statuses[drive].has_node
        delay_s = settings.drive_failure_delay_s if has_node else settings.node_failure_delay_s
        return max(delay_s - self.measure_age_s(drive), 0.0)

    def list_drives_to_use(self, layout: ClusterLayout) -> list[str]:
        """Returns the new and the returned drives, once they are due to be planned with."""
        active = [drive for drive in layout.drives if drive.state is MemberState.ACTIVE]
        new = [drive.id for drive in active if drive.is_new]
        if any(self.measure_age_s(drive) < SETTLE_S for drive in new):
            return []
        return_s = min(RETURN_S, self._settings.drive_failure_delay_s)
        returned = [d.id for d in active if d.is_evicted and self.measure_age_s(d.id) >= return_s]
        return list(filter(self.is_online, new + returned))
