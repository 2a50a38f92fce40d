"""Detects requests that still use an earlier placement, by the views of erasure sets that they hold."""

from __future__ import annotations

import gc
from collections.abc import Iterable
from dataclasses import dataclass
from weakref import WeakSet

from node.cluster.state.topology import Topology

OLD_VIEW_S = 300.0  # outlasts a request, apart from the transfer of its body
_MAX_COLLECT_PAUSE_S = 30.0
_UNFREEZE_AFTER_S = 3.0  # scanning the frozen objects takes 0.1 s, so ordinary collections go first


@dataclass(eq=False)
class PlacementUse:
    """Lives as long as a view or any view that was derived from it."""

    revision: int


class OldViews:
    def __init__(self) -> None:
        self.transfers: dict[object, int] = {}  # the placement of each upload and download of files
        self._views: WeakSet[PlacementUse] = WeakSet()
        self._used_at: float | None = None
        self._collect_at = self._collect_pause_s = 0.0

    def add(self, replaced: Iterable[PlacementUse]) -> None:
        self._views.update(replaced)
        self._used_at, self._collect_at, self._collect_pause_s = None, 0.0, 0.0

    def find_oldest_revision(self, current: int) -> int:
        return min((view.revision for view in self._views), default=current)

    def release_unused(self, topology: Topology, now: float) -> None:
        """Keeps a stray reference to a view from blocking a change. Call it periodically."""
        current = topology.revision
        if self.find_oldest_revision(current) >= current:
            return
        if self._used_at is None or any(each < current for each in self.transfers.values()):
            self._used_at = now
        if topology.has_layout and now - self._used_at >= OLD_VIEW_S:  # the seal stops any user
            self._views = WeakSet(view for view in self._views if view.revision >= current)
        elif now >= self._collect_at:
            _collect_garbage(include_frozen=now - self._used_at >= _UNFREEZE_AFTER_S)
            self._collect_pause_s = min(2 * self._collect_pause_s + 0.5, _MAX_COLLECT_PAUSE_S)
            self._collect_at = now + self._collect_pause_s


def _collect_garbage(*, include_frozen: bool) -> None:
    """A failed request's traceback cycle may hold a view. If it failed during startup, `freeze_gc` has frozen it."""
    unfreeze = include_frozen and gc.get_freeze_count() > 0
    if unfreeze:
        gc.unfreeze()
    gc.collect()
    if unfreeze:
        gc.freeze()
