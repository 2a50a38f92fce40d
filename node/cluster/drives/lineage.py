"""The part of format.json that tells a node's drives from copies that were used separately (decision 0068)."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

STARTS_KEPT = 64
START_ID_BYTES = 6


class Lineage(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A start is named by a counter and a random id, so names sort by age.

    A start is `confirmed` only after most of the node's drives list it. Every later start with most drives knows it.
    """

    starts: tuple[str, ...] = ()
    confirmed: str = ""
    folders: tuple[tuple[str, str], ...] = ()  # each path at the last start, and its folder's id
    originals: tuple[str, ...] = ()  # in a copy: the paths that it must not open
    is_copy: bool = False  # until the owner chooses it, it shares the original's remote data
    later_revision: int = 0  # from a former drive, which keeps its old layout: one that it has seen
    unmet_peers: tuple[str, ...] = ()  # those that the node has served without since a start

    def add_start(self, random_id: bytes) -> Lineage:
        last = self.starts[-1].partition("-")[0] if self.starts else ""
        count = int(last) + 1 if last.isdecimal() else 1
        return self.merge(Lineage(starts=(f"{count:08}-{random_id.hex()}",)))

    def merge(self, other: Lineage) -> Lineage:
        starts = tuple(sorted({*self.starts, *other.starts})[-STARTS_KEPT:])
        return replace(
            self,
            starts=starts,
            confirmed=max(self.confirmed, other.confirmed),
            later_revision=max(self.later_revision, other.later_revision),
            unmet_peers=tuple(sorted({*self.unmet_peers, *other.unmet_peers})),
        )

    def has_run_without(self, other: Lineage) -> bool:
        """Returns whether this has a start that `other` never learned of."""
        may_be_forgotten = len(other.starts) >= STARTS_KEPT and self.confirmed < other.starts[0]
        return bool(self.confirmed) and self.confirmed not in other.starts and not may_be_forgotten


NO_LINEAGE = Lineage()
