"""Compares the versions of one key with the primary's, in ranges of sort keys from the newest down."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass

from node.base.errors import TargetFailed
from node.base.model.buckets import BucketInfo
from node.base.model.object_lock_rules import OBJECT_LOCK
from node.base.model.standby import ALL_VERSIONS, Change
from node.base.model.versions import NULL, NULL_SORT_KEY, VERSIONING, sort_key_of
from node.base.protocol.record import Record
from node.services.objects.store import ObjectStore
from node.services.standby.key_messages import (
    BucketDiffers,
    ChangedMeanwhile,
    DescribeKey,
    KeyState,
    PrimaryData,
    VersionState,
)
from node.services.standby.key_source import digest_settings
from node.services.standby.version_ranges import (
    PAGE_VERSIONS,
    StoredVersion,
    find_bucket,
    find_current,
    is_in_range,
    list_range,
    new_deadline,
    read_locks,
    version_in,
)
from node.services.standby.version_state import digest_data, fingerprint_version

_FIRST_VERSIONS = 2  # the current version, and the one that would follow its deletion


@dataclass(frozen=True, slots=True, kw_only=True)
class Window:
    """The differences in one range. This store was read first, so the primary's state is never the older one."""

    info: BucketInfo
    current: Record | None
    primary: KeyState
    asked_at: float
    missing: list[VersionState]  # oldest first
    changed: list[tuple[StoredVersion, VersionState]]  # with the same data
    extra: list[StoredVersion]  # whose data the primary lacks, oldest first

    @property
    def differs(self) -> bool:
        return bool(self.missing or self.changed or self.extra)

    @property
    def is_other_bucket(self) -> bool:
        """Whether the primary has another bucket of the same name."""
        return self.primary.created_s not in (None, self.info.created_s)

    def find_replaced(self, wanted: VersionState) -> StoredVersion | None:
        """Returns the extra version that cannot exist beside a missing one."""
        for each in self.extra:
            if (
                VERSIONING not in self.info.settings
                or each.record.version_id == wanted.record.version_id
            ):
                return each
        return None


class KeyWindows:
    def __init__(
        self, objects: ObjectStore, primary: PrimaryData, *, needs_settings: bool = True
    ) -> None:
        """With `needs_settings`, a comparison raises BucketDiffers until the bucket's settings have been copied."""
        self._needs_settings = needs_settings
        self._objects = objects
        self._primary = primary

    async def compare(self, change: Change) -> AsyncIterator[Window]:
        """Yields the ranges that the change may have affected. The caller may write the key between them."""
        info = await find_bucket(self._objects, change.bucket, fresh=False)
        if info is None:
            state = await self._primary.describe_key(
                DescribeKey(bucket=change.bucket, key=change.key)
            )
            if state.exists:
                raise BucketDiffers(f"the bucket {change.bucket} has not been copied yet")
            return
        current = await self._read_current(change)
        version = change.version
        # A write without versioning is logged only as one of the current record, which newer versions may cover.
        if current is not None and not current.version_id and NULL_SORT_KEY not in current.system:
            version = ALL_VERSIONS
        after = until = ""
        if version not in ("", ALL_VERSIONS) and VERSIONING in info.settings:
            after, until = version[:-1], version
        floor = sort_key_of(current) if current is not None and not version else ""
        limit = PAGE_VERSIONS if version else _FIRST_VERSIONS
        while True:
            window = await self._compare_range(info, change.key, current, (after, until), limit)
            yield window
            reached, versions = window.primary.until, window.primary.versions
            has_older = bool(floor and versions) and sort_key_of(versions[-1].record) > floor
            if reached == until or has_older:
                return
            after, limit = reached, min(limit * 8, PAGE_VERSIONS)
            current = await self._read_current(change)

    async def _read_current(self, change: Change) -> Record | None:
        return version_in(await find_current(self._objects, change.bucket, change.key))

    async def _compare_range(
        self,
        info: BucketInfo,
        key: str,
        current: Record | None,
        bounds: tuple[str, str],
        limit: int,
    ) -> Window:
        objects, after = self._objects, bounds[0]
        listed, until = await list_range(objects, info, key, current, bounds, limit)
        stored = await read_locks(objects, info, [(key, record) for record in listed])
        request = DescribeKey(
            bucket=info.name,
            key=key,
            after=after,
            until=until,
            created_s=info.created_s,
            known={sort_key_of(record): digest_data(record) for record in listed},
        )
        asked_at, state = await self._ask(info, request)
        ours = _select_range(stored, after, state.until)
        # A key has one null version, so a new one displaces the old one from wherever that is.
        if current and VERSIONING in info.settings and _brings_null(state, ours):
            deadline = new_deadline(objects)
            if null := await objects.find_version(info.name, key, NULL, deadline=deadline):
                old = await read_locks(objects, info, [(key, null)])
                asked_at, state = await self._ask(info, request)
                ours = _select_range(stored, after, state.until)
                ours += old if _brings_null(state, ours) else []
        theirs = {digest_data(one.record): one for one in reversed(state.versions)}
        here = {digest_data(one.record): one for one in sorted(ours, key=_order, reverse=True)}
        return Window(
            info=info,
            current=current,
            primary=state,
            asked_at=asked_at,
            missing=[one for digest, one in theirs.items() if digest not in here],
            changed=list(_pair_changed(here, theirs)),
            extra=[one for digest, one in here.items() if digest not in theirs],
        )

    async def _ask(self, info: BucketInfo, request: DescribeKey) -> tuple[float, KeyState]:
        asked_at = self._objects.cluster.clock.monotonic()
        state = await self._primary.describe_key(request)
        if state.created_s != info.created_s and request.known:
            # All versions will be deleted, so they must not be those of a newer bucket than the cached one.
            now = await find_bucket(self._objects, info.name, fresh=True)
            if now is None or now.created_s != info.created_s:
                raise ChangedMeanwhile("another node has replaced the bucket meanwhile")
        if state.created_s is None:
            return asked_at, KeyState(until=request.until)
        if state.until != request.until and not is_in_range(
            state.until, request.after, request.until
        ):
            raise TargetFailed("the primary has described other versions than those requested")
        if (
            self._needs_settings
            and state.created_s == info.created_s
            and (
                (state.is_versioned and VERSIONING not in info.settings)
                or (state.has_object_lock and OBJECT_LOCK not in info.settings)
                # An object must not arrive before the policy that was to hide it.
                or state.settings_digest != digest_settings(info)
            )
        ):
            raise BucketDiffers(f"the settings of the bucket {info.name} have not been copied yet")
        return asked_at, state


def _pair_changed(
    here: dict[bytes, StoredVersion], theirs: dict[bytes, VersionState]
) -> Iterator[tuple[StoredVersion, VersionState]]:
    for digest, stored in here.items():
        wanted = theirs.get(digest)
        if wanted and fingerprint_version(wanted) != fingerprint_version(stored.state):
            yield stored, wanted


def _order(one: StoredVersion) -> str:
    return sort_key_of(one.record)


def _select_range(versions: list[StoredVersion], after: str, until: str) -> list[StoredVersion]:
    return [one for one in versions if is_in_range(_order(one), after, until)]


def _brings_null(state: KeyState, ours: list[StoredVersion]) -> bool:
    has_null = any(not one.record.version_id for one in state.versions)
    return has_null and all(one.record.version_id for one in ours)
