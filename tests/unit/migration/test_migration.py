"""Tests that migration copies each version once and in order, survives power-offs and keeps client writes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
import pytest

from node.base import limits
from node.base.errors import PreconditionFailed, Unavailable
from node.base.model.listings import CompletedPart, ListRequest
from node.base.model.objects import Conditions, NewObjectMetadata
from node.base.protocol.record import RecordKind
from node.cluster.shards.upload_bodies import BytesBody
from node.migration.admin import MigrationAdmin
from node.migration.job import TaskKind, queue_task_if_absent, reason_not_verified
from node.migration.source_versions import SourceVersion, assign_sort_keys
from node.runtime.network.http_client import HttpResponse
from tests.fakes.catalog_rows import write_keys
from tests.fakes.in_process_cluster import make_data, simulate_with
from tests.fakes.migrating_cluster import HERE, SOURCE, MigratingCluster, is_copied

PLAIN = {"content-type": "binary/octet-stream"}  # the S3 API's default


def run(scenario: Callable[[MigratingCluster], Awaitable[None]]) -> None:
    simulate_with(MigratingCluster, scenario)  # type: ignore[arg-type]


def test_versions_keep_their_order_and_ids() -> None:
    async def scenario(world: MigratingCluster) -> None:
        await world.source(versioning="Enabled")
        await world.begin(versioning="Enabled")
        for number in range(3):
            await world.write("a", make_data(100 + number), to=SOURCE, metadata={"n": str(number)})
        await world.remove("a", of=SOURCE)
        await world.write("b", make_data(3_000_000), to=SOURCE, tags={"x": "1"})
        job = await world.work(is_copied)
        assert await world.versions(HERE) == await world.versions(SOURCE)
        tally = job.reports[TaskKind.COPY].tally
        assert (tally.versions, tally.copied, tally.failed, tally.etags) == (5, 5, 0, 0)
        assert await world.get("b", bucket=HERE) == make_data(3_000_000)
        job = await world.task(TaskKind.CONTENT)
        assert reason_not_verified(job) == "", job.reports

    run(scenario)


def test_unversioned_bucket_keeps_timestamps_and_client_changes() -> None:
    async def scenario(world: MigratingCluster) -> None:
        await world.source()
        for key in ("deleted", "old", "same"):
            await world.write(key, key.encode(), to=SOURCE)
        await world.begin()
        await world.write("old", b"new", to=HERE)
        importer = world.node(1).engine.migration.importer
        await importer.delete_and_block_recopy(
            HERE, "deleted", deadline=world.clock.monotonic() + 10
        )
        await world.work(is_copied)
        assert await world.keys(bucket=HERE) == ["old", "same"]
        assert await world.get("old", bucket=HERE) == b"new"
        assert (await world.versions(HERE))[-1] == (await world.versions(SOURCE))[-1]
        assert reason_not_verified(await world.task(TaskKind.VERIFY)) == ""

    run(scenario)


@pytest.mark.parametrize("delimiter", ["", "/"])
def test_merged_listing_continues_after_empty_pages(
    delimiter: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(world: MigratingCluster) -> None:
        await world.source()
        for key in ("b/there", "d"):
            await world.write(key, to=SOURCE)
        await world.begin()
        deleted = [f"{folder}/{name}" for folder in "abc" for name in ("", *"123456")]
        write_keys(world, deleted, RecordKind.TOMBSTONE, bucket=HERE)
        write_keys(world, ["c/here"], bucket=HERE)
        monkeypatch.setattr("node.services.buckets.listing.MAX_SKIPPED_ROWS", 2)
        monkeypatch.setattr("node.services.buckets.paged_scan.LIST_PAGE_S", 0.0)
        pages: list[list[str]] = []
        after = ""
        while after is not None:
            page = await world.client(
                lambda store, d, at=after: store.list_objects(
                    HERE, ListRequest(delimiter=delimiter, after=at), deadline=d
                )
            )
            pages.append([*page.common_prefixes, *(one.key for one in page.objects)])
            after = page.next_after
        assert pages[0] == []
        expected = ["b/", "c/", "d"] if delimiter else ["b/there", "c/here", "d"]
        assert [name for names in pages for name in names] == expected

    run(scenario)


def test_power_off_neither_loses_nor_duplicates_versions() -> None:
    async def scenario(world: MigratingCluster) -> None:
        await world.source(versioning="Enabled")
        for number in range(12):
            await world.write(f"k{number % 4}", make_data(50 + number), to=SOURCE)
        await world.remove("k1", of=SOURCE)
        await world.begin(versioning="Enabled")
        for moment in (40, 160):
            turn = world.node(1).maintenance.migration.run_once()
            await world.crash_during(1, moment, turn)
            assert not world.node(1).process.alive, "the job finished before the crash point"
            await world.power_on(1)
        job = await world.work(is_copied)
        assert await world.versions(HERE) == await world.versions(SOURCE)
        assert job.reports[TaskKind.COPY].tally.versions == 13
        assert reason_not_verified(await world.task(TaskKind.VERIFY)) == ""

    run(scenario)


def test_throttling_source_is_retried() -> None:
    async def scenario(world: MigratingCluster) -> None:
        await world.source()
        await world.write("a", to=SOURCE)
        await world.begin()
        slow = b"<Error><Code>SlowDown</Code></Error>"
        world.fault = lambda method, url: HttpResponse(503, {}, slow)
        job = await world.work(lambda job: bool(job.waits))
        assert "default/there answered 503 SlowDown" in job.waits
        world.fault = lambda method, url: None
        job = await world.work(is_copied)
        assert not job.waits and await world.get("a", bucket=HERE) == b"1"

    run(scenario)


def test_source_timeout_is_reported_and_retried() -> None:
    class Slow(MigratingCluster):
        lag_s = 0.0

        async def request(self, *what: Any, **how: Any) -> HttpResponse:
            await asyncio.sleep(self.lag_s)
            return await super().request(*what, **how)

    async def scenario(world: Slow) -> None:
        await world.source()
        await world.write("a", to=SOURCE)
        await world.begin()
        world.lag_s = 3600.0
        job = await world.work(lambda job: bool(job.waits))
        assert job.waits.startswith("default/there ") and job.waits.endswith("within 30 s")
        world.lag_s = 5.0
        job = await world.work(is_copied)
        assert not job.waits and await world.get("a", bucket=HERE) == b"1"

    simulate_with(Slow, scenario)


def test_object_changed_during_copy_is_copied_next_round() -> None:
    async def scenario(world: MigratingCluster) -> None:
        await world.source()
        for key in ("a", "b"):
            await world.write(key, to=SOURCE)
        await world.begin()
        changed = HttpResponse(412, {}, b"<Error><Code>PreconditionFailed</Code></Error>")
        world.fault = lambda method, url: changed if url.endswith("/a") else None
        job = await world.work(is_copied)
        assert job.reports[TaskKind.COPY].named == (
            "a: changed at the source; the next round retries it",
        )
        assert not job.whole, "reads still fall back to the source"
        world.fault = lambda method, url: None
        assert await world.read("a") == b"1"
        job = await world.task(TaskKind.COPY)
        assert job.whole and await world.keys(bucket=HERE) == ["a", "b"]

    run(scenario)


def test_final_round_applies_source_deletes_and_overwrites() -> None:
    async def scenario(world: MigratingCluster) -> None:
        await world.source()
        for key in ("deleted", "changed", "mine"):
            await world.write(key, to=SOURCE)
        await world.begin()
        await world.work(is_copied)
        await world.remove("deleted", of=SOURCE)
        await world.write("changed", b"later", to=SOURCE)
        await world.write("mine", b"here", to=HERE)
        job = await world.task(TaskKind.COPY)
        assert "deleted" in await world.keys(bucket=HERE), "only the last round deletes"
        job = await world.task(TaskKind.VERIFY)
        assert job.reports[TaskKind.VERIFY].named == ("deleted: was deleted at the source",)
        await world.task(TaskKind.SWITCH)
        assert await world.keys(bucket=HERE) == ["changed", "mine"]
        assert await world.get("changed", bucket=HERE) == b"later"
        assert await world.get("mine", bucket=HERE) == b"here"
        assert reason_not_verified(await world.task(TaskKind.VERIFY)) == ""

    run(scenario)


def test_suspended_bucket_keeps_its_null_version() -> None:
    async def scenario(world: MigratingCluster) -> None:
        await world.source(versioning="Enabled")
        for number in range(2):
            await world.write("a", make_data(10 + number), to=SOURCE)
        suspend = {"versioning": "Suspended"}
        await world.on(
            1, lambda o, d: o.configure_bucket(SOURCE, lambda s: s.update(suspend), deadline=d)
        )
        await world.write("a", b"null", to=SOURCE)
        await world.begin(**suspend)
        await world.work(is_copied)
        found = await world.versions(HERE)
        assert found == await world.versions(SOURCE) and found[0][1] == "null"
        await world.write("a", b"newer", to=HERE)
        assert [one[1] for one in await world.versions(HERE)] == [one[1] for one in found]
        await world.task(TaskKind.COPY)
        assert await world.get("a", bucket=HERE) == b"newer"

    run(scenario)


@pytest.mark.parametrize("settings", [{}, {"versioning": "Enabled"}])
def test_source_changes_apply_again_after_rollback(settings: dict[str, str]) -> None:
    """Clients switch to the cluster, back to the source, and to the cluster again."""

    async def scenario(world: MigratingCluster) -> None:
        await world.source(**settings)
        for key in ("mine", "old", "removed"):
            await world.write(key, key.encode(), to=SOURCE)
        await world.begin(**settings)
        await world.work(is_copied)
        await world.client(lambda store, d: store.delete(HERE, "removed", deadline=d))
        for key in ("mine", "deleted there"):
            await world.write(key, b"here", to=HERE, headers=PLAIN)
        await world.task(TaskKind.BACK)
        assert await world.get("mine", bucket=SOURCE) == b"here"
        assert await world.keys(bucket=SOURCE) == ["deleted there", "mine", "old"]
        for key in ("mine", "removed"):
            await world.write(key, b"there again", to=SOURCE)
        await world.remove("deleted there", of=SOURCE)
        job = await world.task(TaskKind.SWITCH)
        assert not job.reports[TaskKind.SWITCH].tally.failed, job.reports
        assert await world.keys(bucket=HERE) == ["mine", "old", "removed"]
        for key in ("mine", "removed"):
            assert await world.get(key, bucket=HERE) == b"there again", key
        job = await world.task(TaskKind.CONTENT)
        assert reason_not_verified(job) == "", job.reports[TaskKind.CONTENT].named

    run(scenario)


def test_interrupted_rollback_resumes() -> None:
    async def scenario(world: MigratingCluster) -> None:
        await world.source()
        await world.write("old", to=SOURCE)
        await world.begin()
        await world.work(is_copied)
        for number in range(6):
            await world.write(f"k{number}", make_data(40 + number), to=HERE)
        job_store = world.node(2).engine.migration.job_store
        await job_store.update(
            HERE, lambda job: queue_task_if_absent(job, TaskKind.BACK), deadline=1e9
        )
        for moment in (30, 90):
            await asyncio.sleep(limits.MIGRATION_POLL_INTERVAL_S)
            await world.crash_during(1, moment, world.node(1).maintenance.migration.run_once())
            assert not world.node(1).process.alive, "the job finished before the crash point"
            await world.power_on(1)
        job = await world.work(lambda job: TaskKind.BACK in job.reports)
        assert job.paused and not job.whole, "clients write to the source again"
        assert await world.keys(bucket=SOURCE) == [*(f"k{n}" for n in range(6)), "old"]
        await world.write("k1", b"there again", to=SOURCE)
        await world.task(TaskKind.COPY)
        assert await world.get("k1", bucket=HERE) == b"there again"

    run(scenario)


def test_client_write_survives_finishing_the_migration() -> None:
    """In an unversioned bucket, a deleted key has a marker until the migration finishes."""

    async def scenario(world: MigratingCluster) -> None:
        await world.source()
        for key in ("a", "b"):
            await world.write(key, to=SOURCE)
        await world.begin()
        await world.work(is_copied)
        for key in ("a", "b"):
            await world.client(lambda store, d, key=key: store.delete(HERE, key, deadline=d))
        lister = world.node(1).engine.data_path.lister
        entries = lister.list_entries

        async def listed(bucket: str, **how: Any) -> Any:
            found = await entries(bucket, **how)
            if bucket == HERE:
                await world.write("a", b"new", to=HERE)
            return found

        lister.list_entries = listed
        await world.finish()
        assert await world.keys(bucket=HERE) == ["a"]
        assert await world.get("a", bucket=HERE) == b"new"

    run(scenario)


def test_empty_source_listing_deletes_nothing() -> None:
    """A source with an unmounted drive looks like this."""

    async def scenario(world: MigratingCluster) -> None:
        await world.source()
        await world.write("a", to=SOURCE)
        await world.begin()
        await world.work(is_copied)
        await world.remove("a", of=SOURCE)
        job_store = world.node(2).engine.migration.job_store
        await job_store.update(
            HERE, lambda job: queue_task_if_absent(job, TaskKind.SWITCH), deadline=1e9
        )
        job = await world.work(lambda job: bool(job.waits))
        assert "is now empty" in job.waits
        assert await world.keys(bucket=HERE) == ["a"]

    run(scenario)


def test_interrupted_start_leaks_and_hides_nothing() -> None:
    async def scenario(world: MigratingCluster) -> None:
        await world.source()
        await world.write("a", to=SOURCE)
        await world.begin()
        job_store = world.node(1).engine.migration.job_store
        job = await job_store.read(HERE, deadline=1e9)
        assert job is not None
        await job_store.delete(
            HERE, deadline=1e9
        )  # a bucket without its job must not report "a" as missing
        with pytest.raises(Unavailable, match="interrupted"):
            await world.read("a")
        with pytest.raises(Unavailable, match="interrupted"):
            await world.client(lambda store, d: store.list_objects(HERE, deadline=d))
        await job_store.create(job, deadline=1e9)
        assert await world.read("a") == b"1"
        # A job without its bucket is dropped.
        await job_store.create(msgspec.structs.replace(job, bucket="never-made"), deadline=1e9)
        end = world.clock.monotonic() + limits.MIGRATION_BEGIN_S + 60
        while "never-made" in await job_store.list_migrating_buckets(deadline=1e9):
            assert world.clock.monotonic() < end
            for node in world.up():
                await asyncio.wait(
                    {world.spawn(node.process, node.maintenance.migration.run_once())}
                )
            await asyncio.sleep(limits.MIGRATION_POLL_INTERVAL_S)

    run(scenario)


def test_source_outage_keeps_counters_exact() -> None:
    async def scenario(world: MigratingCluster) -> None:
        await world.source()
        for number in range(5):
            await world.write(f"k{number}", to=SOURCE)
        await world.begin()
        read: list[str] = []

        def fault(method: str, url: str) -> HttpResponse | None:
            """Fails from the third object on, until the job has reported that it is blocked."""
            if method == "GET" and "/k" in url:
                read.append(url)
                return HttpResponse(503, {}, b"") if len(read) > 2 and not waited else None
            return None

        waited: list[bool] = []
        world.fault = fault
        await world.work(lambda job: bool(job.waits))
        waited.append(True)
        job = await world.work(is_copied)
        tally = job.reports[TaskKind.COPY].tally
        assert (tally.versions, tally.copied, tally.failed) == (5, 5, 0)

    run(scenario)


def test_versions_with_equal_timestamps_get_a_stable_order() -> None:
    ids = [f"{number:08x}-0000-4000-8000-000000000000" for number in range(4)]
    listed = [
        SourceVersion(
            key="k", version=one, etag="e", size=1, mtime_ns=10**18, is_latest=one == ids[0]
        )
        for one in ids
    ]
    found = assign_sort_keys(listed)
    assert [one.version for one in found] == ids
    assert [one.sort_key for one in found] == sorted({one.sort_key for one in found})
    assert found == assign_sort_keys(listed) and found[1].sort_key.endswith(
        "00000001000040008000000000000000"
    )


def test_conditions_and_copies_see_objects_that_are_only_at_the_source() -> None:
    absent = Conditions(if_none_match=("*",))

    async def requests(store: Any, deadline: float) -> None:
        with pytest.raises(PreconditionFailed):
            await store.put(
                HERE, "a", BytesBody(b""), NewObjectMetadata(), conditions=absent, deadline=deadline
            )
        with pytest.raises(PreconditionFailed):
            await store.copy(HERE, "b", HERE, "c", conditions=absent, deadline=deadline)
        upload = await store.create_upload(HERE, "d", NewObjectMetadata(), deadline=deadline)
        name = (HERE, "d", upload.upload_id)
        part = await store.copy_part(HERE, "e", None, *name, 1, deadline=deadline)
        parts = (CompletedPart(number=1, etag=part.etag, checksums={}),)
        with pytest.raises(PreconditionFailed):
            await store.complete_upload(
                *name, parts, checksums={}, conditions=absent, deadline=deadline
            )

    async def scenario(world: MigratingCluster) -> None:
        await world.source()
        for key in "abcde":
            await world.write(key, key.encode(), to=SOURCE)
        await world.begin()
        await world.client(requests)
        assert [await world.read(key) for key in "acd"] == [b"a", b"c", b"d"]

    run(scenario)


def test_source_buckets_are_listed_in_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_BUCKETS_LISTED", 2)
    monkeypatch.setattr("node.migration.admin.MAX_BUCKETS_LISTED", 2)
    names = tuple(f"bucket-{number}" for number in range(5))

    async def scenario(world: MigratingCluster) -> None:
        for name in names:
            await world.make(name)
        engine = world.node(1).engine
        admin = MigrationAdmin(
            engine.objects,
            engine.migration.job_store,
            engine.migration.sources,
            None,
            engine.nodes_below_feature_level,
            world.clock,
            create_key=engine.migration.create_key,
            worker=world.node(1).maintenance.migration,
        )
        listed = await world.on(1, lambda _, d: admin.list_source_buckets("default"))
        assert tuple(name for name in listed if name.startswith("bucket-")) == names

    run(scenario)
