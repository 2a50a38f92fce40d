"""Tests how a drive responds to a late duplicate of a commit that it accepted and then superseded."""

from __future__ import annotations

from node.base.limits import DRIVE_RECALL_S, DRIVE_SUPERSEDED_KEPT
from node.base.protocol import drive_ops
from node.storage_engine.catalog.key_ops import KeyOps
from node.storage_engine.catalog.superseded_commits import SupersededEpochs
from node.storage_engine.folder_files import FreeSpace
from tests.contract.drive_harness import NO_RESERVE
from tests.property.catalog_drive import KEYS, SMALL, Drive, drive, epoch, record

FIRST, SECOND, THIRD = (epoch(number, 1) for number in (1, 2, 3))
RIVAL = epoch(2, 2)  # based on FIRST, like SECOND


def _commit(keys: KeyOps, of: bytes, base: bytes) -> drive_ops.CommitVote:
    data = record(of, base, tombstone=False, shard=SMALL)
    reply, _ = keys.commit(drive_ops.Commit(KEYS[0], data, SMALL))
    assert isinstance(reply, drive_ops.CommitVote)
    return reply


class Clock:
    now_s = 1000.0

    def __call__(self) -> float:
        return self.now_s


def _opened(one: Drive, clock: Clock) -> KeyOps:
    return KeyOps(one.catalog, FreeSpace(str(one.path), NO_RESERVE), clock)


def test_late_commit_is_definitely_refused_only_if_never_accepted() -> None:
    clock = Clock()
    with drive() as one:
        keys = _opened(one, clock)
        for of, base in ((SECOND, FIRST), (THIRD, SECOND)):
            assert _commit(keys, of, base).accepted
        keys.mark_committed(drive_ops.MarkCommitted(KEYS[0], THIRD))
        assert _commit(keys, SECOND, FIRST).accepted, "it was taken once"

        keys = _opened(one, clock)
        clock.now_s += 2
        refused = _commit(keys, SECOND, FIRST)
        assert refused == drive_ops.CommitVote(False, THIRD, recalls_ms=2001)
        # THIRD is based on SECOND, which is older than RIVAL, so this drive never accepted RIVAL.
        assert _commit(keys, RIVAL, FIRST) == drive_ops.CommitVote(False, THIRD)
        clock.now_s += DRIVE_RECALL_S
        assert _commit(keys, SECOND, FIRST) == drive_ops.CommitVote(False, THIRD)


def test_epochs_are_kept_while_votes_count_or_the_gap_is_reported() -> None:
    clock = Clock()
    superseded = SupersededEpochs(clock)
    clock.now_s += DRIVE_RECALL_S
    superseded.add(b"old")
    clock.now_s += DRIVE_RECALL_S + 1
    superseded.add(b"new")
    assert (
        superseded.complete_history_ms == 0
        and b"new" in superseded.since
        and b"old" not in superseded.since
    )
    for number in range(DRIVE_SUPERSEDED_KEPT):
        superseded.add(b"%d" % number)
    assert b"new" not in superseded.since and superseded.complete_history_ms == 1
