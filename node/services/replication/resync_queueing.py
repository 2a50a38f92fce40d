"""Marks the versions that a scan has found as pending, and queues them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from node.base.errors import QuorumLost, Undecided
from node.base.limits import REPLICATION_OPEN_S
from node.base.model.replication import (
    ReplicationState,
    destination_states,
    with_destination_states,
    with_destination_version_id,
)
from node.base.model.replication_changes import (
    has_arrived_at,
    mark_for_resending,
    mark_replicated_to,
    pending_changes,
)
from node.base.protocol.record import Record
from node.runtime.observe.log import Log
from node.services.objects.store import ObjectStore
from node.services.replication.comparison import Action, Repair


def apply_repairs(record: Record, repairs: Sequence[Repair]) -> Record:
    for repair in repairs:
        name = repair.destination
        state = destination_states(record).get(name)
        if repair.action is Action.SEND and has_arrived_at(record, name):
            record = mark_for_resending(record, name, None)
        elif state is ReplicationState.PENDING:
            continue
        elif repair.action is Action.UPDATE:
            record = with_destination_version_id(record, name, repair.remote_id)
            record = mark_replicated_to(record, name, pending_changes(record).count)
            if repair.subresources:
                record = mark_for_resending(record, name, repair.subresources)
        elif state is not ReplicationState.COMPLETED:
            record = with_destination_states(record, {name: ReplicationState.PENDING})
    return record


class KeyQueuer:
    def __init__(self, objects: ObjectStore, log: Log) -> None:
        self._objects = objects
        self._log = log

    def _new_deadline(self) -> float:
        return self._objects.cluster.clock.monotonic() + REPLICATION_OPEN_S

    async def enqueue(
        self,
        bucket: str,
        key: str,
        version_ids: Sequence[str],
        repairs: Mapping[str, Sequence[Repair]],
    ) -> int:
        """Queues the pending versions of one key, which are given newest first, and returns their number."""
        count = 0
        try:
            # The newest is marked before an older one is queued, so that it follows even after a power failure.
            for version_id in version_ids:
                if version_id in repairs:
                    change = partial(apply_repairs, repairs=repairs[version_id])
                    await self._objects.update_replication_metadata(
                        bucket, key, version_id, change, deadline=self._new_deadline()
                    )
            for version_id in reversed(version_ids):
                record = await self._objects.find_version(
                    bucket, key, version_id, deadline=self._new_deadline()
                )
                if record and ReplicationState.PENDING in destination_states(record).values():
                    is_ordered = any(r.action is Action.SEND for r in repairs.get(version_id, ()))
                    await self._objects.replication.add(bucket, key, record, late=not is_ordered)
                    count += 1
        except (QuorumLost, Undecided) as error:
            if self._is_any_drive_offline():
                raise  # retry when the drive is online
            self._log.warning("resync skipped an unreadable key", reason=str(error))
        return count

    def _is_any_drive_offline(self) -> bool:
        cluster = self._objects.cluster
        return any(len(cluster.online_slots(view)) < len(view.occupied) for view in cluster.views)
