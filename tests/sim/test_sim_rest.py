"""The drives of an idle node rest, may take 10 s to spin up, and are still watched."""

import asyncio
import base64
import hashlib
import re

import pytest

from node.base.limits import BOOTSTRAP_REPORT_S
from node.cluster.drives.monitored_drive import DriveState
from tests.sim.client import Client
from tests.sim.sample_requests import CONSOLE_PORT, call_iam
from tests.sim.world import simulate

BODY = bytes(range(256)) * 4096
DAY_S = 86400
SPIN_UP_S = 10.0
FULL = pytest.mark.full


def list_statuses(world):
    return [d for box in world.boxes.values() for d in box.node.core.dispatcher.local_drives()]


async def wait_for_rest(world):
    await world.until(lambda: all(d.resting for d in list_statuses(world)), 120)
    await asyncio.sleep(5)  # the workers have their own checks


async def start_with_an_object(world):
    await world.start()
    assert (await world.client.request(1, "PUT", "/photos")).status == 200
    assert (await world.client.request(1, "PUT", "/photos/a", body=BODY)).status == 200


def record_io(world):
    found = []

    def record(operation, path):
        if operation != "stat":
            found.append((operation, path))

    for drive in world.room.drives.values():
        drive.disk.before = record
    return found


def list_alerts(world):
    return [alert.name for box in world.boxes.values() for alert in box.node.alerts.active]


@pytest.mark.parametrize(("nodes", "drives"), [(1, 1), pytest.param(4, 1, marks=FULL)])
def test_idle_drives_are_left_alone_until_a_request(nodes, drives):
    async def scenario(world):
        await start_with_an_object(world)
        await world.client.request(1, "PUT", "/photos/a", body=BODY)
        abandoned = await world.client.request(1, "POST", "/photos/b", query=[("uploads", "")])
        assert abandoned.status == 200
        await wait_for_rest(world)
        assert not any(c.file_space.released for c in world.drive(1, 1).catalogs.values())
        io = record_io(world)
        for box in world.boxes.values():
            box.wall_offset_s += 2 * DAY_S
        await asyncio.sleep(400)
        assert io == [] and set(list_alerts(world)) == {"ClockJumped"}
        assert world.boxes[1].node.core.guard.pacer.is_idle
        world.boxes[1].wall_offset_s = 0.0  # as the client signs
        assert (await world.client.request(1, "GET", "/photos/a")).body == BODY
        await world.until(lambda: ("fsync", "/node1/disk1/check") in io, 4)

    assert simulate(scenario, seed=1, nodes=nodes, drives=drives).anomalies == []


@pytest.mark.system
@pytest.mark.ci_cases("1-1-1-1", "1-4-2-4")
@pytest.mark.parametrize(
    ("nodes", "drives", "workers", "asleep"),
    [
        (1, 1, 1, 1),
        (1, 2, 1, 1),
        (1, 4, 1, 1),
        (1, 4, 1, 2),
        (1, 4, 2, 1),
        (1, 4, 2, 4),
        pytest.param(4, 2, 1, 2, marks=FULL),
        pytest.param(4, 2, 1, 4, marks=FULL),
        pytest.param(4, 2, 1, 8, marks=FULL),
    ],
)
def test_a_drive_that_spins_up_fails_no_request_and_stays_online(nodes, drives, workers, asleep):
    async def scenario(world):
        await start_with_an_object(world)
        changes = []
        for box in world.boxes.values():
            box.node.core.dispatcher.add_state_listener(changes.append)
        for method, key, body in [
            ("GET", "a", b""),
            ("PUT", "b{}", BODY),
            ("PUT", "c{}", b"small"),
        ]:
            await wait_for_rest(world)
            for drive in list(world.room.drives.values())[:asleep]:
                # A read of the catalog blocks the whole process.
                blocked = drive.disk.device if body is BODY else drive.process.proc
                blocked.freeze()
                world.proc.after(SPIN_UP_S, blocked.thaw)
            requests = [
                world.client.request(1 + n % nodes, method, f"/photos/{key.format(n)}", body=body)
                for n in range(8)
            ]
            assert [
                each.reason for each in await asyncio.gather(*requests) if each.status != 200
            ] == []
            for _ in range(4):
                await asyncio.sleep(SPIN_UP_S)
                assert changes == [] and list_alerts(world) == []
        await world.wait_healthy(60)

    assert simulate(scenario, seed=2, nodes=nodes, drives=drives, workers=workers).anomalies == []


@pytest.mark.system
@pytest.mark.parametrize("blocks_reads", [False, True])
def test_identity_and_admin_requests_wait_for_a_spin_up_too(blocks_reads):
    async def scenario(world):
        await start_with_an_object(world)
        request, drive = world.client.request, world.drive(1, 1)
        encrypted = {"x-amz-server-side-encryption": "AES256"}  # creates the master key
        for send in (
            lambda: call_iam(world, "CreateUser"),
            lambda: request(1, "PUT", "/photos/b", headers=encrypted, body=b"small"),
            lambda: request(1, "DELETE", "/admin/v1/users/reader", port=CONSOLE_PORT),
        ):
            await wait_for_rest(world)
            blocked = drive.process.proc if blocks_reads else drive.disk.device
            blocked.freeze()
            world.proc.after(SPIN_UP_S + 0.5, blocked.thaw)
            assert (response := await send()).status in (200, 204), response
            await asyncio.sleep(SPIN_UP_S)
            assert list_alerts(world) == []

    assert simulate(scenario, seed=6, nodes=1, drives=1, console=True).anomalies == []


def test_storing_the_last_use_of_a_key_does_not_restart_the_wait_for_rest():
    async def scenario(world):
        await start_with_an_object(world)
        await call_iam(world, "CreateUser")
        made = (await call_iam(world, "CreateAccessKey")).body.decode()
        user = Client(world, *re.findall("<(?:AccessKeyId|SecretAccessKey)>([^<]+)", made))
        await user.request(1, "GET", "/photos/a")
        uses = world.engine(1).identity.key_usage
        assert uses.needs_flush()
        await world.until(lambda: not uses.needs_flush(), 80)
        await asyncio.sleep(30)
        assert list_statuses(world)[0].resting

    assert simulate(scenario, seed=7, nodes=1, drives=1).anomalies == []


@pytest.mark.system
@pytest.mark.parametrize(("drives", "status"), [(1, 503), (4, 200)])
def test_a_drive_that_never_spins_up_is_hung_and_then_stays_under_test(drives, status):
    async def scenario(world):
        await start_with_an_object(world)
        await wait_for_rest(world)
        world.drive(1, 1).disk.device.hang()
        assert (await world.client.request(1, "PUT", "/photos/b", body=BODY)).status == status
        await world.until(lambda: list_statuses(world)[0].state is DriveState.HUNG, 20)
        world.drive(1, 1).disk.device.thaw()
        await world.wait_healthy(60)
        if drives > 1:  # a stall of all drives is not held against any
            await world.until(lambda: list_statuses(world)[1].resting, 120)
            await asyncio.sleep(20)
            assert not list_statuses(world)[0].resting

    assert simulate(scenario, seed=3, nodes=1, drives=drives).anomalies == []


@pytest.mark.parametrize("seed", [4, 5])  # the drives are reviewed late, or within milliseconds
def test_a_resting_drive_that_is_emptied_is_noticed_without_a_request(seed):
    async def scenario(world):
        await start_with_an_object(world)
        await wait_for_rest(world)
        names = world.drive(1, 1).disk.root.names
        names.clear()
        await world.until(
            lambda: list_statuses(world)[0].state is not DriveState.ONLINE or bool(names), 4
        )
        await world.until(lambda: "format.json" in names, 2 * BOOTSTRAP_REPORT_S)

    assert simulate(scenario, seed=seed, nodes=1, drives=2).anomalies == []


def test_resting_drives_wake_only_for_an_expiry_or_a_scrub_that_is_due(monkeypatch):
    monkeypatch.setattr("node.services.buckets.change_feed.RECHECK_INTERVAL_S", 30.0)
    monkeypatch.setattr("node.services.object_jobs.lifecycle.LIFECYCLE_INTERVAL_S", 20.0)
    rules = (
        b"<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/>"
        b"<Expiration><Days>20</Days></Expiration></Rule></LifecycleConfiguration>"
    )
    headers = {"content-md5": base64.b64encode(hashlib.md5(rules).digest()).decode()}

    async def scenario(world):
        await start_with_an_object(world)
        stored = await world.client.request(
            1, "PUT", "/photos", query=[("lifecycle", "")], headers=headers, body=rules
        )
        assert stored.status == 200
        await asyncio.sleep(60)
        await wait_for_rest(world)
        io = record_io(world)
        await asyncio.sleep(100)
        assert io == []
        world.boxes[1].wall_offset_s += 30 * DAY_S
        due_s = world.boxes[1].wall_s()
        keeper = world.boxes[1].node.clock_keeper  # a request would end the rest
        await world.on(1, keeper.confirm(None, keep_ages=False, deadline=world.now + 30))
        await world.until(lambda: world.engine(1).lifecycle.status.expired == 1, 60)
        await world.until(lambda: list_statuses(world)[0].usage.scrub.finished_s >= due_s, 60)

    assert simulate(scenario, seed=5, nodes=1, drives=1).anomalies == []
