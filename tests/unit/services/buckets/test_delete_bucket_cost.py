"""Tests that DeleteBucket decides correctly behind tombstones, and with work that does not grow with them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from node.base.errors import BucketNotEmpty, OutcomeUnknown
from node.base.model.objects import NewObjectMetadata
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.base.protocol.record import SYSTEM_BUCKET, RecordKind
from node.services.buckets import emptiness, listing, paged_scan
from node.services.buckets.emptiness import EmptinessUndecided
from tests.fakes.catalog_rows import Work, count_work, write_keys
from tests.fakes.in_process_cluster import InProcessCluster, simulate


@pytest.fixture(autouse=True)
def short_scans(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(emptiness, "FIRST_SCAN_ROWS", 10)
    monkeypatch.setattr(listing, "MAX_SKIPPED_ROWS", 10)


async def create_bucket_with_tombstones(world: InProcessCluster, count: int = 300) -> None:
    await world.bucket()
    write_keys(world, [f"{n:05}" for n in range(count)], RecordKind.TOMBSTONE)


async def try_to_delete(world: InProcessCluster) -> bool:
    try:
        await world.on(1, lambda o, d: o.delete_bucket("bucket", deadline=d))
    except BucketNotEmpty:
        return False
    return True


@pytest.mark.parametrize("last", list(RecordKind))
def test_work_does_not_grow_with_the_tombstones(last: RecordKind) -> None:
    works: list[Work] = []

    async def scenario(world: InProcessCluster) -> None:
        count = 1000 if works else 100
        await create_bucket_with_tombstones(world, count)
        for prefix in ("version/bucket/", "multipart/bucket/"):
            names = [f"{prefix}{n:05}\0id" for n in range(count)]
            write_keys(world, names, RecordKind.TOMBSTONE, bucket=SYSTEM_BUCKET)
        write_keys(world, ["last"], last)
        with count_work(world) as work:
            assert await try_to_delete(world) == (last is RecordKind.TOMBSTONE)
            await asyncio.sleep(0.5)
        works.append(work)

    simulate(scenario)
    simulate(scenario)
    assert works[1] == works[0]


def miss_on_node(number: int) -> Callable[[str, int], bool]:
    return lambda _key, slot: slot // 4 == number


def test_bucket_is_empty_although_every_node_missed_a_delete() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await create_bucket_with_tombstones(world)
        for number in range(4):
            write_keys(world, [f"key{number}"])
            write_keys(world, [f"key{number}"], RecordKind.TOMBSTONE, misses=miss_on_node(number))
        assert await try_to_delete(world)

    simulate(scenario)


@pytest.mark.parametrize("offline", [None, 4])
def test_key_on_a_bare_write_quorum_keeps_the_bucket(offline: int | None) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await create_bucket_with_tombstones(world)
        write_keys(world, ["key"], misses=lambda _, slot: slot < 7)
        if offline:
            world.power_off(offline)
            await world.detect_failures()
        assert not await try_to_delete(world)

    simulate(scenario)


def test_key_in_one_of_several_sets_keeps_the_bucket() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await create_bucket_with_tombstones(world)
        write_keys(world, ["key"])
        assert not await try_to_delete(world)
        write_keys(world, ["key"], RecordKind.TOMBSTONE)
        assert await try_to_delete(world)

    simulate(scenario, drives=12)


@pytest.mark.parametrize("is_acknowledged", [True, False])
def test_write_without_commit_flags_keeps_the_bucket(is_acknowledged: bool) -> None:
    """No checksum includes such a write."""

    async def scenario(world: InProcessCluster) -> None:
        await create_bucket_with_tombstones(world)
        for disk in world.all_disks():
            disk.refuse = lambda op: DriveFault.IO if type(op) is drive_ops.MarkCommitted else None
        if is_acknowledged:
            await world.put("key", b"data")
        else:
            world.lose = lambda sender, target, what: what == "COMMIT answer"
            with pytest.raises(OutcomeUnknown):
                await world.put("key", b"data")
            world.lose = lambda sender, target, what: False
        with count_work(world) as work:
            assert not await try_to_delete(world)
        assert work.rows < 300
        assert await world.get("key") == b"data"

    simulate(scenario)


def test_upload_behind_finished_ones_is_aborted() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        names = [f"multipart/bucket/{n:05}\0id" for n in range(100)]
        write_keys(world, names, RecordKind.TOMBSTONE, bucket=SYSTEM_BUCKET)
        await world.on(
            1, lambda o, d: o.create_upload("bucket", "k", NewObjectMetadata(), deadline=d)
        )
        await asyncio.sleep(1)
        assert await try_to_delete(world)
        await world.bucket()
        page = await world.on(1, lambda o, d: o.list_uploads("bucket", deadline=d))
        assert not page.uploads and page.next_key is None

    simulate(scenario)


@pytest.mark.parametrize("writes_between", [False, True])
def test_retries_make_progress_without_key_checksums(
    writes_between: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(paged_scan, "LIST_PAGE_S", 0.0)

    async def scenario(world: InProcessCluster) -> None:
        await create_bucket_with_tombstones(world, 55)
        for disks in world.disks.values():
            for disk in disks:
                disk.refuse = lambda op: (
                    drive_ops.DriveFault.BAD_REQUEST
                    if isinstance(op, drive_ops.ReadKeyChecksum)
                    else None
                )
        for _ in range(5):  # each attempt skips ten tombstones
            with pytest.raises(EmptinessUndecided):
                await try_to_delete(world)
        if writes_between:  # in the range that has been checked
            await world.put("00020a", b"data", at=2)
            for _ in range(2):
                with pytest.raises(EmptinessUndecided):
                    await try_to_delete(world)
        assert await try_to_delete(world) != writes_between

    simulate(scenario)
