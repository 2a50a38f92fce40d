"""Tracks metadata changes (tags, ACL, Object Lock) that have not reached a version's replication destinations.

The record that commits a change also marks the version as pending again. Changes are counted, so a delivery that
started before the last change does not complete the replication.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from node.base.model.grants import ACL
from node.base.model.objects import Subresource
from node.base.model.replication import (
    REPLICATION,
    ReplicationState,
    destination_states,
    parse_stored_rules,
    with_destination_states,
)
from node.base.protocol import record as records
from node.base.protocol.record import Record

_CHANGES = "changes"  # key in a record's annotations


@dataclass(frozen=True, slots=True)
class PendingChanges:
    """The metadata changes of a version that have not been replicated yet.

    Destinations in `behind` have the data but not these changes.
    """

    count: int = 0
    subresources: frozenset[str] = frozenset()
    behind: frozenset[str] = frozenset()

    def __str__(self) -> str:
        return f"{self.count} {','.join(sorted(self.subresources))} {','.join(sorted(self.behind))}"


def pending_changes(record: Record) -> PendingChanges:
    text = record.system.get(_CHANGES)
    if not text:
        return PendingChanges()
    count, subresources, behind = text.split(" ")
    return PendingChanges(
        int(count),
        frozenset(filter(None, subresources.split(","))),
        frozenset(filter(None, behind.split(","))),
    )


def changed_subresources(before: Record, after: Record) -> set[Subresource]:
    found = {Subresource.TAGS} if before.tags != after.tags else set()
    return found | ({Subresource.ACL} if before.system.get(ACL) != after.system.get(ACL) else set())


def mark_subresources_changed(
    record: Record, subresources: Collection[Subresource], settings: Mapping[str, str]
) -> Record:
    """Returns the record to commit for a client's change: pending at each active destination that has it."""
    if not subresources or REPLICATION not in settings:
        return record
    there = destination_states(record)
    sent_to = {rule.destination for rule in parse_stored_rules(settings[REPLICATION])}
    behind = {name for name in sent_to if there.get(name) is ReplicationState.COMPLETED}
    waits = ReplicationState.PENDING in there.values()
    if not (behind or waits):
        return record
    known = pending_changes(record)
    now = PendingChanges(
        known.count + 1,
        frozenset(subresources) | (known.subresources if waits else frozenset()),
        known.behind | behind,
    )
    return with_destination_states(
        _with_pending_changes(record, now), dict.fromkeys(behind, ReplicationState.PENDING)
    )


def mark_destination_metadata_stale(
    record: Record, destination: str, subresources: Collection[str]
) -> Record:
    """Records that the destination has the version's data but not these subresources."""
    known = pending_changes(record)
    there = known.behind | {destination}
    return _with_pending_changes(
        record, PendingChanges(known.count, known.subresources | set(subresources), there)
    )


def mark_replicated_to(record: Record, destination: str, count: int) -> Record:
    """Records that the destination has the version with its first `count` changes."""
    known = pending_changes(record)
    if known.count == count:
        if destination in known.behind:
            behind = known.behind - {destination}
            record = _with_pending_changes(
                record, PendingChanges(count, known.subresources, behind)
            )
        return with_destination_states(record, {destination: ReplicationState.COMPLETED})
    return mark_destination_metadata_stale(record, destination, ())


def has_arrived_at(record: Record, destination: str) -> bool:
    """Returns whether the destination has the version's data."""
    is_complete = destination_states(record).get(destination) is ReplicationState.COMPLETED
    return is_complete or destination in pending_changes(record).behind


def mark_for_resending(
    record: Record, destination: str, subresources: Collection[str] | None
) -> Record:
    """Marks subresources, or with None the data, as pending again. No delivery in progress completes them."""
    known = pending_changes(record)
    behind = known.behind - {destination}
    if subresources is not None and has_arrived_at(record, destination):
        behind |= {destination}
    now = PendingChanges(known.count + 1, known.subresources | set(subresources or ()), behind)
    pending = {destination: ReplicationState.PENDING}
    return with_destination_states(_with_pending_changes(record, now), pending)


def has_unreplicated_data(record: Record, settings: Mapping[str, str]) -> bool:
    """Returns whether a destination of the bucket's enabled rules should have the version, and lacks its data."""
    if REPLICATION not in settings:
        return False
    missing = {
        name
        for name, state in destination_states(record).items()
        if state is not ReplicationState.COMPLETED
    }
    missing -= pending_changes(record).behind
    return any(rule.destination in missing for rule in parse_stored_rules(settings[REPLICATION]))


def _with_pending_changes(record: Record, changes: PendingChanges) -> Record:
    return records.replace(record, system={**record.system, _CHANGES: str(changes)})
