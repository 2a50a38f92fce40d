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
    find_deciding_rules,
    is_replica,
    parse_stored_rules,
    with_destination_states,
    without_destination_state,
)
from node.base.model.replication_conflicts import (
    IncomingChange,
    Verdict,
    change_times,
    judge_change,
    rank_tags,
    with_change_time,
    with_next_change_time,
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


def find_change_destinations(record: Record, settings: Mapping[str, str], key: str) -> set[str]:
    """Returns the destinations that get a client's change of this version."""
    if REPLICATION not in settings:
        return set()
    if is_replica(record):
        rules = find_deciding_rules(settings, key, record)
        return {name for name, rule in rules.items() if rule.modifications}
    active = {rule.destination for rule in parse_stored_rules(settings[REPLICATION])}
    return active & destination_states(record).keys()


def mark_subresources_changed(
    record: Record, subresources: Collection[Subresource], destinations: Collection[str]
) -> Record:
    """Returns the record to commit for a change: pending at each of the destinations that has the version.

    A replica has no state for the destination that it came from, so it counts as present wherever it has none. A
    destination whose rule is disabled or removed falls behind without becoming pending, for a resync to find.
    """
    there, known = destination_states(record), pending_changes(record)
    behind = {name for name in destinations if name not in there or has_arrived_at(record, name)}
    waits = ReplicationState.PENDING in there.values()
    idle = {name for name, state in there.items() if state is ReplicationState.COMPLETED}
    idle = set() if is_replica(record) else idle
    if not subresources or not (behind or waits or idle):
        return record
    now = PendingChanges(
        known.count + 1,
        frozenset(subresources) | (known.subresources if waits or known.behind else frozenset()),
        known.behind | behind | idle,
    )
    return with_destination_states(
        _with_pending_changes(record, now), dict.fromkeys(behind, ReplicationState.PENDING)
    )


def mark_record_changed(
    before: Record,
    after: Record,
    settings: Mapping[str, str],
    key: str,
    now_ns: int,
    *,
    sets_tags: bool,
) -> Record:
    """Returns the record to commit for a client's change of tags or ACL. A replica's ACL is never sent back."""
    if REPLICATION not in settings and not destination_states(before):
        return after
    changed = {Subresource.TAGS} if before.tags != after.tags else set()
    if changed or sets_tags:
        system = with_next_change_time(after.system, Subresource.TAGS, now_ns)
        after = records.replace(after, system=system)
    destinations = find_change_destinations(before, settings, key)
    destinations |= find_change_destinations(after, settings, key)
    if before.system.get(ACL) != after.system.get(ACL):
        changed.add(Subresource.ACL)
    if is_replica(after) and Subresource.TAGS not in changed:
        destinations = set()
    return mark_subresources_changed(after, changed, destinations)


def keeps_newer_changes(
    record: Record, incoming: IncomingChange, settings: Mapping[str, str], key: str
) -> bool:
    """A newer local change wins only if it reaches the other cluster. Otherwise the two would differ for good."""
    return incoming.is_returned or bool(find_change_destinations(record, settings, key))


def merge_incoming_tags(
    before: Record, after: Record, incoming: IncomingChange, settings: Mapping[str, str], key: str
) -> Record:
    """Returns the record to commit if another cluster has set the tags of `after`."""
    verdict = judge_change(
        rank_tags(before.tags, change_times(before.system).get(Subresource.TAGS, 0)),
        rank_tags(after.tags, incoming.time_ns),
        keeps_newer=keeps_newer_changes(before, incoming, settings, key),
    )
    record = before
    if verdict is Verdict.APPLIED:
        system = with_change_time(after.system, Subresource.TAGS, incoming.time_ns)
        record = records.replace(after, system=system)
    destinations = find_change_destinations(before, settings, key)
    return mark_after_incoming_change(record, Subresource.TAGS, verdict, destinations)


def mark_after_incoming_change(
    record: Record, subresource: Subresource, verdict: Verdict, destinations: Collection[str]
) -> Record:
    """Sends back the value that has won here. An original with several destinations also passes a change on."""
    is_passed_on = verdict is Verdict.APPLIED and len(destinations) > 1 and not is_replica(record)
    if is_passed_on or (verdict is Verdict.SUPERSEDED and destinations):
        return mark_subresources_changed(record, {subresource}, destinations)
    return record


def forget_destination(record: Record, destination: str) -> Record:
    """Records that a replica did not come from the destination, so that its changes do not apply there."""
    known = pending_changes(record)
    now = PendingChanges(known.count, known.subresources, known.behind - {destination})
    return without_destination_state(_with_pending_changes(record, now), destination)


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


def has_missed_changes(record: Record, destination: str) -> bool:
    """Returns whether the version was changed while the destination had no enabled rule."""
    is_complete = destination_states(record).get(destination) is ReplicationState.COMPLETED
    return is_complete and destination in pending_changes(record).behind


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
