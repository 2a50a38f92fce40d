"""With a node offline, a read waits briefly for a write that has reached only some of the other drives."""

import asyncio

import pytest

from node.base.errors import Undecided
from node.base.protocol import drive_ops
from tests.fakes.in_process_cluster import InProcessCluster, simulate


@pytest.mark.parametrize("arrives", [True, False])
def test_a_read_fails_only_if_the_write_does_not_arrive(arrives: bool) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", b"old")
        world.power_off(3)
        await world.detect_failures()
        is_sent = asyncio.Event()

        def lose_commit(op):
            if isinstance(op, drive_ops.Commit) and not (arrives and is_sent.is_set()):
                is_sent.set()
                return drive_ops.DriveFault.IO  # the writer sends it again
            return None

        world.disk(1).refuse = lose_commit
        writing = asyncio.ensure_future(world.put("k", b"new"))
        await is_sent.wait()
        read, _ = await asyncio.gather(world.get("k", at=2), writing, return_exceptions=True)
        assert read == b"new" if arrives else isinstance(read, Undecided)

    simulate(scenario, nodes=3, drives=1, parity=1)
