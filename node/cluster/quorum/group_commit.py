"""Commits many keys of one erasure set as a group, with one message per node and step instead of one per key.

Each key keeps its own register, epoch and attempt, with the rules and outcomes of a single write
(node.cluster.quorum.coordinator). Only the messages are shared, and a drive syncs the commits of one message together.

    lock      all keys together: a server grants all or none, so no writer waits while holding some
    read      one request per node (QuorumLookup.find_many_on_quorum); unresolved keys are left out
    commit    each record on the base that was read; the drives refuse it if the key was written since
    notify    one commit notification per drive

Keys that are left out or permanently refused fall back to single writes. Lost votes are requested again per key, as
in a single write. An outcome that stays in doubt is reported and not retried.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from node.base.errors import HoldfastError, NoSuchBucket, QuorumLost, Unavailable
from node.base.limits import (
    FINISH_TIMEOUT_S,
    GROUP_DELETE_KEYS,
    SINGLE_WRITE_CONCURRENCY,
    STRAGGLER_TIMEOUT_S,
)
from node.base.model.buckets import NO_SETTINGS
from node.base.model.conditions import ConcurrentWrite
from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.base.protocol.record import Record, RecordKind
from node.cluster.quorum.cluster import Cluster, SetView, unpack_replies
from node.cluster.quorum.commit_attempt import CommitAttempt, ShardsMissing
from node.cluster.quorum.coordinator import RecordFactory, WriteCoordinator
from node.cluster.quorum.fan_out import FanOut
from node.cluster.quorum.key_locks import LockedKey
from node.cluster.quorum.lookup import QuorumLookup
from node.cluster.quorum.write_check import check_write_quorum

Name = tuple[str, str]  # bucket and key


@dataclass(frozen=True, slots=True)
class PlannedWrite:
    """One write of a group commit, which supersedes epoch `base`. For `source`, see drive_ops.CommitCopy."""

    name: Name
    make: RecordFactory
    base: bytes
    source: tuple[bytes, bytes] | None = None
    shards: Mapping[int, bytes] | None = None  # framed inline shards by slot
    source_must_be_newest: bool = False


Outcome = Record | HoldfastError


class GroupCommitter:
    """Commits many records with shared messages."""

    def __init__(self, cluster: Cluster, lookup: QuorumLookup, writer: WriteCoordinator) -> None:
        self._cluster = cluster
        self._lookup = lookup
        self._clock = cluster.clock
        self._writer = writer

    async def commit(
        self, view: SetView, writes: Sequence[PlannedWrite], *, deadline: float
    ) -> list[Outcome]:
        """Returns for each write its record, ConcurrentWrite if it is permanently dead, or another error."""
        if not writes:
            return []
        if (observer := self._writer.write_observer) is not None:
            try:
                for write in writes:
                    observer.check_write(write.name)
            except Unavailable as error:
                return [error] * len(writes)
        try:
            return await self._commit(view, writes, deadline)
        finally:
            if (observer := self._writer.write_observer) is not None:
                for write in writes:
                    observer.note_write(write.name)

    async def _commit(
        self, view: SetView, writes: Sequence[PlannedWrite], deadline: float
    ) -> list[Outcome]:
        attempts = [self._new_attempt(view, write) for write in writes]
        able = self._cluster.reachability(view).slots
        needed = max(attempt.quorum for attempt in attempts)
        if able < needed:
            return [
                QuorumLost(f"no write quorum: {able} of {view.n} drives available, {needed} needed")
            ] * len(attempts)
        try:
            await check_write_quorum(self._cluster, view, [a.key for a in attempts], deadline)
        except QuorumLost as error:
            return [error] * len(attempts)
        votes = _GroupVotes(self._cluster, view, attempts, deadline)
        await votes.wait_until(lambda: all(attempt.is_decided for attempt in attempts), deadline)
        await votes.wait_briefly_for_late_votes()
        left_open = [attempt for attempt in attempts if not attempt.is_decided]
        accepted = [attempt for attempt in attempts if attempt.accepted]
        if votes.has_pending_responses:
            self._cluster.spawn_task(self._notify_after_late_votes(view, accepted, votes))
        else:
            self._notify_committed(view, accepted)
        late = dict(zip(left_open, await self._await_outcomes(left_open, deadline), strict=True))
        return [
            late.get(attempt) or (attempt.record if attempt.accepted else ConcurrentWrite())
            for attempt in attempts
        ]

    def _new_attempt(self, view: SetView, write: PlannedWrite) -> CommitAttempt:
        key = records.catalog_key(*write.name)
        attempt = self._writer.new_attempt(view, key, write.make, write.base, write.shards, None)
        attempt.source = write.source
        attempt.source_must_be_newest = write.source_must_be_newest
        return attempt

    async def commit_one(self, view: SetView, write: PlannedWrite, *, deadline: float) -> bool:
        """Commits one record without its lock. Returns False if it is permanently dead, and raises if it is in doubt.

        Its commit notification waits for those of other single writes, which saves a message to each drive.
        """
        if (observer := self._writer.write_observer) is not None:
            observer.check_write(write.name)
        attempt = self._new_attempt(view, write)
        await check_write_quorum(self._cluster, view, (attempt.key,), deadline)
        try:
            attempt.send(self._cluster.members_by_preference(view), deadline=deadline)
            return await self._writer.await_outcome(attempt, LockedKey("", b""), deadline)
        finally:
            if (observer := self._writer.write_observer) is not None:
                observer.note_write(write.name)

    async def commit_omitting_conflicts(
        self, view: SetView, writes: Mapping[int, PlannedWrite], *, deadline: float
    ) -> dict[int, Outcome]:
        """Runs `commit` on numbered writes. Omits those that are permanently dead."""
        outcomes = await self.commit(view, list(writes.values()), deadline=deadline)
        return {
            number: outcome
            for number, outcome in zip(writes, outcomes, strict=True)
            if not isinstance(outcome, ConcurrentWrite)
        }

    async def delete_without_locks(
        self, view: SetView, names: Sequence[Name], generation: int = 0, *, deadline: float
    ) -> list[Name]:
        """Deletes keys that have no other writer, without locks. Returns the names that need a single write."""
        left: list[Name] = []
        make = tombstone_factory(int(self._clock.now() * 1e9), generation)
        for at in range(0, len(names), GROUP_DELETE_KEYS):
            keys = {name: records.catalog_key(*name) for name in names[at : at + GROUP_DELETE_KEYS]}
            there = await self._lookup.find_many_on_quorum(
                view, list(keys.values()), deadline=deadline
            )
            left += [name for name, key in keys.items() if key not in there]
            writes = [
                PlannedWrite(name, make, there[key].highest_epoch)
                for name, key in keys.items()
                if key in there and not _is_deleted(there[key].record)
            ]
            outcomes = await self.commit(view, writes, deadline=deadline)
            left += [
                write.name
                for write, outcome in zip(writes, outcomes, strict=True)
                if not isinstance(outcome, Record)
            ]
        return left

    async def _await_outcomes(
        self, attempts: Sequence[CommitAttempt], deadline: float
    ) -> list[Outcome]:
        """Concludes in-doubt attempts as single writes."""
        limit = asyncio.Semaphore(SINGLE_WRITE_CONCURRENCY)

        async def conclude(attempt: CommitAttempt) -> Outcome:
            async with limit:
                try:
                    acknowledged = await self._writer.await_outcome(
                        attempt, LockedKey("", b""), deadline
                    )
                except NoSuchBucket:  # a stale generation; a single write reloads the bucket
                    return ConcurrentWrite()
                except ShardsMissing as error:
                    return ConcurrentWrite() if error.nowhere else error
                except HoldfastError as error:
                    return error
            return attempt.record if acknowledged else ConcurrentWrite()

        return await asyncio.gather(*map(conclude, attempts))

    async def _notify_after_late_votes(
        self, view: SetView, accepted: Sequence[CommitAttempt], votes: _GroupVotes
    ) -> None:
        """Waits for late votes first, because the commit notification lists the slots that missed a write."""
        wait_s = self._cluster.backpressure.extend(FINISH_TIMEOUT_S)
        await votes.wait_until(lambda: False, self._clock.monotonic() + wait_s)
        self._notify_committed(view, accepted)

    def _notify_committed(self, view: SetView, accepted: Sequence[CommitAttempt]) -> None:
        """Sends the commit notifications. The resolver finds any that a power failure prevents."""
        if not accepted:
            return
        marks = []
        for attempt in accepted:
            record = attempt.record
            marks.append(drive_ops.CommitNotice(attempt.key, record.epoch, attempt.missed_slots))
            self._writer.epochs.record_own_write(
                view.index, attempt.key, record.epoch, is_object=record.kind == RecordKind.OBJECT
            )
        deadline = self._clock.monotonic() + FINISH_TIMEOUT_S
        self._cluster.send_one_way_ops(
            view, range(view.n), drive_ops.MarkCommitted.from_notices(marks), deadline=deadline
        )


def tombstone_factory(
    now_ns: int, generation: int, system: Mapping[str, str] = NO_SETTINGS
) -> RecordFactory:
    """Returns a factory of tombstones with the annotations `system`."""

    def make(epoch: bytes, base: bytes) -> Record:
        gone = records.new_tombstone(epoch, base, now_ns, generation)
        return records.replace(gone, system=dict(system)) if system else gone

    return make


def _is_deleted(record: Record | None) -> bool:
    return record is None or record.kind == RecordKind.TOMBSTONE


class _GroupVotes:
    """Sends the commits of all `attempts` in one message per node and collects the votes."""

    def __init__(
        self, cluster: Cluster, view: SetView, attempts: Sequence[CommitAttempt], deadline: float
    ) -> None:
        self._cluster = cluster
        self._view = view
        self._attempts = attempts
        self._began = cluster.clock.monotonic()
        self._fan_out: FanOut[str, tuple[bytes, ...] | bytes] = FanOut()
        commits = [attempt.encode_commit_ops() for attempt in attempts]
        for member in cluster.members_by_preference(view):
            items = [(view.slot_ids[slot], ops[slot]) for slot in member.slots for ops in commits]
            for attempt in attempts:
                attempt.mark_sent(member)
            response = cluster.run_drive_ops(member, tuple(items), deadline=deadline)
            self._fan_out.add(member.node, response)

    @property
    def has_pending_responses(self) -> bool:
        return bool(self._fan_out.pending)

    async def wait_until(self, enough: Callable[[], bool], deadline: float) -> None:
        """Waits until `enough()` holds after a response, no response is pending or the deadline passes."""

        def evaluated() -> bool:
            self._count_responses()
            return enough()

        if not await self._fan_out.wait_until(
            evaluated, deadline - self._cluster.clock.monotonic()
        ):
            for node, error in self._fan_out.errors.items():
                for attempt in self._attempts:
                    attempt.mark_response_lost(node, error)

    async def wait_briefly_for_late_votes(self) -> None:
        """Waits briefly for responsive nodes before the acknowledgement, so that fewer drives miss a write.

        A quick group waits half as long as a single write, because its lookup has already waited for a silent node.
        """
        quiet, fan_out = self._cluster.is_straggler, self._fan_out
        now = self._cluster.clock.monotonic()
        wait_s = min(STRAGGLER_TIMEOUT_S, STRAGGLER_TIMEOUT_S / 2 + now - self._began)
        await self.wait_until(lambda: all(map(quiet, fan_out.pending)), now + wait_s)

    def _count_responses(self) -> None:
        results, count = self._fan_out.results, len(self._attempts)
        while results:
            node = next(iter(results))
            answers = unpack_replies(results.pop(node))
            slots = self._view.by_node[node].slots
            for number, attempt in enumerate(self._attempts):
                attempt.count_votes(slots, answers[number::count])
