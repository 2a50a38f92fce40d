"""A node on a terminal that cannot become ready says where to look."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from node.app import announce


class SteppingClock:
    now = 0.0

    def monotonic(self):
        return self.now

    async def sleep(self, seconds):
        self.now += seconds


@pytest.mark.parametrize(
    ("log_format", "ready_at", "hints"), [("text", 60, 1), ("text", 2, 0), ("json", 60, 0)]
)
async def test_a_long_wait_points_at_status_once(capsys, log_format, ready_at, hints):
    clock = SteppingClock()
    node = SimpleNamespace(
        core=SimpleNamespace(clock=clock, settings=SimpleNamespace(log_format=log_format)),
        health=SimpleNamespace(check_write_ready=lambda: (clock.now >= ready_at, "")),
    )
    await announce.wait_until_ready(node)
    assert capsys.readouterr().err.count("`holdfast status`") == hints
