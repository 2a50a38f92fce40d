"""Ranks segments by their share of garbage, so that choosing one costs the same on a drive of any size."""

from __future__ import annotations

from collections.abc import Callable

from node.storage_engine.catalog.segment_table import SegmentTable, SegmentUsage

NEW_GARBAGE_SHARE = 1 / 256  # of a segment, before its index is searched for holes again
_STEPS = 256
_COMPARED = 32  # segments of one step; their shares differ by less than 1 / _STEPS


class GarbageRanking:
    """Keeps the segments that have garbage in steps of equal share. Callers hold the serving lock."""

    def __init__(self, table: SegmentTable) -> None:
        self._table = table
        self._step_of: dict[int, int] = {}
        self._all: list[set[int]] = [set() for _ in range(_STEPS + 1)]
        self._with_new_garbage: list[set[int]] = [set() for _ in range(_STEPS + 1)]

    def find_most_garbage(
        self, min_share: float, is_eligible: Callable[[int, SegmentUsage], bool], *, only_new: bool
    ) -> int | None:
        """Returns an eligible segment with about the largest share of garbage, if that is at least `min_share`.

        `only_new` skips the segments that have gained little garbage since they were searched for holes.
        """
        self._rank_changed_segments()
        steps = self._with_new_garbage if only_new else self._all
        for numbers in filter(None, reversed(steps[int(min_share * _STEPS) :])):
            found = []
            for number in numbers:
                usage = self._table.get(number)
                if (share := _compute_share(usage)) >= min_share and is_eligible(number, usage):
                    found.append((share, number))
                    if len(found) == _COMPARED:
                        break
            if found:
                return max(found)[1]
        return None

    def _rank_changed_segments(self) -> None:
        changed, self._table.unranked = self._table.unranked, set()
        for number in changed:
            if (step := self._step_of.pop(number, None)) is not None:
                self._all[step].discard(number)
                self._with_new_garbage[step].discard(number)
            usage = self._table.get(number)
            if number in self._table and (share := _compute_share(usage)):
                step = self._step_of[number] = int(share * _STEPS)
                self._all[step].add(number)
                new_bytes = usage.garbage - usage.tolerated
                if not usage.live or new_bytes > NEW_GARBAGE_SHARE * usage.size:
                    self._with_new_garbage[step].add(number)


def _compute_share(usage: SegmentUsage) -> float:
    return usage.garbage / (usage.garbage + usage.live) if usage.live else 1.0
