"""Tests that generated histories of client requests get the same results during a restore as in a plain bucket."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from node.api.admin.models import NewMigration
from node.base.model.buckets import RESTORING
from node.base.model.replication import REPLICATION, replication_status
from node.migration.admin import MigrationAdmin
from node.migration.key_diff import VersionCopyState
from node.migration.key_scanner import KeyScanner
from tests.fakes.bucket_histories import KINDS, check_history
from tests.fakes.bucket_reference import KEYS
from tests.fakes.in_process_cluster import simulate_with
from tests.fakes.migrating_cluster import HERE, SOURCE, MigratingCluster
from tests.unit.migration.migration_states import Migrating
from tests.unit.services.replication.replicating_cluster import TO_COPY, run_resync

_UNCOPIED = {VersionCopyState.MISSING, VersionCopyState.PLACEHOLDER}


class Restoring(Migrating):
    """The backup creates the bucket, and `migrate start --objects-only` fills it from a surviving one."""

    has_begun = False

    async def enter(self, settings: dict[str, str]) -> None:
        world, migration = self.world, self.world.node(1).engine.migration
        created_s = world.clock.now() - 3600
        await world.on(
            1, lambda o, d: o.restore_bucket(HERE, created_s, "root", settings, deadline=d)
        )
        unused: Any = None  # a restore reads no settings, and so needs no caller

        def start(objects: Any, deadline: float) -> Any:
            parts = (
                objects,
                migration.job_store,
                migration.sources,
                unused,
                lambda _: (),
                world.clock,
            )
            worker = world.node(1).maintenance.migration
            admin = MigrationAdmin(*parts, create_key=migration.create_key, worker=worker)
            options = NewMigration(target="default", bucket=SOURCE, into=HERE, objects_only=True)
            return admin.start(unused, unused, options, deadline=deadline)

        await world.on(1, start)
        self.bucket = HERE
        assert await self._is_restoring()

    async def advance(self) -> None:
        if self.has_begun:
            await super().advance()
        else:  # a round of the copy might leave nothing for the first request
            assert await self._has_uncopied_version()
            self.has_begun = True

    async def leave(self) -> None:
        await super().leave()
        assert not await self._is_restoring()

    async def _is_restoring(self) -> bool:
        info = await self.world.on(2, lambda o, d: o.head_bucket(HERE, deadline=d))
        return RESTORING in info.settings

    async def _has_uncopied_version(self) -> bool:
        world, job = self.world, await self.world.job()
        migration = world.node(2).engine.migration

        async def find(objects: Any, _: float) -> bool:
            scanner = KeyScanner(objects, migration.job_store, world.clock)
            for key in KEYS:
                diff = await scanner.diff_key(migration.sources.for_job(job), job, key)
                if any(state in _UNCOPIED for _, state, _ in diff.classify_versions()):
                    return True
            return False

        return await world.on(2, find)


class RestoringFromReplicas(Restoring):
    """As in the manual, the objects come from replicas, and the restored rule sends new ones to that same bucket."""

    bucket = "lost"

    async def enter(self, settings: dict[str, str]) -> None:
        world, rule = self.world, {REPLICATION: TO_COPY % SOURCE}
        await world.make(SOURCE, **settings)

        async def back_up(objects: Any, deadline: float) -> None:
            await objects.configure_bucket(
                self.bucket, lambda old: old.update(rule), at_once=True, deadline=deadline
            )
            await objects.replication.start_resync(self.bucket, deadline=deadline)

        await world.on(1, back_up)
        await run_resync(world, self.bucket)
        assert await world.versions(SOURCE) == await world.versions(self.bucket)
        self.backed_up = {version[1] for version in await world.versions(SOURCE)}
        await super().enter(settings | rule)

    async def advance(self) -> None:
        await super().advance()
        if self.rng.random() < 0.3:
            await self._replicate()

    async def leave(self) -> None:
        await self._replicate()
        assert {version[1] for version in await self.world.versions(SOURCE)} > self.backed_up
        await super().leave()

    async def _replicate(self) -> None:
        async def queue(objects: Any, deadline: float) -> None:
            """The S3 API does this after each write, but the histories call the object store."""
            for each in (await objects.list_versions(HERE, deadline=deadline)).versions:
                if replication_status(each.record) == "PENDING":
                    await objects.replication.add_best_effort(HERE, each.key, each.record)

        await self.world.on(2, queue)
        await self.world.run_delivery(1)


@pytest.mark.ci_cases(
    "Restoring-unversioned-0", "Restoring-suspended-0", "RestoringFromReplicas-locked-0"
)
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize(
    ("state", "kind"),
    # Replication needs versioning, which only the histories of locked buckets never suspend.
    [*((Restoring, kind) for kind in KINDS), (RestoringFromReplicas, "locked")],
)
def test_clients_get_the_results_of_the_reference(
    state: type[Restoring], kind: str, seed: int
) -> None:
    async def scenario(world: MigratingCluster) -> None:
        await check_history(state(world, Random(f"{state.__name__} {kind} {seed}")), kind, 25, 50)

    simulate_with(MigratingCluster, scenario, nodes=2, drives=1)
