"""An in-process cluster with a remote storage class."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from node.base.limits import MIB
from node.services.object_jobs import cold_storage, cold_transfer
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


class ColdCluster(ReplicatingCluster):
    """A cluster that uses one of its own buckets as cold storage."""

    day_s = DAY_S
    storage_classes = {"COLD": f"default/{ARCHIVE}"}

    async def begin(self, **settings: str) -> None:
        await self.make(ARCHIVE)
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

    async def record(self, key: str = "k", version: str = "") -> Any:
        return await self.on(2, lambda o, d: o.head("bucket", key, version=version, deadline=d))


@pytest.fixture(autouse=True)
def small_and_quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cold_storage, "COLD_GRACE_S", GRACE_S)
    for module in (cold_transfer, cold_reading):
        monkeypatch.setattr(module, "COLD_BLOCK_BYTES", BLOCK)
