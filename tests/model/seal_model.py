"""Explicit-state model of sealing the drives of one erasure set (node/storage_engine/catalog/placement_gate.py).

A coordinator with the old placement sends one commit to each drive at any time. Meanwhile the set is sealed and
scanned, drives lose power, and one is replaced and rebuilt. Once a scan has found no key, that write must never be
acknowledged. Once a majority has confirmed the seal, the coordinator must never find a read quorum again. move_model
assumes exactly this.

The replacement and the seal are revisions of one layout, so the node that acts on the later one knows both.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import combinations
from typing import NamedTuple

RULES = {
    "majority": "the scan starts when a majority of the drives is sealed",
    "scan_seals": "the scan carries the seal to every drive that it reads",
    "durable": "a drive replies only when the seal is durable",
    "rebuild_seals": "a rebuild carries the seal to the new drive",
    "skip_rebuilding": "a drive that is being rebuilt does not count for the scan",
}
Slots = frozenset[int]
REPLACED = 0  # the slot whose drive may be lost


class State(NamedTuple):
    is_agreed: bool = False  # the seal is in the layout
    sealed: Slots = frozenset()
    confirmed: Slots = frozenset()  # told the rebalancer that they are sealed
    scanned: Slots = frozenset()  # reported no key
    holders: Slots = frozenset()
    votes: Slots = frozenset()
    adopted: Slots = frozenset()  # refuse the commit, which is of the old view
    rebuild: str = ""  # then "before seal" or "after seal", then "done"


def list_steps(s: State, n: int, without: str) -> Iterator[tuple[str, State]]:
    majority, lost = n // 2 + 1, frozenset({REPLACED})
    is_rebuilding = s.rebuild not in ("", "done")
    yield "the seal is agreed", s._replace(is_agreed=True)
    for slot in range(n):
        one, is_empty = {slot}, is_rebuilding and slot == REPLACED
        if slot not in s.sealed | s.adopted:
            yield f"{slot} accepts", s._replace(holders=s.holders | one, votes=s.votes | one)
        if s.is_agreed and not is_empty:
            yield (
                f"{slot} is sealed",
                s._replace(sealed=s.sealed | one, confirmed=s.confirmed | one),
            )
        may_scan = s.is_agreed and (len(s.confirmed) >= majority or without == "majority")
        if may_scan and slot not in s.holders and (not is_empty or without == "skip_rebuilding"):
            sealed = s.sealed if without == "scan_seals" else s.sealed | one
            yield f"{slot} has no key", s._replace(sealed=sealed, scanned=s.scanned | one)
        if without == "durable":
            yield f"{slot} loses power", s._replace(sealed=s.sealed - one)
    if not s.rebuild:
        emptied = s._replace(sealed=s.sealed - lost, holders=s.holders - lost, adopted=lost)
        yield "replaced", emptied._replace(rebuild="after seal" if s.is_agreed else "before seal")
    if is_rebuilding:
        seals = s.rebuild == "after seal" and without != "rebuild_seals"
        for sources in map(frozenset, combinations(range(1, n), min(majority, n - 1))):
            rebuilt = s._replace(
                rebuild="done",
                adopted=s.adopted | sources,
                holders=s.holders | lost if s.holders & sources else s.holders,
                sealed=s.sealed | lost if seals else s.sealed,
            )
            yield f"rebuilt from {sorted(sources)}", rebuilt


def is_violation(s: State, n: int) -> bool:
    read_quorum = n - n // 2
    readable = set(range(n)) - s.sealed - (set() if s.rebuild in ("", "done") else {REPLACED})
    is_scanned = len(s.scanned) >= read_quorum
    is_closed = is_scanned or len(s.confirmed) > n // 2
    return (is_scanned and len(s.votes) > n // 2) or (is_closed and len(readable) >= read_quorum)


def find_counterexample(n: int, without: str = "") -> tuple[str, ...] | None:
    traces: dict[State, tuple[str, ...]] = {State(): ()}
    queue = deque(traces)
    while queue:
        state = queue.popleft()
        if is_violation(state, n):
            return traces[state]
        for what, after in list_steps(state, n, without):
            if after not in traces:
                traces[after] = (*traces[state], what)
                queue.append(after)
    return None
