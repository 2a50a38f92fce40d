"""An in-process cluster with a remote storage class."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from node.base.limits import MIB
from node.services.object_jobs import cold_links, cold_storage, cold_transfer, cold_uploads
from node.services.objects import cold_reader as cold_reading
from tests.fakes.in_process_cluster import make_data
from tests.unit.services.replication.replicating_cluster import ReplicatingCluster

DAY_S, GRACE_S = 400.0, 300.0
ARCHIVE = "archive"
RULES = (
    "<LifecycleConfiguration><Rule><ID>r</ID><Filter/><Status>Enabled</Status>"
    "<Transition><Days>0</Days><StorageClass>COLD</StorageClass></Transition>"
    "<NoncurrentVersionTransition><NoncurrentDays>0</NoncurrentDays><StorageClass>COLD</StorageClass>"
    "</NoncurrentVersionTransition></Rule></LifecycleConfiguration>"
)
BLOCK = MIB // 2
LARGE = make_data(2 * MIB + 17)
IN_PARTS = make_data(4 * MIB + 17)


class ColdCluster(ReplicatingCluster):
    """A cluster that uses one of its own buckets as cold storage."""

    day_s = DAY_S
    storage_classes = {"COLD": f"default/{ARCHIVE}"}

    async def begin(self, *, is_target_versioned: bool = False, **settings: str) -> None:
        await self.make(ARCHIVE, **({"versioning": "Enabled"} if is_target_versioned else {}))
        await self.make("bucket", lifecycle=RULES, **settings)

    async def midnight(self) -> None:
        await asyncio.sleep(DAY_S - self.clock.now() % DAY_S + 1)

    async def work(self, turns: int = 3) -> None:
        """Runs the lifecycle and cold storage jobs on every online node."""
        for _ in range(turns):
            for node in self.up():
                for turn in (node.engine.lifecycle.run_once, node.engine.cold.run_once):
                    await asyncio.wait({self.spawn(node.process, turn())})
            await asyncio.sleep(DAY_S / 15)

    async def list_remote(self) -> list[str]:
        """Returns the name of each version, delete marker and open upload at the target."""
        versions = await self.on(2, lambda o, d: o.list_versions(ARCHIVE, deadline=d))
        uploads = await self.on(2, lambda o, d: o.list_uploads(ARCHIVE, deadline=d))
        return [one.key for one in (*versions.versions, *uploads.uploads)]

    async def sweep(self) -> None:
        """Runs the jobs once all that is unreferenced now is due to be deleted."""
        await asyncio.sleep(GRACE_S)
        await self.midnight()
        await self.work(2)

    def get_problem(self) -> str:
        return "".join(node.engine.cold.status.problem for node in self.up())

    async def record(self, key: str = "k", version: str = "") -> Any:
        return await self.on(2, lambda o, d: o.head("bucket", key, version=version, deadline=d))


@pytest.fixture(autouse=True)
def small_and_quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cold_links, "COLD_GRACE_S", GRACE_S)
    for module in (cold_transfer, cold_reading, cold_uploads):
        monkeypatch.setattr(module, "COLD_BLOCK_BYTES", BLOCK)


@pytest.fixture
def small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes IN_PARTS a large object, of five parts and three pages of checksums."""
    monkeypatch.setattr(cold_storage, "MAX_SINGLE_BYTES", len(LARGE))
    monkeypatch.setattr(cold_uploads, "COLD_PART_BYTES", 2 * BLOCK)
    monkeypatch.setattr("node.services.objects.multipart.MIN_PART_BYTES", 1)
    for module in (cold_reading, cold_uploads):
        monkeypatch.setattr(module, "COLD_PAGE_BLOCKS", 3)
