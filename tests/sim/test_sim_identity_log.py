"""The identity log on whole nodes: real documents, drive copies and power cuts."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from iam.errors import AuthError
from node.base import limits
from node.base.config.feature_levels import SCALE
from node.base.protocol import drive_ops
from node.cluster.state.heartbeat_fields import LEVEL
from node.services.identity import directory_log
from node.services.identity.directory_log import segment_name
from tests.sim.world import SimulatedCluster, simulate
from tests.unit.services.identity.identity_cluster import change
from tests.unit.services.identity.scenarios import SECRET, add_users


async def _ask_drives(world: SimulatedCluster, number: int, op: drive_ops.DriveOp) -> list[Any]:
    node = world.boxes[number].node
    assert node is not None
    deadline = node.core.clock.monotonic() + 3
    return [
        await world.on(
            number, node.core.dispatcher.request_decoded_reply(d.drive_id, op, deadline=deadline)
        )
        for d in node.core.dispatcher.local_drives()
    ]


@pytest.mark.system
def test_a_node_starts_alone_from_its_drives_copies(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "IDENTITY_HEAD_BYTES", 1500)
    monkeypatch.setattr(directory_log, "MAX_COPY_BYTES", 6000)

    async def find_secret(world: SimulatedCluster, key: str) -> str:
        deadline = world.boxes[2].node.core.clock.monotonic() + 5
        found = await world.on(2, world.engine(2).identity.get_credential(key, deadline=deadline))
        return str(found.secret)

    async def scenario(world: SimulatedCluster) -> None:
        await world.start(30)
        for user in range(24):
            at = 1 + user % 4
            deadline = world.boxes[at].node.core.clock.monotonic() + 10
            users = range(user, user + 1)
            await world.on(
                at, change(world.engine(at).identity, add_users, users, deadline=deadline)
            )
        await asyncio.sleep(4)
        head = world.engine(2).identity.replica.snapshot.head
        names = {segment_name(head.origin, number) for number in range(head.first, head.end)}
        assert head.deleted > 0 and len(names) > 1
        for listed in await _ask_drives(world, 2, drive_ops.IdentityLogList()):
            assert set(listed.names) == names

        # Each drive loses a different segment, so that no copy is complete by itself.
        node = world.boxes[2].node
        for drive, name in zip(node.core.dispatcher.local_drives(), sorted(names), strict=False):
            op, deadline = (
                drive_ops.IdentityLogWrite(name, b"corrupt"),
                node.core.clock.monotonic() + 3,
            )
            await world.on(
                2, node.core.dispatcher.request_decoded_reply(drive.drive_id, op, deadline=deadline)
            )
        for number in (1, 2, 3, 4):
            world.power_off(number)
        world.power_on(2)
        await asyncio.sleep(20)
        assert (
            await find_secret(world, "KEY000000") == await find_secret(world, "KEY000023") == SECRET
        )

        for number in (1, 3, 4):
            world.power_on(number)
        await world.until(world.all_serving, 60)
        await asyncio.sleep(10)
        with pytest.raises(AuthError):
            await find_secret(world, "KEY000024")
        repaired = await _ask_drives(world, 2, drive_ops.IdentityLogRead(min(names)))
        assert drive_ops.FileContents(b"corrupt") not in repaired

    assert simulate(scenario, seed=5, drives=2).anomalies == []


def test_a_node_at_an_older_level_prevents_the_conversion() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start(30)
        for first, level in ((0, SCALE - 1), (60, SCALE)):
            world.boxes[4].node.core.membership.set_heartbeat_value(LEVEL, level)
            await asyncio.sleep(2)
            identity, deadline = (
                world.engine(1).identity,
                world.boxes[1].node.core.clock.monotonic() + 10,
            )
            await world.on(
                1, change(identity, add_users, range(first, first + 60), deadline=deadline)
            )
            assert identity.replica.uses_log == (level == SCALE)

    assert simulate(scenario, seed=5, drives=1).anomalies == []
