"""A change of the code ends or is refused, although a drive has no room for a second copy of an object."""

import asyncio

import pytest

from node.app.admin.layout.large_objects import require_room_for_objects
from node.base.config.drive_reserve import DriveReserve
from node.base.errors import ClientError
from node.base.limits import GIB, MIB
from node.cluster.layout.changes import cancel, set_code
from node.services.rebalance import source_drain
from tests.sim.growth import Operator
from tests.sim.world import simulate

pytestmark = pytest.mark.system
SMALL_BYTES = 24 * MIB
# The drives at the start, how many of them are small, and the new code.
CHANGES = {
    "mirror": (1, 1, (1, 1)),
    "one-full": (2, 1, (2, 1)),
    "both-full": (2, 2, (2, 1)),
    "no-parity": (2, 2, (1, 0)),
}


@pytest.mark.ci_cases("mirror-plain")
@pytest.mark.parametrize("course", ["plain", "cancelled", "faults"])
@pytest.mark.parametrize("change", CHANGES)
def test_an_added_drive_ends_a_blocked_step(change, course, monkeypatch):
    drives, small, code = CHANGES[change]
    monkeypatch.setattr(DriveReserve, "reserved_bytes", lambda *_: 2 * MIB)
    monkeypatch.setattr(source_drain, "DRIVE_UNLINK_AFTER_S", 0)  # spares a minute of attempts

    async def scenario(world):
        async def check_room():
            await asyncio.sleep(10)
            facts = world.boxes[1].node.status_exchange.collect_drive_facts()
            planned = set_code(operator.layout, facts, *code)
            try:
                await require_room_for_objects(world.engine(1).cluster, planned, facts)
            except ClientError as error:
                return str(error)
            return ""

        for disk in range(drives):
            world.drive(1, disk + 1).disk.limit(SMALL_BYTES if disk < small else 8 * GIB)
        await world.start()
        operator = Operator(world)
        await world.client.request(1, "PUT", "/bucket")
        if sum(code) > drives:
            await operator.add_drive(1, capacity_bytes=8 * GIB)
            await operator.change(cancel)  # it stays a spare
        assert not await world.on(1, check_room())
        body = operator.rng.randbytes(18 * MIB)
        assert (await world.client.request(1, "PUT", "/bucket/large", body=body)).status == 200
        assert "drive add" in await world.on(1, check_room())

        await operator.begin(set_code, *code)  # as if the object had arrived after that check
        await world.until(
            lambda: "drive add" in world.maintenance(1).rebalancer.status.problem, 300
        )
        for _ in range(small):
            await operator.add_drive(1, capacity_bytes=8 * GIB)
        if course == "cancelled":
            await operator.begin(cancel)
        operator.has_faults = course == "faults"
        await operator.wait_for_end()
        expected = (1, drives - 1) if course == "cancelled" else code
        assert {(each.geometry.k, each.parity) for each in operator.layout.sets} == {expected}
        assert (await world.client.request(1, "GET", "/bucket/large")).body == body

    assert simulate(scenario, seed=1, nodes=1, drives=drives).anomalies == []
