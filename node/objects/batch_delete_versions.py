"""Batch deletes in a versioned bucket: adds delete markers and removes versions by id.

The steps are those of node.objects.versions, applied to a whole group. Special cases (a noncurrent null version
that must be replaced, protection that was set later) fall back to the single-key delete.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from os.path import commonprefix
from typing import Any

from node.buckets.listing import KeyLister
from node.buckets.registry import BucketRegistry
from node.config import feature_levels
from node.errors import HoldfastError
from node.limits import MIB
from node.model.buckets import BucketInfo
from node.model.object_lock_rules import OBJECT_LOCK, initial_lock_state
from node.model.objects import DeleteResult
from node.model.versions import (
    ENABLED,
    VERSIONING,
    is_holdfast_version_id,
    is_object_or_delete_marker,
    sort_key_of,
    version_id_or_null,
)
from node.objects.batch_delete_entry import BatchDeleteEntry, Group, is_record_safe_to_overwrite
from node.objects.object_lock import object_lock_document_name
from node.objects.version_names import (
    is_null_version_sort_key,
    noncurrent_record_name,
    parse_noncurrent_record_name,
)
from node.objects.versions import CLAIMED, next_version_record_factory
from node.protocol import epoch as ep
from node.protocol import record as records
from node.protocol.record import Record, RecordKind
from node.quorum.coordinator import RecordFactory
from node.quorum.erasure_sets import SYSTEM_BUCKET, Cluster, SetView
from node.quorum.group_commit import GroupCommitter, Outcome, PlannedWrite, tombstone_factory
from node.quorum.lookup import LookupResult, QuorumLookup

MAX_GROUP_COPY_BYTES = 4 * MIB  # inline shard bytes that a drive copies for one group
_PAGES = 4  # pages of noncurrent versions scanned for one group
_VERSIONS_PER_KEY = 16  # sizes those pages, up to the largest that a listing allows


@dataclass(frozen=True, slots=True)
class _VersionToDelete:
    found: LookupResult
    record: Record
    current: bool


class VersionBatchDeleter:
    """Deletes one group of versions. The caller holds the locks of their keys."""

    def __init__(
        self,
        cluster: Cluster,
        lookup: QuorumLookup,
        lister: KeyLister,
        buckets: BucketRegistry,
        group_committer: GroupCommitter,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._lookup = lookup
        self._lister = lister
        self._buckets = buckets
        self._group_committer = group_committer

    # ---- delete markers -------------------------------------------------------------------------
    async def add_delete_markers(
        self, view: SetView, info: BucketInfo, group: Group, deadline: float
    ) -> dict[int, DeleteResult]:
        """Keeps each current version as a noncurrent one, then writes a delete marker over it."""
        keys = {n: records.catalog_key(info.name, one.key) for n, one in group.items()}
        existing = await self._lookup.find_many_on_quorum(
            view, list(keys.values()), whole=True, deadline=deadline
        )
        becoming_noncurrent = {
            key: found for key, found in existing.items() if _becomes_noncurrent(info, found.record)
        }
        if info.settings.get(VERSIONING) != ENABLED:
            becoming_noncurrent = await self._skip_keys_with_null_version(
                info.name, becoming_noncurrent, deadline
            )
        existing = {
            key: found
            for key, found in existing.items()
            if not _becomes_noncurrent(info, found.record)
        }
        existing |= self._select_within_copy_byte_limit(becoming_noncurrent)
        now_ns = int(self._clock.now() * 1e9)
        done: dict[int, DeleteResult] = {}
        kept: dict[int, PlannedWrite] = {}
        markers: dict[int, PlannedWrite] = {}
        for number, one in group.items():
            found = existing.get(keys[number])
            if found is None or not is_record_safe_to_overwrite(found):
                continue
            version = found.record if is_object_or_delete_marker(found.record) else None
            if (error := _precondition_error(one, version, True)) is not None:
                done[number] = error
                continue
            if version is not None and _becomes_noncurrent(info, version):
                kept[number] = _plan_noncurrent_copy(info.name, one.key, found, version)
            make = tombstone_factory(now_ns, info.generation, one.system)
            marker = next_version_record_factory(make, info, one.key, version)
            markers[number] = PlannedWrite((info.name, one.key), marker, found.highest_epoch)
        copies = await self._group_committer.commit_omitting_conflicts(
            view, kept, deadline=deadline
        )
        ready = {
            number: draft
            for number, draft in markers.items()
            if number not in kept or isinstance(copies.get(number), Record)
        }
        return done | await self._group_committer.commit_omitting_conflicts(
            view, ready, deadline=deadline
        )

    async def _skip_keys_with_null_version(
        self, bucket: str, becoming_noncurrent: Mapping[bytes, LookupResult], deadline: float
    ) -> dict[bytes, LookupResult]:
        """Returns the keys without a noncurrent null version, which a new null version would have to replace."""
        names = {records.split_catalog_key(key)[1]: key for key in becoming_noncurrent}
        nulls = await self._find_noncurrent_sort_keys(
            bucket, names, deadline, is_null_version_sort_key
        )
        return {
            key: becoming_noncurrent[key] for name, key in names.items() if nulls.get(name) == ""
        }

    def _select_within_copy_byte_limit(
        self, existing: Mapping[bytes, LookupResult]
    ) -> dict[bytes, LookupResult]:
        """Returns as many entries as fit the limit on inline shards that a drive copies in one step."""
        if not self._cluster.supports_feature_level(feature_levels.COPIES):
            return {}
        left_bytes = MAX_GROUP_COPY_BYTES
        chosen: dict[bytes, LookupResult] = {}
        for key, found in existing.items():
            record = found.record
            shard_bytes = record.size // record.k if record and record.inline else 0
            if shard_bytes <= left_bytes:
                left_bytes -= shard_bytes
                chosen[key] = found
        return chosen

    # ---- by version id --------------------------------------------------------------------------
    async def delete_by_version_id(
        self, view: SetView, info: BucketInfo, group: Group, deadline: float
    ) -> dict[int, DeleteResult]:
        """Deletes noncurrent versions first, so that none is promoted when all versions of a key are deleted."""
        versions, absent = await self._find_versions(view, info.name, group, deadline)
        if absent:  # look again, because a version may have moved between current and noncurrent
            _, still_absent = await self._find_versions(
                view, info.name, {n: group[n] for n in absent}, deadline
            )
            absent &= still_absent
        done: dict[int, DeleteResult] = {}
        for number in absent:
            done[number] = _precondition_error(group[number], None, False)
        # Read after the versions, so that a concurrent protect finds the version deleted or touches it in time.
        info = await self._buckets.get(info.name, fresh=True, deadline=deadline)
        if OBJECT_LOCK in info.settings:
            documented = await self._find_with_updated_lock_state(
                info.name, group, versions, deadline
            )
            versions = {n: one for n, one in versions.items() if n not in documented}
        for number, one in list(versions.items()):
            error = _precondition_error(group[number], one.record, one.current)
            if error is None and one.record.kind != RecordKind.MARKER:
                error = self._object_lock_error(one.record, bypass=group[number].bypass_governance)
            if error is not None:
                done[number] = error
                del versions[number]
        now_ns = int(self._clock.now() * 1e9)
        older = {
            number: PlannedWrite(
                records.split_catalog_key(one.found.key),
                tombstone_factory(now_ns, 0),
                one.found.highest_epoch,
            )
            for number, one in versions.items()
            if not one.current
        }
        gone = await self._group_committer.commit_omitting_conflicts(view, older, deadline=deadline)
        current = {n: group[n].key for n, one in versions.items() if one.current}
        behind = await self._find_noncurrent_sort_keys(info.name, current.values(), deadline)
        last = {
            number: PlannedWrite(
                (info.name, key),
                tombstone_factory(now_ns, info.generation),
                versions[number].found.highest_epoch,
            )
            for number, key in current.items()
            if behind.get(key) == ""
        }
        gone |= await self._group_committer.commit_omitting_conflicts(view, last, deadline=deadline)
        replacements = {
            number: (versions[number].found, noncurrent_record_name(info.name, key, sort_key))
            for number, key in current.items()
            if (sort_key := behind.get(key)) and group[number].may_promote
        }
        gone |= await self._promote_noncurrent(view, info, replacements, deadline)
        for number, outcome in gone.items():
            done[number] = versions[number].record if isinstance(outcome, Record) else outcome
        return done

    async def _promote_noncurrent(
        self,
        view: SetView,
        info: BucketInfo,
        replacements: Mapping[int, tuple[LookupResult, str]],
        deadline: float,
    ) -> dict[int, Outcome]:
        """Replaces each current version with the newest noncurrent one, whose record name is given."""
        keys = {
            n: records.catalog_key(SYSTEM_BUCKET, name) for n, (_, name) in replacements.items()
        }
        existing = await self._lookup.find_many_on_quorum(
            view, list(keys.values()), whole=True, deadline=deadline
        )
        existing = self._select_within_copy_byte_limit(existing)
        claims: dict[int, PlannedWrite] = {}
        versions: dict[int, Record] = {}
        for number, (_, name) in replacements.items():
            older = existing.get(keys[number])
            if (
                older is None
                or not is_object_or_delete_marker(older.record)
                or not is_record_safe_to_overwrite(older)
            ):
                continue
            version = versions[number] = older.record
            if CLAIMED not in version.system:
                claim = _factory_for_record_copy(version, system={**version.system, CLAIMED: ""})
                source = older.key, version.epoch
                claims[number] = PlannedWrite(
                    (SYSTEM_BUCKET, name), claim, older.highest_epoch, source
                )
        claimed = await self._group_committer.commit_omitting_conflicts(
            view, claims, deadline=deadline
        )
        kept = {n: one for n, one in claimed.items() if isinstance(one, Record)}
        promotions = {
            number: PlannedWrite(
                records.split_catalog_key(current.key),
                _factory_for_record_copy(versions[number], bucket_generation=info.generation),
                current.highest_epoch,
                (keys[number], kept[number].epoch),
            )
            for number, (current, _) in replacements.items()
            if number in kept
        }
        gone = await self._group_committer.commit_omitting_conflicts(
            view, promotions, deadline=deadline
        )
        forget = tombstone_factory(int(self._clock.now() * 1e9), 0)
        twice = {
            number: PlannedWrite(claims[number].name, forget, kept[number].epoch)
            for number, outcome in gone.items()
            if isinstance(outcome, Record)
        }
        forgotten = await self._group_committer.commit_omitting_conflicts(
            view, twice, deadline=deadline
        )
        return gone | {n: one for n, one in forgotten.items() if isinstance(one, HoldfastError)}

    async def _find_versions(
        self, view: SetView, bucket: str, group: Group, deadline: float
    ) -> tuple[dict[int, _VersionToDelete], set[int]]:
        """Returns the versions that the group can delete, and the positions of those that do not exist."""
        keys = {n: records.catalog_key(bucket, one.key) for n, one in group.items()}
        kept = {
            n: records.catalog_key(
                SYSTEM_BUCKET, noncurrent_record_name(bucket, one.key, one.version)
            )
            for n, one in group.items()
        }
        wanted = list(dict.fromkeys([*keys.values(), *kept.values()]))
        existing = await self._lookup.find_many_on_quorum(view, wanted, deadline=deadline)
        versions: dict[int, _VersionToDelete] = {}
        absent: set[int] = set()
        for number, one in group.items():
            current, older = existing.get(keys[number]), existing.get(kept[number])
            if current is None or older is None:
                continue
            if (
                is_object_or_delete_marker(current.record)
                and version_id_or_null(current.record) == one.version
            ):
                is_also_noncurrent = is_object_or_delete_marker(older.record)
                if not is_also_noncurrent and is_record_safe_to_overwrite(current):
                    versions[number] = _VersionToDelete(current, current.record, True)
            elif is_object_or_delete_marker(older.record):
                if CLAIMED not in older.record.system and is_record_safe_to_overwrite(older):
                    versions[number] = _VersionToDelete(older, older.record, False)
            # "null" and source ids do not give the sort key.
            elif is_holdfast_version_id(one.version):
                absent.add(number)
        return versions, absent

    def _object_lock_error(self, record: Record, *, bypass: bool) -> HoldfastError | None:
        try:
            initial_lock_state(record).check_delete(int(self._clock.now() * 1e9), bypass=bypass)
        except HoldfastError as error:
            return error
        return None

    async def _find_with_updated_lock_state(
        self, bucket: str, group: Group, versions: Mapping[int, _VersionToDelete], deadline: float
    ) -> set[int]:
        """Returns the positions of the versions that have, or may have, a lock document."""
        by_set: dict[int, tuple[SetView, dict[int, bytes]]] = {}
        documented = set(versions)
        for number, one in versions.items():
            name = object_lock_document_name(bucket, group[number].key, one.record)
            owning_set = self._cluster.set_for_key(SYSTEM_BUCKET, name)
            if owning_set.previous_set_for_key(SYSTEM_BUCKET, name) is None:
                names = by_set.setdefault(owning_set.index, (owning_set, {}))[1]
                names[number] = records.catalog_key(SYSTEM_BUCKET, name)
        for owning_set, names in by_set.values():
            existing = await self._lookup.find_many_on_quorum(
                owning_set, list(names.values()), deadline=deadline
            )
            documented -= {
                n
                for n, key in names.items()
                if key in existing and not _is_live_object(existing[key])
            }
        return documented

    async def _find_noncurrent_sort_keys(
        self,
        bucket: str,
        keys: Collection[str],
        deadline: float,
        wanted: Callable[[str], bool] = bool,
    ) -> dict[str, str]:
        """Returns each key's newest `wanted` noncurrent sort key, or "" if it has none. Omits keys not reached."""
        names = {noncurrent_record_name(bucket, key, "").encode(): key for key in keys}
        pending, found = deque(sorted(names)), dict[str, str]()
        after = b""
        for _ in range(_PAGES):
            if not pending:
                break
            entries, end = await self._lister.list_entries(
                SYSTEM_BUCKET,
                prefix=commonprefix([pending[0], pending[-1]]) or b"",  # noqa: RUF071 - not paths
                after=max(after, pending[0]),
                limit=_VERSIONS_PER_KEY * len(pending),
                markers=True,
                deadline=deadline,
            )
            for entry in entries:
                _, key, sort_key = parse_noncurrent_record_name(entry.key.decode())
                if key not in found and wanted(sort_key):
                    found[key] = sort_key
            while pending and (
                names[pending[0]] in found or end is None or end > pending[0] + b"\xff"
            ):
                found.setdefault(names[pending.popleft()], "")
            after = end or b""
        return {key: found[key] for key in keys if key in found}


def _becomes_noncurrent(info: BucketInfo, existing: Record | None) -> bool:
    """Returns whether a replaced version is kept. A null version is kept only while versioning is enabled."""
    enabled = info.settings.get(VERSIONING) == ENABLED
    return is_object_or_delete_marker(existing) and (enabled or bool(existing.version_id))


def _factory_for_record_copy(version: Record, **changes: Any) -> RecordFactory:
    return lambda epoch, base: records.replace(version, epoch=epoch, base=base, **changes)


def _plan_noncurrent_copy(
    bucket: str, key: str, found: LookupResult, version: Record
) -> PlannedWrite:
    base = max(state.floor for state in found.responses.values())
    # Assume that the name was never written; otherwise the drives refuse (see node.quorum.epoch_cache).
    if base != ep.ZERO:
        base = ep.make_epoch(ep.epoch_number(base) + 1, bytes(ep.ATTEMPT_BYTES))
    name = SYSTEM_BUCKET, noncurrent_record_name(bucket, key, sort_key_of(version))
    make = _factory_for_record_copy(version, bucket_generation=0)
    return PlannedWrite(name, make, base, (found.key, version.epoch))


def _is_live_object(found: LookupResult) -> bool:
    return found.record is not None and found.record.kind == RecordKind.OBJECT


def _precondition_error(
    one: BatchDeleteEntry, existing: Record | None, current: bool
) -> HoldfastError | None:
    try:
        one.check(existing, current)
    except HoldfastError as error:
        return error
    return None
