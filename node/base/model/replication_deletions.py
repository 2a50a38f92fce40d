"""The record of a version that a client deletes by id, for the rules with DeleteReplication.

It is stored before the version is deleted, so a crash cannot lose a deletion. It is sent only if the version is
absent, so a delete that failed destroys no copy. Absence alone never causes a deletion.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

import msgspec

from node.base.model.buckets import BucketInfo
from node.base.model.object_lock_rules import ObjectLockState
from node.base.model.objects import Subresource
from node.base.model.replication import (
    REPLICATION,
    ReplicationState,
    all_version_ids_at,
    destination_states,
    find_deciding_rules,
    is_replica,
    parse_stored_rules,
)
from node.base.model.replication_changes import has_arrived_at, pending_changes
from node.base.model.versions import sort_key_of, version_id_or_null
from node.base.protocol.record import Record, RecordKind

DELETED = " deleted"  # suffix of the version in an event: the event is its deletion
VERSION_DELETED = (
    "VersionDeleted"  # the error code for a replica of a version that a client has deleted here
)
_PROTECTIONS = frozenset({Subresource.RETENTION, Subresource.LEGAL_HOLD})


class DeletionStep(StrEnum):
    WAITING = "waiting"
    SETTLING = "settling"  # sent, but an upload that timed out may still arrive
    REPEATING = "repeating"  # waiting to be sent for the second time
    DONE = "done"


class RemoteCopy(msgspec.Struct, frozen=True, omit_defaults=True):
    """What one destination has of a deleted version."""

    step: DeletionStep = DeletionStep.WAITING
    version_ids: tuple[str, ...] = ()  # which the destination assigned
    has_arrived: bool = False
    may_be_arriving: bool = False  # an upload may have begun without being recorded
    unsent_protections: tuple[str, ...] = ()  # subresources
    late_uploads: int = 0  # uploads that ended after the deletion

    @property
    def is_waiting(self) -> bool:
        return self.step in (DeletionStep.WAITING, DeletionStep.REPEATING)


class VersionDeletion(msgspec.Struct, frozen=True, kw_only=True):
    """`replica_id` is the version's id at a Holdfast destination. `etag` is "" for a delete marker."""

    bucket: str
    bucket_created_s: float
    key: str
    version: str
    replica_id: str
    mtime_ns: int
    size: int
    etag: str
    protection: str
    change_times: dict[str, int]
    copies: dict[str, RemoteCopy]  # by destination

    def with_copy(self, destination: str, **changes: object) -> VersionDeletion:
        copy = msgspec.structs.replace(self.copies[destination], **changes)
        return msgspec.structs.replace(self, copies={**self.copies, destination: copy})


def list_deleting_destinations(settings: Mapping[str, str]) -> set[str]:
    """Returns the destinations that have an enabled rule with DeleteReplication."""
    text = settings.get(REPLICATION)
    return (
        {rule.destination for rule in parse_stored_rules(text) if rule.deletes} if text else set()
    )


def describe_deletion(
    info: BucketInfo,
    key: str,
    record: Record,
    protection: ObjectLockState,
    change_times: Mapping[str, int],
) -> VersionDeletion | None:
    """Returns None if no rule replicates the deletion of this version."""
    rules = find_deciding_rules(info.settings, key, record)
    copies = {name: _describe_copy(record, name) for name, rule in rules.items() if rule.deletes}
    if not copies:
        return None
    return VersionDeletion(
        bucket=info.name,
        bucket_created_s=info.created_s,
        key=key,
        version=version_id_or_null(record),
        replica_id=sort_key_of(record)[:48],
        mtime_ns=record.mtime_ns,
        size=record.size,
        etag="" if record.kind == RecordKind.MARKER else record.etag,
        protection=str(protection),
        change_times=dict(change_times),
        copies=copies,
    )


def _describe_copy(record: Record, destination: str) -> RemoteCopy:
    state, has_arrived = (
        destination_states(record).get(destination),
        has_arrived_at(record, destination),
    )
    is_behind = state not in (None, ReplicationState.COMPLETED)
    unsent = pending_changes(record).subresources & _PROTECTIONS if is_behind else frozenset()
    return RemoteCopy(
        version_ids=all_version_ids_at(record, destination),
        has_arrived=has_arrived and not is_replica(record),
        may_be_arriving=is_behind and not has_arrived,
        unsent_protections=tuple(sorted(map(str, unsent))),
    )
