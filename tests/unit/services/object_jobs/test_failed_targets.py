"""Tests that a failed remote target does not hold up the background work for another target."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from node.base import limits
from node.base.config.options import RemoteTargetConfig, Secret
from node.base.errors import TargetDown, TargetFailed, Unavailable
from node.base.model.replication import REPLICATION
from node.migration.job import MigrationJob
from node.runtime.network.http_client import HttpResponse
from tests.fakes.in_process_cluster import make_data, simulate_with
from tests.fakes.s3_server import ROOT, ROOT_SECRET
from tests.unit.services.replication.replicating_cluster import (
    ReplicatingCluster,
    bucket,
    run_resync,
)

TIMEOUT_S = 10.0
NOT_INLINE = make_data(2 * limits.MIB + 1)


class TwoTargets(ReplicatingCluster):
    """While `is_hung`, requests to the target "bad" time out. `timeouts` has their methods and URLs."""

    replication_targets = {
        name: RemoteTargetConfig(
            endpoint=f"http://{name}:9000",
            region="us-east-1",
            access_key=ROOT,
            secret=Secret(ROOT_SECRET),
        )
        for name in ("bad", "good")
    }
    storage_classes = {"BAD": "bad/bad-archive", "GOOD": "good/good-archive"}
    day_s = 1200.0
    is_hung = True
    timeouts: tuple[tuple[str, str], ...] = ()

    async def request(self, method: str, url: str, *args: Any, **options: Any) -> HttpResponse:
        if self.is_hung and url.startswith("http://bad:"):
            self.timeouts += ((method, url),)
            await asyncio.sleep(TIMEOUT_S)
            raise Unavailable("did not respond")
        return await super().request(method, url, *args, **options)

    async def replicate(self, name: str, *targets: str) -> None:
        """Creates a bucket that replicates to the bucket NAME-TARGET at each target."""
        rules = ""
        for target in targets:
            await bucket(self, f"{name}-{target}")
            rules += (
                "<Rule><Prefix/><Status>Enabled</Status><Destination>"
                f"<Bucket>arn:aws:s3:{target}::{name}-{target}</Bucket></Destination></Rule>"
            )
        document = f"<ReplicationConfiguration><Role>r</Role>{rules}</ReplicationConfiguration>"
        await bucket(self, name, **{REPLICATION: document})

    async def fill(self, name: str, count: int) -> None:
        for number in range(count):
            await self.write(f"k{number}", to=name)

    async def count(self, name: str) -> int:
        return len(await self.keys(bucket=name))

    async def transition(self, key: str, storage_class: str) -> bool:
        cold = self.node(1).engine.cold
        return await self.on(1, lambda *_: cold.transition("bucket", key, "null", storage_class))


@pytest.fixture
def small_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    """The queue and each reserve hold eight writes."""
    monkeypatch.setattr("node.services.events.event_outbox.EVENTS_DOCUMENT_BYTES", 1)
    monkeypatch.setattr("node.services.events.event_outbox.EVENTS_DOCUMENTS", 4)


@pytest.mark.system
@pytest.mark.usefixtures("small_queue")
def test_full_replication_queue_has_room_for_another_target() -> None:
    async def scenario(world: TwoTargets) -> None:
        await world.replicate("first", "bad")
        await world.replicate("both", "bad", "good")
        await world.fill("first", 18)
        await world.fill("both", 3)
        await world.run_delivery(6)
        assert await world.count("both-good") == 3
        world.is_hung = False
        await run_resync(world)
        assert (await world.count("first-bad"), await world.count("both-bad")) == (18, 3)

    simulate_with(TwoTargets, scenario)


@pytest.mark.system
@pytest.mark.usefixtures("small_queue")
@pytest.mark.parametrize("max_backlog", [4, 2000], ids=["long backlog", "full queue"])
def test_blocked_rescan_lets_other_buckets_continue(
    max_backlog: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.services.replication.resync.MAX_RESYNC_BACKLOG", max_backlog)

    async def scenario(world: TwoTargets) -> None:
        await world.replicate("first", "bad")
        await world.replicate("second", "good")
        await world.fill("first", 18)
        await world.fill("second", 11)
        await world.run_delivery(6)
        assert await world.count("second-good") < 11
        await world.on(1, lambda *_: world.node(1).maintenance.resync.run_once())
        await world.run_delivery(6)
        assert await world.count("second-good") == 11

    simulate_with(TwoTargets, scenario)


def test_transitions_pause_for_longer_after_a_timeout() -> None:
    async def scenario(world: TwoTargets) -> None:
        for name in ("bucket", "bad-archive", "good-archive"):
            await world.make(name)
        for key in ("a", "b"):
            await world.write(key, NOT_INLINE)
        with pytest.raises(TargetFailed):
            await world.transition("a", "BAD")
        hour_s = world.day_s / 24
        await asyncio.sleep(0.9 * hour_s)
        with pytest.raises(TargetDown):
            await world.transition("a", "BAD")
        assert await world.transition("b", "GOOD")
        world.is_hung = False
        await asyncio.sleep(0.1 * hour_s)
        assert await world.transition("a", "BAD")

    simulate_with(TwoTargets, scenario)


def test_cold_sweep_waits_for_one_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.services.object_jobs.cold_storage.LIFECYCLE_CONCURRENCY", 1)
    monkeypatch.setattr("node.services.object_jobs.cold_links.COLD_GRACE_S", 10.0)

    async def scenario(world: TwoTargets) -> None:
        for name in ("bucket", "bad-archive", "good-archive"):
            await world.make(name)
        world.is_hung = False
        for storage_class in ("BAD", "GOOD") * 3:
            await world.write("k", NOT_INLINE)
            assert await world.transition("k", storage_class)
        await world.delete("k")
        await asyncio.sleep(10.0)
        world.is_hung, cold = True, world.node(1).engine.cold
        await world.on(1, lambda *_: cold.run_once())
        assert [method for method, _ in world.timeouts].count("HEAD") == 1
        assert (await world.count("bad-archive"), await world.count("good-archive")) == (3, 0)
        world.is_hung = False
        await asyncio.sleep(12 * TIMEOUT_S)
        await world.on(1, lambda *_: cold.run_once())
        assert await world.count("bad-archive") == 0 and not cold.status.problem

    simulate_with(TwoTargets, scenario)


def test_hung_migration_source_yields_to_another(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.migration.worker.MIGRATION_BATCH", 2)

    async def scenario(world: TwoTargets) -> None:
        migration = world.node(1).engine.migration
        for name, target in (("first", "bad"), ("second", "bad"), ("third", "good")):
            source = f"{name}-source"
            await world.make(source)
            await world.fill(source, 8)
            await world.make(name, migration=f"{target}/{source}")
            job = MigrationJob(name, target, source, versioned=False, begun_s=world.clock.now())
            await migration.job_store.create(job, deadline=world.clock.monotonic() + 10)

        async def copy(name: str) -> None:
            async with asyncio.timeout(300):
                while await world.count(name) < 8:
                    await world.on(1, lambda *_: world.node(1).maintenance.migration.run_once())
                    await asyncio.sleep(1)

        await copy("third")
        assert {url.partition("?")[0] for _, url in world.timeouts} == {
            "http://bad:9000/first-source"
        }
        world.is_hung = False
        await copy("first")
        await copy("second")

    simulate_with(TwoTargets, scenario)
