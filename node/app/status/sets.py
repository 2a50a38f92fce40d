"""Computes what each erasure set tolerates and can still store, for the status, the health checks and the metrics.

Every drive of a set gets a shard of the same size. Objects therefore get all shards until the fullest drive is full,
and fewer from then on, until less than a write quorum of drives has space. Sets that share a drive or a file system
divide its free space by the rate at which they fill it.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from node.app.status.reports import DriveReport, NodeReport
from node.base.config.drive_reserve import DEFAULT_RESERVE
from node.base.limits import MIB
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.state.topology import Topology
from node.services.objects.capacity import measure_drive_loads
from node.services.repair.unreadable import STUCK_AFTER_S, count_drives_to_read

HEADROOM_BYTES = MIB + MIB // 4  # a drive with less would refuse an object of ordinary size


@dataclass(frozen=True, slots=True, kw_only=True)
class SetState:
    """The state of an erasure set. A tolerance is negative only without a quorum."""

    view: SetView
    online: int
    rebuilding: int
    read_tolerance: int  # of the least protected object
    write_tolerance: int
    margin: int  # the spare shards of a new object
    is_full: bool  # it has a write quorum, but too few of those drives have space
    free_bytes: int
    protected_free_bytes: int  # for objects that get all shards
    key_share: float  # its fraction of new objects
    shares_disk: bool


def assess_sets(cluster: Cluster, reports: Mapping[str, NodeReport]) -> list[SetState]:
    """Returns the state of each set, from heartbeats and the reports of the online nodes."""
    drives = {(node, d.index): d for node, report in reports.items() for d in report.drives}
    shares, space = cluster.topology.shares, _Space(cluster.topology, drives)
    found = []
    for view in cluster.views:
        k, quorum = view.geometry.k, view.geometry.write_quorum
        online = cluster.online_slots(view)
        usable = [view.slots[slot] for slot in online - cluster.rebuilding_slots(view)]
        known = [d for s in usable if (d := drives.get((s.node, s.drive))) and d.total_bytes]
        rooms = [space.measure_room(drive, shares[view.index] / k) for drive in known]
        writable = len(usable) - rooms.count(0)
        # A drive without a report yet is taken to be like the fullest one that has space.
        rooms += [min(filter(None, rooms), default=0)] * (len(usable) - len(known))
        rooms = sorted(rooms, reverse=True) + [0] * (view.n - len(rooms))
        shards = min(report.fewest_shards.get(view.index, view.n) for report in reports.values())
        shards = min(
            shards, len({slot.drive_id for slot in view.slots})
        )  # a mirror on its survivor
        disks = [d.location.disk for d in known if d.location.disk]
        found.append(
            SetState(
                view=view,
                online=len(online),
                rebuilding=len(online) - len(usable),
                read_tolerance=min(len(usable) - max(k, view.read_quorum), max(shards - k, 0)),
                write_tolerance=min(len(usable) - quorum, max(writable - quorum, 0)),
                margin=min(len(usable) - k, max(writable - k, 0)),
                is_full=writable < quorum <= len(usable) and shares[view.index] > 0,
                free_bytes=k * rooms[quorum - 1],
                protected_free_bytes=k * rooms[-1],
                key_share=shares[view.index],
                shares_disk=len(set(disks)) < len(disks),
            )
        )
    return found


class _Space:
    """Divides free space by load: the bytes that are stored per byte of new objects."""

    def __init__(self, topology: Topology, drives: Mapping[tuple[str, int], DriveReport]) -> None:
        self._loads = defaultdict[str, float](float)
        self._drives = Counter[str]()
        for place, load in measure_drive_loads(topology).items():
            if drive := drives.get(place):
                self._loads[self._identify(drive)] += load
                self._drives[self._identify(drive)] += 1

    @staticmethod
    def _identify(drive: DriveReport) -> str:
        return drive.location.file_system or drive.drive_id

    def measure_room(self, drive: DriveReport, load: float) -> int:
        """Returns the room for a slot with this load, which is 0 only if the drive is full."""
        name = self._identify(drive)
        room = measure_room(drive, self._drives[name] or 1)
        if not room or not load:
            return room
        return max(round(room * self._drives[name] * load / self._loads[name]), 1)


def measure_room(drive: DriveReport, drives_on_file_system: int = 1) -> int:
    """Returns the bytes of shards that a drive still accepts."""
    reserve = drive.reserve_bytes
    if reserve is None:
        reserve = DEFAULT_RESERVE.reserved_bytes(drive.total_bytes)
    room = (drive.free_bytes - reserve) // drives_on_file_system - HEADROOM_BYTES
    return 0 if drive.full else max(room, 0)


def sum_free_bytes(sets: Sequence[SetState]) -> tuple[int, int]:
    """Returns what clients can store, in all and with all shards. Keys cannot avoid the set that fills first."""
    filling = [each for each in sets if each.key_share]
    return (
        int(min((each.free_bytes / each.key_share for each in filling), default=0)),
        int(min((each.protected_free_bytes / each.key_share for each in filling), default=0)),
    )


def measure_free_after_reclaim(cluster: Cluster, reports: Mapping[str, NodeReport]) -> int:
    """Returns what clients can store once deleted data is freed, such as the copies that a change has left."""

    def reclaim(drive: DriveReport) -> DriveReport:
        return replace(drive, free_bytes=drive.free_bytes + (drive.reclaimable_bytes or 0))

    later = {node: replace(r, drives=tuple(map(reclaim, r.drives))) for node, r in reports.items()}
    return sum_free_bytes(assess_sets(cluster, later))[0]


def may_have_unreadable_keys(cluster: Cluster, reports: Mapping[str, NodeReport]) -> bool:
    needed = {view.index: count_drives_to_read(view) for view in cluster.views}
    return any(
        report.undecided_oldest_s >= STUCK_AFTER_S
        or any(shards < needed.get(index, 0) for index, shards in report.fewest_shards.items())
        for report in reports.values()
    )
