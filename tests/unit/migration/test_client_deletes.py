"""Tests that what clients delete in a migrating bucket stays deleted, and leaves nothing that they can see."""

from __future__ import annotations

from typing import Any

import pytest

from node.base.errors import NoSuchKey, NoSuchVersion
from node.base.model.listings import ListRequest
from node.base.model.objects import DeleteRequest
from node.migration.job import TaskKind, reason_not_verified
from tests.fakes.in_process_cluster import simulate_with
from tests.fakes.migrating_cluster import HERE, SOURCE, MigratingCluster


async def set_versioning(world: MigratingCluster, status: str) -> None:
    def change(settings: dict[str, str]) -> None:
        settings["versioning"] = status

    await world.on(1, lambda o, d: o.configure_bucket(HERE, change, at_once=True, deadline=d))


async def list_names(world: MigratingCluster, delimiter: str = "") -> list[str]:
    request = ListRequest(delimiter=delimiter)
    page = await world.client(lambda s, d: s.list_versions(HERE, request, deadline=d))
    return [*page.common_prefixes, *(one.key for one in page.versions)]


@pytest.mark.parametrize("replacement", ["object", "marker"])
@pytest.mark.parametrize("settings", [{}, {"versioning": "Suspended"}], ids=["plain", "suspended"])
def test_replaced_and_deleted_null_version_stays_deleted(
    settings: dict[str, str], replacement: str
) -> None:
    async def scenario(world: MigratingCluster) -> None:
        await world.source(**settings)
        await world.write("k", b"old", to=SOURCE)
        await world.begin(**settings)
        await set_versioning(world, "Suspended")
        if replacement == "object":
            await world.write("k", b"new", to=HERE)
        else:
            await world.client(lambda s, d: s.delete(HERE, "k", deadline=d))
        entries = [DeleteRequest(key="k", version="null")]
        await world.client(lambda s, d: s.delete_batch(HERE, entries, deadline=d))
        with pytest.raises(NoSuchKey):
            await world.read("k")
        assert reason_not_verified(await world.task(TaskKind.VERIFY)) == ""
        assert await world.versions(HERE) == []

    simulate_with(MigratingCluster, scenario, nodes=2, drives=1)


def test_key_deleted_without_versioning_leaves_no_marker_or_folder() -> None:
    async def assert_nothing_is_shown(world: MigratingCluster) -> None:
        assert await list_names(world) == await list_names(world, "/") == ["new"]
        with pytest.raises(NoSuchVersion):
            await world.client(lambda s, d: s.head(HERE, "d/k", version="null", deadline=d))

    async def scenario(world: MigratingCluster) -> None:
        await world.source()
        await world.write("d/k", to=SOURCE)
        await world.begin()

        def delete(key: str) -> Any:
            return world.client(lambda s, d: s.delete(HERE, key, deadline=d))

        await delete("d/k")
        await set_versioning(world, "Enabled")
        await delete("new")
        await assert_nothing_is_shown(world)
        await world.task(TaskKind.VERIFY)
        await assert_nothing_is_shown(world)
        await world.finish()
        await assert_nothing_is_shown(world)

    simulate_with(MigratingCluster, scenario, nodes=2, drives=1)
