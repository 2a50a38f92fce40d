"""Deletes many keys of one bucket, with one group commit for the keys of each erasure set.

A group locks its keys, looks them up in one request and commits all tombstones or delete markers together. Special
cases (a key being relocated, an in-doubt write, a concurrent write) fall back to the single-key delete. Groups run
in key order, so two clients that delete the same keys conflict once and then proceed one after the other.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import ExitStack

from locks.driver import HeldLock
from node.base.errors import HoldfastError, LockContended, QuorumLost
from node.base.limits import GROUP_DELETE_KEYS, GROUP_LOCK_S, SINGLE_WRITE_CONCURRENCY
from node.base.model.buckets import BucketInfo
from node.base.model.objects import DeleteResult
from node.base.model.versions import NULL, VERSIONING
from node.base.protocol import record as records
from node.base.protocol.record import RecordKind
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.coordinator import WriteCoordinator
from node.cluster.quorum.group_commit import GroupCommitter, PlannedWrite, tombstone_factory
from node.cluster.quorum.key_locks import key_lock_resource
from node.cluster.quorum.lookup import QuorumLookup
from node.services.objects.batch_delete_entry import BatchDeleteEntry, Group
from node.services.objects.batch_delete_versions import VersionBatchDeleter
from node.services.objects.version_names import version_lock_resource

GROUP_CONCURRENCY = 2  # per request: one group is checked while the other commits


class BatchDeleter:
    def __init__(
        self,
        cluster: Cluster,
        lookup: QuorumLookup,
        writer: WriteCoordinator,
        group_committer: GroupCommitter,
        versions: VersionBatchDeleter,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._lookup = lookup
        self._locks = writer.locks
        self._group_committer = group_committer
        self._versions = versions

    async def delete_in_order(
        self, info: BucketInfo, entries: Sequence[BatchDeleteEntry], *, deadline: float
    ) -> list[DeleteResult]:
        """Like `delete_all`, but the entries for one key have the results that they would have one by one."""
        done: dict[int, DeleteResult] = {}
        for numbers in _split_into_rounds(entries):
            results = await self.delete_all(info, [entries[n] for n in numbers], deadline=deadline)
            done.update(zip(numbers, results, strict=True))
        return [done[number] for number in range(len(entries))]

    async def delete_all(
        self, info: BucketInfo, entries: Sequence[BatchDeleteEntry], *, deadline: float
    ) -> list[DeleteResult]:
        """Runs the deletes in any order. Returns the result of each, in request order."""
        done: dict[int, DeleteResult] = {}
        groups = self._group_by_erasure_set(info, entries)

        async def worker() -> None:
            for view, group in groups:  # a shared iterator, so groups start in its order
                done.update(await self._delete_group(view, info, group, deadline))

        await asyncio.gather(*(worker() for _ in range(GROUP_CONCURRENCY)))
        limit = asyncio.Semaphore(SINGLE_WRITE_CONCURRENCY)

        async def alone(number: int) -> None:
            async with limit:
                try:
                    done[number] = await entries[number].delete_singly()
                except HoldfastError as error:
                    done[number] = error

        await asyncio.gather(*(alone(n) for n in range(len(entries)) if n not in done))
        return [done[number] for number in range(len(entries))]

    def _group_by_erasure_set(
        self, info: BucketInfo, entries: Sequence[BatchDeleteEntry]
    ) -> Iterator[tuple[SetView, Group]]:
        """Yields groups within one erasure set, without duplicates, with each key's versions oldest first."""
        by_set: dict[int, tuple[SetView, list[int]]] = {}
        seen: set[tuple[str, str]] = set()
        newest_last = sorted(range(len(entries)), key=lambda n: entries[n].version, reverse=True)
        for number in sorted(newest_last, key=lambda n: entries[n].key):
            name = entries[number].key, entries[number].version
            view = self._cluster.set_for_key(info.name, name[0])
            is_moving = view.previous_set_for_key(info.name, name[0]) is not None
            if name not in seen and entries[number].is_batchable and not is_moving:
                seen.add(name)
                by_set.setdefault(view.index, (view, []))[1].append(number)
        for view, numbers in by_set.values():
            for at in range(0, len(numbers), GROUP_DELETE_KEYS):
                yield view, {n: entries[n] for n in numbers[at : at + GROUP_DELETE_KEYS]}

    async def _delete_group(
        self, view: SetView, info: BucketInfo, group: Group, deadline: float
    ) -> dict[int, DeleteResult]:
        """Deletes a group. Entries that are missing from the result must be deleted individually."""
        versioning = info.settings.get(VERSIONING)
        by_id = {n: one for n, one in group.items() if versioning and one.version}
        current = {
            n: one for n, one in group.items() if one.version in ("", NULL) and n not in by_id
        }
        done: dict[int, DeleteResult] = {}
        if by_id:
            remove = self._versions.delete_by_version_id
            done |= await self._run_with_locks(by_id, info, remove, view, deadline)
        if current:
            remove = self._versions.add_delete_markers if versioning else self._delete_unversioned
            done |= await self._run_with_locks(current, info, remove, view, deadline)
        return done

    async def _run_with_locks(
        self,
        group: Group,
        info: BucketInfo,
        remove: Callable[[SetView, BucketInfo, Group, float], Awaitable[dict[int, DeleteResult]]],
        view: SetView,
        deadline: float,
    ) -> dict[int, DeleteResult]:
        """Runs `remove` under the group's locks. On contention, halves the group until only the contended key waits."""
        names = {(info.name, one.key) for one in group.values()}
        try:
            held = await self._lock_keys(info, names, deadline)
        except LockContended:
            numbers = list(group)
            if len(numbers) == 1:
                return {}
            found: dict[int, DeleteResult] = {}
            half = len(numbers) // 2
            for some in (numbers[:half], numbers[half:]):
                part = {number: group[number] for number in some}
                found |= await self._run_with_locks(part, info, remove, view, deadline)
            return found
        except HoldfastError as error:  # no quorum of lock servers, which affects every key
            return dict.fromkeys(group, error)
        try:
            return await remove(view, info, group, deadline)
        # A shared step failed; the individual deletes report their own results.
        except HoldfastError:
            return {}
        finally:
            held.close()

    async def _lock_keys(
        self, info: BucketInfo, names: Collection[tuple[str, str]], deadline: float
    ) -> ExitStack:
        """Locks in the order of a single write. One request for both kinds would queue ahead of it and deadlock."""
        with ExitStack() as held:
            if VERSIONING in info.settings:
                resources = {version_lock_resource(*name) for name in names}
                held.callback((await self._acquire_locks(resources, deadline)).release)
            resources = set(map(key_lock_resource, names))
            held.callback((await self._acquire_locks(resources, deadline)).release)
            return held.pop_all()

    async def _acquire_locks(self, resources: Collection[str], deadline: float) -> HeldLock:
        """Takes the locks. Waits GROUP_LOCK_S for another holder, but until the deadline for a lock quorum."""
        wait_s = self._cluster.backpressure.extend(GROUP_LOCK_S)
        until = min(deadline, self._clock.monotonic() + wait_s)
        try:
            return await self._locks.acquire_all(resources, until)
        except QuorumLost:
            return await self._locks.acquire_all(resources, deadline)

    async def _delete_unversioned(
        self, view: SetView, info: BucketInfo, group: Group, deadline: float
    ) -> dict[int, DeleteResult]:
        keys = {n: records.catalog_key(info.name, one.key) for n, one in group.items()}
        existing = await self._lookup.find_many_on_quorum(
            view, list(keys.values()), deadline=deadline
        )
        now_ns = int(self._clock.now() * 1e9)
        done: dict[int, DeleteResult] = {}
        drafts: dict[int, PlannedWrite] = {}
        for number, one in group.items():
            found = existing.get(keys[number])
            if found is None:
                continue
            record = found.record
            if record is not None and record.kind == RecordKind.TOMBSTONE:
                record = None
            try:
                one.check(record, True)
            except HoldfastError as error:
                done[number] = error
                continue
            if record is None:
                done[number] = None
            elif found.is_safe_to_overwrite and record.kind == RecordKind.OBJECT:
                make = tombstone_factory(now_ns, info.generation, one.system)
                drafts[number] = PlannedWrite((info.name, one.key), make, found.highest_epoch)
        return done | await self._group_committer.commit_omitting_conflicts(
            view, drafts, deadline=deadline
        )


def _split_into_rounds(entries: Sequence[BatchDeleteEntry]) -> list[list[int]]:
    """Returns the positions of the entries, in rounds within which their order does not matter.

    A key's entries share a round only if they name different versions, so the usual request has a single round.
    """
    rounds: dict[int, list[int]] = {}
    latest: dict[str, tuple[int, set[str]]] = {}  # each key's last round, and its versions there
    for number, one in enumerate(entries):
        at, versions = latest.get(one.key, (0, set()))
        if versions and (not one.version or "" in versions or one.version in versions):
            at, versions = at + 1, set()
        versions.add(one.version)
        latest[one.key] = at, versions
        rounds.setdefault(at, []).append(number)
    return list(rounds.values())
