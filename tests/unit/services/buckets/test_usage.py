"""Tests of bucket usage counters and quotas."""

from __future__ import annotations

import asyncio
import random

import pytest

from node.base.errors import CodedError, QuorumLost
from node.base.limits import DRIVE_STATE_CHECK_S, RECOUNT_EVERY_S
from node.base.model.buckets import BucketUsage, Quota
from node.base.model.listings import CompletedPart
from node.base.model.objects import NewObjectMetadata
from node.base.model.versions import ENABLED, VERSIONING
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.cluster.shards.upload_bodies import BytesBody
from node.services.buckets.quota import set_quota
from node.storage_engine.catalog import row_format
from tests.fakes.in_process_cluster import InProcessCluster, simulate

SETTLED_S = 2.0  # until every drive has the commit notification
_ALL = drive_ops.Recount(1000)


async def usage(world: InProcessCluster, bucket: str = "bucket", at: int = 1) -> BucketUsage:
    return (await world.on(at, lambda o, d: o.get_usage([bucket], deadline=d)))[bucket]


async def listed(world: InProcessCluster, bucket: str) -> BucketUsage:
    """Computes the usage from a listing."""
    page = await world.on(1, lambda o, d: o.list_versions(bucket, deadline=d))
    objects = [v.size for v in page.versions if v.is_latest and not v.is_delete_marker]
    older = [v.size for v in page.versions if not v.is_latest and not v.is_delete_marker]
    return BucketUsage(
        objects=len(objects),
        size_bytes=sum(objects),
        older_versions=len(older),
        older_bytes=sum(older),
    )


async def versioned(world: InProcessCluster, name: str) -> None:
    await world.bucket(name)
    await world.on(
        1,
        lambda o, d: o.configure_bucket(
            name, lambda settings: settings.update({VERSIONING: ENABLED}), deadline=d
        ),
    )


@pytest.mark.parametrize("seed", range(6))
def test_usage_matches_listings(seed: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        rng = random.Random(seed)
        await world.bucket("plain")
        await versioned(world, "kept")

        async def change(count: int) -> None:
            for _ in range(count):
                at = rng.choice([n for n in range(1, 5) if world.node(n).process.alive])
                bucket, key = rng.choice(["plain", "kept"]), rng.choice("abcdef")
                if rng.random() < 0.7:
                    await world.put(key, bytes(rng.randrange(2000)), at=at, bucket=bucket)
                else:
                    await world.delete(key, at=at, bucket=bucket)

        async def agree() -> None:
            await asyncio.sleep(SETTLED_S)
            for bucket in ("plain", "kept"):
                assert await usage(world, bucket) == await listed(world, bucket)

        await change(15)
        await agree()
        offline = rng.randrange(2, 5)
        world.power_off(offline)
        await world.detect_failures()
        await change(10)
        await agree()
        await world.power_on(offline)  # its counters are stale
        await agree()
        await world.repair()
        await agree()
        for node in world.up():
            for drive in node.drives:
                assert not drive.catalog.usage.recount(_ALL)[0].corrected
        total = await world.spawn(
            world.node(1).process, world.node(1).engine.usages.refresh_cluster_total(deadline=1e9)
        )
        shown = [await listed(world, bucket) for bucket in ("plain", "kept")]
        assert total is not None
        assert total.objects == sum(each.objects for each in shown)
        assert total.older_bytes == sum(each.older_bytes for each in shown)

    simulate(scenario, seed=seed)


def test_an_upload_counts_once_it_is_completed() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        upload = await world.on(
            1, lambda o, d: o.create_upload("bucket", "k", NewObjectMetadata(), deadline=d)
        )
        part = await world.on(
            1,
            lambda o, d: o.upload_part(
                "bucket", "k", upload.upload_id, 1, BytesBody(bytes(5000)), deadline=d
            ),
        )
        await asyncio.sleep(SETTLED_S)
        assert await usage(world) == BucketUsage()
        parts = (CompletedPart(number=1, etag=part.etag),)
        await world.on(
            1,
            lambda o, d: o.complete_upload(
                "bucket", "k", upload.upload_id, parts, checksums={}, deadline=d
            ),
        )
        await asyncio.sleep(SETTLED_S)
        assert await usage(world) == BucketUsage(objects=1, size_bytes=5000)

    simulate(scenario)


def test_drives_without_counters_are_ignored_and_recounted() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", b"12345")
        await asyncio.sleep(SETTLED_S)
        drives = [drive for node in world.up() for drive in node.drives]
        for drive in drives[:8]:  # as a version without usage counters leaves them
            drive.catalog.usage.invalidate()
            drive.catalog.delete(row_format.USAGE + b"bucket")
        assert await usage(world) == BucketUsage(objects=1, size_bytes=5)
        drives[8].catalog.usage.invalidate()
        with pytest.raises(QuorumLost, match="7 of 16"):
            await usage(world)
        await asyncio.sleep(DRIVE_STATE_CHECK_S + 1)  # until the next drive check
        failing = drives[0].disk
        failing.refuse = lambda op: DriveFault.IO if isinstance(op, drive_ops.Recount) else None
        for node in world.up():
            await world.spawn(node.process, node.maintenance.recounter.run_once())
        assert await usage(world) == BucketUsage(objects=1, size_bytes=5)
        assert [bool(drive.catalog.usage.counted_s) for drive in drives] == [False] + [True] * 15

    simulate(scenario)


def test_recount_corrects_and_reports_wrong_counter() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", b"12345")
        await asyncio.sleep(SETTLED_S)
        node = world.node(1)
        tallies = node.drives[0].catalog.usage
        tallies.record_change(b"bucket\0none", (0, 0, 0), (7, 7, 7))
        corrected: list[int] = []
        node.metrics.count_usage_corrections = corrected.append
        await asyncio.sleep(DRIVE_STATE_CHECK_S + 1)
        await world.spawn(node.process, node.maintenance.recounter.run_once())
        assert not corrected  # no recount is due
        for drive in node.drives:
            drive.catalog.usage.counted_s -= RECOUNT_EVERY_S
        await asyncio.sleep(DRIVE_STATE_CHECK_S + 1)
        await world.spawn(node.process, node.maintenance.recounter.run_once())
        assert sorted(corrected) == [0, 0, 0, 1]
        assert tallies.read_usage(drive_ops.ReadUsage(("bucket",)))[0] == drive_ops.BucketUsages(
            (drive_ops.UsageCounts(1, 5),)
        )

    simulate(scenario)


async def limited(world: InProcessCluster, quota: Quota) -> None:
    await world.on(
        1,
        lambda o, d: o.configure_bucket(
            "bucket", lambda settings: set_quota(settings, quota), at_once=True, deadline=d
        ),
    )


def test_a_write_beyond_the_quota_is_refused_before_its_body_is_read() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("a", bytes(600))
        await asyncio.sleep(SETTLED_S)
        await limited(world, Quota(size_bytes=1000))
        body = BytesBody(bytes(600))
        with pytest.raises(CodedError, match="1000 bytes and 600") as refused:
            await world.on(
                1, lambda o, d: o.put("bucket", "b", body, NewObjectMetadata(), deadline=d)
            )
        assert refused.value.code == "QuotaExceeded"
        assert await body.readinto(memoryview(bytearray(600))) == 600  # the body is unread
        await world.put("b", bytes(400))  # reaches the quota exactly
        # This node's own writes count immediately.
        with pytest.raises(CodedError, match="1000 are used"):
            await world.put("c", b"1")
        await world.delete("a")
        await world.put("c", bytes(600))  # so do its deletes
        await limited(world, Quota(objects=2))
        with pytest.raises(CodedError, match="2 objects"):
            await world.put("d", b"")
        await limited(world, Quota())
        await world.put("d", bytes(5000))

    simulate(scenario)


def test_quota_is_not_enforced_while_usage_is_unknown() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await limited(world, Quota(size_bytes=1))
        for node in world.up():
            for drive in node.drives:
                drive.catalog.usage.invalidate()
        await world.put("a", b"12345")

    simulate(scenario)
