"""Preserves and lists the versions of a key that a former primary had not sent, before the key is made equal."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

import msgspec

from iam.entities import ROOT
from node.base.errors import CodedError
from node.base.limits import MAX_KEY_BYTES
from node.base.model.buckets import BucketInfo
from node.base.model.grants import ACL
from node.base.model.object_lock_rules import (
    UNPROTECTED,
    initial_lock_state,
    lock_state_to_metadata,
)
from node.base.model.replication import REPLICATION
from node.base.model.standby import ALL_VERSIONS, UNSENT_BUCKET, Change, UnsentEntry, UnsentKind
from node.base.model.versions import AT_SOURCE, ENABLED, NULL_SORT_KEY, VERSIONING, sort_key_of
from node.base.protocol import record as records
from node.base.protocol.record import Record, RecordKind
from node.services.objects.store import ObjectStore
from node.services.standby.key_messages import ChangedMeanwhile, VersionState
from node.services.standby.key_source import LocalData
from node.services.standby.key_windows import KeyWindows, Window
from node.services.standby.unsent import Rejoin, UnsentStore
from node.services.standby.version_copier import VersionCopier
from node.services.standby.version_ranges import (
    StoredVersion,
    find_bucket,
    find_current,
    list_range,
    new_deadline,
    version_in,
)
from node.services.standby.version_state import digest_data
from node.services.standby.version_transfer import SourceVersion

_HASH_DIGITS = 32


@dataclass(frozen=True, slots=True)
class UnsentRule:
    """Decides which of the versions of a key that the primary lacks it has never received."""

    bucket: str
    key: str
    rejoin: Rejoin | None
    is_kept: bool = False  # the key has a KEPT entry

    @property
    def is_in_log(self) -> bool:
        return self.rejoin is not None and (self.bucket, self.key) in self.rejoin.changed

    def may_undo(self, window: Window) -> bool:
        """A key that has been made equal before differs only by later changes of the primary."""
        return self.is_in_log and not (self.rejoin and self.rejoin.has_copied(window.current))

    def _is_own(self, record: Record) -> bool:
        return AT_SOURCE not in record.system and not (
            self.rejoin and self.rejoin.has_copied(record)
        )

    def is_unsent(self, record: Record) -> bool:
        is_late = self.rejoin is not None and record.mtime_ns / 1e9 >= self.rejoin.fork_s
        return self._is_own(record) and (self.is_kept or self.is_in_log or is_late)

    def may_be_unsent(self, record: Record) -> bool:
        has_overflowed = self.rejoin is not None and self.bucket in self.rejoin.overflowed
        return self.is_unsent(record) or (has_overflowed and self._is_own(record))

    def applies_to(self, window: Window) -> bool:
        is_undone = self.may_undo(window) and window.differs
        return is_undone or any(self.may_be_unsent(one.record) for one in window.extra)


@dataclass(frozen=True, slots=True)
class Preserved:
    stays: bool  # the unsent versions remain in their bucket
    is_listed: bool


class UnsentVersions:
    def __init__(
        self,
        objects: ObjectStore,
        windows: KeyWindows,
        entries: UnsentStore,
        slots: asyncio.Semaphore,
    ) -> None:
        self._objects = objects
        self._windows = windows
        self._entries = entries
        self._slots = slots

    async def preserve(self, rule: UnsentRule, *, may_stay: bool) -> Preserved:
        """Copies to UNSENT_BUCKET what cannot stay, and records the entries. It changes nothing in the key itself."""
        kept = UnsentEntry(kind=UnsentKind.KEPT, bucket=rule.bucket, key=rule.key)
        stays: bool | None = None
        has_moved = has_marker = has_missing = is_undone = False
        async for window in self._windows.compare(Change(rule.bucket, rule.key, ALL_VERSIONS)):
            is_free = may_stay and not window.primary.exists and not window.is_other_bucket
            if stays not in (None, is_free):
                raise ChangedMeanwhile("the primary has written the key meanwhile")
            stays = is_free
            for one in window.extra:
                if one.record.kind == RecordKind.MARKER:
                    has_marker |= rule.may_be_unsent(one.record)
                elif stays and rule.is_unsent(one.record):
                    kept = _add_versions(kept, [one.record])
                elif rule.may_be_unsent(one.record):
                    await self._copy_aside(rule, one)
                    has_moved = True
                if stays and rule.is_unsent(one.record):
                    latest_s = max(kept.modified_s, one.record.mtime_ns / 1e9)
                    kept = msgspec.structs.replace(kept, modified_s=latest_s)
            has_missing |= rule.may_undo(window) and bool(window.missing)
            is_undone |= rule.may_undo(window) and _undoes_change(rule, window)
        # A logged change that left no version here was a deletion, unless the primary had received it.
        if has_missing and not has_moved:
            is_undone |= not await self._entries.has(
                UnsentKind.MOVED, rule.bucket, rule.key, deadline=new_deadline(self._objects)
            )
        is_undone |= has_marker and not stays
        entries = [kept] if kept.versions else []
        if has_moved:
            entries.append(await self._describe_moved(rule))
        if is_undone:
            entries.append(UnsentEntry(kind=UnsentKind.UNDONE, bucket=rule.bucket, key=rule.key))
        for entry in entries:
            await self._entries.add(entry, deadline=new_deadline(self._objects))
        return Preserved(stays=bool(kept.versions), is_listed=bool(entries))

    async def _copy_aside(self, rule: UnsentRule, stored: StoredVersion) -> None:
        objects, key = self._objects, unsent_key(rule.bucket, rule.key)
        info, wanted = await self._open_bucket(), _to_unsent_version(stored.state.record)
        if await objects.find_version(
            UNSENT_BUCKET, key, wanted.record.version_id, deadline=new_deadline(objects)
        ):
            return
        current = version_in(await find_current(objects, UNSENT_BUCKET, key))
        clock, name = objects.cluster.clock, (rule.bucket, rule.key)
        source = SourceVersion(LocalData(objects), name, stored.state, clock, clock.monotonic())
        copier = VersionCopier(objects=objects, info=info, key=key, current=current)
        await copier.add(source, wanted, None, self._slots)

    async def _open_bucket(self) -> BucketInfo:
        objects = self._objects
        info = await find_bucket(objects, UNSENT_BUCKET, fresh=False)
        if info is None:
            now_s, versioned = objects.trusted_clock.latest_s(), {VERSIONING: ENABLED}
            with suppress(CodedError):  # the copy of another key has created it
                await objects.restore_bucket(
                    UNSENT_BUCKET, now_s, ROOT.owner, versioned, deadline=new_deadline(objects)
                )
            info = await objects.head_bucket(UNSENT_BUCKET, deadline=new_deadline(objects))
        if info.owner != ROOT.owner or info.settings.get(VERSIONING) != ENABLED:
            raise CodedError(
                "InvalidBucketState",
                f"Unsent objects cannot be moved to the bucket {UNSENT_BUCKET}: "
                "it must belong to root, and have versioning enabled.",
            )
        return info

    async def _describe_moved(self, rule: UnsentRule) -> UnsentEntry:
        """Counts what UNSENT_BUCKET has, which includes what an interrupted attempt has moved."""
        objects, key = self._objects, unsent_key(rule.bucket, rule.key)
        entry = UnsentEntry(kind=UnsentKind.MOVED, bucket=rule.bucket, key=rule.key)
        info, after = await self._open_bucket(), ""
        current = version_in(await find_current(objects, UNSENT_BUCKET, key))
        while True:
            listed, after = await list_range(objects, info, key, current, (after, ""))
            entry = _add_versions(entry, listed)
            if not after:
                return entry


def unsent_key(bucket: str, key: str) -> str:
    """Returns the key in UNSENT_BUCKET. One that would be too long ends with a hash instead."""
    name = f"{bucket}/{key}".encode()
    if len(name) <= MAX_KEY_BYTES:
        return name.decode()
    start = name[: MAX_KEY_BYTES - _HASH_DIGITS - 1].decode(errors="ignore")
    return f"{start}~{hashlib.sha256(name).hexdigest()[:_HASH_DIGITS]}"


def _to_unsent_version(record: Record) -> VersionState:
    """Returns the version as root's own, which root can delete. A null version gets an id, so that none is lost."""
    dropped = {ACL, REPLICATION, NULL_SORT_KEY, *lock_state_to_metadata(initial_lock_state(record))}
    moved = records.replace(
        record,
        version_id=record.version_id or sort_key_of(record)[:16] + digest_data(record).hex(),
        owner=ROOT.owner,
        system={name: text for name, text in record.system.items() if name not in dropped},
    )
    return VersionState(moved, str(UNPROTECTED))


def _undoes_change(rule: UnsentRule, window: Window) -> bool:
    """Returns whether following the primary brings back a deleted version, or other tags, ACL or protection."""
    assert rule.rejoin is not None
    fork_ns = rule.rejoin.fork_s * 1e9
    # Without versioning, a missing version may be one that a moved write had replaced.
    missing = window.missing if VERSIONING in window.info.settings else []
    return any(
        one.record.mtime_ns < fork_ns and window.find_replaced(one) is None for one in missing
    ) or any(
        _set_by_clients(ours.state) != _set_by_clients(theirs) for ours, theirs in window.changed
    )


def _set_by_clients(state: VersionState) -> object:
    return state.record.tags, state.record.system.get(ACL), state.lock


def _add_versions(entry: UnsentEntry, versions: Iterable[Record]) -> UnsentEntry:
    for record in versions:
        entry = msgspec.structs.replace(
            entry,
            versions=entry.versions + 1,
            size_bytes=entry.size_bytes + record.size,
            modified_s=max(entry.modified_s, record.mtime_ns / 1e9),
        )
    return entry
