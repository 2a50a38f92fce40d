"""Queues the damage that made a repair fail, so that the object is listed as unreadable before a client reads it."""

from __future__ import annotations

from collections.abc import Collection

from node.base.protocol import drive_ops
from node.cluster.quorum.cluster import Cluster
from node.cluster.quorum.lookup import LookupResult
from node.services.repair.verify import verify_part


class DamagedSources:
    """The holders of one version whose shards a repair could not use."""

    def __init__(self, cluster: Cluster, version: LookupResult) -> None:
        self._cluster = cluster
        self._version = version
        self._slots: set[int] = set()

    def add(self, slot: int, reason: str) -> None:
        """Implements ReadRepair."""
        if reason in ("rotten", "missing") and slot in self._version.holders:
            self._slots.add(slot)

    async def queue_for_repair(self, targets: Collection[int], deadline: float) -> None:
        """Queues them together with the repair's `targets`, for which a rebuild has no entry."""
        cluster, version, record = self._cluster, self._version, self._version.record
        if record is None or not record.size or not version.decided:
            return
        if record.inline:
            _, self._slots = await verify_part(cluster, version, record.parts[0], deadline=deadline)
        if self._slots.difference(targets):
            missed = tuple(sorted(self._slots.union(targets)))
            entry = drive_ops.EnqueueRepair(version.key, record.epoch, missed)
            cluster.send_one_way_ops(version.view, version.holders, entry, deadline=deadline)
