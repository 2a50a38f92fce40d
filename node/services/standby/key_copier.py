"""Makes one key of a standby equal to the primary's.

It copies state, not operations, so a change may be applied late, twice or out of order. New versions are added before
old ones are deleted, and what a former primary had not sent is preserved before anything else changes.
"""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace

from node.base.errors import ClientError, PreconditionFailed
from node.base.model.object_lock_rules import ObjectLocked
from node.base.model.standby import ALL_VERSIONS, Change, UnsentKind
from node.base.protocol.record import Record
from node.services.objects.store import ObjectStore
from node.services.standby.key_messages import BucketDiffers, ChangedMeanwhile, PrimaryData
from node.services.standby.key_source import is_copied_bucket
from node.services.standby.key_windows import KeyWindows, Window
from node.services.standby.unsent import Rejoin, UnsentStore
from node.services.standby.unsent_versions import UnsentRule, UnsentVersions
from node.services.standby.version_copier import VersionCopier
from node.services.standby.version_ranges import new_deadline
from node.services.standby.version_state import COPIED_IN_TERM
from node.services.standby.version_transfer import SHARED_RANGES, SourceVersion


class KeyOutcome(enum.Enum):
    EQUAL = enum.auto()
    CHANGED = enum.auto()
    RETAINED = enum.auto()  # it still differs, because this store keeps a version
    UNSENT = enum.auto()  # it has an entry in the list of what this store had not sent


class BucketReplaced(BucketDiffers):
    """The key has been removed from this store's bucket, but the primary has it in a new bucket of that name."""

    def __init__(self, bucket: str, *, is_retained: bool) -> None:
        reason = ", and this store retains versions of the old one" if is_retained else ""
        super().__init__(f"the primary has replaced the bucket {bucket}{reason}")
        self.is_retained = is_retained


@dataclass(slots=True)
class _Run:
    """One call of `sync`."""

    change: Change
    is_logged: bool
    may_delete: bool
    rejoin: Rejoin | None
    stays: Callable[[Record], bool] = lambda record: False
    is_changed: bool = False
    is_retained: bool = False
    is_unsent: bool = False
    is_in_other_bucket: bool = False
    error: ClientError | None = None  # raised after the other versions are done

    def finish(self) -> KeyOutcome:
        if self.error is not None:
            raise self.error
        if self.is_in_other_bucket:
            raise BucketReplaced(self.change.bucket, is_retained=self.is_retained)
        if self.is_retained:
            return KeyOutcome.RETAINED
        if self.is_unsent:
            return KeyOutcome.UNSENT
        return KeyOutcome.CHANGED if self.is_changed else KeyOutcome.EQUAL


class KeyCopier:
    """Concurrent calls must be for different keys."""

    def __init__(self, objects: ObjectStore, primary: PrimaryData, unsent: UnsentStore) -> None:
        self._objects = objects
        self._primary = primary
        self._entries = unsent
        self._windows = KeyWindows(objects, primary)
        self._early_windows = KeyWindows(objects, primary, needs_settings=False)
        self._slots = asyncio.Semaphore(SHARED_RANGES)
        self._unsent = UnsentVersions(objects, self._early_windows, unsent, self._slots)

    async def sync(
        self,
        change: Change,
        *,
        is_logged: bool,
        rejoin: Rejoin | None,
        may_keep: bool = True,
        may_delete: bool = True,
    ) -> KeyOutcome:
        """Raises HoldfastError if it must be repeated: BucketDiffers after the bucket has been copied.

        `is_logged` means that the primary's log has named the change. Without `may_keep`, unsent versions are moved
        even if the primary does not use the key. Without `may_delete`, no version is deleted, or replaced by an older
        one: the primary may have lost it.
        """
        if not is_copied_bucket(change.bucket):
            return KeyOutcome.EQUAL
        run, rule = (
            _Run(change, is_logged, may_delete, rejoin),
            UnsentRule(change.bucket, change.key, rejoin),
        )
        is_checked = False
        async for window in self._windows.compare(change):
            if not is_checked and (window.extra or rule.applies_to(window)):
                rule, is_checked = replace(rule, is_kept=await self._is_kept(change)), True
            if rule.applies_to(window):
                await self._sync_unsent(run, rule, may_stay=may_keep and not is_logged)
                break
            await self._apply(run, window)
        return run.finish()

    async def move_unsent(self, bucket: str, key: str, rejoin: Rejoin) -> None:
        """Moves the key's unsent versions to UNSENT_BUCKET, and copies nothing. The bucket's settings may differ."""
        rule = UnsentRule(bucket, key, rejoin)
        await self._unsent.preserve(rule, may_stay=False)
        async for window in self._early_windows.compare(Change(bucket, key, ALL_VERSIONS)):
            copier = VersionCopier(
                objects=self._objects, info=window.info, key=key, current=window.current
            )
            for one in window.extra:
                if rule.may_be_unsent(one.record):
                    with suppress(ObjectLocked):  # the key's own copy reports it
                        await copier.delete(one)

    async def review_kept(self) -> None:
        """Removes the KEPT entries of what the primary has received since, as it does after a failback.

        A comparison cannot do that, because it finds those keys equal.
        """
        after = ""
        while True:
            deadline = new_deadline(self._objects)
            entries, after = await self._entries.list_page(after, 100, deadline=deadline)
            for entry in entries:
                if entry.kind is UnsentKind.KEPT and entry.key:
                    await self._review(Change(entry.bucket, entry.key, ALL_VERSIONS))
            if not after:
                return

    async def _review(self, change: Change) -> None:
        try:
            async for window in self._windows.compare(change):
                if window.extra:
                    return
        except BucketDiffers:
            return
        await self._forget_kept(change)

    async def _sync_unsent(self, run: _Run, rule: UnsentRule, *, may_stay: bool) -> None:
        preserved = await self._unsent.preserve(rule, may_stay=may_stay)
        run.is_unsent = preserved.is_listed
        if preserved.stays:
            run.stays = rule.is_unsent
        async for window in self._windows.compare(Change(rule.bucket, rule.key, ALL_VERSIONS)):
            if preserved.stays and window.primary.exists:
                raise ChangedMeanwhile("the primary has written the key meanwhile")
            await self._apply(run, window)
        if rule.is_kept and not preserved.stays:
            await self._forget_kept(run.change)

    async def _is_kept(self, change: Change) -> bool:
        deadline = new_deadline(self._objects)
        return await self._entries.has(
            UnsentKind.KEPT, change.bucket, change.key, deadline=deadline
        )

    async def _forget_kept(self, change: Change) -> None:
        deadline = new_deadline(self._objects)
        await self._entries.remove(UnsentKind.KEPT, change.bucket, change.key, deadline=deadline)

    async def _apply(self, run: _Run, window: Window) -> None:
        objects, name = self._objects, (run.change.bucket, run.change.key)
        copier = VersionCopier(
            objects=objects,
            info=window.info,
            key=run.change.key,
            current=window.current,
            is_authorized=run.is_logged,
            annotations={COPIED_IN_TERM: run.rejoin.term} if run.rejoin and run.rejoin.term else {},
        )
        run.is_changed |= window.differs
        for stored, wanted in window.changed:
            run.is_retained |= not await copier.update(stored, wanted)
        extra = [one for one in window.extra if not run.stays(one.record)]
        for wanted in window.missing:
            replaced = window.find_replaced(wanted)
            extra = [one for one in extra if one is not replaced]
            if (
                replaced
                and not run.may_delete
                and replaced.record.mtime_ns > wanted.record.mtime_ns
            ):
                run.is_retained = True
                continue
            clock = objects.cluster.clock
            source = SourceVersion(self._primary, name, wanted, clock, window.asked_at)
            try:
                await copier.add(source, wanted, replaced, self._slots)
            except ObjectLocked:
                run.is_retained = True
            except PreconditionFailed:
                raise
            except ClientError as error:  # a corrupt version must not hold up the newer ones
                run.error = error
        if run.error is not None:
            return  # an extra version may be the last one that can be read
        if extra and not run.may_delete:
            run.is_retained = True
            return
        for one in extra:
            try:
                await copier.delete(one)
            except ObjectLocked:
                run.is_retained = True
        run.is_in_other_bucket = window.is_other_bucket and window.primary.exists
