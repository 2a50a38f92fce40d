"""Tests a migration that was started paused, and clients that change keys while it copies or compares them."""

from __future__ import annotations

from typing import Any

import pytest

from node.base.errors import NoSuchKey
from node.migration.job import TaskKind, reason_not_verified
from node.migration.remote_source import SourceBucket
from tests.fakes.in_process_cluster import simulate_with
from tests.fakes.migrating_cluster import HERE, SOURCE, MigratingCluster


async def begin_paused(world: MigratingCluster, **settings: str) -> None:
    await world.source(**settings)
    await world.begin(**settings)
    await world.stand_by()


@pytest.mark.parametrize("settings", [{}, {"versioning": "Enabled"}], ids=["plain", "versioned"])
def test_reads_follow_the_source_until_the_switch(settings: dict[str, str]) -> None:
    async def scenario(world: MigratingCluster) -> None:
        await begin_paused(world, **settings)
        for body in (b"one", b"two"):
            await world.write("k", body, to=SOURCE)
            assert await world.read("k") == body
            await world.remove("k", of=SOURCE)
            with pytest.raises(NoSuchKey):
                await world.read("k")
        await world.write("k", b"three", to=SOURCE)
        assert await world.read("k") == b"three" and await world.versions(HERE) == []
        job = await world.task(TaskKind.SWITCH)
        assert job.whole and list(job.reports) == [TaskKind.SWITCH]
        assert await world.versions(HERE) == await world.versions(SOURCE)
        assert reason_not_verified(await world.task(TaskKind.VERIFY)) == ""

    simulate_with(MigratingCluster, scenario)


def test_read_is_repeated_if_the_source_changes_meanwhile(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(world: MigratingCluster) -> None:
        await begin_paused(world)
        await world.write("k", b"listed", to=SOURCE)
        original = SourceBucket.open

        async def overwrite_and_open(source: SourceBucket, version: Any) -> Any:
            monkeypatch.undo()
            await world.write("k", b"overwritten", to=SOURCE)
            return await original(source, version)

        monkeypatch.setattr(SourceBucket, "open", overwrite_and_open)
        assert await world.read("k") == b"overwritten"

    simulate_with(MigratingCluster, scenario)


def test_version_deleted_during_its_copy_stays_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    """The round has listed the version as missing when a client deletes it."""

    async def scenario(world: MigratingCluster) -> None:
        await begin_paused(world, versioning="Enabled")
        for body in (b"one", b"two"):
            await world.write("k", body, to=SOURCE)
        newest, oldest = await world.versions(SOURCE)
        original = SourceBucket.open

        async def delete_and_open(source: SourceBucket, version: Any) -> Any:
            monkeypatch.undo()
            await world.client(lambda s, d: s.delete(HERE, "k", version=newest[1], deadline=d))
            return await original(source, version)

        monkeypatch.setattr(SourceBucket, "open", delete_and_open)
        await world.task(TaskKind.SWITCH)
        assert [each[1] for each in await world.versions(HERE)] == [oldest[1]]
        assert await world.read("k") == b"one"

    simulate_with(MigratingCluster, scenario)


@pytest.mark.parametrize("settings", [{}, {"versioning": "Enabled"}], ids=["plain", "versioned"])
def test_client_change_during_a_comparison_is_no_difference(
    settings: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(world: MigratingCluster) -> None:
        await begin_paused(world, **settings)
        await world.write("k", b"one", to=SOURCE)
        await world.task(TaskKind.SWITCH)
        ((_, copy, *_),) = await world.versions(HERE)
        original = SourceBucket.open

        async def change_and_open(source: SourceBucket, version: Any) -> Any:
            monkeypatch.undo()
            if settings:
                await world.client(lambda s, d: s.delete(HERE, "k", version=copy, deadline=d))
            else:
                await world.write("k", b"two", to=HERE)
            return await original(source, version)

        monkeypatch.setattr(SourceBucket, "open", change_and_open)
        job = await world.task(TaskKind.CONTENT)
        assert reason_not_verified(job) == "", job.reports

    simulate_with(MigratingCluster, scenario)
