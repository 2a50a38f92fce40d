"""Tests `CommitCopy`, which gives a new record the inline shard of an existing one."""

import pytest

from node.base.limits import DRIVE_EMBEDDED_SHARD_BYTES
from node.base.protocol import drive_ops
from node.base.protocol import record as rec
from node.base.protocol.epoch import ZERO
from node.storage_engine.errors import DriveError
from tests.property.catalog_drive import drive, epoch

KEY, KEPT = b"bucket\0key", b"bucket\0kept"
WRITTEN, COPIED, DELETED = epoch(1, 1), epoch(1, 2), epoch(2, 3)


def inline(of):
    return rec.encode(
        rec.Record(epoch=of, base=ZERO, kind=rec.RecordKind.OBJECT, mtime_ns=1, size=1, inline=True)
    )


COPY = drive_ops.CommitCopy(KEPT, inline(COPIED), (KEY, WRITTEN))


def shards(one, key):
    return [entry.shard for entry in one.run(drive_ops.Read(key, True))[0].entries]


@pytest.mark.parametrize("size", [20, DRIVE_EMBEDDED_SHARD_BYTES + 1])
def test_copy_outlives_its_source_and_is_idempotent(size):
    with drive() as one:
        one.run(drive_ops.Commit(KEY, inline(WRITTEN), b"s" * size))
        vote, waits_for_a_sync = one.run(COPY)
        assert vote.accepted and waits_for_a_sync
        one.run(drive_ops.Commit(KEY, rec.encode(rec.new_tombstone(DELETED, WRITTEN, 2, 0))))
        one.run(drive_ops.MarkCommitted(KEY, DELETED))
        assert one.run(COPY)[0].accepted
        assert shards(one, KEY) == [b""]
        assert shards(one, KEPT) == [b"s" * size]


@pytest.mark.parametrize(
    "held",
    [
        drive_ops.Repair(KEY, inline(WRITTEN), bare=True),
        drive_ops.Repair(KEY, inline(DELETED), b"other"),
    ],
    ids=["without its shard", "another version"],
)
def test_copy_fails_without_the_source_shard(held):
    with drive() as one:
        one.run(held)
        with pytest.raises(DriveError) as refused:
            one.run(COPY)
        assert refused.value.fault is drive_ops.DriveFault.NOT_FOUND
        assert shards(one, KEPT) == []


@pytest.mark.parametrize(
    "later",
    [
        drive_ops.Fence(KEY, DELETED),
        drive_ops.Commit(KEY, rec.encode(rec.new_tombstone(DELETED, WRITTEN, 2, 0))),
    ],
    ids=["fence", "commit"],
)
@pytest.mark.parametrize("is_duplicate", [False, True])
def test_copy_of_the_newest_version_fails_after_a_later_write(later, is_duplicate):
    copy = drive_ops.CommitCopy(KEPT, inline(COPIED), (KEY, WRITTEN), if_newest=True)
    with drive() as one:
        one.run(drive_ops.Commit(KEY, inline(WRITTEN), b"shard"))
        if is_duplicate:
            one.run(copy)
        one.run(later)
        if is_duplicate:
            assert one.run(copy)[0].accepted
        else:
            with pytest.raises(DriveError):
                one.run(copy)
        assert shards(one, KEPT) == [b"shard"] * is_duplicate


def test_fence_after_a_copy_is_enforced():
    with drive() as one:
        one.run(drive_ops.Commit(KEY, inline(WRITTEN), b"shard"))
        one.run(COPY)
        one.run(drive_ops.Fence(KEY, epoch(5, 1)))
        late = drive_ops.Commit(KEY, rec.encode(rec.new_tombstone(DELETED, WRITTEN, 2, 0)))
        assert not one.run(late)[0].accepted
