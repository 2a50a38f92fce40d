"""Stores the last two steps of a move: its seal and its end (decision 0013)."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from node.cluster.drives.format_file import DriveFormat
from node.cluster.layout.agreement import LayoutAgreement
from node.cluster.state.bootstrap import ClusterBootstrap


def seal_move(placement: int, layout: DriveFormat) -> DriveFormat:
    if layout.placement != placement or layout.former_ranges is None:
        return layout
    return replace(layout, sealed=placement)


def finish_move(placement: int, layout: DriveFormat) -> DriveFormat:
    """Drops the previous placement, which the caller has proven empty. A late caller changes nothing."""
    if not layout.placement == layout.sealed == placement or layout.former_ranges is None:
        return layout
    return replace(layout, placement=placement + 1, former_ranges=None)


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
