"""Batch deletes in a versioned bucket: adds delete markers and removes versions by id.

The steps are those of node.services.objects.versions, applied to a whole group. Special cases (a noncurrent null
version that must be replaced, protection that was set later) fall back to the single-key delete.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from functools import partial
from os.path import commonprefix
from typing import Any

from node.base.errors import HoldfastError
from node.base.limits import MIB
from node.base.model.buckets import BucketInfo, require_same_bucket
from node.base.model.object_lock_rules import OBJECT_LOCK
from node.base.model.objects import DeleteResult
from node.base.model.versions import (
    ENABLED,
    NULL_SORT_KEY,
    VERSIONING,
    is_holdfast_version_id,
    is_object_or_delete_marker,
    sort_key_of,
    version_id_or_null,
)
from node.base.protocol import record as records
from node.base.protocol.record import Record, RecordKind
from node.cluster.quorum.cluster import SYSTEM_BUCKET, Cluster, SetView
from node.cluster.quorum.coordinator import RecordFactory
from node.cluster.quorum.fencing import KeyFencer, shared_token_of
from node.cluster.quorum.group_commit import (
    GroupCommitter,
    Outcome,
    PlannedWrite,
    tombstone_factory,
)
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.services.buckets.listing import KeyLister
from node.services.buckets.registry import BucketRegistry
from node.services.objects.batch_delete_entry import BatchDeleteEntry, Group
from node.services.objects.object_lock import find_lock_state, object_lock_document_name
from node.services.objects.version_names import (
    is_null_version_sort_key,
    noncurrent_record_name,
    parse_noncurrent_record_name,
)
from node.services.objects.version_records import CLAIMED
from node.services.objects.versions import next_version_record_factory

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
        fencer: KeyFencer,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._lookup = lookup
        self._lister = lister
        self._buckets = buckets
        self._group_committer = group_committer
        self._fencer = fencer

    async def _prepare_replacement(
        self,
        view: SetView,
        *,
        kept: Mapping[bytes, LookupResult],
        dropped: Mapping[bytes, LookupResult],
        deadline: float,
    ) -> dict[bytes, bytes]:
        """Writes the noncurrent records of current versions: copies of `kept`, and tombstones for `dropped`.

        Returns the fencing token of each key whose current record may now be replaced.
        """
        current = {**kept, **dropped}
        tokens = {key: token for key, one in kept.items() if (token := shared_token_of(one))}
        to_fence = [one for key, one in current.items() if key not in tokens]
        tokens |= await self._fencer.fence_many(view, to_fence, deadline=deadline)
        versions = {key: record for key in tokens if (record := current[key].record)}
        targets = {key: _noncurrent_catalog_key(key, one) for key, one in versions.items()}
        bases = await self._lookup.find_many_on_quorum(
            view, list(targets.values()), deadline=deadline
        )
        # Only now, so that a request that voids a token later also outdates the base.
        keys = list(await self._fencer.select_valid_tokens(view, tokens, deadline=deadline))
        tombstone = tombstone_factory(int(self._clock.now() * 1e9), 0)
        writes: dict[int, PlannedWrite] = {}
        for number, key in enumerate(keys):
            base, version = bases.get(targets[key]), versions[key]
            if base is None or not base.is_safe_to_overwrite:
                continue
            name, epoch = records.split_catalog_key(base.key), base.highest_epoch
            if key in kept:
                copy = _factory_for_record_copy(version, bucket_generation=0)
                writes[number] = PlannedWrite(name, copy, epoch, (key, version.epoch))
            else:
                writes[number] = PlannedWrite(name, tombstone, epoch)
        done = await self._group_committer.commit_omitting_conflicts(
            view, writes, deadline=deadline
        )
        return {keys[n]: tokens[keys[n]] for n, one in done.items() if isinstance(one, Record)}

    # ---- delete markers -------------------------------------------------------------------------
    async def add_delete_markers(
        self, view: SetView, info: BucketInfo, group: Group, deadline: float
    ) -> dict[int, DeleteResult]:
        """Keeps each current version as a noncurrent one, then writes a delete marker over it."""
        keys = {n: records.catalog_key(info.name, one.key) for n, one in group.items()}
        existing = await self._lookup.find_many_on_quorum(
            view, list(keys.values()), whole=True, deadline=deadline
        )
        done: dict[int, DeleteResult] = {}
        versions: dict[int, Record | None] = {}
        bases: dict[bytes, bytes] = {}
        kept: dict[bytes, LookupResult] = {}
        dropped: dict[bytes, LookupResult] = {}
        for number, one in group.items():
            found = existing.get(keys[number])
            if found is None:
                continue
            version = found.record if is_object_or_delete_marker(found.record) else None
            if (error := _precondition_error(one, version, True)) is not None:
                done[number] = error
                continue
            versions[number] = version
            if version is not None:
                (kept if _becomes_noncurrent(info, version) else dropped)[found.key] = found
            elif found.is_safe_to_overwrite:
                bases[found.key] = found.highest_epoch
        writes_null = info.settings.get(VERSIONING) != ENABLED
        kept = await self._skip_keys_with_null_version(info.name, kept, writes_null, deadline)
        bases |= await self._prepare_replacement(
            view, kept=self._select_within_copy_byte_limit(kept), dropped=dropped, deadline=deadline
        )
        now_ns = await self._cluster.trusted_clock.make_timestamp_ns()
        markers: dict[int, PlannedWrite] = {}
        for number, version in versions.items():
            if (base := bases.get(keys[number])) is not None:
                one = group[number]
                make = tombstone_factory(now_ns, info.generation, one.system)
                marker = next_version_record_factory(make, info, one.key, version)
                markers[number] = PlannedWrite((info.name, one.key), marker, base)
        return done | await self._group_committer.commit_omitting_conflicts(
            view, markers, deadline=deadline
        )

    async def _skip_keys_with_null_version(
        self, bucket: str, current: Mapping[bytes, LookupResult], writes_null: bool, deadline: float
    ) -> dict[bytes, LookupResult]:
        """Omits the keys with a noncurrent null version that the current or a new null version replaces."""
        names = {
            key: records.split_catalog_key(key)[1]
            for key, found in current.items()
            if writes_null or (found.record and NULL_SORT_KEY in found.record.system)
        }
        nulls = await self._find_noncurrent_sort_keys(
            bucket, names.values(), deadline, is_null_version_sort_key
        )
        return {
            key: found
            for key, found in current.items()
            if key not in names or nulls.get(names[key]) == ""
        }

    def _select_within_copy_byte_limit(
        self, existing: Mapping[bytes, LookupResult]
    ) -> dict[bytes, LookupResult]:
        """Returns as many entries as fit the limit on inline shards that a drive copies in one step."""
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
        done: dict[int, DeleteResult] = {}
        for number in absent:
            done[number] = _precondition_error(group[number], None, False)
        # Read after the versions, so that a concurrent protect finds the version deleted or touches it in time.
        known, info = info, await self._buckets.get(info.name, fresh=True, deadline=deadline)
        require_same_bucket(known, info)
        if OBJECT_LOCK in info.settings:
            documented = await self._find_with_updated_lock_state(
                info.name, group, versions, deadline
            )
            versions = {n: one for n, one in versions.items() if n not in documented}
        await self._cluster.trusted_clock.wait_until_set()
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
        dropped = {one.found.key: one.found for one in versions.values() if one.current}
        dropped = await self._skip_keys_with_null_version(info.name, dropped, False, deadline)
        tokens = await self._prepare_replacement(view, kept={}, dropped=dropped, deadline=deadline)
        current = {
            number: (group[number].key, tokens[one.found.key])
            for number, one in versions.items()
            if one.found.key in tokens
        }
        names = [key for key, _ in current.values()]
        behind = await self._find_noncurrent_sort_keys(info.name, names, deadline)
        last = {
            number: PlannedWrite(
                (info.name, key), tombstone_factory(now_ns, info.generation), token
            )
            for number, (key, token) in current.items()
            if behind.get(key) == ""
        }
        gone |= await self._group_committer.commit_omitting_conflicts(view, last, deadline=deadline)
        replacements = {
            number: (token, noncurrent_record_name(info.name, key, sort_key))
            for number, (key, token) in current.items()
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
        replacements: Mapping[int, tuple[bytes, str]],
        deadline: float,
    ) -> dict[int, Outcome]:
        """Makes noncurrent versions current, given each key's token and the name of the version's record."""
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
                or not older.is_safe_to_overwrite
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
                parse_noncurrent_record_name(name)[:2],
                _factory_for_record_copy(versions[number], bucket_generation=info.generation),
                token,
                (keys[number], kept[number].epoch),
            )
            for number, (token, name) in replacements.items()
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
        find = partial(self._lookup.find_many_on_quorum, view, deadline=deadline)
        before = await find(list(dict.fromkeys(keys.values())))
        versions: dict[int, _VersionToDelete] = {}
        for number, one in group.items():
            found = before.get(keys[number])
            if found is None:
                del kept[number]
            elif (
                is_object_or_delete_marker(found.record)
                and version_id_or_null(found.record) == one.version
            ):
                versions[number] = _VersionToDelete(found, found.record, True)
                del kept[number]
        noncurrent = await find(list(kept.values()))
        # A version may have been promoted before its noncurrent record was read.
        after = await find(list(dict.fromkeys(keys[number] for number in kept)))
        absent: set[int] = set()
        for number, key in kept.items():
            current, older = after.get(keys[number]), noncurrent.get(key)
            if current is None or older is None or current.encoded != before[current.key].encoded:
                continue
            if is_object_or_delete_marker(older.record):
                if CLAIMED not in older.record.system and older.is_safe_to_overwrite:
                    versions[number] = _VersionToDelete(older, older.record, False)
            # "null" and source ids do not give the sort key.
            elif is_holdfast_version_id(group[number].version):
                absent.add(number)
        return versions, absent

    def _object_lock_error(self, record: Record, *, bypass: bool) -> HoldfastError | None:
        clock = self._cluster.trusted_clock
        try:
            find_lock_state(record, None, clock).check_delete(clock.earliest_ns(), bypass=bypass)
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


def _noncurrent_catalog_key(key: bytes, version: Record) -> bytes:
    name = noncurrent_record_name(*records.split_catalog_key(key), sort_key_of(version))
    return records.catalog_key(SYSTEM_BUCKET, name)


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
