"""Garbage that holds a view of an earlier placement does not block a layout change."""

import gc
from types import SimpleNamespace

from node.cluster.quorum.old_views import OldViews, PlacementUse


def test_view_in_a_cycle_that_was_frozen_at_startup_is_released():
    views, cycle = OldViews(), [PlacementUse(revision=1)]
    views.add(cycle)
    cycle.append(cycle)
    del cycle
    gc.freeze()
    topology = SimpleNamespace(revision=2, has_layout=False)

    views.release_unused(topology, now=0.0)
    assert views.find_oldest_revision(2) == 1

    views.release_unused(topology, now=5.0)
    assert views.find_oldest_revision(2) == 2
    assert gc.get_freeze_count() > 0
