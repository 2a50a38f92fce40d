"""The admin API applies only confirmed layout changes, and its status follows the layout."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from typing import Any

import pytest

from node.api.admin.models import ClusterStatus
from node.services.objects.capacity import FREE_DATA, summarize_drives
from tests.sim.drive_changes import swap
from tests.sim.world import SimulatedCluster, simulate

BODY = b"x" * 5000


class Operator:
    def __init__(self, world: SimulatedCluster) -> None:
        self.world = world

    async def start(self) -> None:
        await self.world.start()
        assert (await self.world.client.request(1, "PUT", "/bucket")).status == 200
        await self.put()

    async def put(self) -> None:
        assert (await self.world.client.request(1, "PUT", "/bucket/key", body=BODY)).status == 200

    async def call(self, path: str, body: object = None, status: int = 200) -> Any:
        response = await self.world.client.request(
            1,
            "GET" if body is None else "POST",
            f"/admin/v1/{path}",
            headers={"content-type": "application/json"},
            body=b"" if body is None else json.dumps(body).encode(),
            port=9001,
        )
        assert response.status == status, response.body
        return json.loads(response.body)

    async def refusal(self, route: str, **body: Any) -> str:
        return (await self.call(f"layout/{route}", body, 400))["message"]

    async def apply(self, route: str, status: int = 200, **body: Any) -> Any:
        plan = await self.call(f"layout/{route}", body)
        return await self.call(f"layout/{route}", body | {"confirm": plan["id"]}, status)

    async def add_drives(self, *nodes: int) -> Any:
        return await self.apply(
            "drives/add", drives=[f"node{n}:{self.world.add_drive(n)}" for n in nodes]
        )

    async def wait(self, *, stays_healthy: bool = False) -> Any:
        for _ in range(300):
            if stays_healthy:
                await self.check_health()
            if not (layout := await self.call("layout"))["pending"]:
                assert (await self.world.client.request(1, "GET", "/bucket/key")).body == BODY
                return layout
            await asyncio.sleep(0.7 if stays_healthy else 2)
        raise AssertionError(layout["pending"])

    async def check_health(self) -> ClusterStatus:
        status = ClusterStatus.model_validate(await self.call("cluster"))
        assert status.actions == status.problems == ()
        assert all(each.read_tolerance == each.n - each.k for each in status.sets)
        return status


def run(scenario: Any, nodes: int, drives: int) -> None:
    world = simulate(
        lambda made: scenario(Operator(made)), seed=1, nodes=nodes, drives=drives, console=True
    )
    assert world.anomalies == []


def list_roles(response: Any) -> list[str]:
    return [drive["role"] for node in response["nodes"] for drive in node["drives"]]


@pytest.mark.system
def test_drive_becomes_a_mirror_as_planned() -> None:
    async def scenario(operator: Operator) -> None:
        await operator.start()
        await asyncio.sleep(10)  # until the drive has reported its usage
        before = await operator.call("cluster")
        assert "needs 2 usable drives" in await operator.refusal("code", code="1+1")
        for code in ("", "4", "0+1", "99+99", "-1+2", "2+0"):
            await operator.refusal("code", code=code)
        await operator.refusal("drives/remove", drive="/node1/disk1", lost=True, force=True)
        added = await operator.call("layout/drives/add", {"drives": [operator.world.add_drive(1)]})
        assert "no redundancy" in added["steps"][1] and "layout set 1+1" in added["advice"][0]
        await operator.apply("drives/add", drives=["/node1/disk2"])
        assert list_roles(await operator.wait(stays_healthy=True)) == ["active", "spare"]
        assert not (await operator.call("layout/drives/add", {"drives": ["/node1/disk2"]}))["steps"]

        outdated = await operator.call("layout/code", {"code": "1+1"})
        await operator.add_drives(1)
        await operator.call("layout/code", {"code": "1+1", "confirm": outdated["id"]}, 409)
        process = operator.world.boxes[1].node.core.drive_clients[2]
        process.is_exiting = True
        await operator.apply("drives/remove", drive="node1:9002/node1/disk3")
        for _ in range(2):
            assert "disk3 is being closed" in (await operator.call("layout"))["pending"][-1]
            await operator.world.until(lambda: not process.is_running, 30)
        process.is_exiting = False
        plan = await operator.apply("code", code="1+1")
        assert plan["bytes_to_move"] >= len(BODY) and plan["share_to_move"] == 1
        await operator.wait(stays_healthy=True)
        assert "set 1+1" not in str((await operator.call("layout/code", {"code": "1+0"}))["advice"])

        plan = await operator.add_drives(1)
        layout = await operator.wait(stays_healthy=True)
        for field in ("codes", "tolerance", "spare_drives"):
            assert layout["summary"][field] == plan["after"][field]
        shares = [drive["share"] for drive in layout["nodes"][0]["drives"]]
        assert shares == pytest.approx([1 / 3] * 3, rel=0.05)
        # Each drive is in two sets, and its space counts once.
        expected = pytest.approx(1.5 * before["capacity"]["free_bytes"], rel=0.05)
        assert (await operator.call("cluster"))["capacity"]["free_bytes"] == expected
        assert plan["after"]["capacity_bytes"] == expected
        node = operator.world.boxes[1].node
        usages = {drive.drive_id: drive.usage for drive in node.core.dispatcher.local_drives()}
        assert summarize_drives(node.engine.topology, usages)[FREE_DATA] << 20 == expected
        info = await operator.world.client.request(1, "GET", "/minio/admin/v3/info")
        drives = json.loads(info.body)["servers"][0]["drives"]
        assert [drive["disk_index"] for drive in drives] == [0, 1, 0]
        assert node.alerts.active == node.alerts.pending == ()

        # A working drive is given up only with consent, even though a rebuild restores the tolerance.
        for route, body in (
            ("code", {"code": "1+0"}),
            ("drives/remove", {"drive": "/node1/disk2", "lost": True}),
        ):
            assert "--weaker" in (await operator.apply(route, 400, **body))["message"]
        assert (await operator.call("layout"))["revision"] == layout["revision"]

        await operator.call("jobs/rebuild", {"paused": True})
        plan = await operator.apply("drives/remove", drive="/node1/disk2", lost=True, weaker=True)
        assert any("writes" in warning for warning in plan["warnings"])
        assert (await operator.call("layout"))["pending"]
        # The mirror cannot store the end of the pause until it is rebuilt.
        assert list_roles(await operator.wait()) == ["active", "active"]
        await operator.call("jobs/rebuild", {"paused": False})

    run(scenario, nodes=1, drives=1)


def test_moved_drive_is_planned_as_itself() -> None:
    async def scenario(operator: Operator) -> None:
        world, machine = operator.world, operator.world.machine
        world.machine = lambda *of: replace(machine(*of), may_be_taken=lambda _: False)
        await operator.start()
        path = world.add_drive(1)
        world.power_off(1)
        swap(world, world.drive(1, 2), world.room.drive_at(path))
        world.power_on(1)
        await asyncio.sleep(15)
        status = await operator.call("cluster")
        assert "drive add" in status["actions"][0]["remedy"]
        present, absent = status["nodes"][0]["drives"]
        assert (absent["state"], absent["total_bytes"]) == ("unformatted", None)
        assert (await operator.call("pools"))["pools"][0]["total_bytes"] == present["total_bytes"]
        plan = await operator.apply("drives/add", drives=[path])
        layout = await operator.wait()
        assert len(plan["steps"]) == 1 and not plan["bytes_to_move"]
        assert list_roles(layout) == ["active"] * 2
        capacity_bytes = pytest.approx(layout["summary"]["capacity_bytes"], rel=0.01)
        assert plan["after"] == layout["summary"] | {"capacity_bytes": capacity_bytes}
        await operator.put()

    run(scenario, nodes=1, drives=2)


@pytest.mark.system
def test_half_of_the_nodes_are_replaced_without_a_quorum() -> None:
    async def scenario(operator: Operator) -> None:
        world = operator.world
        await operator.start()
        assert "online" in await operator.refusal("nodes/remove", nodes=["node3"], lost=True)
        world.power_off(3)
        world.power_off(4)
        world.kill(1)
        await asyncio.sleep(20)
        await operator.apply("nodes/remove", nodes=["node3", "node4"], lost=True)
        await asyncio.sleep(2)
        status = await operator.call("cluster")
        assert [node["name"] for node in status["nodes"]] == ["node1:9002", "node2:9002"]
        assert status["layout"]["lost"] == ["node3:9002", "node4:9002"]
        assert any("node invite" in action["remedy"] for action in status["actions"])
        for _ in range(2):
            await world.join(world.add_machine(drives=1))
        assert list_roles(await operator.wait()) == ["active"] * 4
        await operator.put()
        assert (await operator.call("cluster"))["actions"] == []

    run(scenario, nodes=4, drives=1)


@pytest.mark.system
def test_cancellation_takeover_notice_and_data_guards() -> None:
    async def scenario(operator: Operator) -> None:
        world = operator.world
        await operator.start()
        await operator.call("jobs/rebalance", {"paused": True})
        await world.join(world.add_machine(drives=1))
        bootstrap = world.boxes[1].node.formation.bootstrap
        await world.until(lambda: bootstrap.cluster.plan, 60)
        plan = await operator.call("layout/cancel", {})
        await world.until(lambda: bootstrap.cluster.former_ranges, 60)
        layout = await operator.call("layout")
        del layout["progress"]["bytes_left"]
        assert layout["progress"] == pytest.approx({"share_left": 0.75, "done": 0}, abs=0.05)
        assert any("jobs resume rebalance" in line for line in layout["pending"])
        await operator.call("layout/cancel", {"confirm": plan["id"]})
        await operator.call("jobs/rebalance", {"paused": False})
        assert list_roles(await operator.wait(stays_healthy=True)) == [*["active"] * 3, "spare"]
        world.power_off(3)
        await asyncio.sleep(6)
        (problem,) = (await operator.call("cluster"))["layout"]["problems"]
        assert "node3:9002 is rebuilt on other drives in 24 h" in problem

        world.power_off(2)
        await asyncio.sleep(6)
        for route, body in (
            ("drives/remove", {"drive": "node3:/node3/disk1"}),
            ("nodes/remove", {"nodes": ["node3"]}),
        ):
            assert "only copy" in await operator.refusal(route, lost=True, **body)
            await operator.apply(route, 503, lost=True, force=True, **body)  # no majority

    run(scenario, nodes=3, drives=1)


@pytest.mark.system
def test_status_is_healthy_once_a_dead_node_is_rebuilt_elsewhere() -> None:
    async def scenario(operator: Operator) -> None:
        world, settings = operator.world, operator.world.settings
        world.settings = lambda box: replace(settings(box), node_failure_delay_s=5)
        await operator.start()
        await asyncio.sleep(6)  # until the drives have reported their sizes
        world.power_off(3)
        await asyncio.sleep(12)
        summary = (await operator.call("layout"))["summary"]
        assert not summary["limits"]
        assert summary["tolerance"]["description"].startswith("Reduced until node3")
        status = await operator.call("cluster")
        assert status["actions"] and "node invite" in status["layout"]["problems"][0]
        await world.join(world.add_machine(drives=1))
        assert list_roles(await operator.wait()) == ["active", "active", "evicted", "active"]
        await asyncio.sleep(5)
        (note,) = (await operator.check_health()).layout.notes
        assert "`holdfast node remove node3:9002 --lost`" in note
        await operator.apply("nodes/remove", nodes=["node3:9002"], lost=True)
        assert list_roles(await operator.wait()) == ["active"] * 3

    run(scenario, nodes=3, drives=1)


def test_changes_need_a_finalized_upgrade() -> None:
    async def scenario(operator: Operator) -> None:
        settings = operator.world.settings
        operator.world.settings = lambda box: replace(settings(box), feature_level=6)
        await operator.start()
        assert "upgrade finalize" in await operator.refusal("drives/add", drives=["/new"])
        status = await operator.call("cluster")
        assert status["layout"] is None and list_roles(status) == ["active"]

    run(scenario, nodes=1, drives=1)
