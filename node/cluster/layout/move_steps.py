"""The edits that seal a running step, end it, or give up its lost targets (decision 0013)."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial

from msgspec.structs import replace

from erasure.key_ranges import find_owner, join_neighbors, measure_moves
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.layout_edits import put_node, set_drive_states
from node.cluster.drives.members import MemberState
from node.cluster.drives.set_edits import drop_sets
from node.cluster.layout.agreement import LayoutAgreement
from node.cluster.state.bootstrap import ClusterBootstrap


def seal_move(placement: int, layout: ClusterLayout) -> ClusterLayout:
    if layout.placement != placement or layout.former_ranges is None:
        return layout
    return replace(layout, sealed=max(placement, layout.sealed))


def finish_move(placement: int, layout: ClusterLayout) -> ClusterLayout:
    """Drops the previous placement, which the caller has proven empty. A late caller changes nothing."""
    if not layout.placement <= layout.sealed == placement or layout.former_ranges is None:
        return layout
    return replace(layout, placement=placement + 1, former_ranges=None)


def list_targets(layout: ClusterLayout) -> set[int]:
    return {
        target for _, target in measure_moves(layout.former_ranges or layout.ranges, layout.ranges)
    }


def abandon_step(layout: ClusterLayout, dead: Collection[int]) -> ClusterLayout:
    """Drops targets of the running step with all that they hold, returns their ranges, and ends the change.

    Other targets finish the step. A new placement would void their tombstones, so only the seal rises: it stops every
    request that still counts on a dead set. The ranges that such a set had before the step go to one of its sources.
    """
    assert layout.former_ranges is not None and list_targets(layout).issuperset(dead)
    heirs = {t: s for s, t in measure_moves(layout.former_ranges, layout.ranges) if t in dead}
    former = join_neighbors((at, heirs.get(index, index)) for at, index in layout.former_ranges)
    owners = {at: find_owner(layout.ranges, at) for at, _ in sorted((*former, *layout.ranges))}
    ranges = join_neighbors(
        (at, find_owner(former, at) if index in dead else index) for at, index in owners.items()
    )
    sealed = max(layout.placement, layout.sealed) + 1
    layout = replace(layout, ranges=ranges, former_ranges=former, sealed=sealed)
    if ranges == former:
        layout = finish_move(sealed, layout)
    return _keep_needed_members(drop_sets(replace(layout, plan=(), undo_plan=()), dead))


def _keep_needed_members(layout: ClusterLayout) -> ClusterLayout:
    needed = set(layout.planned_drives)
    for node in layout.members:
        ids = {drive.id for drive in layout.drives_of(node.id)}
        if node.state is MemberState.LEAVING and ids & needed:
            layout = put_node(layout, replace(node, state=MemberState.ACTIVE))
            needed |= ids
    staying = {d for d in needed if layout.drives_by_id[d].state is not MemberState.LOST}
    return set_drive_states(layout, staying, MemberState.ACTIVE)


class MoveSteps:
    def __init__(self, bootstrap: ClusterBootstrap, agreement: LayoutAgreement) -> None:
        self._bootstrap = bootstrap
        self._agreement = agreement

    @property
    def is_placement_stored(self) -> bool:
        return self._bootstrap.is_format_stored

    async def seal(self, placement: int, deadline: float) -> None:
        await self._agreement.change(partial(seal_move, placement), deadline=deadline)

    async def finish(self, placement: int, deadline: float) -> None:
        cluster = self._bootstrap.cluster
        if cluster is not None and cluster.has_layout:
            await self._agreement.change(partial(finish_move, placement), deadline=deadline)
        else:
            await self._bootstrap.finish_rebalance(placement)
