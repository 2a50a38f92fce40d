"""Each target learns once that an alert fires, and once that it resolves. Only the call of Apprise is replaced."""

from __future__ import annotations

import asyncio
import errno
import re
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from node.app.alerting import delivery
from node.base.config.options import Secret
from tests.sim.alert_targets import CHAT, MAIL, ONCE, install_targets
from tests.sim.saturation import hang_drive
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system


@pytest.fixture
def targets(monkeypatch, tmp_path):
    return install_targets(monkeypatch, tmp_path)


def fail_io(_operation: str, path: str) -> None:
    raise OSError(errno.EIO, "Input/output error", path)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("drives", [1, 2])
def test_a_healthy_node_is_silent_and_a_failed_drive_is_reported_once(targets, drives) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        for path in ("/photos", *(f"/photos/{n}" for n in range(7))):
            assert (await world.client.request(1, "PUT", path)).status == 200
            await asyncio.sleep(45)
        assert not targets.attempts and not world.boxes[1].node.alerts.pending
        disk = world.drive(1, 1).disk
        working, disk.before = disk.before, fail_io
        await targets.wait_for(world, "FIRING WriteQuorumLost")
        await asyncio.sleep(1)
        world.kill(1)
        await asyncio.sleep(240)
        assert targets.history()["DriveOffline"] == ["FIRING"]
        assert drives == 2 or targets.history()["NodeNotServing"] == ["FIRING"]
        disk.before = working
        world.kill(1)
        await asyncio.sleep(240)

    simulate(scenario, seed=1, nodes=1, drives=drives)
    assert all(states == ONCE for states in targets.history().values()), targets.text[MAIL]
    assert re.search(r"Cause: .*Input/output error.*\nRemedy: ", targets.text[MAIL])


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("drives", [1, 2])
def test_corrupt_data_and_a_full_drive_are_reported(targets, drives) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        await world.client.request(1, "PUT", "/photos")
        await world.client.request(1, "PUT", "/photos/cat", body=world.rng.randbytes(1 << 21))
        await asyncio.sleep(20)
        for drive in world.boxes[1].drives:
            for path, inode in drive.disk.files():
                if "shards/" in path:
                    drive.disk.write(inode, b"damage", 5000)
        await world.client.request(1, "GET", "/photos/cat")
        await targets.wait_for(world, "FIRING DataCorrupt")
        disk = world.drive(1, 1).disk
        disk.used_bytes = disk.size_bytes - 4096
        await targets.wait_for(world, "FIRING DriveFull (critical)")
        await targets.wait_for(world, "FIRING StorageFull")
        await targets.wait_for(world, "FIRING ObjectsUnreadable")

    simulate(scenario, seed=1, nodes=1, drives=drives)
    expected = {"DataCorrupt": 1, "DriveFull": 1, "RottenBlocksFound": drives}
    assert {name: len(targets.history()[name]) for name in expected} == expected


def test_a_lost_file_that_only_the_scrub_notices_is_reported_until_it_is_replaced(targets) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        await world.client.request(1, "PUT", "/photos")
        await world.client.request(1, "PUT", "/photos/cat", body=bytes(1 << 21))
        await asyncio.sleep(20)
        disk = world.drive(1, 1).disk
        for path in [path for path, _ in disk.files() if "shards/" in path]:
            disk.unlink(*disk.parent(f"{disk.path}/{path}"))
        world.maintenance(1).scrubber.request_scrub()
        await targets.wait_for(world, "FIRING ObjectsUnreadable")
        world.kill(1)
        await asyncio.sleep(200)
        assert targets.history()["ObjectsUnreadable"] == ["FIRING"]
        await world.client.request(1, "PUT", "/photos/cat", body=b"restored")
        await targets.wait_for(world, "RESOLVED ObjectsUnreadable")

    simulate(scenario, seed=1, nodes=1, drives=1)


def test_an_unreadable_object_does_not_hide_later_losses(targets) -> None:
    async def lose(world: SimulatedCluster, key: str) -> None:
        await world.client.request(1, "PUT", f"/photos/{key}", body=bytes(1 << 21))
        await asyncio.sleep(20)
        disk = world.drive(1, 1).disk
        for path in [path for path, _ in disk.files() if "shards/" in path]:
            disk.unlink(*disk.parent(f"{disk.path}/{path}"))
        world.maintenance(1).scrubber.request_scrub()

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        await world.client.request(1, "PUT", "/photos")
        await lose(world, "a")
        await targets.wait_for(world, "Unreadable objects: 1")
        for key in "bc":
            await lose(world, key)
            await asyncio.sleep(60)
        await targets.wait_for(world, "Unreadable objects: 3")
        for key in "bc":
            await world.client.request(1, "DELETE", f"/photos/{key}")
        await asyncio.sleep(320)
        await lose(world, "d")
        await targets.wait_for(world, "Unreadable objects: 2")

    simulate(scenario, seed=1, nodes=1, drives=1)
    assert re.findall(r"FIRING ObjectsUnreadable .* (\d)", targets.text[MAIL]) == ["1", "3", "2"]


def test_a_wrong_cluster_secret_is_reported(targets) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        writer = world.engine(1).identity.directory_writer
        await world.on(1, writer.create_master_key("photos", deadline=world.now + 30))
        wrong = replace(world.settings(world.boxes[1]), cluster_secret=Secret("another secret"))
        world.settings = lambda _box: wrong
        world.kill(1)
        await targets.wait_for(world, "FIRING IdentitiesUnreadable")

    simulate(scenario, seed=1, nodes=1, drives=1)


def test_both_sides_of_a_partition_report_it_and_one_reports_its_end(targets) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        for link in (world.names, world.names[::-1]):
            world.network.block(*link)
        await asyncio.sleep(120)
        for link in (world.names, world.names[::-1]):
            world.network.unblock(*link)
        await asyncio.sleep(200)

    assert simulate(scenario, seed=1, nodes=2, drives=1).anomalies == []
    assert targets.history()["WriteQuorumLost"] == ["FIRING", *ONCE]


def test_a_hung_target_is_shown_and_retried_and_affects_no_other(targets) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        notifier, disk = world.boxes[1].node.notifier, world.drive(1, 1).disk
        targets.hung.add(MAIL)
        disk.used_bytes = int(disk.size_bytes * 0.96)
        await targets.wait_for(world, "FIRING DriveFull", CHAT)
        disk.used_bytes = 0
        await asyncio.sleep(400)
        assert targets.attempts[MAIL] == 4
        (notice,) = notifier.list_notices()
        assert "1 (mailto)" in notice and notice in targets.text[CHAT]
        targets.hung.clear()
        await targets.wait_for(world, "RESOLVED DriveFull")
        await asyncio.sleep(30)
        assert not notifier.list_notices()

    assert simulate(scenario, seed=1, nodes=1, drives=1).anomalies == []
    assert targets.history(CHAT)["DriveFull"] == ONCE
    assert targets.history(MAIL)["DriveFull"] == ["RESOLVED"]


@pytest.mark.full
def test_a_failed_check_on_any_node_is_shown_on_all_until_a_test_succeeds(targets) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        def count_notices() -> list[int]:
            return [len(each.list_notices()) for each in notifiers]

        targets.error = "invalid URL"
        await world.start()
        notifiers = [world.boxes[n].node.notifier for n in (1, 2, 3)]
        assert count_notices() == [2, 2, 2]
        await world.until(lambda: count_notices() == [6, 6, 6], 90)
        for targets.error, tested, expected in (("", (1, 2, 3), 0), ("refused", (3,), 2)):
            for number in tested:
                await world.on(number, notifiers[number - 1].send_test_message())
            await asyncio.sleep(25)
            assert count_notices() == [expected] * 3

    simulate(scenario, seed=1, nodes=3, drives=1)


def test_a_target_that_recovers_after_the_end_learns_only_the_true_end(targets) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        node, disk = world.boxes[1].node, world.drive(1, 1).disk
        targets.hung.add(MAIL)
        disk.used_bytes = int(disk.size_bytes * 0.96)
        await targets.wait_for(world, "FIRING DriveFull", CHAT)
        disk.used_bytes = 0
        await world.until(lambda: not node.alerts.active, 60)
        ends = [datetime.fromtimestamp(node.core.clock.now() + s, UTC) for s in (0, 15)]
        targets.hung.clear()
        await targets.wait_for(world, "RESOLVED DriveFull")
        assert any(f" to {end:%Y-%m-%d %H:%M} UTC" in targets.text[MAIL] for end in ends)

    simulate(scenario, seed=1, nodes=1, drives=1)
    assert targets.history(MAIL)["DriveFull"] == ["RESOLVED"]


def test_the_survivor_reports_that_the_sender_and_the_quorum_are_lost(targets) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        world.drive(1, 1).disk.used_bytes = int(world.drive(1, 1).disk.size_bytes * 0.96)
        await targets.wait_for(world, "FIRING DriveFull")
        await asyncio.sleep(1)
        world.power_off(1)
        await targets.wait_for(world, "FIRING WriteQuorumLost")
        title = "critical: Erasure set 0 has lost write quorum"
        assert re.search(f"{title}.*\nOffline nodes: {world.names[0]}\n", targets.text[MAIL]), (
            targets.text[MAIL]
        )
        await asyncio.sleep(100)
        world.power_on(1)
        await targets.wait_for(world, "RESOLVED WriteQuorumLost")

    assert simulate(scenario, seed=1, nodes=2, drives=1).anomalies == []
    assert targets.history()["WriteQuorumLost"] == ONCE
    assert targets.history()["DriveFull"] == ["FIRING"]  # it stayed full while its node was off


def test_a_returning_sender_waits_for_the_delivery_of_its_substitute(targets) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        targets.response_s = delivery.SEND_TIMEOUT_S - 1
        world.kill(1, None)
        await targets.wait_for(world, "FIRING WriteQuorumLost")
        world.power_off(1)
        world.power_on(1)
        await asyncio.sleep(80)

    simulate(scenario, seed=1, nodes=2, drives=1)
    assert targets.history()["WriteQuorumLost"] == ["FIRING"]


@pytest.mark.full  # the other tests here cut the power at fixed moments
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.full) for n in range(1, 9))]
)
def test_random_power_cuts_neither_repeat_nor_lose_a_message(targets, seed) -> None:
    async def cut_power_twice(world: SimulatedCluster) -> None:
        for _ in range(2):
            await asyncio.sleep(world.rng.uniform(5, 100))
            victims = world.rng.sample([1, 2, 3], world.rng.randint(1, 3))
            for number in victims:
                world.power_off(number)
            await asyncio.sleep(world.rng.uniform(1, 40))
            for number in victims:
                world.power_on(number)

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        with hang_drive(world.drive(world.rng.randint(1, 3), 1)):
            await cut_power_twice(world)
            await targets.wait_for(world, "FIRING DriveOffline")
        await cut_power_twice(world)
        await targets.wait_for(world, "RESOLVED DriveOffline")
        await asyncio.sleep(45)

    simulate(scenario, seed=seed, nodes=3, drives=2)
    assert targets.history(MAIL)["DriveOffline"] == targets.history(CHAT)["DriveOffline"] == ONCE
