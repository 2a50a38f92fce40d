"""Keeps a node from following a drive or a peer that belongs to a diverged copy of its store (decision 0068)."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace

from msgspec.structs import replace as replace_fields

from node.cluster.drives import divergence
from node.cluster.drives.drive_matching import list_expected_drives
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.lineage import NO_LINEAGE, Lineage
from node.cluster.drives.startup_classification import DriveClassification, DriveStartupState
from node.runtime.interfaces import Clock

RIVAL_PROBE_INTERVAL_S = 60.0
CONFIRM_WITHIN_S = 60.0
_REPORTED_S = 1.5 * RIVAL_PROBE_INTERVAL_S
Probes = Sequence[DriveClassification]


@dataclass(frozen=True, slots=True, kw_only=True)
class Origin:
    """What the launch has learned from the folders (node.app.launch.copies)."""

    lineage: Lineage = NO_LINEAGE  # only `folders`, `originals` and `is_copy`
    rivals: tuple[ClusterLayout, ...] = ()  # the formats of the copies that were not chosen


def exclude_diverged(probe: DriveClassification) -> DriveClassification:
    return replace(
        probe,
        kind=DriveStartupState.FOREIGN,
        reason="holds a diverged copy of this store, and is not used",
        format=None,
        excluded_format=probe.format or probe.excluded_format,
        is_diverged=True,
    )


class CopyCheck:
    def __init__(self, node: str, origin: Origin, clock: Clock) -> None:
        self._node, self._clock = node, clock
        self._rivals = origin.rivals
        self.lineage = origin.lineage  # what the node's drives should store
        self._start = ""
        self._refused: dict[str, tuple[ClusterLayout, float]] = {}  # by peer: its layout, and when
        self._returned_at: dict[str, float] = {}  # by former member: its last reply
        self._revisions: dict[str, int] = {}  # of the layout that each peer last sent
        self._unconfirmed: tuple[int, float] | None = None  # the own revision, and since when
        self.list_peers_at_revision: Callable[[int], Collection[str]] = lambda _: ()

    # ---- recording this start ----
    @property
    def is_start_confirmed(self) -> bool:
        return bool(self._start) and self.lineage.confirmed >= self._start

    def forget_start(self) -> None:
        """Makes `advance_start` record another."""
        self._start = ""

    def learn(self, stored: ClusterLayout) -> None:
        if stored.node == self._node:
            self.lineage = self.lineage.merge(stored.lineage)

    def advance_start(
        self, layout: ClusterLayout, probes: Probes, draw_id: Callable[[], bytes]
    ) -> bool:
        """Adds or confirms this start of a single node, and returns whether there is something to store."""
        if self.is_start_confirmed or layout.nodes != (self._node,) or self.is_outdated(layout):
            return False
        found = [p.format for p in probes if p.format and p.kind is DriveStartupState.OURS]
        aware = [each for each in found if not self._start or self._start in each.lineage.starts]
        expected = len(list_expected_drives(layout, self._node))
        if 2 * len(aware) <= expected:
            return False
        is_second_step = bool(self._start)
        if not is_second_step:
            self.lineage = self.lineage.add_start(draw_id())
            self._start = self.lineage.starts[-1]
        if is_second_step or expected == 1:
            self.lineage = replace_fields(self.lineage, confirmed=self._start)
        return True

    # ---- local drives ----
    def is_outdated(self, layout: ClusterLayout) -> bool:
        """Returns whether the node has found only drives that were given up, so that it lacks later writes."""
        return layout.revision < self.lineage.later_revision

    def accept_outdated(self) -> None:
        self.lineage = replace_fields(self.lineage, later_revision=0)

    def select_rivals(self, probes: Probes, known: ClusterLayout | None) -> tuple[set[str], str]:
        """Returns the listed paths that must not be merged, and the question to the owner if there is one."""
        found = {probe.path: probe.format for probe in probes if probe.format}
        kept = {path: each for path, each in found.items() if each not in self._rivals}
        if known is not None:
            return {p for p, each in found.items() if self.is_rival(known, each, probes)}, ""
        if not kept:
            return set(found), ""
        copies = divergence.group_into_copies(kept)
        if live := divergence.find_live_copy(copies):
            return found.keys() - live.formats.keys(), ""
        return set(found), f"{divergence.describe_choice(copies)}. Then restart the node"

    def is_rival(self, layout: ClusterLayout, stored: ClusterLayout, probes: Probes) -> bool:
        """Returns whether a drive that the node has just found is from a diverged copy."""
        if stored.cluster_id != layout.cluster_id:
            return False
        if stored in self._rivals:
            return True
        if stored.node != self._node or not self.lineage.starts:  # there is nothing to compare
            stored = replace_fields(stored, lineage=self.lineage)
        if self.is_start_confirmed and stored.lineage.has_run_without(self.lineage):
            return True
        formats = [each for p in probes if (each := p.format or p.excluded_format)]
        mine = replace_fields(layout, lineage=self.lineage)
        return divergence.have_diverged(mine, stored, formats) or self.is_conflicting(
            layout, stored, probes
        )

    # ---- other nodes ----
    def record_unmet_peers(self, peers: Collection[str]) -> bool:
        """Returns whether there is something to store."""
        before = self.lineage
        self.lineage = replace_fields(before, unmet_peers=tuple(sorted(peers)))
        return self.lineage != before

    def record_former_member(self, node: str) -> None:
        if node in self.lineage.unmet_peers:
            self._returned_at[node] = self._clock.monotonic()

    def list_returned_nodes(self) -> list[str]:
        """Returns the running nodes that were removed before they could show whether this one was restored."""
        now = self._clock.monotonic()
        return [node for node, at in self._returned_at.items() if now - at <= _REPORTED_S]

    def is_conflicting(self, layout: ClusterLayout, other: ClusterLayout, probes: Probes) -> bool:
        """Returns whether `other` does not continue this node's history, or would discard writes."""
        if layout.cluster_id != other.cluster_id:
            return False
        if layout.find_divergence(other):
            return True
        if other.revision <= layout.revision:
            return False
        peers = self.list_peers_at_revision(layout.revision)
        unaware = {drive.id for drive in layout.drives if drive.node in peers}
        own = (probe.format for probe in probes if probe.format)
        unaware.update(each.drive_id for each in own if each.revision <= layout.revision)
        return divergence.discards_writes(layout, other, unaware)

    def refuses_peer(
        self, layout: ClusterLayout, other: ClusterLayout, sender: str, probes: Probes
    ) -> bool:
        """Checks another node's layout, and remembers a refused one for `list_rival_nodes`."""
        if is_refused := self._is_rival_cluster(layout, other, probes):
            self._refused[sender] = other, self._clock.monotonic()
            self._unconfirmed = None  # the peers that refute it may restart
        return is_refused

    def awaits_confirmation(self, layout: ClusterLayout, other: ClusterLayout, sender: str) -> bool:
        """Returns whether `other` has a finished move that peers which have not answered yet could refute.

        The wait is limited, because they may have taken part in the move and be dead now.
        """
        if layout.cluster_id != other.cluster_id:
            return False
        self._revisions[sender] = other.revision
        unheard = {d.id for d in other.drives if self._revisions.get(d.node, 0) <= layout.revision}
        if not divergence.discards_writes(layout, other, unheard):
            return False
        now = self._clock.monotonic()
        if self._unconfirmed is None or self._unconfirmed[0] != layout.revision:
            self._unconfirmed = layout.revision, now
        return now - self._unconfirmed[1] < CONFIRM_WITHIN_S

    def list_rival_nodes(self, layout: ClusterLayout, probes: Probes) -> list[str]:
        """Returns their addresses."""
        now = self._clock.monotonic()
        return sorted(
            other.nodes_by_id[peer].address if peer in other.nodes_by_id else peer
            for peer, (other, at) in self._refused.items()
            if now - at <= _REPORTED_S and self._is_rival_cluster(layout, other, probes)
        )

    def _is_rival_cluster(
        self, layout: ClusterLayout, other: ClusterLayout, probes: Probes
    ) -> bool:
        if layout.cluster_id != other.cluster_id:
            return False
        # A single node makes every revision itself.
        is_alone = self.is_start_confirmed and layout.nodes == (self._node,)
        if is_alone and other.revision > layout.revision:
            return True
        return _have_removed_each_other(layout, other) or self.is_conflicting(layout, other, probes)


def _have_removed_each_other(one: ClusterLayout, two: ClusterLayout) -> bool:
    """Holds even after the revisions at which they split have left their histories."""
    return set(one.nodes).isdisjoint(two.nodes) and all(
        any(node in theirs.nodes_by_id for node in mine.nodes)
        for mine, theirs in ((one, two), (two, one))
    )
