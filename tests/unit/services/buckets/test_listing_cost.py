"""Tests of the cost of a listing page, measured in rows read and drive operations."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

import pytest

from node.base.limits import MAX_LIST_KEYS, SCAN_PAGE_BYTES
from node.base.model.listings import ListRequest, ObjectListing
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.storage_engine.catalog import row_format
from tests.fakes.in_process_cluster import InProcessCluster, simulate
from tests.fakes.memory_drive import MemoryCursor, MemoryDisk

READ_QUORUM = 8


class Cost:
    """Counts rows read and scan operations from its creation on."""

    def __init__(self, world: InProcessCluster, monkeypatch: pytest.MonkeyPatch) -> None:
        self.rows = self.scans = 0
        item = MemoryCursor.current_row

        def looked_at(cursor: MemoryCursor) -> tuple[bytes, bytes] | None:
            self.rows += 1
            return item(cursor)

        def seen(op: drive_ops.DriveOp) -> None:
            self.scans += isinstance(op, drive_ops.Scan)

        monkeypatch.setattr(MemoryCursor, "current_row", looked_at)
        for disk in disks(world):
            disk.seen = seen


def disks(world: InProcessCluster) -> list[MemoryDisk]:
    return [disk for of_node in world.disks.values() for disk in of_node]


def fill(
    world: InProcessCluster,
    bucket: str,
    keys: Iterable[str],
    *,
    metadata: str = "",
    in_doubt_on: Iterable[MemoryDisk] = (),
) -> None:
    """Writes committed objects directly into every drive's catalog."""
    found = {}
    for number, key in enumerate(keys, start=1):
        epoch = ep.make_epoch(number, bytes(ep.ATTEMPT_BYTES))
        record = rec.Record(
            epoch=epoch,
            base=ep.ZERO,
            kind=rec.RecordKind.OBJECT,
            mtime_ns=7,
            metadata={"m": metadata},
        )
        row = row_format.REGISTER + rec.catalog_key(bucket, key)
        entry = row_format.EntryRow(epoch, ep.ZERO, rec.encode(record), row_format.SHARD_NONE)
        found[row] = row_format.encode(row, row_format.RegisterRow(epoch, (entry,)))
    for disk in disks(world):
        disk.engine.write(found, {})
    for disk in in_doubt_on:
        open_writes = (
            row_format.make_in_doubt_row_key(row[1:], ep.make_epoch(n, bytes(ep.ATTEMPT_BYTES)))
            for n, row in enumerate(found, 1)
        )
        disk.engine.write({row: row_format.encode_timestamp(row, 0.0) for row in open_writes}, {})
        disk.engine.sync_wal()


async def page(world: InProcessCluster, *, delimiter: str = "", after: str = "") -> ObjectListing:
    return await world.on(
        1,
        lambda o, d: o.list_objects(
            "bucket", ListRequest(delimiter=delimiter, after=after), deadline=d
        ),
    )


def test_delimiter_listing_skips_keys_under_common_prefixes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        fill(world, "bucket", [f"{group}/{n:05}" for group in "abc" for n in range(3000)] + ["d"])
        cost = Cost(world, monkeypatch)
        found = await page(world, delimiter="/")
        assert found.common_prefixes == ("a/", "b/", "c/")
        assert [o.key for o in found.objects] == ["d"] and found.next_after is None
        assert cost.scans == READ_QUORUM
        assert cost.rows <= READ_QUORUM * (len("abcd") + 1)  # one row per prefix, of 9,000

    simulate(scenario)


def test_page_reads_only_its_own_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        fill(world, "bucket", [f"{n:05}" for n in range(2 * MAX_LIST_KEYS + 1)])
        after: str | None = ""
        sizes = []
        while after is not None:
            with monkeypatch.context() as patched:
                cost = Cost(world, patched)
                found = await page(world, after=after)
            sizes.append(len(found.objects))
            assert cost.scans == READ_QUORUM
            assert cost.rows <= READ_QUORUM * (MAX_LIST_KEYS + 2)
            after = found.next_after
        assert sizes == [MAX_LIST_KEYS, MAX_LIST_KEYS, 1]

    simulate(scenario)


def test_keys_in_doubt_on_one_node_need_no_lookup() -> None:
    """A power-off can leave thousands of keys in doubt on a drive; a lookup for each would take minutes."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        keys = [f"{n:03}" for n in range(200)]
        fill(world, "bucket", keys, in_doubt_on=world.disks[world.names[0]])
        world.power_off(1)
        await world.power_on(1)
        await world.on(1, lambda o, d: o.head_bucket("bucket", deadline=d))
        seen: Counter[type] = Counter()
        for disk in disks(world):
            disk.seen = lambda op: seen.update([type(op)])
        assert [one.key for one in (await page(world)).objects] == keys
        assert seen[drive_ops.Read] == 0 and seen[drive_ops.Scan] >= READ_QUORUM

    simulate(scenario)


def test_drives_send_large_records_in_small_pages() -> None:
    """A thousand multipart records would exceed the RPC message size."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        keys = [f"{n:02}" for n in range(20)]
        record_bytes = SCAN_PAGE_BYTES // 4
        fill(world, "bucket", keys, metadata="m" * record_bytes)
        answers: Counter[int] = Counter()
        decode = drive_ops.decode_reply

        def measured(data: bytes) -> drive_ops.Reply:
            answers[len(data) // record_bytes] += 1
            return decode(data)

        with pytest.MonkeyPatch.context() as patched:
            patched.setattr(drive_ops, "decode_reply", measured)
            found = await world.on(1, lambda o, d: o.list_versions("bucket", deadline=d))
        assert [version.key for version in found.versions] == keys
        assert max(answers) <= SCAN_PAGE_BYTES // record_bytes + 1

    simulate(scenario)
