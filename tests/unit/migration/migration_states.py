"""The states of a migrating bucket, for tests.fakes.bucket_histories."""

from __future__ import annotations

import asyncio
from typing import Any

from node.migration.job import TaskKind, reason_not_verified
from node.runtime.network.http_client import HttpResponse
from tests.fakes.bucket_histories import BucketState
from tests.fakes.migrating_cluster import HERE, SOURCE, MigratingCluster

DENIED = HttpResponse(403, {}, b"<Error><Code>AccessDenied</Code></Error>")


class OnStandby(BucketState):
    """Nothing is copied until the end, as in a takeover without room."""

    world: MigratingCluster
    bucket = SOURCE

    async def send(self, work: Any) -> Any:
        return await self.world.client(work)

    async def enter(self, settings: dict[str, str]) -> None:
        await self.world.begin(**settings)
        await self.world.stand_by()
        self.bucket = HERE

    async def leave(self) -> None:
        await self.world.task(TaskKind.COPY)
        job = await self.world.task(TaskKind.CONTENT)
        assert reason_not_verified(job) == "", job.reports
        await self.world.finish()


class Migrating(OnStandby):
    """Rounds of the copy begin at random points. They run beside the requests, omit versions or lose power."""

    running: asyncio.Future[None] | None = None

    async def enter(self, settings: dict[str, str]) -> None:
        await self.world.begin(**settings)
        self.bucket = HERE

    async def advance(self) -> None:
        if (self.running and not self.running.done()) or self.rng.random() > 0.1:
            return
        world, node = self.world, self.world.node(1)
        await world.queue(TaskKind.COPY)
        node.maintenance.migration.wake()
        work = node.maintenance.migration.run_once()
        match self.rng.choice(("beside", "omit", "omit", "power")):
            case "beside":
                self.running = world.spawn(node.process, work)
            case "omit":
                world.fault = self._deny_some_objects
                await world.spawn(node.process, work)
                world.fault = lambda method, url: None
            case "power":
                await world.crash_during(1, self.rng.randrange(10, 150), work)
                if not node.process.alive:
                    await world.power_on(1)

    def _deny_some_objects(self, method: str, url: str) -> HttpResponse | None:
        is_object = url.partition("?")[0].partition(f"/{SOURCE}/")[2]
        return DENIED if is_object and method == "GET" and self.rng.random() < 0.5 else None

    async def leave(self) -> None:
        if self.running:
            await self.running
        await super().leave()
