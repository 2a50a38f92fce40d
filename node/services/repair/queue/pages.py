"""Repairs a page of repair entries, verifies the result and removes the entries. Any process of any node can do so.

An entry is never removed merely because no error occurred. After the repair, the shards of its keys are counted on all
drives, as in a redundancy scan, and further slots that turn out to be missing are queued. An empty queue therefore
means that every write that a drive missed was verified. A vacant slot needs no entry: its next drive is rebuilt.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from node.base.errors import HoldfastError, PlacementChanged, QuorumLost, Unavailable
from node.base.limits import REPAIR_CONCURRENCY, REPAIR_DEADLINE_S
from node.base.model.conditions import Condition
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.drive_ops import RepairEntry
from node.base.protocol.record import Record, RecordKind
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.coordinator import WriteCoordinator
from node.cluster.quorum.slot_requests import run_ops_on_slots
from node.cluster.quorum.vacancies import confirm_vacancies
from node.runtime.observe.metrics.repair import RepairMetrics
from node.services.buckets.registry import BucketRegistry
from node.services.buckets.stale_bucket_retry import write_retrying_stale_bucket
from node.services.documents.store import DocumentConflict
from node.services.jobs.job import JobHandle
from node.services.repair.key_repair import KeyRepairer, RepairResult, RepairTask
from node.services.repair.shard_count import ShardCounter

PAGE_START_S = 10.0  # entries that have not started by then go back to the coordinator


class PageRequest(msgspec.Struct, array_like=True, frozen=True):
    """Entries to repair on the slots `targets` of a set. `number` identifies the page to its coordinator."""

    number: int
    set_index: int
    targets: tuple[int, ...]
    entries: tuple[RepairEntry, ...]


class PageOutcome(msgspec.Struct, array_like=True):
    """The entries of a page by outcome. `incomplete` counts the failed ones that a drive did not store."""

    number: int
    repaired: int = 0
    failed: int = 0
    incomplete: int = 0
    unstarted: list[int] = []  # positions in the page
    shards: int = 0
    size_bytes: int = 0
    took_s: float = 0.0
    error: str = ""


_decode_request = msgspec.msgpack.Decoder(PageRequest).decode
decode_outcome = msgspec.msgpack.Decoder(PageOutcome).decode


class QueuePageRepairer:
    """Handles the ranges of the job "repair"."""

    def __init__(
        self,
        cluster: Cluster,
        repairer: KeyRepairer,
        writer: WriteCoordinator,
        buckets: BucketRegistry,
        job: JobHandle,
        observer: RepairMetrics,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._counter = ShardCounter(cluster)
        self._repairer = repairer
        self._writer = writer
        self._buckets = buckets
        self._job = job
        self._observer = observer

    async def repair_page(self, payload: bytes) -> bytes:
        """Returns an encoded PageOutcome. A failing object never stops the others, and its entry stays."""
        request, began = _decode_request(payload), self._clock.monotonic()
        view = next((v for v in self._cluster.views if v.index == request.set_index), None)
        if view is None:
            raise QuorumLost(f"erasure set {request.set_index} is not in use")
        outcome, targets = PageOutcome(request.number), frozenset(request.targets)
        if targets & view.vacant:
            await self._dequeue_vacant_slots(view, request.entries)
            return msgspec.msgpack.encode(outcome)
        tasks = [RepairTask(view, entry.key, targets) for entry in request.entries if targets]
        results = await self._repairer.repair_all(
            tasks, self._job, concurrency=REPAIR_CONCURRENCY, until=began + PAGE_START_S
        )
        repaired: dict[RepairEntry, RepairResult] = {}
        for at, entry in enumerate(request.entries):
            result = results.get(entry.key)
            if isinstance(result, RepairResult) and result.below_floor:
                result = await self._recommit_below_floor(view, entry.key, result)
            if result is None:
                outcome.unstarted.append(at)
            elif isinstance(result, HoldfastError):
                _record_failure(outcome, result, 1)
            else:
                repaired[entry] = result
        if repaired:
            try:
                async with self._job.step():
                    await self._verify_and_dequeue(view, repaired, outcome)
            except HoldfastError as error:
                _record_failure(outcome, error, len(repaired))
        outcome.took_s = self._clock.monotonic() - began
        return msgspec.msgpack.encode(outcome)

    async def _dequeue_vacant_slots(self, view: SetView, entries: tuple[RepairEntry, ...]) -> None:
        versions = tuple((entry.key, entry.epoch) for entry in entries)
        op = drive_ops.MarkAllRepaired(versions, tuple(sorted(view.vacant)))
        async with self._job.step():
            deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
            await confirm_vacancies(self._cluster, view, deadline)
            ops = dict.fromkeys(view.occupied, (op,))
            await run_ops_on_slots(self._cluster, view, ops, deadline=deadline)

    async def _verify_and_dequeue(
        self, view: SetView, results: Mapping[RepairEntry, RepairResult], outcome: PageOutcome
    ) -> None:
        keys = sorted(entry.key for entry, result in results.items() if not result.below_floor)
        found = await self._counter.count_keys(view, keys) if keys else []
        counted = {each.key: each for each in found}
        rebuilding = self._cluster.rebuilding_slots(view)
        ops: list[drive_ops.DriveOp] = []
        by_slots: dict[frozenset[int], list[tuple[bytes, bytes]]] = {}
        for entry, result in results.items():
            slots, missing = result.repaired | result.below_floor, result.missing
            if (each := counted.get(entry.key)) is not None and len(each.holders) < view.n:
                absent = each.find_missing_slots(view.n)
                missing |= slots & (absent | each.unresponsive)
                # A newer version may still be on its way, and gets an entry of its own.
                if each.epoch == entry.epoch and (further := absent - missing - rebuilding):
                    ops.append(
                        drive_ops.EnqueueRepair(entry.key, each.epoch, tuple(sorted(further)))
                    )
            # Only these slots: another drive's entry may list slots that have not been checked yet.
            by_slots.setdefault(slots - missing, []).append((entry.key, entry.epoch))
            if missing:
                outcome.failed += 1
                outcome.incomplete += not missing <= result.unreachable
                outcome.error = f"a drive of {view.node_of[min(missing)]} did not store a shard"
            else:
                outcome.repaired += 1
                outcome.shards += len(result.repaired)
                outcome.size_bytes += result.size_bytes
        by_slots.pop(frozenset(), None)
        for done, versions in by_slots.items():
            ops.append(drive_ops.MarkAllRepaired(tuple(versions), tuple(sorted(done))))
        # Waiting keeps the next pages from finding these entries on another drive.
        await run_ops_on_slots(
            self._cluster,
            view,
            dict.fromkeys(range(view.n), ops),
            deadline=self._clock.monotonic() + REPAIR_DEADLINE_S,
            without=self._cluster.is_unresponsive,
        )

    async def _recommit_below_floor(
        self, view: SetView, key: bytes, result: RepairResult
    ) -> RepairResult | HoldfastError:
        try:
            async with self._job.step():
                await self._recommit_with_new_epoch(view, key)
        except DocumentConflict:
            pass  # a newer version exists, with its own entry if a drive missed it
        except HoldfastError as error:
            return error
        return result

    async def _recommit_with_new_epoch(self, view: SetView, key: bytes) -> None:
        """Rewrites a version that is at or below a drive's floor as a new version with the same data.

        Uses the current bucket generation, because a failed DeleteBucket has fenced the older ones.
        """
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        found = await self._repairer.find_current_version(view, key, deadline=deadline)
        record = found.record
        if record is None:
            return
        shards = self._repairer.rebuild_inline_shards(found, range(view.n))
        bucket, name = records.split_catalog_key(key)
        arrived = ep.min_epoch_after_relocation(view.revision)

        def make(epoch: bytes, base: bytes) -> Record:
            if record.kind == RecordKind.TOMBSTONE and record.epoch < arrived <= base:
                # The old tombstone would become a delete of the copy in the key's previous set.
                raise PlacementChanged("the key is being relocated to this erasure set")
            return records.replace(record, epoch=epoch, base=base)

        await write_retrying_stale_bucket(
            self._writer,
            self._buckets,
            view,
            await self._buckets.get(bucket, fresh=True, deadline=deadline),
            name,
            make,
            shards={slot: shards.get(slot, b"") for slot in range(view.n)},
            condition=_build_same_version_condition(record),
            # Drives that hold the key report only its own epoch, which may be far below the floor.
            min_base=max(state.floor for state in found.responses.values()),
            deadline=deadline,
        )
        self._observer.count_recommitted_version()


def _build_same_version_condition(record: Record) -> Condition:
    """Returns the condition that the key still has this version, or is absent if it is a tombstone."""

    def condition(there: Record | None) -> None:
        same = there is None if record.kind == RecordKind.TOMBSTONE else there is not None
        if not same or (there is not None and there.epoch != record.epoch):
            raise DocumentConflict("the key was overwritten during its repair")

    return condition


def _record_failure(outcome: PageOutcome, error: HoldfastError, entries: int) -> None:
    outcome.failed += entries
    is_full = isinstance(error, Unavailable) and error.drives_full
    outcome.error = "drives are full" if is_full else f"{type(error).__name__}: {error}"
