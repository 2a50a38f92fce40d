"""Makes one bucket of a standby equal to the primary's: creates it, copies its settings, or deletes it."""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Awaitable, Callable, Mapping

from node.base.errors import PreconditionFailed
from node.base.model.buckets import MIGRATION, BucketInfo
from node.base.model.object_lock_rules import OBJECT_LOCK
from node.base.model.standby import ALL_VERSIONS, Change, UnsentEntry, UnsentKind
from node.base.model.versions import VERSIONING
from node.services.backup.contents import BucketRecord
from node.services.objects.store import ObjectStore
from node.services.standby.key_copier import BucketReplaced, KeyCopier, KeyOutcome
from node.services.standby.key_differences import find_differences, list_whole_keys
from node.services.standby.key_messages import (
    ChangedMeanwhile,
    DescribeBucket,
    PrimaryData,
)
from node.services.standby.key_source import LocalData, is_copied_bucket, to_bucket_record
from node.services.standby.unsent import Rejoin, UnsentStore
from node.services.standby.version_ranges import find_bucket, new_deadline

_CONCURRENT_KEYS = 16


class BucketOutcome(enum.Enum):
    EQUAL = enum.auto()
    CHANGED = enum.auto()
    NEEDS_COMPARISON = enum.auto()  # it was created or replaced, so it may lack keys
    RETAINED = enum.auto()  # it still differs, because this store protects a version in it
    UNSENT = enum.auto()  # only this store has it, and keeps it for the operator


class BucketCopier:
    def __init__(
        self, objects: ObjectStore, primary: PrimaryData, keys: KeyCopier, unsent: UnsentStore
    ) -> None:
        self._objects = objects
        self._primary = primary
        self._keys = keys
        self._entries = unsent

    async def sync(
        self, name: str, *, rejoin: Rejoin | None, may_delete: bool = True
    ) -> BucketOutcome:
        """Raises HoldfastError if it must be repeated. Without `may_delete`, a bucket that the primary lacks stays."""
        if not is_copied_bucket(name):
            return BucketOutcome.EQUAL
        info = await find_bucket(self._objects, name, fresh=True)
        wanted = (await self._primary.describe_bucket(DescribeBucket(name))).bucket
        is_in_log = rejoin is not None and (name, "") in rejoin.changed
        deadline = new_deadline(self._objects)
        is_kept = await self._entries.has(UnsentKind.KEPT, name, "", deadline=deadline)
        if info is not None and not may_delete and (wanted and wanted.created_s) != info.created_s:
            return BucketOutcome.UNSENT if is_kept else BucketOutcome.RETAINED
        if wanted is None and info is not None:
            is_late = rejoin is not None and info.created_s >= rejoin.fork_s
            return await self._remove(info, rejoin, is_unsent=is_kept or is_in_log or is_late)
        is_same = info is not None and wanted is not None and info.created_s == wanted.created_s
        is_equal = wanted == (info and to_bucket_record(info))
        ends_migration = info is not None and MIGRATION in info.settings
        if ends_migration or (not is_equal and (is_in_log or (is_kept and not is_same))):
            await self._record(UnsentKind.UNDONE, name, info)
        if wanted is None:
            outcome = BucketOutcome.EQUAL
        elif info is not None and is_same:
            if rejoin is not None and not is_equal:
                await self._move_exposed_keys(name, rejoin)
            outcome = await self._configure(info, wanted.settings, rejoin, may_delete=may_delete)
        else:
            outcome = await self._create(info, wanted, rejoin)
        if is_kept and outcome is not BucketOutcome.RETAINED:
            deadline = new_deadline(self._objects)
            await self._entries.remove(UnsentKind.KEPT, name, "", deadline=deadline)
        return outcome

    async def _move_exposed_keys(self, name: str, rejoin: Rejoin) -> None:
        """An unsent object may rely on an unsent setting, such as the removal of a public policy."""
        if name in rejoin.overflowed:
            after: str | None = ""
            while after is not None:
                page = await find_differences(LocalData(self._objects), self._primary, name, after)
                await self._move_unsent(name, page.keys, rejoin)
                after = page.next_after
        elif (name, "") in rejoin.changed:
            keys = sorted(key for bucket, key in rejoin.changed if bucket == name and key)
            await self._move_unsent(name, keys, rejoin)

    async def _move_unsent(self, name: str, keys: list[str], rejoin: Rejoin) -> None:
        await _run_for_keys(lambda key: self._keys.move_unsent(name, key, rejoin), keys)

    async def _remove(
        self, info: BucketInfo, rejoin: Rejoin | None, *, is_unsent: bool
    ) -> BucketOutcome:
        if is_unsent and rejoin is None:
            return BucketOutcome.UNSENT
        outcomes = await self._sync_local_keys(info.name, rejoin, may_keep=True)
        if is_unsent or (KeyOutcome.UNSENT in outcomes and await self._has_keys(info.name)):
            await self._record(UnsentKind.KEPT, info.name, info)
            return BucketOutcome.UNSENT
        if KeyOutcome.RETAINED in outcomes:
            return BucketOutcome.RETAINED
        await self._delete(info)
        return BucketOutcome.CHANGED

    async def _create(
        self, replaced: BucketInfo | None, wanted: BucketRecord, rejoin: Rejoin | None
    ) -> BucketOutcome:
        if replaced is not None:
            # A retained version must not become part of a bucket that may have another owner.
            if KeyOutcome.RETAINED in await self._sync_local_keys(replaced.name, rejoin):
                return BucketOutcome.RETAINED
            await self._delete(replaced)
        await self._objects.restore_bucket(
            wanted.name,
            wanted.created_s,
            wanted.owner,
            wanted.settings,
            deadline=new_deadline(self._objects),
        )
        return BucketOutcome.NEEDS_COMPARISON

    async def _configure(
        self,
        info: BucketInfo,
        wanted: Mapping[str, str],
        rejoin: Rejoin | None,
        *,
        may_delete: bool,
    ) -> BucketOutcome:
        # No client can remove these. Without them, the versions here would be out of reach or unprotected.
        lost = [n for n in (VERSIONING, OBJECT_LOCK) if n in info.settings.keys() - wanted.keys()]
        if lost:
            await self._write_settings(info, {n: info.settings[n] for n in lost} | {**wanted})
            info = await self._objects.head_bucket(info.name, deadline=new_deadline(self._objects))
            if not may_delete or KeyOutcome.RETAINED in await self._sync_local_keys(
                info.name, rejoin
            ):
                return BucketOutcome.RETAINED
        is_changed = await self._write_settings(info, wanted)
        return BucketOutcome.CHANGED if is_changed else BucketOutcome.EQUAL

    async def _write_settings(self, read: BucketInfo, wanted: Mapping[str, str]) -> bool:
        def change(stored: dict[str, str]) -> None:
            if stored != read.settings:
                raise PreconditionFailed("another node has changed the bucket meanwhile")
            stored.clear()
            stored.update(wanted)

        if read.settings == wanted:
            return False
        deadline = new_deadline(self._objects)
        await self._objects.configure_bucket(read.name, change, at_once=True, deadline=deadline)
        return True

    async def _delete(self, read: BucketInfo) -> None:
        info = await find_bucket(self._objects, read.name, fresh=True)
        if info is None or info.created_s != read.created_s:
            raise ChangedMeanwhile("another node has replaced the bucket meanwhile")
        await self._objects.delete_bucket(read.name, deadline=new_deadline(self._objects))

    async def _sync_local_keys(
        self, name: str, rejoin: Rejoin | None, *, may_keep: bool = False
    ) -> set[KeyOutcome]:
        async def sync(key: str) -> KeyOutcome:
            try:
                return await self._keys.sync(
                    Change(name, key, ALL_VERSIONS),
                    is_logged=False,
                    rejoin=rejoin,
                    may_keep=may_keep,
                )
            except BucketReplaced as error:
                return KeyOutcome.RETAINED if error.is_retained else KeyOutcome.CHANGED

        local, outcomes = LocalData(self._objects), set[KeyOutcome]()
        after: str | None = ""
        while after is not None:
            found, after = await list_whole_keys(local, name, after, with_stand_ins=True)
            outcomes.update(await _run_for_keys(sync, list(found)))
        return outcomes

    async def _has_keys(self, name: str) -> bool:
        found, _ = await list_whole_keys(LocalData(self._objects), name, "")
        return bool(found)

    async def _record(self, kind: UnsentKind, name: str, info: BucketInfo | None) -> None:
        created_s = info.created_s if info else 0.0
        entry = UnsentEntry(kind=kind, bucket=name, key="", modified_s=created_s)
        await self._entries.add(entry, deadline=new_deadline(self._objects))


async def _run_for_keys[T](run: Callable[[str], Awaitable[T]], keys: list[str]) -> list[T]:
    """After an error, no call is still running."""
    results: list[T] = []
    for at in range(0, len(keys), _CONCURRENT_KEYS):
        batch = map(run, keys[at : at + _CONCURRENT_KEYS])
        for result in await asyncio.gather(*batch, return_exceptions=True):
            if isinstance(result, BaseException):
                raise result
            results.append(result)
    return results
