"""Tests that generated histories of client requests get the same results in a migrating bucket as in a plain one."""

from __future__ import annotations

from random import Random

import pytest

from tests.fakes.bucket_histories import KINDS, BucketState, check_history
from tests.fakes.in_process_cluster import simulate_with
from tests.fakes.migrating_cluster import MigratingCluster
from tests.unit.migration.migration_states import Migrating, OnStandby


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.full) for n in range(1, 12))]
)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("state", [BucketState, OnStandby, Migrating])
def test_clients_get_the_results_of_the_reference(
    state: type[BucketState], kind: str, seed: int
) -> None:
    async def scenario(world: MigratingCluster) -> None:
        await check_history(state(world, Random(f"{state.__name__} {kind} {seed}")), kind, 25, 50)

    simulate_with(MigratingCluster, scenario, nodes=2, drives=1)
