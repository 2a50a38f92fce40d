"""What a drive took and let go: a yes while it remembers, and no proof of anything where it may have forgotten."""

from __future__ import annotations

from node.limits import ATTEMPT_LIFE_S, DRIVE_RECALL_S, DRIVE_SUPERSEDED_KEPT
from node.protocol import drive_ops
from node.storage_engine.catalog.key_ops import KeyOps
from node.storage_engine.catalog.superseded import SupersededEpochs
from node.storage_engine.layout import FreeSpace
from tests.contract.drive_world import NO_RESERVE
from tests.property.test_catalog_oracle import KEYS, SMALL, Drive, drive, epoch, record

FIRST, SECOND, THIRD = (epoch(number, 1) for number in (1, 2, 3))
RIVAL = epoch(2, 2)  # on the first, as the second is


def _commit(keys: KeyOps, of: bytes, base: bytes) -> drive_ops.Committed:
    data = record(of, base, tombstone=False, shard=SMALL)
    reply, _ = keys.commit(drive_ops.Commit(KEYS[0], data, SMALL))
    assert isinstance(reply, drive_ops.Committed)
    return reply


class Clock:
    now_s = 1000.0

    def __call__(self) -> float:
        return self.now_s


def _opened(one: Drive, clock: Clock) -> KeyOps:
    return KeyOps(one.catalog, FreeSpace(str(one.path), NO_RESERVE), clock)


def test_a_late_commit_is_refused_for_sure_only_by_a_drive_that_cannot_have_had_it() -> None:
    clock = Clock()
    with drive() as one:
        keys = _opened(one, clock)
        for of, base in ((SECOND, FIRST), (THIRD, SECOND)):
            assert _commit(keys, of, base).accepted
        keys.decided(drive_ops.Decided(KEYS[0], THIRD))
        assert _commit(keys, SECOND, FIRST).accepted, "it was taken once"

        keys = _opened(one, clock)
        clock.now_s += 2
        refused = _commit(keys, SECOND, FIRST)
        assert refused == drive_ops.Committed(False, THIRD, recalls_ms=2001)
        # The third was written on the second, which is older than the rival: so the rival was never here.
        assert _commit(keys, RIVAL, FIRST) == drive_ops.Committed(False, THIRD)
        clock.now_s += DRIVE_RECALL_S
        assert _commit(keys, SECOND, FIRST) == drive_ops.Committed(False, THIRD)


def test_it_remembers_as_long_as_votes_count_or_knows_that_it_does_not() -> None:
    assert DRIVE_RECALL_S > ATTEMPT_LIFE_S
    clock = Clock()
    let_go = SupersededEpochs(clock)
    clock.now_s += DRIVE_RECALL_S
    let_go.add(b"old")
    clock.now_s += DRIVE_RECALL_S + 1
    let_go.add(b"new")
    assert let_go.recalls_ms == 0 and b"new" in let_go.since and b"old" not in let_go.since
    for number in range(DRIVE_SUPERSEDED_KEPT):
        let_go.add(b"%d" % number)
    assert b"new" not in let_go.since and let_go.recalls_ms == 1
