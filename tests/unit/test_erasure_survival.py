"""The weakest pool says what a cluster survives."""

from __future__ import annotations

from erasure.survival import survival

FOUR = (4, 4, 8)


def test_the_weakest_pool_counts_in_every_respect() -> None:
    now = survival([FOUR])
    assert (now.read_nodes, now.read_drives, now.write_nodes, now.write_drives) == (2, 8, 1, 7)
    for pool, less in (
        (FOUR, False),
        ((1, 4, 2), True),  # with its node dark, some keys can be neither read nor written
        ((6, 4, 4), True),  # as many nodes, fewer drives
        ((8, 2, 8), False),
    ):
        assert survival([FOUR, pool]).is_less_than(now) == less


def test_it_is_said_in_words() -> None:
    assert str(survival([FOUR])) == (
        "reads with any 2 nodes or 8 drives of a set dark; writes with any 1 node or 7 drives of a set dark"
    )
    assert str(survival([FOUR, (1, 4, 2)])) == (
        "reads with 2 drives of a set, but no node, dark; writes with 1 drive of a set, but no node, dark"
    )
