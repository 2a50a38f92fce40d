"""Tests that status, health checks and alerts tell saturated drives from a failing one."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from node.api.admin import models
from tests.sim.saturation import freeze_file_systems, hang_drive, list_drives
from tests.sim.world import SimulatedCluster, simulate

CONSOLE_PORT = 9001


async def fetch(world: SimulatedCluster, path: str) -> Any:
    response = await world.client.request(1, "GET", f"/admin/v1/{path}", port=CONSOLE_PORT)
    return json.loads(response.body)


async def fetch_status(world: SimulatedCluster) -> models.ClusterStatus:
    await fetch(world, "cluster")  # makes the node poll its peers
    await asyncio.sleep(3)
    return models.ClusterStatus(**await fetch(world, "cluster"))


async def fetch_pending_alerts(world: SimulatedCluster) -> set[str]:
    alerts = await fetch(world, "alerts")
    return {alert["name"] for alert in alerts["alerts"] + alerts["pending"]}


@pytest.mark.ci_cases(0.75)
@pytest.mark.parametrize("delay_s", [0.0, 0.75, 1.5, 2.25])
def test_idle_drives_that_stall_together_stay_online_whenever_they_are_checked(
    delay_s: float,
) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        await asyncio.sleep(5 + delay_s)
        with freeze_file_systems(list_drives(world)):
            await asyncio.sleep(8)
            dispatchers = [world.boxes[number].node.core.dispatcher for number in (1, 2, 3, 4)]
            states = {
                drive.state.name
                for dispatcher in dispatchers
                for drive in dispatcher.local_drives()
            }
        assert states == {"ONLINE"}

    assert simulate(scenario, seed=1, drives=2).anomalies == []


@pytest.mark.system
def test_drives_that_stall_together_are_saturated_and_a_sole_one_is_failing() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        await asyncio.sleep(20)  # until the alerts of the start-up have cleared
        node1 = world.boxes[1].node
        alerts: set[str] = set()
        for _ in range(2):  # so that one stall includes an evaluation of the alerts
            with freeze_file_systems(list_drives(world)):
                await asyncio.sleep(9)
                status = await fetch_status(world)
                ready = node1.health.check_write_ready()[0]
                metrics = node1.core.metrics.render().decode()
                alerts |= await fetch_pending_alerts(world)
            await asyncio.sleep(1)
            drives = [drive for node in status.nodes for drive in node.drives]
            assert {(drive.state, drive.saturated) for drive in drives} == {("online", True)}
            assert status.problems == () and ready
            assert 'holdfast_drive_saturated{drive="/node1/disk1"} 1.0' in metrics
        assert "DrivesSaturated" in alerts
        assert not alerts & {"DriveOffline", "ConditionDegraded", "FailurePredicted"}

        # Without use, the drives would now begin to rest, and their disks would not be checked.
        # Creating a bucket is no such use.
        for path in ("/bucket", "/bucket/key"):
            assert (await world.client.request(1, "PUT", path)).status == 200
        await asyncio.sleep(20)
        with hang_drive(world.drive(2, 1)):
            await asyncio.sleep(25)
            status = await fetch_status(world)
            assert "DriveOffline" in await fetch_pending_alerts(world)
        assert not any(drive.saturated for node in status.nodes for drive in node.drives)
        assert any(p.summary.startswith("node2:9002/node2/disk1 is hung") for p in status.problems)

    assert simulate(scenario, seed=1, drives=2, console=True).anomalies == []
