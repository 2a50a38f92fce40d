"""A job that cannot work appears in the status of every node, in the metric and in one notification."""

import asyncio
import json
from dataclasses import replace
from functools import partial

import pytest

from node.app.status.cluster_status import ClusterStatusReporter
from node.base.config.options import Secret
from node.base.errors import Unavailable
from node.runtime.network.http_client import HttpClient
from node.services.buckets.access_log import AccessLog
from tests.sim.alert_targets import MAIL, ONCE, install_targets
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system
SINK = "http://sink.invalid/"
RULE = (
    b"<NotificationConfiguration><QueueConfiguration><Queue>arn:aws:sqs:us-east-1:000000000000:hook</Queue>"
    b"<Event>s3:ObjectCreated:*</Event></QueueConfiguration></NotificationConfiguration>"
)


@pytest.fixture
def targets(monkeypatch, tmp_path):
    return install_targets(monkeypatch, tmp_path)


async def list_actions(world, node):
    status = json.loads(
        (await world.client.request(node, "GET", "/admin/v1/cluster", port=9001)).body
    )
    return [(each["code"], each["subject"]) for each in status["problems"] if each["needs_action"]]


def is_exported(world, node, code):
    return any(code in labels for labels in world.boxes[node].node.core.metrics.problems.series)


@pytest.mark.ci_cases("False")
@pytest.mark.parametrize("is_retired", [False, True])
def test_a_dead_webhook_is_reported_until_its_events_arrive(targets, monkeypatch, is_retired):
    settings, hooks, received = (
        SimulatedCluster.settings,
        {"hook": Secret("http://hook.invalid/")},
        [],
    )
    is_up = False

    async def post_json(_client, url, data, _authorization=""):
        if not is_up and url != SINK:
            raise Unavailable("connection refused")
        received.append(data)
        return 200

    monkeypatch.setattr(HttpClient, "post_json", post_json)
    monkeypatch.setattr(
        SimulatedCluster, "settings", lambda *given: replace(settings(*given), webhooks=dict(hooks))
    )

    async def scenario(world):
        nonlocal is_up
        await world.start()
        for path, query in (
            ("/photos", []),
            ("/photos", [("notification", "")]),
            ("/photos/cat", []),
        ):
            response = await world.client.request(
                1, "PUT", path, query=query, body=RULE * len(query)
            )
            assert response.status == 200
        await asyncio.sleep(40)
        assert await list_actions(world, 1) == []
        await targets.wait_for(world, "FIRING JobBlocked")
        for node in world.boxes:
            assert await list_actions(world, node) == [("JobBlocked", "events")]
            assert is_exported(world, node, "JobBlocked")
        world.kill(1)
        await asyncio.sleep(40)
        assert await list_actions(world, 1) == [("JobBlocked", "events")]
        if is_retired:  # as the runbook describes
            hooks["hook"] = Secret(SINK)
            for node in world.boxes:
                world.kill(node)
                await world.until(world.all_serving, 60)
        else:
            is_up = True
        await targets.wait_for(world, "RESOLVED JobBlocked")
        assert received and await list_actions(world, 2) == []
        assert not is_exported(world, 2, "JobBlocked")

    simulate(scenario, seed=1, nodes=2, drives=1, console=True)
    assert targets.history() == {"JobBlocked": ONCE} and "hook" in targets.text[MAIL]


@pytest.mark.ci_cases("limit")
@pytest.mark.parametrize("remedy", ["receiver", "limit", "drop"])
def test_a_queue_of_events_is_reported_before_it_is_full(targets, monkeypatch, remedy):
    settings, received = SimulatedCluster.settings, set()
    changed = {"webhooks": {"hook": Secret("http://hook.invalid/")}, "event_queue_limit": 100}
    is_up = False

    async def post_json(_client, _url, data, _authorization=""):
        if not is_up:
            raise Unavailable("connection refused")
        received.add(json.loads(data)["Records"][0]["s3"]["object"]["key"])
        return 200

    monkeypatch.setattr(HttpClient, "post_json", post_json)
    monkeypatch.setattr(
        SimulatedCluster, "settings", lambda *given: replace(settings(*given), **changed)
    )

    async def scenario(world):
        nonlocal is_up

        async def put(*numbers):
            requests = (world.client.request(1 + n % 2, "PUT", f"/photos/{n}") for n in numbers)
            return {(await request).status for request in requests}

        await world.start()
        await world.client.request(1, "PUT", "/photos")
        await world.client.request(1, "PUT", "/photos", query=[("notification", "")], body=RULE)
        assert await put(*range(10)) == {200}
        await targets.wait_for(world, "FIRING EventQueueFilling")
        assert await put(*range(10, 100)) == {200}
        await targets.wait_for(world, "FIRING EventQueueFull")
        assert ("EventQueueFull", "hook") in await list_actions(world, 2)
        assert await put(*range(100, 108)) == {503}  # in every worker of both nodes
        assert (await world.client.request(2, "HEAD", "/photos/100")).status == 404
        if remedy != "receiver":
            changed.update(
                {"event_queue_limit": 200}
                if remedy == "limit"
                else {"drop_events_when_full": ("hook",)}
            )
            for node in world.boxes:
                world.kill(node)
                await world.until(world.all_serving, 60)
            await asyncio.sleep(20)
            assert await put(200, 201) == {200}
        is_up = True
        await asyncio.sleep(300)
        await targets.wait_for(world, "RESOLVED EventQueueFilling")
        assert received == set(map(str, [*range(100), *([200, 201] if remedy == "limit" else [])]))
        assert await put(300, 301) == {200} and await list_actions(world, 2) == []

    simulate(scenario, seed=1, nodes=2, drives=1, workers=2, console=True)
    assert targets.history()["EventQueueFull"] == ONCE


@pytest.mark.parametrize("workers", [1, 2])
def test_housekeeping_that_keeps_failing_in_any_process_is_reported(targets, monkeypatch, workers):
    async def run_once(log):
        if is_failing(log):
            raise Unavailable("no luck")

    def is_failing(_log):
        return False

    monkeypatch.setattr(AccessLog, "run_once", run_once)

    async def scenario(world):
        nonlocal is_failing
        await world.start()
        main, works = world.engine(1).objects.access_log, is_failing

        def is_failing(log):
            return workers == 1 or log is not main

        await targets.wait_for(world, "FIRING JobFailing")
        assert await list_actions(world, 1) == [("JobFailing", "access-log")]
        is_failing = works
        await world.until(lambda: not is_exported(world, 1, "JobFailing"), 60)

    simulate(scenario, seed=1, nodes=1, drives=1, workers=workers, console=True)


def test_a_list_that_cannot_be_built_does_not_look_like_health(targets, monkeypatch):
    monkeypatch.setattr(ClusterStatusReporter, "list_problems", lambda _self: 1 / 0)

    async def scenario(world):
        await world.start()
        await targets.wait_for(world, "cannot list its problems")
        assert "ZeroDivisionError" in world.anomalies.pop()

    simulate(scenario, seed=1, nodes=1, drives=1)


def test_settings_that_must_be_equal_are_compared(monkeypatch):
    settings, changed = (
        SimulatedCluster.settings,
        {"region": "elsewhere", "root_password": Secret("another one")},
    )
    secret = Secret("the secret of this simulated cluster")

    def build_settings(world, box):
        return replace(
            settings(world, box), cluster_secret=secret, **(changed if box.number == 2 else {})
        )

    monkeypatch.setattr(SimulatedCluster, "settings", build_settings)

    async def scenario(world):
        await world.start()
        await world.until(lambda: all(is_exported(world, n, "SettingsDiffer") for n in (1, 2)), 60)
        (alert,) = (
            each for each in world.boxes[1].node.alerts.pending if each.name == "SettingsDiffer"
        )
        assert alert.summary.endswith("in HOLDFAST_ROOT_PASSWORD, HOLDFAST_REGION")
        changed.clear()
        world.kill(2)
        await asyncio.sleep(30)
        assert await list_actions(world, 1) == []

    simulate(scenario, seed=1, nodes=2, drives=1, console=True)


async def watch_actions(world, seconds):
    """Returns what needs action, except at moments when a node still sees the hardware fault."""
    seen, end = set(), world.now + seconds
    while world.now < end:
        for node in (number for number, box in world.boxes.items() if box.serving):
            actions = dict(await list_actions(world, node))
            if not actions.keys() & {"NodeUnreachableExtended", "DriveOffline", "DriveNotInUse"}:
                seen.update(actions.items())
        await asyncio.sleep(0.5)
    return seen


@pytest.mark.ci_cases("node")
@pytest.mark.parametrize("part", ["node", "drive"])
def test_jobs_that_waited_for_hardware_need_no_action_when_it_returns(part):
    async def scenario(world):
        await world.start()
        device = world.drive(3, 1).disk.device
        fail, restore = {
            "node": (partial(world.power_off, 3), partial(world.power_on, 3)),
            "drive": (device.hang, device.thaw),
        }[part]
        fail()
        for path in ("/photos", "/photos/cat", "/photos/dog"):
            assert (await world.client.request(1, "PUT", path)).status == 200
        await world.until(lambda: is_exported(world, 1, "JobBlocked"), 120)
        await asyncio.sleep(30)
        restore()
        assert await watch_actions(world, 40) == set()

    simulate(scenario, seed=1, nodes=3, drives=1, console=True)


def test_a_job_that_stays_blocked_after_a_node_returns_needs_action():
    async def scenario(world):
        await world.start()
        blocked = world.engine(1).scheduler.blocked
        blocked.list_lasting = lambda: {"repair": "no luck"}
        world.kill(2)
        await asyncio.sleep(40)
        for node in world.boxes:
            assert await list_actions(world, node) == [("JobBlocked", "repair")]

    simulate(scenario, seed=1, nodes=2, drives=1, console=True)
