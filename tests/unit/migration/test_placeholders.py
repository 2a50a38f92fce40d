"""Tests requests that change a version which is not copied yet, and the copy that follows them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from node.base.config.feature_levels import PLACEHOLDERS
from node.base.errors import NoSuchKey, PreconditionFailed, Unavailable
from node.base.limits import DRIVE_UNLINK_AFTER_S
from node.base.model.listings import CompletedPart
from node.base.model.object_lock_rules import (
    OBJECT_LOCK,
    ObjectLocked,
    ObjectLockState,
    lock_state_to_metadata,
)
from node.base.model.objects import Conditions, NewObjectMetadata, Subresource
from node.base.protocol import record as records
from node.cluster.shards.upload_bodies import BytesBody
from node.cluster.state.heartbeat_fields import LEVEL
from node.migration.job import TaskKind, reason_not_verified
from node.migration.job_store import JobStore
from node.migration.key_diff import KeyDiff, VersionCopyState
from node.migration.key_scanner import read_local_side
from node.migration.remote_source import SourceBucket
from tests.fakes.in_process_cluster import make_data, simulate_with
from tests.fakes.migrating_cluster import HERE, SOURCE, MigratingCluster
from tests.unit.services.rebalance.rebalancing import TWO_POOLS, move

DATA = make_data(600_000)  # too large to be inline
VERSIONED = {"versioning": "Enabled"}
LOCKED = {**VERSIONED, OBJECT_LOCK: ""}
HELD = lock_state_to_metadata(ObjectLockState(legal_hold=True))
ABSENT = Conditions(if_none_match=("*",))
BOTH = pytest.mark.parametrize("settings", [{}, VERSIONED], ids=["plain", "versioned"])


def run(scenario: Callable[[MigratingCluster], Awaitable[None]]) -> None:
    simulate_with(MigratingCluster, scenario, nodes=2, drives=1)  # type: ignore[arg-type]


async def begin(world: MigratingCluster, settings: dict[str, str]) -> None:
    await world.source(**settings)
    await world.write("k", DATA, to=SOURCE, headers={"content-type": "a/b"})
    await world.begin(**settings)


def tag(store: Any, deadline: float, version: str = "") -> Any:
    change = partial(records.replace, tags={"a": "b"})
    return store.update_metadata(HERE, "k", change, version=version, deadline=deadline)


def delete(store: Any, deadline: float, version: str) -> Any:
    return store.delete(HERE, "k", version=version, deadline=deadline)


def put(store: Any, deadline: float, conditions: Conditions, data: bytes = b"") -> Any:
    body, new = BytesBody(data), NewObjectMetadata()
    return store.put(HERE, "k", body, new, conditions=conditions, deadline=deadline)


async def read_tags(world: MigratingCluster) -> dict[str, str]:
    return (await world.client(lambda s, d: s.head(HERE, "k", deadline=d))).tags


def count_files(world: MigratingCluster) -> int:
    return sum(len(disk.files) for disk in world.all_disks())


async def copy_and_verify(world: MigratingCluster) -> None:
    await world.task(TaskKind.COPY)
    job = await world.task(TaskKind.CONTENT)
    assert reason_not_verified(job) == "", job.reports


async def put_two_parts(world: MigratingCluster) -> None:
    async def work(objects: Any, deadline: float) -> None:
        # The annotation of a migrated upload allows small parts.
        new = NewObjectMetadata(system={"origin": ""})
        name = (
            SOURCE,
            "k",
            (await objects.create_upload(SOURCE, "k", new, deadline=deadline)).upload_id,
        )
        parts = []
        for number in (1, 2):
            body = BytesBody(make_data(2_200_000, number))
            part = await objects.upload_part(*name, number, body, deadline=deadline)
            parts.append(CompletedPart(number=number, etag=part.etag, checksums={}))
        await objects.complete_upload(*name, tuple(parts), checksums={}, deadline=deadline)

    await world.on(1, work)


def test_requests_copy_no_data_and_work_on_full_drives() -> None:
    async def scenario(world: MigratingCluster) -> None:
        await world.source(**LOCKED)
        ids = [
            (await world.write("k", make_data(600_000, n), to=SOURCE, system=system)).version_id
            for n, system in enumerate((HELD, {}, {}, {}))
        ]
        await world.begin(**LOCKED)
        files = count_files(world)
        with pytest.raises(PreconditionFailed):
            await world.client(partial(put, conditions=ABSENT))
        for disk in world.all_disks():
            disk.full = True
        with pytest.raises(ObjectLocked):
            await world.client(partial(delete, version=ids[0]))
        hold = partial(replace, legal_hold=True)
        await world.client(
            lambda s, d: s.update_object_lock_state(
                HERE, "k", hold, aspect=Subresource.LEGAL_HOLD, version=ids[1], deadline=d
            )
        )
        await world.client(partial(delete, version=ids[3]))
        await world.client(tag)
        assert await read_tags(world) == {"a": "b"} and count_files(world) == files
        assert (await world.census()).is_healthy
        for disk in world.all_disks():
            disk.full = False
        assert reason_not_verified(await world.task(TaskKind.VERIFY)) == ""
        await world.finish()
        assert [one[1] for one in await world.versions(HERE)] == ids[2::-1]
        assert await world.read("k") == make_data(600_000, 2)
        assert await read_tags(world) == {"a": "b"}
        for version in ids[:2]:
            with pytest.raises(ObjectLocked):
                await world.client(partial(delete, version=version))

    run(scenario)


@BOTH
def test_one_of_concurrent_conditional_writes_wins(settings: dict[str, str]) -> None:
    async def scenario(world: MigratingCluster) -> None:
        await begin(world, settings)
        same = Conditions(if_match=((await world.versions(SOURCE))[0][5],))
        writes = [
            world.client(partial(put, conditions=same, data=b"%d" % n), at=1 + n % 2)
            for n in range(3)
        ]
        *results, _ = await asyncio.gather(*writes, copy_and_verify(world), return_exceptions=True)
        (winner,) = (n for n, one in enumerate(results) if not isinstance(one, PreconditionFailed))
        assert await world.read("k") == b"%d" % winner

    run(scenario)


@BOTH
@pytest.mark.parametrize("step", [17, pytest.param(1, marks=pytest.mark.full)])
def test_change_survives_a_power_cut_at_any_step_of_the_copy(
    settings: dict[str, str], step: int
) -> None:
    async def scenario(world: MigratingCluster) -> None:
        await begin(world, settings)

        async def tag_unless_cut_off() -> None:
            with suppress(Unavailable):  # the fake source runs in the caller's process
                await tag(world.node(1).engine.migration.store, world.clock.monotonic() + 10)

        await world.crash_during(1, moment, tag_unless_cut_off())
        if not world.node(1).process.alive:
            await world.power_on(1)
        await world.client(tag)
        await world.crash_during(1, moment, world.node(1).maintenance.migration.run_once())
        if world.node(1).process.alive:
            is_past_the_end.append(True)
        else:
            await world.power_on(1)
        assert await read_tags(world) == {"a": "b"}
        await copy_and_verify(world)
        await world.finish()
        assert (await read_tags(world), await world.read("k")) == ({"a": "b"}, DATA)

    is_past_the_end: list[bool] = []
    moment = 0
    while not is_past_the_end:
        moment += step
        run(scenario)


def test_deleting_the_current_version_reveals_the_next_one() -> None:
    """The oldest version is here, and the one between them is not."""

    async def scenario(world: MigratingCluster) -> None:
        await world.source(**VERSIONED)
        ids = [(await world.write("k", b"%d" % n, to=SOURCE)).version_id for n in range(3)]
        await world.begin(**VERSIONED)
        await world.client(partial(tag, version=ids[0]))
        await world.client(partial(delete, version=ids[2]))
        assert await world.read("k") == b"1"

    run(scenario)


@pytest.mark.parametrize("event", ["rebuild", "move"])
def test_placeholder_survives_a_rebuild_and_a_move(event: str) -> None:
    async def scenario(world: MigratingCluster) -> None:
        await begin(world, VERSIONED)
        await world.stand_by()
        await world.client(tag)
        if event == "move":
            world.set_weights(0, 1)
            await move(world)
        else:
            world.power_off(1)
            await world.replace(1, 0)
            await world.spawn(world.node(1).process, world.node(1).maintenance.rebuilder.run_once())
        assert (await world.census()).is_healthy
        await copy_and_verify(world)
        assert (await read_tags(world), await world.get("k", bucket=HERE)) == ({"a": "b"}, DATA)

    simulate_with(MigratingCluster, scenario, **TWO_POOLS)


def test_version_is_copied_first_while_a_node_is_older() -> None:
    async def scenario(world: MigratingCluster) -> None:
        await begin(world, VERSIONED)
        world.node(2).membership.set_heartbeat_value(LEVEL, PLACEHOLDERS - 1)
        await world.client(tag)
        assert await world.get("k", bucket=HERE) == DATA

    run(scenario)


@BOTH
def test_placeholder_is_no_copy(settings: dict[str, str]) -> None:
    async def scenario(world: MigratingCluster) -> None:
        await begin(world, settings)
        await world.stand_by()
        await world.client(tag)
        job = await world.task(TaskKind.VERIFY)
        (line,) = job.reports[TaskKind.VERIFY].named
        assert line.endswith("is missing in this cluster")
        await world.finish()
        assert await world.versions(HERE) == []

    run(scenario)


@pytest.mark.parametrize("settings", [{}, {"versioning": "Suspended"}], ids=["plain", "suspended"])
def test_placeholder_follows_the_source(settings: dict[str, str]) -> None:
    async def scenario(world: MigratingCluster) -> None:
        await begin(world, settings)
        await world.stand_by()
        await world.client(tag)
        await world.write("k", b"second", to=SOURCE)
        assert (await world.read("k"), await read_tags(world)) == (b"second", {})
        await world.client(tag)
        await world.on(1, lambda o, d: o.delete(SOURCE, "k", version="null", deadline=d))
        with pytest.raises(NoSuchKey):
            await world.read("k")
        await world.write("k", b"third", to=SOURCE)
        await world.client(tag)
        await world.write("k", b"fourth", to=SOURCE)
        await copy_and_verify(world)
        assert await world.get("k", bucket=HERE) == b"fourth"

    run(scenario)


def test_changed_placeholder_is_copied_back() -> None:
    async def scenario(world: MigratingCluster) -> None:
        await begin(world, VERSIONED)
        await world.stand_by()
        await world.client(tag)
        await world.task(TaskKind.BACK)
        assert (await world.on(1, lambda o, d: o.head(SOURCE, "k", deadline=d))).tags == {"a": "b"}

    run(scenario)


def test_refused_delete_does_not_make_a_version_seem_deleted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A reclaim would delete its original."""

    async def scenario(world: MigratingCluster) -> None:
        await world.source(**LOCKED)
        version = (await world.write("k", to=SOURCE, system=HELD)).version_id
        await world.begin(**LOCKED)
        migration, original = world.node(1).engine.migration, JobStore.list_deletions_of_key

        async def delete_and_list(*arguments: Any, deadline: float) -> set[str]:
            monkeypatch.undo()
            with pytest.raises(ObjectLocked):
                await world.client(partial(delete, version=version))
            return await original(*arguments, deadline=deadline)

        listed = await migration.sources.for_job(await world.job()).lister.list_key_versions("k")
        monkeypatch.setattr(JobStore, "list_deletions_of_key", delete_and_list)
        before = KeyDiff(key="k", source=listed)
        diff = await world.on(
            1, lambda o, d: read_local_side(o, migration.job_store, HERE, before, lambda: d)
        )
        assert [state for _, state, _ in diff.classify_versions()] == [VersionCopyState.PLACEHOLDER]

    run(scenario)


def test_parts_are_read_and_copied_and_a_cancelled_copy_frees_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(world: MigratingCluster) -> None:
        await world.source()
        await put_two_parts(world)
        await world.begin()
        await world.stand_by()
        await world.client(tag)
        reader = await world.client(lambda s, d: s.get(HERE, "k", part_number=2, deadline=d))
        assert (reader.start, reader.end) == (2_200_000, 4_400_000)
        files = count_files(world)
        original, stalled = SourceBucket.read_range, asyncio.Event()

        async def stall(source: SourceBucket, version: Any, start: int, end: int) -> bytes:
            if start:
                stalled.set()
                await asyncio.Event().wait()
            return await original(source, version, start, end)

        async def count_uploads() -> int:
            return len((await world.on(2, lambda o, d: o.list_uploads(HERE, deadline=d))).uploads)

        monkeypatch.setattr(SourceBucket, "read_range", stall)
        await world.queue(TaskKind.COPY)
        node = world.node(1)
        copying = world.spawn(node.process, node.maintenance.migration.run_once())
        await asyncio.wait_for(stalled.wait(), 60)
        assert await count_uploads() == 1
        copying.cancel()
        await world.until(lambda: count_files(world) == files, DRIVE_UNLINK_AFTER_S + 10)
        assert await count_uploads() == 0
        monkeypatch.undo()
        await world.work(lambda job: job.whole)
        assert await world.get("k", bucket=HERE) == await world.get("k", bucket=SOURCE)
        assert await read_tags(world) == {"a": "b"}

    run(scenario)


@pytest.mark.parametrize("event", ["versioning", "finish"])
def test_copy_in_flight_commits_by_the_bucket_as_it_is_then(
    event: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(world: MigratingCluster) -> None:
        await begin(world, {})
        body_writer = world.node(1).objects.body_writer
        original = type(body_writer).store

        async def change_and_store(*arguments: Any, **options: Any) -> Any:
            monkeypatch.undo()
            if event == "versioning":
                enable = partial(dict.update, **VERSIONED)
                await world.on(
                    2, lambda o, d: o.configure_bucket(HERE, enable, at_once=True, deadline=d)
                )
            else:
                await world.client(partial(delete, version=""))
                await world.finish()
            return await original(*arguments, **options)

        monkeypatch.setattr(type(body_writer), "store", change_and_store)
        node = world.node(1)
        await world.spawn(node.process, node.maintenance.migration.run_once())
        expected = await world.versions(SOURCE) if event == "versioning" else []
        assert await world.versions(HERE) == expected

    run(scenario)


@BOTH
def test_refused_copy_does_not_fetch_its_source(settings: dict[str, str]) -> None:
    async def scenario(world: MigratingCluster) -> None:
        await begin(world, settings)
        files, only_if = count_files(world), {"source_conditions": Conditions(if_match=("0" * 32,))}
        for copy in (
            lambda s, d: s.copy(HERE, "k", HERE, "new", **only_if, deadline=d),
            lambda s, d: s.copy_part(HERE, "k", None, HERE, "new", "id", 1, **only_if, deadline=d),
        ):
            with pytest.raises(PreconditionFailed):
                await world.client(copy)
        assert count_files(world) == files
        await world.client(lambda s, d: s.copy(HERE, "k", HERE, "new", deadline=d))
        assert await world.read("new") == DATA

    run(scenario)
