"""Repairs a key by copying its resolved version, with rebuilt shards, to the slots that are missing it.

It also forwards in-doubt versions for node.cluster.quorum.lookup: it rebuilds any shards that the writer did not stage,
and resends the original commit, with the same epoch and base, to drives that can still accept it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from erasure.errors import NotEnoughShards
from erasure.frame import verify_frames
from node.base.errors import DataCorrupt, HoldfastError, QuorumLost, Undecided
from node.base.limits import BUFFER_WAIT_S, MIB, REPAIR_DEADLINE_S, REPAIR_GROUP_KEYS
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol.record import Record, RecordKind
from node.base.protocol.register import RepairOutcome
from node.base.protocol.stub import STUB_SHARD, is_stub
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.cluster.quorum.lost_votes import decide_without_replaced_drives
from node.cluster.quorum.slot_requests import (
    SkipNode,
    run_ops_awaiting_slow_drives,
    run_ops_on_slots,
)
from node.cluster.shards import stripes
from node.cluster.shards.download_streams import ShardStreamFactory
from node.runtime.system.arena import Arena
from node.services.jobs.job import JobHandle
from node.services.repair.damaged_sources import DamagedSources
from node.services.repair.page_repair import PAGE_KEYS, PageRepairer, rebuild_quorum_size
from node.services.repair.shard_file_rebuilder import ShardFileRebuilder

REPAIR_GROUP_BYTES = 4 * MIB  # object data per group; the rest is repaired singly
REPAIR_GROUP_TIMEOUT_S = 5.0  # after this, a group's keys are repaired singly
_DECISIONS_PER_LOOKUP = 16  # a key with more in-doubt writes continues at its next retry


@dataclass(frozen=True, slots=True)
class RepairTask:
    """A key and the slots that are missing its version."""

    view: SetView
    key: bytes
    missed: frozenset[int]


@dataclass(frozen=True, slots=True)
class RepairResult:
    """The slots that have the version after a repair, and those that are still missing it."""

    repaired: frozenset[int]
    missing: frozenset[int]
    below_floor: frozenset[int] = frozenset()
    unreachable: frozenset[int] = frozenset()  # those in `missing` on offline nodes
    size_bytes: int = 0  # of the object


class KeyRepairer:
    """Rebuilds the missing records and shards of keys."""

    def __init__(
        self,
        cluster: Cluster,
        lookup: QuorumLookup,
        sources: ShardStreamFactory,
        dispatcher: DriveDispatcher,
        arena: Arena,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._lookup = lookup
        self.pages = PageRepairer(cluster)
        self.shard_files = ShardFileRebuilder(cluster, sources, dispatcher, arena)

    # ---- forwarding ------------------------------------------------------------------------------
    async def resend_commit(
        self, version: LookupResult, slots: frozenset[int], *, deadline: float
    ) -> None:
        """Resends an in-doubt version's original commit to `slots`. The drives apply the usual checks."""
        record = version.record
        assert record is not None
        shards = self.rebuild_inline_shards(version, slots)
        number = self._cluster.set_replacement_count(version.view)
        commits = {
            slot: drive_ops.Commit(version.key, version.encoded, shards.get(slot, b""), number)
            for slot in slots
        }
        view, without = version.view, self._cluster.is_unresponsive
        answers = await self.run_one_op_per_slot(view, commits, deadline, without=without)
        unstaged = {
            slot
            for slot, reply in answers.items()
            if isinstance(reply, drive_ops.Failed) and reply.fault == drive_ops.DriveFault.NOT_FOUND
        }
        if unstaged and record.parts and not record.inline:
            staged = await self.shard_files.rebuild(
                version, unstaged, set(version.holders), urgent=True
            )
            again = {slot: commits[slot] for slot in staged}
            await self.run_one_op_per_slot(view, again, deadline, without=without)

    # ---- repair ---------------------------------------------------------------------------------
    async def repair(
        self,
        view: SetView,
        key: bytes,
        missed: Collection[int],
        *,
        adopted: Collection[int] | None = None,
        bare: bool = False,
        deadline: float,
    ) -> RepairResult:
        """Copies the resolved version of `key` to the slots in `missed` that are missing it or its data.

        A version that no drive holds needs no repair. `adopted`: the drives at `missed` lost their registers, so
        they also get the promises of these slots, W of which must respond (node.services.repair.rebuild.rebuilder).
        `bare`: copy the record alone if every drive that may have the data responds and too few have it. Raises
        QuorumLost or Undecided.
        """
        if bare:
            version = await self._find_or_decide(view, key, inline=True, deadline=deadline)
        else:
            version = await self.find_current_version(view, key, deadline=deadline)
        # The notification queues the key on every holder, so it would repeat a repair that is about to succeed.
        notify_later = _has_shard_files(version.record) and _is_only_version(version)
        if not notify_later:
            self._notify_drives_of_outcome(version)
        result: RepairResult | None = None
        try:
            result = await self._copy_version(version, missed, adopted, bare, deadline)
            return result
        finally:
            if notify_later and (result is None or not _is_fully_committed(version, result)):
                self._notify_drives_of_outcome(version)

    async def _copy_version(
        self,
        version: LookupResult,
        missed: Collection[int],
        adopted: Collection[int] | None,
        bare: bool,
        deadline: float,
    ) -> RepairResult:
        view, damaged = version.view, DamagedSources(self._cluster, version)
        try:
            plan = self._plan_repair_ops(version, missed, adopted)
            if _has_shard_files(version.record):
                holders = set(version.holders) - plan.keys()
                began = self._clock.monotonic()
                try:
                    staged = await self.shard_files.rebuild(
                        version, plan.keys(), holders, report_source=damaged.add
                    )
                finally:
                    deadline += self._clock.monotonic() - began  # a large object takes any time
                plan = {slot: plan[slot] for slot in staged}
        except QuorumLost, DataCorrupt:
            await damaged.queue_for_repair(missed, deadline)
            await self._fence_forgotten_version(version, deadline)
            intact = self._slots_not_rebuilding(view) - set(missed)
            if not bare or not intact <= version.responses.keys():
                raise
            plan = self._plan_repair_ops(version, missed, adopted, bare=True)
        ops = {slot: (op,) for slot, op in plan.items()}
        replies = await run_ops_awaiting_slow_drives(self._cluster, view, ops, deadline=deadline)
        answers = {slot: reply for slot, (reply,) in replies.items()}
        return self._build_result(version, missed, plan, answers)

    async def _fence_forgotten_version(self, version: LookupResult, deadline: float) -> None:
        """Makes later writes supersede a committed version that a read quorum has lost, as after accepted rollbacks.

        Those drives would otherwise acknowledge a write with a lower epoch, which the unreadable version would hide.
        """
        if version.record is None:
            return
        epoch = version.record.epoch
        behind = [slot for slot, state in version.responses.items() if state.highest < epoch]
        if len(behind) >= version.view.read_quorum:
            fences = dict.fromkeys(behind, drive_ops.Fence(version.key, epoch))
            await self.run_one_op_per_slot(version.view, fences, deadline)

    async def repair_all(
        self,
        tasks: Sequence[RepairTask],
        job: JobHandle,
        *,
        adopted: Collection[int] | None = None,
        bare: bool = False,
        concurrency: int,
        until: float,
    ) -> dict[bytes, RepairResult | HoldfastError]:
        """Repairs each key, in steps of `job`, and returns its result or error.

        Omits keys that were not started by `until` (monotonic) or before the job was paused. Tasks with the same set
        and slots share pages (node.services.repair.page_repair), so a call should have a few hundred of them.
        """
        done: dict[bytes, RepairResult | HoldfastError] = {}
        with_shard_files: set[bytes] = set()

        async def repair_page(batch: Sequence[RepairTask]) -> Sequence[RepairTask]:
            """Returns the tasks that did not fit into the page."""
            view, missed = batch[0].view, batch[0].missed
            online = {
                slot for member in self._cluster.online_members(view) for slot in member.slots
            }
            keys = tuple(sorted({task.key for task in batch}))
            selection = drive_ops.ReadRepairPage(keys=keys, limit=len(keys))
            page = await self.pages.repair_page(view, selection, missed & online, adopted)
            if page is None:
                return ()
            with_shard_files.update(page.with_shard_files)
            offline = missed - online
            for key, refused in page.refusals.items():
                missing = refused | offline
                done[key] = RepairResult(
                    missed - missing, missing, unreachable=offline, size_bytes=page.sizes[key]
                )
            return [task for task in batch if page.last_key and task.key > page.last_key]

        batches = _group_similar_tasks(tasks, PAGE_KEYS)
        while batches:
            left = await job.run_all(batches, repair_page, concurrency=concurrency, until=until)
            batches = [batch for batch in left if batch]
        return done | await self.repair_without_pages(
            [task for task in tasks if task.key not in done],
            job,
            with_shard_files=with_shard_files,
            adopted=adopted,
            bare=bare,
            concurrency=concurrency,
            until=until,
        )

    async def repair_without_pages(
        self,
        tasks: Sequence[RepairTask],
        job: JobHandle,
        *,
        with_shard_files: Collection[bytes],
        adopted: Collection[int] | None,
        bare: bool = False,
        concurrency: int,
        until: float,
    ) -> dict[bytes, RepairResult | HoldfastError]:
        """Like `repair_all`, but looks each key up on all drives.

        Small, resolved versions are repaired in groups, with one message per node and step, and the rest singly.
        Groups matter when a source is stale, as the other drives of a node are after it was off for a drive swap.
        Pages then skip every key that it missed, and single repairs would sync the target once for each.
        """
        done: dict[bytes, RepairResult | HoldfastError] = {}

        async def repair_batch(batch: Sequence[RepairTask]) -> None:
            view, missed = batch[0].view, batch[0].missed
            keys = [task.key for task in batch]
            done.update(await self._repair_group(view, keys, missed, adopted))

        async def repair_one(task: RepairTask) -> None:
            deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
            try:
                done[task.key] = await self.repair(
                    task.view, task.key, task.missed, adopted=adopted, bare=bare, deadline=deadline
                )
            except HoldfastError as error:
                done[task.key] = error

        small = [task for task in tasks if task.key not in with_shard_files]
        batches = _group_similar_tasks(small, REPAIR_GROUP_KEYS)
        await job.run_all(batches, repair_batch, concurrency=concurrency, until=until)
        rest = [task for task in tasks if task.key not in done]
        await job.run_all(rest, repair_one, concurrency=concurrency, until=until)
        return done

    async def _repair_group(
        self,
        view: SetView,
        keys: Sequence[bytes],
        missed: Collection[int],
        adopted: Collection[int] | None,
    ) -> dict[bytes, RepairResult]:
        """Repairs the keys that qualify for a group and returns their results."""
        soon = self._clock.monotonic() + REPAIR_GROUP_TIMEOUT_S
        plans: list[tuple[LookupResult, dict[int, drive_ops.DriveOp]]] = []
        results_by_key = await self._lookup.find_many_on_all_drives(view, keys, deadline=soon)
        for version in await self._fetch_inline_shards(view, results_by_key, missed, soon):
            with contextlib.suppress(HoldfastError):  # a single repair has more fallbacks
                plans.append((version, self._plan_repair_ops(version, missed, adopted)))
        wanted: dict[int, list[drive_ops.DriveOp]] = {}
        for _, plan in plans:
            for slot, op in plan.items():
                wanted.setdefault(slot, []).append(op)
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        responses = await run_ops_awaiting_slow_drives(
            self._cluster, view, wanted, deadline=deadline
        )
        answers = {slot: iter(replies) for slot, replies in responses.items()}
        done: dict[bytes, RepairResult] = {}
        for version, plan in plans:
            mine = {slot: next(answers[slot]) for slot in plan if slot in answers}
            result = done[version.key] = self._build_result(version, missed, plan, mine)
            if not _is_fully_committed(version, result):
                self._notify_drives_of_outcome(version)
        return done

    async def _fetch_inline_shards(
        self,
        view: SetView,
        results_by_key: Mapping[bytes, LookupResult],
        missed: Collection[int],
        deadline: float,
    ) -> list[LookupResult]:
        """Returns the versions that need no data, and up to REPAIR_GROUP_BYTES of inline ones with k shards fetched."""
        ready: list[LookupResult] = []
        fetched: list[tuple[LookupResult, list[int]]] = []
        room = REPAIR_GROUP_BYTES
        near = [
            s for m in self._cluster.members_by_preference(view) for s in m.slots if s not in missed
        ]
        for version in results_by_key.values():
            record = version.record
            if record is None or record.kind != RecordKind.OBJECT or not record.size:
                ready.append(version)
            elif record.inline and record.size <= room:
                room -= record.size
                fetched.append((version, [s for s in near if s in version.holders][: record.k]))
        wanted: dict[int, list[drive_ops.DriveOp]] = {}
        for version, slots in fetched:
            for slot in slots:
                wanted.setdefault(slot, []).append(drive_ops.Read(version.key, True))
        responses = (
            await run_ops_on_slots(self._cluster, view, wanted, deadline=deadline) if wanted else {}
        )
        answers = {slot: iter(replies) for slot, replies in responses.items()}
        for version, slots in fetched:
            for slot in slots:
                state = next(answers.get(slot, iter(())), None)
                if (
                    isinstance(state, drive_ops.KeyState)
                    and state.highest == version.responses[slot].highest
                ):
                    version.responses[slot] = state  # otherwise it was overwritten meanwhile
            ready.append(version)
        return ready

    def _plan_repair_ops(
        self,
        version: LookupResult,
        missed: Collection[int],
        adopted: Collection[int] | None,
        *,
        bare: bool = False,
    ) -> dict[int, drive_ops.DriveOp]:
        """Returns the operation for each slot. Shard files must be staged before it is sent. Raises QuorumLost."""
        record = version.record
        intact = self._slots_not_rebuilding(version.view) - set(missed)
        highest = _highest_epoch_on_other_drives(version, set(missed), adopted, intact)
        if record is None:
            promise = drive_ops.RestoreFence(version.key, highest)
            return (
                dict.fromkeys(missed, promise) if adopted is not None and highest > ep.ZERO else {}
            )
        # A replacement drive does not respond for keys that it is missing, so its response is not required.
        there = {slot for m in self._cluster.online_members(version.view) for slot in m.slots}
        wanted = there.intersection(missed)
        shards = {} if bare else self.rebuild_inline_shards(version, wanted)
        refill = adopted is not None
        key, encoded = version.key, version.encoded
        return {
            slot: drive_ops.Repair(key, encoded, shards.get(slot, b""), highest, refill, bare)
            for slot in wanted
        }

    def _slots_not_rebuilding(self, view: SetView) -> frozenset[int]:
        """Returns the slots that are neither vacant nor being rebuilt, including offline ones."""
        return frozenset(view.occupied) - self._cluster.rebuilding_slots(view)

    def _build_result(
        self,
        version: LookupResult,
        missed: Collection[int],
        plan: Mapping[int, drive_ops.DriveOp],
        answers: Mapping[int, drive_ops.Reply],
    ) -> RepairResult:
        everyone = frozenset(missed)
        if version.record is None:
            kept = frozenset(s for s, reply in answers.items() if isinstance(reply, drive_ops.Done))
            return (
                RepairResult(kept, everyone - kept) if plan else RepairResult(everyone, frozenset())
            )
        whole: set[int] = set()
        below: set[int] = set()
        for slot, reply in answers.items():
            if isinstance(reply, drive_ops.RepairDone):
                is_below_floor = reply.verdict == RepairOutcome.BELOW_FLOOR
                refused = is_below_floor and not self._is_tombstone_collected(version, slot)
                (below if refused else whole).add(slot)
        missing = everyone - whole - below
        online_members = {
            slot for m in self._cluster.online_members(version.view) for slot in m.slots
        }
        return RepairResult(
            frozenset(whole),
            missing,
            frozenset(below),
            missing - online_members,
            version.record.size,
        )

    @staticmethod
    def _is_tombstone_collected(version: LookupResult, slot: int) -> bool:
        """Returns whether a tombstone counts as collected on a slot: it holds nothing and its floor covers it."""
        assert version.record is not None
        state = version.responses.get(slot)
        return (
            version.record.kind == RecordKind.TOMBSTONE
            and state is not None
            and not state.entries
            and state.floor >= version.record.epoch
        )

    def _notify_drives_of_outcome(self, version: LookupResult) -> None:
        """Sends the verdict to the holders, which may then drop older versions and must drop dead ones."""
        view, record = version.view, version.record
        deadline = self._clock.monotonic() + BUFFER_WAIT_S
        if record is not None:
            occupied = self._cluster.latest_set_view(view).occupied
            missing = tuple(slot for slot in occupied if slot not in version.holders)
            flag = drive_ops.MarkCommitted(version.key, record.epoch, missing)
            self._cluster.send_one_way_ops(view, version.holders, flag, deadline=deadline)
        for dead in version.dead:
            holders = [
                slot
                for slot, state in version.responses.items()
                if any(entry.epoch == dead for entry in state.entries)
            ]
            discard = drive_ops.Discard(version.key, dead)
            self._cluster.send_one_way_ops(view, holders, discard, deadline=deadline)

    async def find_current_version(
        self, view: SetView, key: bytes, *, deadline: float
    ) -> LookupResult:
        """Returns the resolved version from all reachable members, with its inline shards."""
        return await self._lookup.find(view, key, inline=True, everywhere=True, deadline=deadline)

    async def resolve_in_doubt(self, view: SetView, key: bytes, *, deadline: float) -> LookupResult:
        """Looks the key up on all drives, resolves in-doubt writes and notifies the drives of the verdict."""
        version = await self._find_or_decide(view, key, inline=False, deadline=deadline)
        self._notify_drives_of_outcome(version)
        return version

    async def _find_or_decide(
        self, view: SetView, key: bytes, *, inline: bool, deadline: float
    ) -> LookupResult:
        """Looks the key up on all drives, and decides the writes that replaced drives have left in doubt."""
        find = partial(self._lookup.find, view, key, inline=inline, everywhere=True)
        for _ in range(_DECISIONS_PER_LOOKUP):
            try:
                return await find(deadline=deadline)
            except Undecided:
                if not await decide_without_replaced_drives(self._cluster, view, key, deadline):
                    raise
        return await find(deadline=deadline)

    @staticmethod
    def rebuild_inline_shards(version: LookupResult, slots: Iterable[int]) -> dict[int, bytes]:
        """Returns the framed shards for `slots`, or {} if the version has no inline data. Raises QuorumLost."""
        record = version.record
        assert record is not None
        if record.kind != RecordKind.OBJECT or not record.inline or not record.size:
            return {}
        if is_stub(record) and version.view.is_rebalancing:
            return dict.fromkeys(slots, STUB_SHARD)
        view, part = version.view, record.parts[0]
        good = {
            view.shard_at(slot, record.rotation): bytes(shard)
            for slot, shard in version.inline_shards().items()
        }
        whole = verify_frames(good, data_id=part.data_id, block=0)
        wanted = {slot: view.shard_at(slot, record.rotation) for slot in slots}
        if whole.keys() >= set(wanted.values()):
            return {slot: good[shard] for slot, shard in wanted.items()}
        try:
            data = stripes.decode_single_stripe(whole, record.size, record.k, record.n)
        except NotEnoughShards as error:
            raise QuorumLost(f"too few intact shards: {error}") from error
        frames = stripes.encode_inline_shards(data, part.data_id, record.k, record.n)
        return {slot: frames[shard] for slot, shard in wanted.items()}

    # ---- requests --------------------------------------------------------------------------------
    async def run_one_op_per_slot(
        self,
        view: SetView,
        wanted: Mapping[int, drive_ops.DriveOp],
        deadline: float,
        *,
        without: SkipNode = None,
    ) -> dict[int, drive_ops.Reply]:
        """Sends one operation to each slot and returns the replies received. For `without`, see run_ops_on_slots."""
        one_each = {slot: (op,) for slot, op in wanted.items()}
        responses = await run_ops_on_slots(
            self._cluster, view, one_each, deadline=deadline, without=without
        )
        return {slot: reply for slot, (reply,) in responses.items()}


def _group_similar_tasks(tasks: Iterable[RepairTask], size: int) -> list[Sequence[RepairTask]]:
    """Returns batches of up to `size` tasks with the same erasure set and slots."""
    alike: dict[tuple[int, frozenset[int]], list[RepairTask]] = {}
    for task in tasks:
        alike.setdefault((task.view.index, task.missed), []).append(task)
    return [some[at : at + size] for some in alike.values() for at in range(0, len(some), size)]


def _has_shard_files(record: Record | None) -> bool:
    """Returns whether a version's shards are files, which must be staged before its record."""
    if record is None or record.kind != RecordKind.OBJECT:
        return False
    return not record.inline and bool(record.parts)


def _is_fully_committed(version: LookupResult, result: RepairResult) -> bool:
    """Returns whether no notification is needed, because every drive has only this version, marked committed."""
    if version.record is None or version.dead:
        return not version.dead
    holders = version.holders | result.repaired
    return len(holders) == len(version.view.occupied) and _is_only_version(version)


def _is_only_version(version: LookupResult) -> bool:
    """Returns whether the holders have nothing to learn: each has only this version, marked committed."""
    entries = [version.responses[slot].entries for slot in version.holders]
    return not version.dead and all(len(e) == 1 and e[0].decided for e in entries)


def _highest_epoch_on_other_drives(
    version: LookupResult, missed: set[int], adopted: Collection[int] | None, intact: frozenset[int]
) -> bytes:
    """Returns the highest epoch of the other drives. With too few responses: b"", or QuorumLost if `adopted`.

    `intact` has every drive of the set that has not lost its registers. If there are fewer than W, all of them
    suffice, because the others refuse every commit that was sent before their replacement.
    """
    view = version.view
    others = set(range(view.n) if adopted is None else adopted) - missed
    epochs = {slot: state.highest for slot, state in version.responses.items() if slot in others}
    if len(epochs) >= rebuild_quorum_size(view) or (
        adopted is not None and intact <= epochs.keys()
    ):
        return max(epochs.values(), default=b"")  # a single drive has no others
    if adopted is not None:
        raise QuorumLost(
            f"cannot restore the promises of a replacement drive: {len(epochs)} drives responded, "
            f"{rebuild_quorum_size(view)} needed"
        )
    return b""
