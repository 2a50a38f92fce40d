"""An in-process cluster that migrates a bucket from its own S3 API."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from node.base import limits
from node.base.model.versions import VERSIONING
from node.migration import job as jobs
from node.migration.job import MigrationJob, TaskKind
from tests.unit.services.replication.replicating_cluster import ReplicatingCluster

SOURCE, HERE = "there", "here"


class MigratingCluster(ReplicatingCluster):
    """Migrates the bucket SOURCE to HERE."""

    async def source(self, **settings: str) -> None:
        await self.make(SOURCE, **settings)

    async def begin(self, **settings: str) -> None:
        await self.make(HERE, migration=f"default/{SOURCE}", **settings)
        job = MigrationJob(
            bucket=HERE,
            target="default",
            source=SOURCE,
            versioned=VERSIONING in settings,
            begun_s=self.clock.now(),
        )
        node = self.node(1)
        await node.engine.migration.job_store.create(job, deadline=self.clock.monotonic() + 10)

    async def stand_by(self) -> None:
        """Makes the migration one that was started paused, so that reads copy nothing, as in a takeover."""
        await self.node(1).engine.migration.job_store.update(
            HERE,
            lambda job: msgspec.structs.replace(job, paused=True, wanted=()),
            deadline=self.clock.monotonic() + 10,
        )

    async def job(self, number: int = 2) -> MigrationJob:
        job_store = self.node(number).engine.migration.job_store
        found = await self.spawn(
            self.node(number).process, job_store.read(HERE, deadline=self.clock.monotonic() + 10)
        )
        assert found is not None
        return found

    async def work(
        self, until: Callable[[MigrationJob], bool], timeout_s: float = 900.0
    ) -> MigrationJob:
        """Runs the migration worker on every online node until the job satisfies `until`."""
        end = self.clock.monotonic() + timeout_s
        while not until(job := await self.job(self.last_online_node())):
            assert self.clock.monotonic() < end, job
            turns = [
                self.spawn(node.process, node.maintenance.migration.run_once())
                for node in self.up()
            ]
            await asyncio.wait(turns)
            for turn in turns:
                if not turn.cancelled() and (error := turn.exception()) is not None:
                    raise error
            await asyncio.sleep(limits.MIGRATION_POLL_INTERVAL_S)
        return job

    async def client[T](self, work: Callable[[Any, float], Awaitable[T]], *, at: int = 2) -> T:
        """Runs a request as the S3 API does, reading through to the source."""
        store = self.node(at).engine.migration.store
        return await self.on(at, lambda _, deadline: work(store, deadline))

    async def read(self, key: str, *, at: int = 2) -> bytes:
        async def read(store: Any, deadline: float) -> bytes:
            reading = await store.get(HERE, key, deadline=deadline)
            try:
                return b"".join([bytes(chunk) async for chunk in reading.chunks()])
            finally:
                await reading.close()

        return await self.client(read, at=at)

    async def finish(self) -> None:
        """Forces the migration to finish and waits for it."""
        job_store = self.node(2).engine.migration.job_store
        end = self.clock.monotonic() + 900
        await job_store.update(
            HERE, lambda job: msgspec.structs.replace(job, ends=True), deadline=end
        )
        while await job_store.list_migrating_buckets(deadline=end):
            assert self.clock.monotonic() < end
            for node in self.up():
                await asyncio.wait(
                    {self.spawn(node.process, node.maintenance.migration.run_once())}
                )
            await asyncio.sleep(limits.MIGRATION_POLL_INTERVAL_S)

    def last_online_node(self) -> int:
        return self.names.index(self.up()[-1].name) + 1

    async def queue(self, task: TaskKind) -> None:
        await self.node(2).engine.migration.job_store.update(
            HERE,
            lambda job: jobs.queue_task_if_absent(job, task),
            deadline=self.clock.monotonic() + 10,
        )

    async def task(self, task: TaskKind) -> MigrationJob:
        """Queues `task` and waits for its report."""
        before = await self.job()
        await self.queue(task)
        old = before.reports.get(task)
        return await self.work(lambda job: job.reports.get(task) not in (None, old))

    async def versions(self, bucket: str) -> list[tuple[Any, ...]]:
        page = await self.on(2, lambda o, d: o.list_versions(bucket, deadline=d))
        return [
            (
                v.key,
                v.version_id,
                v.is_latest,
                v.is_delete_marker,
                v.size,
                v.etag,
                v.mtime_ns // 10**6,
            )
            for v in page.versions
        ]


def is_copied(job: MigrationJob) -> bool:
    return TaskKind.COPY in job.reports
