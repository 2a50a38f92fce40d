"""Tests that inventory reports are complete, written once per period and survive power-offs."""

from __future__ import annotations

import asyncio
import gzip
import hashlib
import time
from typing import Any

import pytest

from node.base import limits
from node.base.model.inventory_rules import parse_stored_inventory, write_inventory_documents
from node.base.model.notifications import NOTIFICATION
from node.base.model.objects import NewObjectMetadata, Subresource
from node.cluster.shards.upload_bodies import BytesBody
from node.services.object_jobs import bucket_ranges, inventory, inventory_rows
from tests.fakes.in_process_cluster import InProcessCluster, simulate_with
from tests.unit.services.events.webhook_cluster import RULE, WebhookCluster
from tests.unit.services.object_jobs.inventories import (
    DAY_S,
    ShortDays,
    buckets,
    configure,
    document,
    keys_of,
    reports,
    work,
)
from tests.unit.services.objects.versioning import delete, put

ALL = (
    "Size LastModifiedDate ETag StorageClass IsMultipartUploaded ReplicationStatus EncryptionStatus "
    "ObjectLockRetainUntilDate ObjectLockMode ObjectLockLegalHoldStatus IntelligentTieringAccessTier "
    "BucketKeyStatus ChecksumAlgorithm ObjectAccessControlList ObjectOwner LifecycleExpirationDate"
)


def use_small_ranges(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bucket_ranges, "PAGE_KEYS", 2)
    monkeypatch.setattr(bucket_ranges, "RANGE_KEYS", 3)
    monkeypatch.setattr(inventory_rows, "ROUND_RANGES", 2)


def run(scenario) -> None:
    simulate_with(ShortDays, scenario)


def test_a_report_has_the_layout_of_aws() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await buckets(world, document("ETag Size", prefix="a/"))
        for key in ("a/1 =ü", "b", "a/2"):
            await world.put(key, key.encode())
        await work(world)
        [report] = await reports(world)
        root, begun_s = "lists/bucket/daily", int(report["creationTimestamp"]) / 1000
        assert abs(begun_s - world.clock.now()) < DAY_S / 10
        moment = time.strftime("%Y-%m-%d %H-%M", time.gmtime(begun_s))
        hive = f"/hive/dt={moment.replace(' ', '-')}/symlink.txt"
        found = await world.keys(bucket="reports")
        assert [key.removeprefix(root) for key in found if "/data/" not in key] == [
            f"/{moment.replace(' ', 'T')}Z/manifest.checksum",
            f"/{moment.replace(' ', 'T')}Z/manifest.json",
            hive,
        ]
        [file] = report["files"]
        links = await world.get(root + hive, bucket="reports")
        assert links.decode() == f"s3://reports/{file['key']}"
        assert file["key"].startswith(f"{root}/data/") and file["key"].endswith(".csv.gz")
        assert report["sourceBucket"] == "bucket"
        assert report["destinationBucket"] == "arn:aws:s3:::reports"
        assert (report["version"], report["fileFormat"]) == ("2016-11-30", "CSV")
        assert report["fileSchema"] == "Bucket, Key, Size, ETag"
        lines = gzip.decompress(await world.get(file["key"], bucket="reports")).decode()
        etags = [hashlib.md5(text.encode()).hexdigest() for text in ("a/1 =ü", "a/2")]
        assert lines == (
            f'"bucket","a/1%20%3D%C3%BC","7","{etags[0]}"\n"bucket","a/2","3","{etags[1]}"\n'
        )

    run(scenario)


def test_report_files_trigger_notifications() -> None:
    async def scenario(world: InProcessCluster) -> None:
        assert isinstance(world, WebhookCluster)
        await buckets(world, document())
        await world.on(
            1,
            lambda o, d: o.configure_bucket(
                "reports", lambda there: there.update({NOTIFICATION: RULE}), deadline=d
            ),
        )
        await work(world)
        await world.run_delivery()
        names = [key.rpartition("/")[2] for key in world.delivered_keys]
        assert sorted(names) == ["manifest.checksum", "manifest.json", "symlink.txt"]

    simulate_with(WebhookCluster, scenario)


def test_every_version_with_every_column() -> None:
    rule = "<Rule><ID>r</ID><Prefix/><Status>Enabled</Status><Expiration><Days>9</Days></Expiration></Rule>"

    async def scenario(world: InProcessCluster) -> None:
        await buckets(world, "")
        await world.put("k", b"before")
        await configure(
            world,
            document(ALL, "All"),
            versioning="Enabled",
            objectLock="GOVERNANCE 3 Days",
            lifecycle=f"<LifecycleConfiguration>{rule}</LifecycleConfiguration>",
        )
        second = await put(world, "k", b"second")
        new = NewObjectMetadata(
            system={"acl": "READ http://acs.amazonaws.com/groups/global/AllUsers"}
        )
        last = await world.on(
            1, lambda o, d: o.put("bucket", "k", BytesBody(b"last"), new, deadline=d)
        )
        await world.on(
            2,
            lambda o, d: o.update_object_lock_state(
                "bucket",
                "k",
                lambda p: type(p)(legal_hold=True),
                aspect=Subresource.LEGAL_HOLD,
                version=second,
                deadline=d,
            ),
        )
        await put(world, "gone", b"")
        await delete(world, "gone")
        await work(world)
        [report] = await reports(world)
        columns = f"Bucket Key VersionId IsLatest IsDeleteMarker {ALL}"
        assert report["fileSchema"] == columns.replace(" ", ", ")
        marker, hidden, *versions = report["rows"]
        assert (marker["IsDeleteMarker"], marker["IsLatest"]) == ("true", "true")
        assert hidden["IsLatest"] == hidden["IsDeleteMarker"] == "false"
        empty = {name for name, value in marker.items() if not value}
        assert empty == set(ALL.split()) - {"LastModifiedDate"}
        assert [row["VersionId"] for row in versions] == [last.version_id, second, ""]
        assert [row["Size"] for row in versions] == ["4", "6", "6"]
        assert [row["ObjectLockMode"] for row in versions] == ["GOVERNANCE", "", ""]
        assert [row["ObjectLockLegalHoldStatus"] for row in versions] == ["OFF", "ON", "OFF"]
        assert [bool(row["LifecycleExpirationDate"]) for row in versions] == [True, False, False]
        assert versions[0]["ObjectLockRetainUntilDate"].startswith("2023-11-17T")
        assert {row["EncryptionStatus"] for row in versions} == {"NOT-SSE"}
        assert versions[0]["ObjectAccessControlList"] != versions[1]["ObjectAccessControlList"]

    run(scenario)


def test_reports_are_written_daily_and_after_configuration_changes() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await buckets(world, document())
        await work(world, turns=3)
        assert len(await reports(world)) == 1  # empty but complete
        await asyncio.sleep(DAY_S - world.clock.now() % DAY_S)
        await work(world, turns=3)
        assert len(await reports(world)) == 2
        await configure(world, document("Size"))
        await work(world, turns=3)
        assert [r["fileSchema"] for r in await reports(world)][-1] == "Bucket, Key, Size"
        await configure(world, "")
        await asyncio.sleep(DAY_S)
        await work(world, turns=2)
        assert len(await reports(world)) == 3

    run(scenario)


def test_weekly_reports_come_on_sundays() -> None:
    weekly = parse_stored_inventory(document(frequency="Weekly"))
    daily = parse_stored_inventory(document())
    day_s = 86400.0
    thursday = 1_700_092_800.0  # 2023-11-16
    due = [weekly.is_due(thursday, thursday + n * day_s, day_s) for n in range(5)]
    assert due == [False, False, False, True, True]
    assert not weekly.is_due(thursday + 3 * day_s, thursday + 9 * day_s, day_s)
    assert [daily.is_due(thursday, thursday + n * day_s / 2, day_s) for n in range(3)] == [
        False,
        False,
        True,
    ]


@pytest.mark.parametrize("messages", range(40, 320, 40))
def test_another_node_finishes_report_after_power_off(
    messages: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The report is complete, lists each key once and leaves no orphaned data file."""
    use_small_ranges(monkeypatch)
    monkeypatch.setattr(inventory, "INVENTORY_FILE_BYTES", 1)

    async def scenario(world: InProcessCluster) -> None:
        await buckets(world, document("Size", "All" if messages % 80 else "Current"))
        keys = [f"k{number:02d}" for number in range(14)]
        for key in keys:
            await world.put(key, b"1")
        await world.crash_during(1, messages, world.node(1).engine.inventories.run_once())
        await work(world, turns=2)
        found = await reports(world)
        assert [keys_of(report) for report in found] == [keys] * len(found) and found
        named = {file["key"] for report in found for file in report["files"]}
        assert named == {key for key in await world.keys(at=2, bucket="reports") if "/data/" in key}

    run(scenario)


def test_long_report_is_interleaved_with_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    use_small_ranges(monkeypatch)
    monkeypatch.setattr(inventory, "INVENTORY_RUN_S", 0.02)

    async def scenario(world: InProcessCluster) -> None:
        await buckets(world, document())
        await world.on(
            1,
            lambda o, d: o.configure_bucket(
                "reports",
                lambda s: write_inventory_documents(s, {"daily": document(prefix="none")}),
                deadline=d,
            ),
        )
        keys = [f"k{number:02d}" for number in range(30)]
        for key in keys:
            await world.put(key, b"1")
        node, order = world.node(1), []
        for _ in range(30):
            await world.spawn(node.process, node.engine.inventories.run_once())
            order += [
                r["sourceBucket"] for r in await reports(world) if r["sourceBucket"] not in order
            ]
        assert order == ["reports", "bucket"]
        long = next(r for r in await reports(world) if r["sourceBucket"] == "bucket")
        assert keys_of(long) == keys and len(long["files"]) > 2

    run(scenario)


def test_deleting_the_configuration_removes_partial_report(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    use_small_ranges(monkeypatch)
    monkeypatch.setattr(inventory, "INVENTORY_RUN_S", 0.02)

    async def scenario(world: InProcessCluster) -> None:
        await buckets(world, document(), versioning="Enabled")
        await world.on(
            1,
            lambda o, d: o.configure_bucket(
                "reports", lambda there: there.update(versioning="Enabled"), deadline=d
            ),
        )
        for number in range(30):
            await world.put(f"k{number:02d}", b"1")
        node = world.node(1)
        await world.spawn(node.process, node.engine.inventories.run_once())
        assert await world.keys(bucket="reports")
        await configure(world, "")
        await world.spawn(node.process, node.engine.inventories.run_once())
        left = await world.on(1, lambda o, d: o.list_versions("reports", deadline=d))
        assert left.versions == ()

    run(scenario)


def test_two_leaders_write_one_report() -> None:
    """The second node overtakes the first while that writes a data file."""

    async def scenario(world: InProcessCluster) -> None:
        await buckets(world, document())
        await world.put("k", b"1")
        for node in world.up():
            node.engine.cluster.is_leader = lambda: True  # type: ignore[method-assign]
        slow = world.node(1)
        deliver = slow.objects.put_log_or_inventory_file

        async def late(*what: Any) -> Any:
            await asyncio.sleep(5)
            return await deliver(*what)

        slow.objects.put_log_or_inventory_file = late  # type: ignore[method-assign]
        first = world.spawn(slow.process, slow.engine.inventories.run_once())
        await asyncio.sleep(1)
        await world.spawn(world.node(2).process, world.node(2).engine.inventories.run_once())
        [report] = await reports(world)
        await first
        assert await reports(world) == [report] and keys_of(report) == ["k"]
        there = [key for key in await world.keys(bucket="reports") if "/data/" in key]
        assert there == [file["key"] for file in report["files"]]

    run(scenario)


def test_failing_destination_blocks_no_other_report() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await buckets(world, document())
        await world.bucket("elsewhere")
        other = document().replace("reports", "elsewhere")
        await world.on(
            1,
            lambda o, d: o.configure_bucket(
                "elsewhere", lambda s: write_inventory_documents(s, {"daily": other}), deadline=d
            ),
        )
        await world.put("k", b"1")
        await world.on(1, lambda o, d: o.delete_bucket("reports", deadline=d))
        await work(world)
        assert "bucket/daily" in world.node(1).engine.inventories.problem
        assert len(await world.keys(bucket="elsewhere")) == 3
        await world.on(1, lambda o, d: o.create_bucket("reports", "other owner", deadline=d))
        await asyncio.sleep(limits.BUCKET_CACHE_S)
        await work(world, turns=2)
        assert await world.keys(bucket="reports") == []
        await world.on(1, lambda o, d: o.delete_bucket("reports", deadline=d))
        await world.bucket("reports")
        await asyncio.sleep(limits.BUCKET_CACHE_S)
        await work(world, turns=2)
        [report] = await reports(world)
        assert keys_of(report) == ["k"]
        assert world.node(1).engine.inventories.problem == ""

    run(scenario)
