"""Moves shard files between two sets with the same code, without encoding them again (decision 0058).

A drive that is in both sets keeps its shard, as a hard link between its slots. The other drives get copies. Each
attempt gives the files new names, so it shares them with no other key or attempt. tests/model/link_model.py checks
these rules.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from erasure.frame import DATA_ID_BYTES, MOVE_SUFFIX_BYTES
from erasure.shard_map import encode_shard_map
from node.base.errors import QuorumLost
from node.base.limits import SYNC_BUDGET_S
from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.base.protocol.record import Part
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.lookup import LookupResult
from node.cluster.quorum.slot_requests import run_ops_awaiting_slow_drives, run_ops_on_slots
from node.cluster.shards.download_streams import ShardStreamFactory
from node.runtime.interfaces import Rng
from node.services.jobs.step import Step
from node.services.repair.shard_copier import ShardCopier
from node.services.repair.staged_copy import StagedCopy
from node.services.repair.verify import verify_version


def find_shared_drives(source: SetView, target: SetView) -> dict[int, int]:
    """Returns, for each slot of the target, the source's slot on the same drive if there is one."""
    by_drive = {source.slots[at].drive_id: at for at in source.occupied}
    drives = {target.slots[at].drive_id: at for at in target.occupied}  # one slot for each file
    return {at: by_drive[drive] for drive, at in drives.items() if drive in by_drive}


def assign_shards(old: Sequence[int], shared: Mapping[int, int]) -> list[int]:
    """Returns the shard of each target slot, given that of each source slot."""
    leaving = (shard for at, shard in enumerate(old) if at not in shared.values())
    return [old[shared[at]] if at in shared else next(leaving) for at in range(len(old))]


def can_reuse_shards(found: LookupResult, target: SetView) -> bool:
    """Only a stored layout has shared drives, so released nodes never see the longer ids and larger rotations."""
    record, code = found.record, target.geometry
    assert record is not None
    return (
        not record.inline
        and any(part.size for part in record.parts)
        and (record.k, record.n) == (code.k, code.n)
        and bool(find_shared_drives(found.view, target))
    )


class ShardReuser:
    """Stages the shard files of a version in another set. The caller then commits the record."""

    def __init__(self, sources: ShardStreamFactory, copier: ShardCopier, rng: Rng) -> None:
        self._cluster = sources.cluster
        self._active_reads = sources.active_reads
        self._copier = copier
        self._rng = rng

    async def stage(self, found: LookupResult, target: SetView, step: Step | None) -> StagedCopy:
        """Raises QuorumLost unless a write quorum has every part. Without a `step` to renew, a client is waiting."""
        record, shared = found.record, find_shared_drives(found.view, target)
        assert record is not None
        shards = assign_shards(found.view.shards[record.rotation], shared)
        copy, suffix = (
            StagedCopy(target.geometry, encode_shard_map(shards)),
            self._rng.bytes(MOVE_SUFFIX_BYTES),
        )
        wanted = {at: shards[at] for at in target.occupied}
        data_ids = [part.data_id for part in record.parts if part.size]
        end_read = self._active_reads.register_read(found.view, data_ids)
        try:
            for old in record.parts:
                if not old.size:
                    copy.parts.append(old)
                    continue
                if copy.parts and step is not None:
                    await step.renew()
                new = records.replace(old, data_id=old.data_id[:DATA_ID_BYTES] + suffix)
                copy.parts.append(new)
                copy.slots = await self._stage_part(found, old, target, new, wanted, step)
                wanted = {at: shards[at] for at in sorted(copy.slots)}
        except BaseException:
            copy.discard(self._cluster, target)
            raise
        finally:
            end_read()
        return copy

    async def _stage_part(
        self,
        found: LookupResult,
        old: Part,
        target: SetView,
        new: Part,
        wanted: Mapping[int, int],
        step: Step | None,
    ) -> frozenset[int]:
        """Stages the `wanted` shard on each slot, and returns the slots that have it."""
        cluster, quorum = self._cluster, target.geometry.write_quorum
        links = {
            at: (op,) for at, op in _build_links(found, old, target, new).items() if at in wanted
        }
        deadline = cluster.clock.monotonic() + SYNC_BUDGET_S
        if step is None:
            replies = await run_ops_on_slots(
                cluster, target, links, deadline=deadline, without=cluster.is_unresponsive
            )
        else:
            replies = await run_ops_awaiting_slow_drives(cluster, target, links, deadline=deadline)
        staged = _find_successes(replies)
        if missing := {at: shard for at, shard in wanted.items() if at not in staged}:
            needed = max(0, quorum - len(staged))
            staged |= await self._copier.copy(
                found, old, target, new.data_id, missing, needed=needed, step=step
            )
        if len(staged) < quorum:
            raise QuorumLost(
                f"no write quorum: {len(staged)} drives stored the data, {quorum} needed"
            )
        return staged


async def verify_moved_version(cluster: Cluster, old: LookupResult, new: LookupResult) -> set[int]:
    """Returns the slots of `new` that need no repair before `old` is deleted.

    A file that both copies share is not read, because deleting the old copy cannot make it worse. It is read if another
    shard is missing, because the repair depends on it.
    """
    if linked := await _find_linked_slots(cluster, old, new):
        intact, _ = await verify_version(cluster, new, trusted=linked)
        if len(intact) == new.view.n:
            return intact
    return (await verify_version(cluster, new))[0]


async def _find_linked_slots(
    cluster: Cluster, old: LookupResult, new: LookupResult
) -> frozenset[int]:
    """Returns the slots of `new` whose files are all links to those of `old`."""
    assert old.record is not None and new.record is not None
    if not can_reuse_shards(old, new.view):
        return frozenset()
    originals = {part.data_id[:DATA_ID_BYTES]: part for part in old.record.parts}
    linked = frozenset(new.holders)
    for part in (part for part in new.record.parts if part.size):
        original = originals.get(part.data_id[:DATA_ID_BYTES])
        if original is None:  # a client has overwritten the key
            return frozenset()
        links = _build_links(old, original, new.view, part)
        checks = {at: (drive_ops.LinkCheck(op),) for at, op in links.items() if at in linked}
        deadline = cluster.clock.monotonic() + SYNC_BUDGET_S
        replies = await run_ops_awaiting_slow_drives(cluster, new.view, checks, deadline=deadline)
        linked = _find_successes(replies)
    return linked


def _build_links(
    found: LookupResult, old: Part, target: SetView, new: Part
) -> dict[int, drive_ops.StageLink]:
    record, source = found.record, found.view
    assert record is not None
    return {
        at: drive_ops.StageLink(
            data_id=new.data_id,
            size=old.layout(record.k).shard_file_bytes,
            shard=source.shard_at(position, record.rotation),
            key=found.key,
            source_id=old.data_id,
            source_slot=source.slot_ids[position],
            source_position=position,
        )
        for at, position in find_shared_drives(source, target).items()
    }


def _find_successes(replies: Mapping[int, Sequence[drive_ops.Reply]]) -> frozenset[int]:
    return frozenset(at for at, (reply,) in replies.items() if isinstance(reply, drive_ops.Done))
