"""Decides whether the previous copy of a moved key may be deleted, and completes a new copy that is short of shards.

A move never lowers redundancy beyond what the new code requires (`count_required_shards`, decision 0055).
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from itertools import accumulate
from operator import le

from erasure.geometry import Geometry
from node.base.errors import HoldfastError, LockContended, NoSuchBucket, QuorumLost
from node.base.limits import REPAIR_DEADLINE_S
from node.base.model.versions import VERSION_PREFIX, is_object_or_delete_marker, sort_key_of
from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.base.protocol.record import SYSTEM_BUCKET, Record
from node.base.protocol.stub import is_stub, is_stub_of
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.group_commit import Name
from node.cluster.quorum.lookup import LookupResult
from node.cluster.quorum.lost_votes import count_holders_needed
from node.cluster.quorum.slot_requests import run_ops_on_slots
from node.cluster.shards.inline_reader import is_given_up
from node.services.buckets.registry import BucketRegistry
from node.services.objects.version_names import KeyLocation, noncurrent_record_name
from node.services.rebalance.stubs import StubFiller
from node.services.repair.key_repair import KeyRepairer
from node.services.repair.relocate import KeyRelocator
from node.services.repair.shard_reuse import find_shared_drives, verify_moved_version
from node.services.repair.verify import verify_version


def count_required_shards(had: int, old: Geometry, new: Geometry, vacant: int = 0) -> int:
    """Returns how many intact shards a new copy needs before an old copy with `had` shards is deleted.

    As far as its code allows, it has as many shards, as many spare ones and no more missing ones than the old copy.
    `vacant` slots do not count as missing, because even a cancellation would otherwise have to wait for new hardware.
    """
    return min(
        new.n, max(had, new.k + had - old.k, new.n - vacant - (old.n - had), new.write_quorum)
    )


def _count_tolerated_failures(copy: LookupResult, intact: set[int]) -> list[int]:
    """Returns how many nodes, and how many sites, a copy can lose."""
    assert copy.record is not None
    spare, view = len(intact) - copy.record.k, copy.view
    counts = []
    for domains in ([member.slots for member in view.members], view.slots_by_site):
        sizes = sorted((len(intact.intersection(slots)) for slots in domains), reverse=True)
        counts.append(sum(lost <= spare for lost in accumulate(sizes)))
    return counts


def _is_same_version(old: Record, new: Record | None) -> bool:
    return is_object_or_delete_marker(new) and sort_key_of(new) == sort_key_of(old)


def describe_obstacle(cluster: Cluster, view: SetView, slots: Collection[int]) -> str:
    """Names the first of `slots` that cannot store a shard, with the remedy. Returns "" if all of them can."""
    online, full = cluster.online_slots(view), cluster.full_slots(view)
    for at in sorted(slots):
        slot = view.slots[at]
        drive = f"drive {slot.path} of {slot.node}"
        if slot.is_vacant:
            return f"{drive} is lost: `holdfast status` names the remedies"
        if at not in online:
            return f"{drive} is offline: bring it back, or replace it"
        if at in full:
            return f"{drive} is full: delete objects or foreign files, or enlarge it"
    return ""


def suggest_another_drive(source: SetView, target: SetView) -> str:
    """Returns a further remedy for a lack of room, if node.cluster.layout.blocked_steps can apply it."""
    can_rebuild = target.geometry.m or (source.geometry.m and find_shared_drives(source, target))
    remedy = "; a drive without room hands its part to one that you add to its node (`holdfast drive add`)"
    return remedy if source.stamp and can_rebuild else ""


class MoveChecker:
    """Checks one key at a time. node.services.rebalance.page_mover handles small keys that have all their shards."""

    def __init__(
        self,
        cluster: Cluster,
        buckets: BucketRegistry,
        repairer: KeyRepairer,
        relocator: KeyRelocator,
        stubs: StubFiller,
    ) -> None:
        self._cluster = cluster
        self._buckets = buckets
        self._repairer = repairer
        self._relocator = relocator
        self._stubs = stubs

    def _new_deadline(self) -> float:
        return self._cluster.clock.monotonic() + REPAIR_DEADLINE_S

    async def _find(self, view: SetView, key: bytes) -> LookupResult:
        return await self._repairer.find_current_version(view, key, deadline=self._new_deadline())

    async def can_delete_old_copy(self, source: SetView, key: bytes, placed_by: Name) -> bool:
        """Returns whether the copy in `source` may be deleted. Raises QuorumLost if the new copy stays short."""
        new = await self._find(self._cluster.set_for_key(*placed_by).for_moves, key)
        if not new.supersedes_previous_set:
            try:
                bucket, _ = records.split_catalog_key(key)
                await self._buckets.get(bucket, fresh=True, deadline=self._new_deadline())
            except NoSuchBucket:
                return True
            return False
        old = await self._find(source, key)
        if not is_object_or_delete_marker(old.record):
            return True
        if is_stub(new.record) or not _is_same_version(old.record, new.record):
            if await self._stubs.is_awaited(old.record, KeyLocation(new.view, *placed_by)):
                return False
            new = await self._find(new.view, key)  # it may have been filled meanwhile
        for copy in (new, await self._find_renamed_version(old.record, new, placed_by)):
            if copy is None or not is_object_or_delete_marker(copy.record):
                continue
            # Another version's stub keeps that version's old copy.
            if not is_stub(copy.record) or is_stub_of(copy.record, old.record):
                await self._complete_copy(old, copy, placed_by)
        return True

    async def _find_renamed_version(
        self, old: Record, new: LookupResult, placed_by: Name
    ) -> LookupResult | None:
        """Returns the other record of a version that a client has made noncurrent, or current, since it was copied."""
        sort_key, name = sort_key_of(old), records.split_catalog_key(new.key)
        if _is_same_version(old, new.record):
            return None
        if name[0] != SYSTEM_BUCKET:
            other = SYSTEM_BUCKET, noncurrent_record_name(*name, sort_key)
        elif name[1].startswith(VERSION_PREFIX):
            other = placed_by
        else:
            return None
        return await self._find(new.view, records.catalog_key(*other))

    async def _complete_copy(self, old: LookupResult, new: LookupResult, placed_by: Name) -> None:
        """Repairs the new copy if necessary. Raises QuorumLost if it is still less redundant than the old one."""
        cluster, view = self._cluster, new.view
        if is_given_up(new):
            await self._record_loss(new)
            return
        intact = await verify_moved_version(cluster, old, new)
        if len(intact) == view.n:
            return
        with suppress(HoldfastError):  # the second count decides
            await self._repair(old, new, intact, placed_by)
        new = await self._find(view, new.key)
        if is_stub(new.record):  # a repair entry would list it as unreadable
            raise LockContended("a client has just changed the key")
        intact = (await verify_version(cluster, new))[0] if new.record else set()
        if len(intact) == view.n:
            return
        # A shard on an offline drive counts, because the drive may return.
        _, lost = await verify_version(cluster, old)
        lost.update(at for at, slot in enumerate(old.view.slots) if slot.is_vacant)
        had = set(range(old.view.n)) - lost
        is_as_tolerant = bool(intact) and all(
            map(
                le,
                _count_tolerated_failures(old, had),
                _count_tolerated_failures(new, intact),
                strict=False,
            )
        )
        old_code, new_code = (each.view.geometry_for(placed_by[0]) for each in (old, new))
        vacant = len(view.vacant) if is_as_tolerant else 0
        needed = count_required_shards(len(had), old_code, new_code, vacant)
        missing = tuple(at for at in range(view.n) if at not in intact)
        if new.record is not None and not view.vacant.issuperset(missing):
            entry = drive_ops.EnqueueRepair(new.key, new.record.epoch, missing)
            cluster.send_one_way_ops(view, new.holders, entry, deadline=self._new_deadline())
        if len(intact) < needed:
            slot = view.slots[missing[0]]
            reason = describe_obstacle(cluster, view, missing) or (
                f"drive {slot.path} of {slot.node} awaits repair: see `holdfast heal status`"
            )
            if cluster.online_slots(view).issuperset(missing):
                reason += suggest_another_drive(old.view, view)
            raise QuorumLost(f"{len(intact)} new shards verified, {needed} needed; {reason}")

    async def _record_loss(self, new: LookupResult) -> None:
        """Queues a repair that cannot succeed. That entry is what lists the version as unreadable in its new set.

        Like any repair entry, it is synced shortly after the reply. A read or a scrub queues a lost one again.
        """
        assert new.record is not None
        ops = (drive_ops.EnqueueRepair(new.key, new.record.epoch, tuple(new.view.occupied)),)
        replies = await run_ops_on_slots(
            self._cluster, new.view, dict.fromkeys(new.holders, ops), deadline=self._new_deadline()
        )
        if not any(isinstance(reply, drive_ops.Done) for (reply,) in replies.values()):
            raise QuorumLost("no drive has recorded that the version's data was given up")

    async def _repair(
        self, old: LookupResult, new: LookupResult, intact: set[int], placed_by: Name
    ) -> None:
        assert new.record is not None
        usable = self._cluster.voting_slots(new.view).difference(
            intact, self._cluster.full_slots(new.view)
        )
        if not usable:
            return
        if len(intact) >= count_holders_needed(new.record):
            await self._repairer.repair(new.view, new.key, usable, deadline=self._new_deadline())
        else:
            await self._relocator.copy_again(old, new, placed_by, deadline=self._new_deadline())
