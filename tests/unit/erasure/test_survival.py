"""Tests that the weakest pool determines a cluster's fault tolerance."""

from __future__ import annotations

from erasure.survival import combine_tolerances

FOUR = (4, 4, 8)


def test_weakest_pool_determines_fault_tolerance() -> None:
    now = combine_tolerances([FOUR])
    assert (now.read_nodes, now.read_drives, now.write_nodes, now.write_drives) == (2, 8, 1, 7)
    for pool, less in (
        (FOUR, False),
        ((1, 4, 2), True),  # losing its only node makes some keys unavailable
        ((6, 4, 4), True),  # as many nodes, fewer drives
        ((8, 2, 8), False),
    ):
        assert combine_tolerances([FOUR, pool]).is_less_than(now) == less


def test_fault_tolerance_as_text() -> None:
    assert str(combine_tolerances([FOUR])) == (
        "any 2 nodes or 8 drives of a set offline for reads; "
        "any 1 node or 7 drives of a set offline for writes"
    )
    assert str(combine_tolerances([FOUR, (1, 4, 2)])) == (
        "2 drives of a set (but no node) offline for reads; "
        "1 drive of a set (but no node) offline for writes"
    )
