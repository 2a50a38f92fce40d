"""Tests read plans on a 4 x 4 cluster. Node j has shards 4j to 4j+3, and node 0 is the default reader."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from erasure.errors import NotEnoughShards
from erasure.plan import ReadPlan, ShardSource, pick_replacements, plan_read


def sources(
    *, me: int = 0, offline: Sequence[int] = (), lost: Sequence[int] = (), slow: Sequence[int] = ()
) -> list[ShardSource]:
    return [
        ShardSource(
            shard=shard,
            node=shard // 4,
            local=shard // 4 == me,
            cost=50.0 if shard // 4 in slow else 1.0,
        )
        for shard in range(16)
        if shard // 4 not in offline and shard not in lost
    ]


def asked(plan: ReadPlan) -> dict[object, tuple[int, ...]]:
    return dict(plan.by_node())


def test_local_data_and_one_peer() -> None:
    plan = plan_read(sources(), 8)
    assert asked(plan) == {0: (0, 1, 2, 3), 1: (4, 5, 6, 7)}
    assert plan.missing_data_shards == ()


def test_data_peers_are_preferred_over_parity_peers() -> None:
    assert asked(plan_read(sources(me=1), 8)) == {1: (4, 5, 6, 7), 0: (0, 1, 2, 3)}
    assert asked(plan_read(sources(), 12)).keys() == {0, 1, 2}


def test_local_parity_saves_a_peer() -> None:
    plan = plan_read(sources(me=3), 8)
    assert asked(plan) == {3: (12, 13, 14, 15), 0: (0, 1, 2, 3)}
    assert plan.missing_data_shards == (4, 5, 6, 7)


def test_one_parity_peer_is_preferred_over_two_peers() -> None:
    assert asked(plan_read(sources(lost=[5]), 8)) == {0: (0, 1, 2, 3), 2: (8, 9, 10, 11)}


def test_a_lost_local_shard_costs_one_shard_of_a_second_peer() -> None:
    plan = plan_read(sources(lost=[2]), 8)
    assert asked(plan) == {0: (0, 1, 3), 1: (4, 5, 6, 7), 2: (8,)}
    assert plan.missing_data_shards == (2,)


def test_slow_peers_come_last_even_if_they_have_the_data() -> None:
    assert asked(plan_read(sources(slow=[1]), 8)) == {0: (0, 1, 2, 3), 2: (8, 9, 10, 11)}
    assert asked(plan_read(sources(slow=[1], offline=[2, 3]), 8)).keys() == {0, 1}


def test_slow_local_drive_is_skipped() -> None:
    held = [
        ShardSource(shard=s.shard, node=s.node, local=s.local, cost=90.0 if s.shard == 1 else 1.0)
        for s in sources()
    ]
    assert 1 not in plan_read(held, 8).shards


def test_two_offline_nodes_leave_enough_shards_and_three_do_not() -> None:
    assert asked(plan_read(sources(offline=[1, 2]), 8)) == {0: (0, 1, 2, 3), 3: (12, 13, 14, 15)}
    with pytest.raises(NotEnoughShards) as caught:
        plan_read(sources(offline=[1, 2, 3]), 8)
    assert (caught.value.have, caught.value.need) == (4, 8)


def test_two_sources_of_one_shard_count_once() -> None:
    held = sources(offline=[1, 2, 3])
    copies = [ShardSource(shard=s.shard, node=1, local=False, cost=0.1) for s in held]
    with pytest.raises(NotEnoughShards):
        plan_read([*held, *copies], 8)
    assert asked(plan_read([*copies, *held], 4)) == {0: (0, 1, 2, 3)}


def test_replacing_an_offline_peer() -> None:
    available = sources()
    plan = plan_read(available, 8)
    spare = pick_replacements(plan, [4, 5, 6, 7], available)
    assert [s.shard for s in spare] == [8, 9, 10, 11]


def test_replacing_one_shard_prefers_a_peer_already_in_use() -> None:
    available = [s for s in sources() if s.shard not in (8, 9, 10)]
    plan = plan_read(available, 10)
    assert asked(plan) == {0: (0, 1, 2, 3), 1: (4, 5, 6, 7), 3: (12, 13)}
    spare = pick_replacements(plan, [2], available)
    assert [s.shard for s in spare] == [14], "a local drive failed; node 3 answers already"


def test_failed_peers_are_tried_last() -> None:
    available = sources()
    plan = plan_read(available, 9)
    assert asked(plan)[2] == (8,)
    assert [s.shard for s in pick_replacements(plan, [8], available)] == [12]
    assert [s.shard for s in pick_replacements(plan, [8], sources(offline=[3]))] == [9]


def test_replacements_run_out() -> None:
    available = sources(offline=[2, 3])
    plan = plan_read(available, 8)
    assert pick_replacements(plan, [4, 5], available) == ()
    assert pick_replacements(plan, [], sources()) == ()
    assert pick_replacements(plan, [9], sources()) == (), "nothing that was asked has failed"


def at_two_sites(found: list[ShardSource]) -> list[ShardSource]:
    """Puts nodes 0 and 3 at the local site, and nodes 1 and 2 at a remote one."""
    return [
        ShardSource(shard=s.shard, node=s.node, local=s.local, cost=s.cost, far=s.node in (1, 2))
        for s in found
    ]


def test_near_parity_is_read_before_far_data() -> None:
    assert asked(plan_read(at_two_sites(sources()), 8)).keys() == {0, 3}
    assert asked(plan_read(at_two_sites(sources(slow=[3])), 8)).keys() == {0, 1}


def test_replacements_prefer_the_local_site() -> None:
    available = at_two_sites(sources())
    plan = plan_read(available, 5)
    assert asked(plan) == {0: (0, 1, 2, 3), 3: (12,)}
    assert [source.node for source in pick_replacements(plan, [0], available)] == [3]
    assert [source.node for source in pick_replacements(plan, [0, 12], available)] == [1, 1]
