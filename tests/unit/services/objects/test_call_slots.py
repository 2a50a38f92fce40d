"""Tests that `run_ops_on_slots` does not match an incomplete response with the wrong operations."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

from node.base.protocol import drive_ops
from node.cluster.quorum.cluster import SetMember
from node.cluster.quorum.slot_requests import run_ops_on_slots
from tests.fakes.virtual_time import LoopClock, run_virtual


def test_slot_with_incomplete_response_is_left_out() -> None:
    done = drive_ops.encode(drive_ops.Done())

    def run_ops(member: SetMember, items: Any, *, deadline: float) -> asyncio.Future[Any]:
        answer = asyncio.get_running_loop().create_future()
        answer.set_result((done,) * (len(items) - 1))  # the last one is missing
        return answer

    async def scenario() -> None:
        members = [SetMember("n1", (0, 1), (b"a", b"b"))]
        cluster: Any = SimpleNamespace(
            clock=LoopClock(), members_by_preference=lambda view: members, run_drive_ops=run_ops
        )
        view: Any = SimpleNamespace(slot_ids=(b"a", b"b"))
        two = [drive_ops.Read(b"b\0k"), drive_ops.Read(b"b\0l")]
        replies = await run_ops_on_slots(
            cluster, view, {0: two, 1: two}, deadline=LoopClock().monotonic() + 9
        )
        assert replies == {0: [drive_ops.Done()] * 2}

    run_virtual(scenario())
