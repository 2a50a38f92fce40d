"""Finds the operations that wait for a migration, and the takeovers that need help, so that the status names them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

from msgspec.structs import replace

from node.base.errors import HoldfastError, NoSuchBucket, TargetDown
from node.base.limits import MIGRATION_DEADLINE_S, MIGRATION_POLL_INTERVAL_S
from node.base.model.inventory_rules import INVENTORY
from node.base.model.lifecycle_rules import LIFECYCLE, parse_stored_rules
from node.base.model.operation_pairs import (
    Obstacle,
    Operation,
    State,
    find_migration_state,
    find_obstacle,
)
from node.base.model.replication import REPLICATION
from node.migration.job import describe_stall
from node.migration.service import MigrationService
from node.migration.worker import MigrationWorker
from node.runtime.observe.problems import Problem, make_problem
from node.services.jobs.catalog import find_job
from node.services.objects.store import ObjectStore

_BUCKETS_SHOWN = 3
_AFTER_STALL = "remove that cause first; docs/minio/takeover.md has the remedies"
_ORIGINALS = "MinIO's files"


class WaitingOperations:
    """A job of its own, because copying one object can occupy the migration's job for hours."""

    def __init__(
        self, objects: ObjectStore, migration: MigrationService, worker: MigrationWorker
    ) -> None:
        self._objects = objects
        self._job_store = migration.job_store
        self._drives = migration.sources.drives
        self._worker = worker
        self._next_run_at = 0.0
        self.problems: Sequence[Problem] = ()

    def _new_deadline(self) -> float:
        return self._objects.cluster.clock.monotonic() + MIGRATION_DEADLINE_S

    def describe_originals(self) -> str:
        """Returns why MinIO's files are degraded, with the remedy, or ""."""
        found = (each for each in self.problems if each.subject == _ORIGINALS)
        return next((f"{each.summary}: {each.remedy}" for each in found), "")

    def is_due(self) -> bool:
        may_exist = self._worker.has_migrations or self._worker.is_paused or bool(self.problems)
        return may_exist and self._objects.cluster.clock.monotonic() >= self._next_run_at

    async def run_once(self) -> None:
        """The leader node reports for all. A failure keeps the last result, and the migration reports its cause."""
        cluster = self._objects.cluster
        with suppress(HoldfastError):
            self.problems = await self._find() if cluster.is_leader() else ()
        self._next_run_at = cluster.clock.monotonic() + MIGRATION_POLL_INTERVAL_S

    async def _find(self) -> list[Problem]:
        buckets = await self._job_store.list_migrating_buckets(deadline=self._new_deadline())
        waiting: dict[tuple[Operation, State, Obstacle], list[str]] = {}
        has_takeover = False
        for bucket in buckets:
            try:
                info = await self._objects.buckets.get(bucket, deadline=self._new_deadline())
            except NoSuchBucket:
                continue
            if state := find_migration_state(info.settings):
                has_takeover |= state is State.TAKEOVER
                for operation in _list_configured_operations(info.settings):
                    if obstacle := find_obstacle(operation, state):
                        waiting.setdefault((operation, state, obstacle), []).append(bucket)
        found = [_describe_wait(*cause, names) for cause, names in waiting.items()]
        return found + (await self._check_takeovers() if has_takeover else [])

    async def _check_takeovers(self) -> list[Problem]:
        jobs = self._job_store.iter_jobs(self._new_deadline)
        partial = [job async for job in jobs if job.is_takeover and not job.whole]
        stalls = list(filter(None, map(describe_stall, partial)))[:_BUCKETS_SHOWN]
        found = [make_problem("TakeoverUnfinished", "", text, _AFTER_STALL) for text in stalls]
        with suppress(TargetDown):  # MinIO is running, and the migration says so
            found += await self._check_originals(partial[0].bucket) if partial else []
        return found

    async def _check_originals(self, bucket: str) -> list[Problem]:
        """The store's own redundancy says nothing about the objects that only MinIO's files have."""
        obstacle = find_obstacle(Operation.DRIVE_REPLACEMENT, State.TAKEOVER)
        usable, count = await self._drives.run(
            lambda found: (sum(not d.is_healing for d in found.drives.values()), found.drive_count)
        )
        if obstacle is None or usable == count > 0:
            return []
        left = f"only {usable} of MinIO's {count}" if usable else "none of MinIO's"
        summary = f"{left} drives can be read, and {bucket} is not fully copied; {obstacle.reason}"
        problem = make_problem("RedundancyReduced", _ORIGINALS, summary, obstacle.remedy)
        return [replace(problem, needs_action=True)]  # no repair restores it


def _list_configured_operations(settings: Mapping[str, str]) -> Iterator[Operation]:
    rules = parse_stored_rules(settings[LIFECYCLE]) if LIFECYCLE in settings else ()
    if any(rule.expires_versions for rule in rules):
        yield Operation.EXPIRATION
    if any(rule.transitions for rule in rules):
        yield Operation.TRANSITION
    if REPLICATION in settings:
        yield Operation.REPLICATION
    if INVENTORY in settings:
        yield Operation.INVENTORY


def _describe_wait(
    operation: Operation, state: State, obstacle: Obstacle, buckets: Sequence[str]
) -> Problem:
    names = ", ".join(buckets[:_BUCKETS_SHOWN])
    if more := len(buckets[_BUCKETS_SHOWN:]):
        names += f" and {more:,} more"
    summary = f"{operation} waits for the {state} of {names}; {obstacle.reason}"
    return make_problem("JobWaiting", find_job(operation), summary, obstacle.remedy, kind="job")
