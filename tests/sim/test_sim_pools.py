"""Changes clusters through the volume list: the `pool` commands, `node replace` and HOLDFAST_JOIN_POOL."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace

import pytest

from node.base.config.feature_levels import LAYOUT, NEWEST
from node.base.limits import MIB
from node.cluster.drives.members import MemberState
from node.cluster.layout import changes
from tests.sim.growth import Operator
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system


class ListOperator(Operator):
    def __init__(self, world: SimulatedCluster) -> None:
        super().__init__(world)
        self.level, self.applicants, settings = NEWEST, set(), world.settings
        world.settings = lambda box: replace(
            settings(box),
            feature_level=self.level,
            admitting_nodes=world.names[:3] if box.number in self.applicants else (),
        )

    async def start(self, level: int = NEWEST) -> None:
        self.level = level
        await self.world.start()
        await self.clients.prepare()
        self.level = NEWEST

    async def request(self, method: str, path: str, status: int = 200, **body):
        response = await self.world.client.request(
            self.clients.nodes[0],
            method,
            f"/admin/v1{path}",
            port=9001,
            body=json.dumps(body).encode() if method == "POST" else b"",
            headers={"content-type": "application/json"},
        )
        assert response.status == status, response.body
        return json.loads(response.body)

    async def list_pools(self) -> list[tuple]:
        """Waits for the end of a change, as a script would."""
        async with asyncio.timeout(600):
            while (found := await self.request("GET", "/pools"))["change"]:  # noqa: ASYNC110
                await asyncio.sleep(1)
        return [(p["number"], p["state"], round(p["share"], 2)) for p in found["pools"]]

    async def list_machines(self, count: int, pool: int) -> None:
        world = self.world
        new = [world.boxes[world.add_machine(drives=1)] for _ in range(count)]
        for box in new:
            world.volumes += tuple(replace(volume, pool=pool) for volume in box.volumes)
            box.volumes = ()
            world.power_on(box.number)
        for number in self.running:
            world.kill(number)
        self.running += [box.number for box in new]
        await self.wait_for_peers()

    async def wait_for_peers(self) -> None:
        await self.world.until(lambda: all(map(self._is_ready, self.clients.nodes)), 120)
        members = self.world.boxes[self.clients.nodes[0]].node.core.membership
        await self.world.until(lambda: len(members.online_peers()) == len(self.running) - 1, 60)

    def start_applicant(self, drives: int) -> None:
        world = self.world
        box = world.boxes[world.add_machine(drives=drives)]
        box.volumes = (*world.volumes, *(replace(volume, pool=1) for volume in box.volumes))
        self.applicants.add(box.number)
        self.switch_on_empty(box.number)

    def switch_on_empty(self, number: int) -> None:
        for drive in self.world.boxes[number].drives:
            drive.wipe()
        self.world.power_on(number)
        self.running.append(number)
        self.clients.nodes.append(number)

    async def wait_for_slots(self, number: int, old_ids=()) -> None:
        def has_slots() -> bool:
            paths = {drive.path for drive in self.world.boxes[number].drives}
            return paths <= set(self.slot_paths) and self.layout.planned_drives.isdisjoint(old_ids)

        await self.world.until(has_slots, 120)
        await self.wait_for_end()
        await self.check_objects()


def run(scenario, *, seed: int = 1, drives: int = 1) -> None:
    world = simulate(
        lambda w: scenario(ListOperator(w), w), seed=seed, nodes=3, drives=drives, console=True
    )
    assert world.anomalies == []


def mark_full(*values):
    return [pytest.param(value, marks=pytest.mark.full) for value in values]


@pytest.mark.parametrize("seed", [0, *mark_full(1, 2)])
def test_pool_with_its_own_code_is_added_and_the_first_one_removed(seed: int) -> None:
    async def scenario(operator: ListOperator, world: SimulatedCluster) -> None:
        await operator.start()
        machine = world.machine
        world.machine = lambda *of: replace(machine(*of), may_be_taken=lambda _: False)
        await operator.list_machines(2, pool=1)
        assert await operator.list_pools() == [(1, "active", 1), (None, "listed", 0)]
        await operator.request("POST", "/pools", 400, parity=2)
        added = await operator.request("POST", "/pools", parity=1)
        assert (added["change"], added["pools"][1]["state"]) == ("starting", "joining")
        assert sum(drive.is_awaited for drive in operator.layout.drives) == 2
        for number in world.boxes:
            world.power_off(number)
            world.power_on(number)
        operator.has_faults = bool(seed)
        await operator.wait_for_end()
        assert await operator.list_pools() == [(1, "active", 0.67), (2, "active", 0.33)]
        await operator.request("DELETE", "/pools/1", 400)

        operator.clients.nodes = [4, 5]
        await operator.request("POST", "/pools/1/drain")
        await operator.request("DELETE", "/pools/1", 400)
        assert await operator.list_pools() == [(1, "empty", 0), (2, "active", 1)]
        for number in (1, 2, 3):
            operator.switch_off(number)
        assert 1 not in [
            p["number"] for p in (await operator.request("DELETE", "/pools/1"))["pools"]
        ]
        await operator.wait_for_end()
        assert operator.layout.nodes == world.names[3:]
        await operator.check_objects()

    run(scenario, seed=seed)


def test_pool_is_added_to_unfinalized_nodes_of_less_than_a_gib() -> None:
    async def scenario(operator: ListOperator, world: SimulatedCluster) -> None:
        for number in world.boxes:
            world.drive(number, 1).disk.limit(200 * MIB)
        await operator.start(LAYOUT - 1)
        await operator.list_machines(2, pool=1)
        assert (await operator.request("POST", "/pools"))["pools"][1]["state"] == "joining"

    run(scenario)


def test_node_with_shared_drives_is_replaced() -> None:
    async def scenario(operator: ListOperator, world: SimulatedCluster) -> None:
        await operator.start()
        operator.start_applicant(drives=1)
        await operator.wait_for_slots(4)
        old = operator.find_drive("/node3/disk1")
        assert len(operator.layout.slots_by_drive[old]) > 1
        operator.switch_off(3)
        world.volumes = world.volumes[:2]
        await operator.list_machines(1, pool=0)
        notices = (await operator.request("GET", "/cluster"))["notices"]
        assert "node replace node3:9002 node5:9002" in str(notices)
        await operator.request(
            "POST", "/nodes/replace", 400, old="node2:9002", new="node5:9002", force=True
        )
        placement = operator.layout.placement
        await operator.request("POST", "/nodes/replace", old="node3:9002", new="node5:9002")
        await operator.wait_for_slots(5, [old])
        assert operator.layout.placement == placement
        assert operator.layout.nodes_by_id["node3:9002"].state is MemberState.REMOVED

    run(scenario)


@pytest.mark.full
def test_listed_node_joins_loses_its_drives_leaves_and_joins_again() -> None:
    async def scenario(operator: ListOperator, world: SimulatedCluster) -> None:
        await operator.start()
        operator.start_applicant(drives=2)
        await world.until(lambda: operator.layout.drives_of("node4:9002"), 60)
        assert [drive.is_new for drive in operator.layout.drives_of("node4:9002")] == [True, True]
        await operator.wait_for_slots(4)
        assert await operator.list_pools() == [(1, "active", 1)]
        operator.switch_off(4)
        operator.switch_on_empty(4)
        await operator.wait_for_slots(4, [d.id for d in operator.layout.drives_of("node4:9002")])

        operator.clients.nodes.remove(4)
        await operator.change(changes.remove_nodes, "node4:9002")
        world.kill(4)
        await world.until(lambda: "was removed" in str(world.problems()), 60)
        operator.switch_off(4)
        operator.switch_on_empty(4)
        await world.until(lambda: "node4-2:9002" in operator.layout.voters, 300)
        await operator.list_pools()
        await operator.check_objects()
        assert [world.boxes[number].starts for number in (1, 2, 3)] == [1, 1, 1]
        operator.clients.nodes = [4]  # a pod stops itself by its address
        await operator.request("POST", "/nodes/stop", 202, node="node4:9002", force=True)

    run(scenario, drives=2)


@pytest.mark.parametrize("first_pool", mark_full("empty", "active", "removed"))
def test_pools_are_finalized_in_place_and_then_take_one_node(first_pool: str) -> None:
    async def scenario(operator: ListOperator, world: SimulatedCluster) -> None:
        await operator.start(LAYOUT - 1)
        await operator.list_machines(3, pool=1)
        await operator.request("POST", "/pools")
        await operator.request("POST", "/upgrade/finalize", 400)
        await operator.list_pools()
        operator.clients.nodes = [4, 5, 6]
        if first_pool != "active":
            await operator.request("POST", "/pools/1/drain")
            await operator.list_pools()
        if first_pool == "removed":
            revision = (await operator.request("DELETE", "/pools/1"))["revision"]
            every = [box.node.formation.bootstrap for box in world.boxes.values()]
            await world.until(lambda: {b.stored_format_revision for b in every} == {revision}, 30)
            for number in (1, 2, 3):
                operator.switch_off(number)
            world.volumes = world.volumes[3:]
            await operator.list_machines(0, pool=1)
        before, placement = await operator.list_pools(), operator.layout.placement
        assert (await operator.request("POST", "/upgrade/finalize"))["layout"] == "started"
        await operator.wait_for_end()
        assert (await operator.list_pools(), operator.layout.placement) == (before, placement)
        await operator.check_objects()

        await operator.add_node()
        await operator.wait_for_slots(7)
        assert ("/node1/disk1" in operator.slot_paths) == (first_pool == "active")

    run(scenario)
