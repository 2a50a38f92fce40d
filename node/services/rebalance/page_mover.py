"""Moves a page of small keys between two erasure sets, with one message per node and step.

The steps are those of node.services.repair.relocate (decision 0013), and use the same drive operations:

    copy      fence the source on a majority, unless the version is final; read k shards; lock; check the target on
              a read quorum; commit
    delete    verify all n new shards; commit tombstones in the source

A version is final if all n drives have reported it as their newest after storing the seal. A majority is not enough,
because a reader may still complete a write that one of the others holds.

A key stays in the page only while every drive that responds holds the same committed version of it, or none, so no
read rule is needed here. All other keys are left to the caller, which moves them singly.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import compress

import msgspec

from erasure.frame import verify_frames
from node.base.errors import HoldfastError
from node.base.limits import GROUP_LOCK_S, INLINE_SHARD_BYTES, MIB, SYNC_BUDGET_S
from node.base.model.encryption import SEALS
from node.base.model.versions import is_object_or_delete_marker, sort_key_of
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.record import MOVED_GENERATION, Record
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.group_commit import GroupCommitter, Name, PlannedWrite, tombstone_factory
from node.cluster.quorum.key_locks import KeyLocks, key_lock_resource
from node.cluster.quorum.slot_requests import run_ops_awaiting_slow_drives, run_ops_on_slots
from node.cluster.shards import stripes
from node.services.buckets.registry import BucketRegistry
from node.services.repair.page_repair import find_agreed_keys

_BATCH_BYTES = 2 * MIB  # of new shards in one group commit
_KEYS_PER_YIELD = 16  # encoded between yields to the event loop, in which client requests wait


class _AgreedKey(msgspec.Struct, gc=False):
    """The only version of a key on the drives that responded, and the highest epoch of all of them."""

    record: Record | None
    highest: bytes
    shards: dict[int, drive_ops.Shard] = {}  # by slot, where the replies had them


class PageMover:
    def __init__(
        self, cluster: Cluster, committer: GroupCommitter, locks: KeyLocks, buckets: BucketRegistry
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._committer = committer
        self._locks = locks
        self._buckets = buckets

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + SYNC_BUDGET_S

    def _choose_slots(self, view: SetView, count: int) -> list[int]:
        cluster = self._cluster
        voting, avoided = cluster.voting_slots(view), cluster.slots_avoided_for_reads(view)
        near = [s for m in cluster.members_by_preference(view) for s in m.slots if s in voting]
        return sorted(near, key=avoided.__contains__)[:count]

    async def _ask(
        self, view: SetView, slots: Iterable[int], ops: Sequence[drive_ops.DriveOp]
    ) -> dict[int, list[drive_ops.Reply]]:
        return await run_ops_on_slots(
            self._cluster,
            view,
            dict.fromkeys(slots, ops),
            deadline=self._new_deadline(),
            without=self._cluster.is_unresponsive,
        )

    async def _find_agreed(
        self,
        view: SetView,
        slots: Iterable[int],
        ops: Sequence[drive_ops.Read | drive_ops.Fence],
        needed: int,
    ) -> dict[bytes, _AgreedKey]:
        """Returns the keys for which at least `needed` drives respond, all with the same committed version or none."""
        responses = await self._ask(view, slots, ops)
        agreed = {}
        for op, *replies in zip(ops, *responses.values(), strict=True):
            states = {
                slot: reply
                for slot, reply in zip(responses, replies, strict=True)
                if type(reply) is drive_ops.KeyState
            }
            one = _find_agreement(states) if len(states) >= needed else None
            if one is not None and one.highest < view.horizon:
                agreed[op.key] = one
        return agreed

    async def _read_pages(
        self, view: SetView, slots: Sequence[int], keys: list[bytes]
    ) -> AsyncIterator[dict[bytes, _AgreedKey]]:
        """Yields the versions without shard files that all `slots` have committed. `keys` must be sorted."""
        while keys and slots:
            read = drive_ops.ReadRepairPage(keys=tuple(keys), limit=len(keys), shards=True)
            ops = dict.fromkeys(slots, (read,))
            ops[slots[0]] = (msgspec.structs.replace(read, records=True),)
            responses = await run_ops_awaiting_slow_drives(
                self._cluster, view, ops, deadline=self._new_deadline()
            )
            replies = (reply for slot in slots for reply in responses.get(slot, ()))
            pages = [reply for reply in replies if isinstance(reply, drive_ops.RepairPage)]
            if len(pages) < len(slots):
                return
            yield dict(_select_agreed_versions(view, slots, pages))
            end = min((page.keys[-1] for page in pages if page.more), default=keys[-1])
            keys = [key for key in keys if key > end]

    # ---- copying ----
    async def copy_page(
        self,
        source: SetView,
        target: SetView,
        placed_by: Mapping[bytes, Name],
        final_epochs: Mapping[bytes, bytes],
    ) -> dict[bytes, int]:
        """Returns the bytes copied for each catalog key that `target` now has a record of."""
        k, majority = source.geometry.k, source.n // 2 + 1
        slots = self._choose_slots(source, max(majority, k))
        copied: dict[bytes, int] = {}
        final = sorted(placed_by.keys() & final_epochs)
        async for page in self._read_pages(source, slots[:k], final):
            frozen = {key: one for key, one in page.items() if one.highest == final_epochs[key]}
            copied |= await self._copy_frozen(source, target, frozen, placed_by)
        horizon = ep.first_epoch_of_revision(source.revision)
        if rest := [key for key in placed_by if key not in copied]:
            fences = [drive_ops.Fence(key, horizon, embedded=True) for key in rest]
            frozen = await self._find_agreed(source, slots, fences, majority)
            copied |= await self._copy_frozen(source, target, frozen, placed_by)
        return copied

    async def _copy_frozen(
        self,
        source: SetView,
        target: SetView,
        frozen: Mapping[bytes, _AgreedKey],
        placed_by: Mapping[bytes, Name],
    ) -> dict[bytes, int]:
        small = {key: r for key, one in frozen.items() if (r := one.record) and _is_small(r)}
        copied: dict[bytes, int] = {}
        for batch in _split_by_size(small, _BATCH_BYTES * target.geometry.k // target.n):
            with suppress(HoldfastError):  # a single move retries, and reports the error
                data = await self._read_data(source, batch, frozen)
                writes = {}
                for number, key in enumerate(data):
                    if not number % _KEYS_PER_YIELD:
                        await asyncio.sleep(0)
                    writes[key] = await self._plan_copy(
                        target, key, batch[key], data[key], placed_by[key]
                    )
                if writes:
                    copied |= await self._commit_unless_written(target, writes)
        return copied

    async def _read_data(
        self, source: SetView, versions: Mapping[bytes, Record], frozen: Mapping[bytes, _AgreedKey]
    ) -> dict[bytes, bytes]:
        """Returns the data of the versions whose nearest k shards are intact and match the digest."""
        found = {key: b"" for key, record in versions.items() if not record.size}
        shards = {key: frozen[key].shards for key in versions if key not in found}
        if reads := [drive_ops.Read(key, True) for key in shards if not shards[key]]:
            slots = self._choose_slots(source, source.geometry.k)
            responses = await self._ask(source, slots, reads)
            for read, *replies in zip(reads, *responses.values(), strict=True):
                shards[read.key] = {
                    slot: entry.shard
                    for slot, reply in zip(responses, replies, strict=True)
                    if type(reply) is drive_ops.KeyState
                    for entry in reply.entries
                    if entry.epoch == versions[read.key].epoch
                }
        for key, by_slot in shards.items():
            record = versions[key]
            part, shard_at = record.parts[0], source.shards[record.rotation % source.n]
            frames = {shard_at[slot]: shard for slot, shard in by_slot.items()}
            good = verify_frames(frames, data_id=part.data_id, block=0)
            if len(good) < record.k:
                continue
            data = stripes.decode_single_stripe(good, record.size, record.k, record.n)
            # The ETag of encrypted data is not the digest of its ciphertext.
            has_digest = part.etag and SEALS not in record.system
            if not has_digest or hashlib.md5(data, usedforsecurity=False).hexdigest() == part.etag:
                found[key] = data
        return found

    async def _plan_copy(
        self, target: SetView, key: bytes, record: Record, data: bytes, placed_by: Name
    ) -> PlannedWrite:
        name, code = records.split_catalog_key(key), target.geometry
        generation = (await self._buckets.get(name[0], deadline=self._new_deadline())).generation
        rotation, shards = self._cluster.shard_rotation(target, *placed_by), None
        if data:
            frames = stripes.encode_inline_shards(data, record.parts[0].data_id, code.k, code.n)
            shards = {slot: frames[shard] for slot, shard in enumerate(target.shards[rotation])}
        copy = records.replace(
            record, bucket_generation=generation, k=code.k, n=code.n, rotation=rotation
        )
        return PlannedWrite(
            name,
            lambda epoch, base: records.replace(copy, epoch=epoch, base=base),
            ep.min_epoch_after_relocation(target.revision),
            shards=shards,
        )

    async def _commit_unless_written(
        self, target: SetView, writes: Mapping[bytes, PlannedWrite]
    ) -> dict[bytes, int]:
        """Commits the copies of the keys that were never written in `target` under this placement."""
        # Without the locks, a copy could split the votes of a client's write and leave it in doubt.
        resources = [key_lock_resource(write.name) for write in writes.values()]
        held = await self._locks.acquire_all(resources, self._clock.monotonic() + GROUP_LOCK_S)
        try:
            # Only an older release writes below this base, so with a stored layout no fence is needed.
            checks = [
                drive_ops.Read(key) if target.stamp else drive_ops.Fence(key, write.base)
                for key, write in writes.items()
            ]
            slots = self._choose_slots(target, target.read_quorum)
            found = await self._find_agreed(target, slots, checks, target.read_quorum)
            done, absent = {}, {}
            for key, one in found.items():
                if is_object_or_delete_marker(one.record):
                    done[key] = 0
                elif one.highest <= writes[key].base:  # a tombstone of this placement is above it
                    absent[key] = writes[key]
            outcomes = await self._committer.commit(
                target, list(absent.values()), deadline=self._new_deadline()
            )
        finally:
            held.release()
        committed = zip(absent, outcomes, strict=True)
        return done | {key: one.size for key, one in committed if isinstance(one, Record)}

    # ---- deleting ----
    async def delete_page(
        self, source: SetView, target: SetView, keys: Iterable[bytes]
    ) -> set[bytes]:
        """Deletes from `source` the versions that are intact on every drive of `target`. Returns their keys."""
        complete = await self._find_complete_copies(target, sorted(keys))
        # One drive suffices: a version that both sets have was copied once it was frozen, so it is the source's last.
        reads = [drive_ops.Read(key) for key in complete]
        previous = await self._find_agreed(source, self._choose_slots(source, 1), reads, 1)
        make = tombstone_factory(int(self._clock.now() * 1e9), MOVED_GENERATION)
        fence = ep.first_epoch_of_revision(source.revision)  # which that drive may lack
        writes = {
            key: PlannedWrite(records.split_catalog_key(key), make, max(one.highest, fence))
            for key, one in previous.items()
            if is_object_or_delete_marker(one.record)
            and sort_key_of(one.record) == sort_key_of(complete[key])
        }
        outcomes = await self._committer.commit(
            source, list(writes.values()), deadline=self._new_deadline()
        )
        return {key for key, one in zip(writes, outcomes, strict=True) if isinstance(one, Record)}

    async def _find_complete_copies(self, view: SetView, keys: list[bytes]) -> dict[bytes, Record]:
        """Returns the versions without shard files that every drive has committed, with an intact shard."""
        return {
            key: one.record
            async for page in self._read_pages(view, range(view.n), keys)
            for key, one in page.items()
            if is_object_or_delete_marker(one.record)
            and _has_all_shards(view, one.record, one.shards)
        }


def _find_agreement(states: Mapping[int, drive_ops.KeyState]) -> _AgreedKey | None:
    """Returns None unless all slots hold the same committed version and no other, or none at all."""
    highest = max([state.highest for state in states.values()])
    if not any(state.entries for state in states.values()):
        return _AgreedKey(None, highest)
    entries = {slot: s.entries[0] for slot, s in states.items() if len(s.entries) == 1}
    versions = {(e.record, e.decided, e.bare) for e in entries.values()}
    if len(entries) < len(states) or len(versions) > 1:
        return None
    ((encoded, is_decided, _),) = versions
    try:
        record = records.decode(encoded)
    except records.RecordError:
        return None
    shards = {slot: entry.shard for slot, entry in entries.items() if entry.shard}
    return _AgreedKey(record, highest, shards) if is_decided else None


def _select_agreed_versions(
    view: SetView, slots: Sequence[int], pages: Sequence[drive_ops.RepairPage]
) -> Iterator[tuple[bytes, _AgreedKey]]:
    """`pages` has the page of each of `slots`. The first one has the records."""
    agreed = find_agreed_keys(pages)
    # The drives list keys in the same order.
    columns = [compress(page.shards, map(agreed.__contains__, page.keys)) for page in pages]
    listed = [e for e in zip(pages[0].keys, pages[0].records, strict=True) if e[0] in agreed]
    for (key, encoded), *shards in zip(listed, *columns, strict=True):
        try:
            record = records.decode(encoded)
        except records.RecordError:  # or withheld, as is every object that is not inline
            continue
        if record.epoch < view.horizon:
            yield key, _AgreedKey(record, record.epoch, dict(zip(slots, shards, strict=True)))


def _has_all_shards(view: SetView, record: Record, shards: Mapping[int, drive_ops.Shard]) -> bool:
    if not record.size or not record.parts:
        return True
    shard_at = view.shards[record.rotation % view.n]
    frames = {shard_at[slot]: shard for slot, shard in shards.items()}
    return len(verify_frames(frames, data_id=record.parts[0].data_id, block=0)) == view.n


def _is_small(record: Record) -> bool:
    """Returns whether a version has no data, or data that is inline under every code."""
    is_inline = record.inline and bool(record.parts) and record.size <= INLINE_SHARD_BYTES
    return is_object_or_delete_marker(record) and (is_inline or not record.size)


def _split_by_size(versions: Mapping[bytes, Record], limit: int) -> Iterator[dict[bytes, Record]]:
    batch: dict[bytes, Record] = {}
    size = 0
    for key, record in versions.items():
        batch[key] = record
        size += record.size
        if size >= limit:
            yield batch
            batch, size = {}, 0
    if batch:
        yield batch
