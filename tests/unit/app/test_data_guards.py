"""A drive or node may be given up exactly if every set keeps k other complete drives."""

import itertools
from types import SimpleNamespace

import pytest

from node.app.status.data_guards import wait_for_data_elsewhere
from tests.fakes.virtual_time import LoopClock, run_virtual


@pytest.mark.parametrize(
    ("nodes", "drives", "k"),
    [(1, 1, 1), (1, 2, 1), (1, 3, 2), (1, 4, 2), (2, 2, 2), (2, 2, 3), (2, 1, 2)],
)
def test_every_combination_of_complete_drives(nodes: int, drives: int, k: int) -> None:
    slots = [
        SimpleNamespace(node=f"n{n}", path=f"/{d}") for n in range(nodes) for d in range(drives)
    ]
    view = SimpleNamespace(index=0, slots=slots, n=len(slots), geometry=SimpleNamespace(k=k))

    async def is_allowed(complete: tuple[int, ...], node: str, path: str | None) -> bool:
        voting = frozenset(itertools.compress(itertools.count(), complete))
        cluster = SimpleNamespace(clock=LoopClock(), views=[view], voting_slots=lambda _: voting)
        engine = SimpleNamespace(cluster=cluster)
        source = SimpleNamespace(core=cluster, require_engine=lambda: engine)
        return await wait_for_data_elsewhere(source, node, path)

    async def scenario() -> None:
        for complete in itertools.product((0, 1), repeat=len(slots)):
            assert await is_allowed(complete, "n0", "/0") == (sum(complete[1:]) >= k)
            assert await is_allowed(complete, "n0", None) == (sum(complete[drives:]) >= k)
            assert await is_allowed(complete, "of another set", None)

    run_virtual(scenario())
