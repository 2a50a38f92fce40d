"""A drive or node may be given up exactly if every set keeps k other drives that have missed nothing."""

import itertools
from types import SimpleNamespace
from unittest import mock

import pytest

from node.app.admin import data_guards
from node.app.admin.data_guards import wait_for_data_elsewhere
from node.base.protocol.drive_ops import BacklogSummary
from tests.fakes.virtual_time import LoopClock, run_virtual


@pytest.mark.parametrize(
    ("nodes", "drives", "k"),
    [(1, 1, 1), (1, 2, 1), (1, 3, 2), (1, 4, 2), (2, 2, 2), (2, 2, 3), (2, 1, 2)],
)
@pytest.mark.parametrize("stale", [(), (0,), (1,), (0, 2)])
def test_every_combination_of_complete_drives(nodes, drives, k, stale, monkeypatch) -> None:
    summary = mock.Mock(BacklogSummary, groups=[SimpleNamespace(missed=stale, count=1)])
    monkeypatch.setattr(
        data_guards, "run_ops_on_slots", mock.AsyncMock(return_value={0: [summary]})
    )
    slots = [
        SimpleNamespace(node=f"n{n}", path=f"/{d}") for n in range(nodes) for d in range(drives)
    ]
    view = SimpleNamespace(
        index=0, slots=slots, n=len(slots), geometry=SimpleNamespace(k=k, m=len(slots) - k)
    )

    async def is_allowed(complete: tuple[int, ...], node: str, path: str | None) -> bool:
        voting = frozenset(itertools.compress(itertools.count(), complete))
        cluster = SimpleNamespace(clock=LoopClock(), views=[view], voting_slots=lambda _: voting)
        engine = SimpleNamespace(cluster=cluster)
        source = SimpleNamespace(core=cluster, require_engine=lambda: engine)
        return await wait_for_data_elsewhere(source, node, path)

    async def scenario() -> None:
        for complete in itertools.product((0, 1), repeat=len(slots)):
            current = [each and slot not in stale for slot, each in enumerate(complete)]
            assert await is_allowed(complete, "n0", "/0") == (sum(current[1:]) >= k)
            assert await is_allowed(complete, "n0", None) == (sum(current[drives:]) >= k)
            assert await is_allowed(complete, "of another set", None)

    run_virtual(scenario())
