"""The survivor of a mirror becomes a store without parity, under load and without new hardware."""

import asyncio

import pytest

from node.cluster.layout.changes import remove_drive, remove_nodes, set_code
from tests.sim.test_sim_layout import operate

pytestmark = pytest.mark.system


@pytest.mark.parametrize(
    ("nodes", "seed"),
    [(1, 1), (2, 2), *(pytest.param(1 + n // 7, n, marks=pytest.mark.full) for n in range(3, 11))],
)
def test_the_survivor_of_a_mirror_drops_its_parity(nodes, seed):
    async def story(operator):
        lost = 1 + seed % 2
        assert operator.layout.sets[0].is_mirror
        await asyncio.sleep(5)
        if nodes == 1:
            operator.fail_drive(1, lost)
            edit, name = remove_drive, operator.find_drive(f"/node1/disk{lost}")
        else:
            operator.switch_off(lost)
            edit, name = remove_nodes, f"node{lost}:9002"
        await asyncio.sleep(15)
        await operator.begin(edit, name, lost=True)
        await operator.change(set_code, 1, 0)
        assert len(operator.layout.drives) == len(operator.layout.places_by_slot) == 1

    operate(story, seed=seed, has_faults=True, nodes=nodes, drives=3 - nodes, workers=1 + seed % 3)
