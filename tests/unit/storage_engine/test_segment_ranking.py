"""Tests that the choice of a segment to compact is about the best one, and does not read all segments."""

from __future__ import annotations

import random

import pytest

from node.storage_engine.catalog.segment_table import SegmentTable, SegmentUsage
from node.storage_engine.segments.ranking import GarbageRanking
from tests.unit.storage_engine.counted_drive import Drive

SIZE = 1 << 20


@pytest.mark.parametrize("count", [300, 30_000])
def test_choice_is_nearly_the_best_and_reads_few_segments(
    count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng, table = random.Random(count), Drive().catalog.segments.table
    ranking = GarbageRanking(table)
    live = {number: rng.randrange(SIZE // 4, SIZE + 1) for number in range(count)}
    for number, size in live.items():
        table.set(number, SegmentUsage(SIZE, size))
    assert ranking.find_most_garbage(0.8, lambda *_: True, only_new=False) is None
    reads: list[int] = []
    get = SegmentTable.get
    monkeypatch.setattr(
        SegmentTable, "get", lambda self, number: reads.append(number) or get(self, number)
    )
    for _ in range(20):
        changed = rng.choice(list(live))
        live[changed] = rng.choice([0, SIZE, live[changed] // 2])
        table.set(changed, SegmentUsage(SIZE, live[changed]))
        reads.clear()
        chosen = ranking.find_most_garbage(0.5, lambda number, _: number != 7, only_new=False)
        assert chosen is not None and chosen != 7 and len(reads) < 40
        assert (
            live[chosen] <= min(size for number, size in live.items() if number != 7) + SIZE / 256
        )
        del live[chosen]
        table.remove(chosen)
