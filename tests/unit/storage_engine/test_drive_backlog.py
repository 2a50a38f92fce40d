"""Tests the counters and the index of a drive's backlog through restarts, power-offs, downgrades and corruption."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator

import pytest

from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.storage_engine.catalog import backlog, row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.repair_ops import RepairOps
from tests.fakes.memory_drive import MemoryDisk, MemoryEngine

DRIVE = bytes(16)
EPOCH = ep.make_epoch(1, bytes(ep.ATTEMPT_BYTES))
NODE = (12, 13, 14, 15)


class CountingEngine(MemoryEngine):
    rows_read = 0

    def get(self, row: bytes) -> bytes | None:
        self.rows_read += 1
        return super().get(row)

    def scan(self, start: bytes, end: bytes, **limits: int) -> Iterator[tuple[bytes, bytes]]:
        for item in super().scan(start, end, **limits):
            self.rows_read += 1
            yield item


class Drive:
    def __init__(self, *, finalized: bool = True) -> None:
        self.engine = CountingEngine()
        self.now = 1000.0
        self.open()
        if finalized:
            self.catalog.enable_segments()

    def open(self) -> None:
        segments = MemoryDisk(DRIVE).segments
        self.catalog = Catalog(self.engine, DRIVE, lambda: self.now, segments)  # type: ignore[arg-type]

    def restart(self) -> int:
        """Returns the number of rows that the start read."""
        self.catalog.write_pending_batch()
        self.engine.rows_read = 0
        self.open()
        return self.engine.rows_read

    def fill(self, count: int, missed: tuple[int, ...] = NODE, prefix: bytes = b"k") -> None:
        for number in range(count):
            self.catalog.enqueue_repair(b"%b%06d" % (prefix, number), EPOCH, missed)
            self.catalog.index_tombstone(b"%b%06d" % (prefix, number), known=False)
        self.catalog.write_pending_batch()

    def summarize(self) -> drive_ops.BacklogSummary:
        """Returns the summary once the backlog is counted."""
        for _ in range(1000):
            summary, _ = self.catalog.backlog.read_summary(drive_ops.ReadBacklog(True))
            assert isinstance(summary, drive_ops.BacklogSummary)
            if summary.is_counted:
                return summary
        raise AssertionError("the count does not end")

    def list_group(self, group: drive_ops.RepairGroup) -> list[bytes]:
        keys, start = [], group.head
        while start < group.tail:
            op = drive_ops.ListRepairs(group.missed, start, group.tail, 7)
            page, _ = self.catalog.backlog.list_repairs(op)
            assert isinstance(page, drive_ops.RepairEntryPage)
            keys += [entry.key for entry in page.entries]
            start = page.next_position
        return keys

    def assert_index_matches_rows(self) -> None:
        groups = self.summarize().groups
        rows = self.engine.rows
        queued = [
            (row_format.decode_queue(row, value).missed, row[1:])
            for row, value in rows.items()
            if row.startswith(b"q")
        ]
        listed = [(group.missed, key) for group in groups for key in self.list_group(group)]
        assert sorted(listed) == sorted(queued)
        assert {g.missed: g.count for g in groups} == Counter(missed for missed, _ in queued)
        assert self.catalog.queue_depth == len(queued)
        assert self.catalog.tombstones == sum(row.startswith(b"t") for row in rows)
        assert sum(row.startswith(b"h") for row in rows) == len(queued) + len(groups)


@pytest.mark.parametrize("finalized", [True, False])
def test_start_reads_as_many_rows_with_ten_times_the_backlog(finalized: bool) -> None:
    rows_read = []
    for count in (1100, 11_000):
        drive = Drive(finalized=finalized)
        drive.fill(count)
        rows_read.append(drive.restart())
        assert drive.catalog.queue_depth == (count if finalized else 1)
        drive.summarize()
        assert drive.catalog.queue_depth == drive.catalog.tombstones == count
    assert rows_read[0] == rows_read[1] < (20 if finalized else 20 + backlog.COUNT_PAGE_ROWS)


def test_summary_reads_no_row_and_a_small_group_only_its_own() -> None:
    drive = Drive()
    drive.fill(3000)
    drive.fill(3, (5,), prefix=b"k0015")
    drive.engine.rows_read = 0
    groups = {group.missed: group for group in drive.summarize().groups}
    assert drive.engine.rows_read == 0
    assert len(drive.list_group(groups[5,])) == drive.engine.rows_read == 3


def test_reads_pass_a_limited_number_of_removed_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    """RocksDB steps over each deleted row in the range of a read until it compacts them."""
    monkeypatch.setattr(backlog, "READ_WINDOW", 100)
    drive = Drive()
    drive.fill(999)
    drive.now += 60
    drive.fill(1, prefix=b"last")
    for number in range(999):
        drive.catalog.dequeue_repair(b"k%06d" % number, EPOCH)
    (group,) = drive.summarize().groups
    assert (group.count, group.tail - group.head, group.oldest_s) == (1, 900, 1000.0)
    assert drive.list_group(group) == [b"last000000"]
    for _ in range(9):
        (group,) = drive.summarize().groups
    assert (group.tail - group.head, group.oldest_s) == (1, 1060.0)
    drive.restart()
    assert drive.summarize().groups == (group,)


@pytest.mark.parametrize("finalized", [True, False])
@pytest.mark.parametrize("seed", range(6))
def test_index_matches_rows_after_random_changes_and_power_offs(
    monkeypatch: pytest.MonkeyPatch, seed: int, finalized: bool
) -> None:
    monkeypatch.setattr(backlog, "COUNT_PAGE_ROWS", 5)
    rng, drive = random.Random(seed), Drive(finalized=finalized)
    drive.restart()
    for step in range(600):
        catalog, key = drive.catalog, b"k%d" % rng.randrange(30)
        epoch = ep.make_epoch(rng.randint(1, 3), bytes(ep.ATTEMPT_BYTES))
        slots = tuple(sorted(rng.sample(range(3), rng.randint(1, 2))))
        drive.now += rng.choice((0, 0, 1, -1))
        match rng.randrange(12):
            case 0 | 1 | 2 | 3:
                catalog.enqueue_repair(key, epoch, slots)
            case 4 | 5 | 6:
                catalog.dequeue_repair(key, epoch, slots)
            case 7:
                catalog.ensure_tombstone_indexed(key)
            case 8:
                catalog.unindex_tombstone(key)
            case 9 | 10:
                catalog.backlog.read_summary(drive_ops.ReadBacklog(True))
            case _ if rng.random() < 0.3:
                drive.engine.forget_unsynced(rng.randint(0, drive.engine.unsynced))
                drive.open()
        if step % 100 == 99:
            drive.assert_index_matches_rows()


def test_changes_by_an_older_release_are_counted() -> None:
    drive = Drive(finalized=False)
    drive.fill(5)
    rewritten, added = b"qk000001", b"qnew"
    entry = row_format.RepairQueueRow(EPOCH, 5.0, (3,))
    rows = {row: row_format.encode(row, entry) for row in (rewritten, added)}
    drive.engine.write({**rows, b"qk000002": None, b"tk000002": None}, {})
    drive.restart()
    drive.assert_index_matches_rows()


@pytest.mark.parametrize("prefix", [b"h\0", b"h\1", b"q", row_format.ROW_BACKLOG])
def test_corrupt_row_loses_no_other_entry(prefix: bytes) -> None:
    drive = Drive()
    drive.fill(5)
    row = min(row for row in drive.engine.rows if row.startswith(prefix))
    drive.engine.write({row: b"corrupt row"}, {})
    drive.restart()
    drive.list_group(drive.summarize().groups[0])
    drive.catalog.dequeue_repair(b"k000000", EPOCH)
    drive.assert_index_matches_rows()
    assert drive.catalog.queue_depth == 4


def test_pass_over_in_doubt_writes_visits_each_key_once() -> None:
    class CountingKeys(dict[bytes, dict[bytes, float]]):
        visits = 0

        def __iter__(self) -> Iterator[bytes]:
            self.visits += len(self)
            return super().__iter__()

    drive = Drive()
    keys = [b"k%04d" % number for number in range(1000)]
    drive.catalog.in_doubt = in_doubt = CountingKeys({key: {EPOCH: 1.0} for key in keys[::-1]})
    ops, listed = RepairOps(drive.catalog), [b""]
    for _ in range(100):
        page, _ = ops.list_in_doubt(drive_ops.ListPending(listed[-1], 10))
        assert isinstance(page, drive_ops.PendingPage)
        listed += [entry.key for entry in page.entries]
    assert listed[1:] == keys and not page.more
    assert in_doubt.visits == len(keys)
