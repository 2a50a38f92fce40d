"""An idle cluster does little, and still handles each kind of event in its usual time."""

import asyncio
import random
from collections import Counter
from dataclasses import replace

import pytest

from node.base import limits
from node.base.config.options import Secret
from node.base.protocol import drive_ops
from node.cluster.rpc.methods import RpcMethod
from node.cluster.state.membership import Membership
from node.runtime.observe.alert_monitor import EVALUATION_INTERVAL_S
from node.runtime.observe.alerts import RuleEvaluator
from tests.sim.branch import run_in_fork
from tests.sim.open_requests import start_as_root, statement
from tests.sim.saturation import freeze_file_systems, hang_drive, list_drives
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system

CHECK_S = limits.DRIVE_STATE_CHECK_S
MOST_PER_MINUTE = {"timers": 500, "callbacks": 4200, "messages": 330, "drive operations": 130}


def get_core(world, number):
    return world.boxes[number].node.core


def list_idle(world):
    return [n for n, box in world.boxes.items() if box.node and box.node.core.guard.pacer.is_idle]


def is_seen_as(world, number, *statuses):
    peers = (get_core(world, n).membership for n in world.boxes if n != number)
    return all(each.peer_state(world.boxes[number].name).status in statuses for each in peers)


async def become_idle(world):
    await world.until(lambda: len(list_idle(world)) == len(world.boxes), 30)
    await asyncio.sleep(2 * CHECK_S)


async def count_a_minute(world):
    """Returns what an average node does in a minute."""
    loop, counts = asyncio.get_running_loop(), Counter()
    messages, steps, call_later = world.network.messages, loop.steps, loop.call_later

    def count_timer(delay_s, *arguments, **options):
        counts["timers"] += delay_s >= 0.05  # shorter ones stand for the network and the disks
        return call_later(delay_s, *arguments, **options)

    loop.call_later = count_timer
    world.on_drive_op = lambda *_: counts.update(["drive operations"])
    await asyncio.sleep(60)
    counts.update(messages=world.network.messages - messages, callbacks=loop.steps - steps)
    return {name: count / len(world.boxes) for name, count in counts.items()}


async def keeps_history_and_evaluates_alerts(world, _user):
    evaluated, evaluate, history = Counter(), RuleEvaluator.evaluate, world.boxes[1].node.history
    RuleEvaluator.evaluate = lambda self, now: evaluated.update([self]) or evaluate(self, now)
    for _ in range(4):
        await asyncio.sleep(EVALUATION_INTERVAL_S)
        scrape = await world.client.request(1, "GET", "/metrics", service="")
        assert scrape.status == 200 and len(list_idle(world)) == len(world.boxes)
    assert list(evaluated.values()) == [4] * len(world.boxes)
    starts = [each.at_s for each in history.get_page(coarse=False).steps][-6:]
    assert starts == list(range(starts[0], starts[-1] + 1, limits.HISTORY_FINE_S))
    assert not any(box.node.alerts.pending for box in world.boxes.values())


async def stores_watermarks_of_a_write(world, _user):
    """Each drive learns of the writes of every other one. No client's request announces this write."""
    told = {drive.path: set() for drive in list_drives(world)}

    def record(_number, drive, frame):
        if isinstance(op := drive_ops.decode_op(frame[16:]), drive_ops.StoreWatermarks):
            told[drive.path].update(mark.drive for mark in op.watermarks)

    world.on_drive_op = record
    documents = world.engine(2).data_path.documents
    await world.on(2, documents.write("probe", b"1", expected=0, deadline=world.now + 5))
    await world.until(
        lambda: all(len(each) >= len(told) - 1 for each in told.values()),
        3 * limits.WATERMARK_INTERVAL_S,
    )


async def refuses_a_revoked_key(world, user):
    await user.root.iam("DeleteAccessKey", UserName="ann", AccessKeyId=user.key)
    for number in world.boxes:
        assert (await user.client.request(number, "GET", "/data/a")).status == 403


async def refuses_a_key_whose_revocation_it_missed(world, user):
    """The node hears of it only through a heartbeat."""
    get_core(world, 1).inbound.handlers[RpcMethod.IDENTITY] = lambda *_: b""
    await user.root.iam("DeleteAccessKey", UserName="ann", AccessKeyId=user.key)
    await asyncio.sleep(limits.HEARTBEAT_INTERVAL_S + 0.05)
    assert (await user.client.request(1, "GET", "/data/a")).status == 403


async def passes_on_a_heartbeat_value(world, _user):
    number = world.rng.choice(list(world.boxes))
    get_core(world, number).membership.set_heartbeat_value("news", 1)
    await asyncio.sleep(limits.HEARTBEAT_INTERVAL_S + 0.05)
    for peer in world.boxes.keys() - {number}:
        assert get_core(world, peer).membership.peer_heartbeat_value(
            world.names[number - 1], "news"
        )
    assert list_idle(world) == []


async def waits_for_every_peer(world, _user):
    """A skipped heartbeat is no silence, or changes would be acknowledged without that peer."""
    for _ in range(30):
        await asyncio.sleep(0.05)
        for number in world.boxes:
            assert get_core(world, number).membership.peers_without_recent_traffic() == []


async def detects_and_repairs_a_node(world, _user):
    number = world.rng.choice(list(world.boxes))
    fail, restore = world.rng.choice(
        [(world.freeze, world.thaw), (world.power_off, world.power_on)]
    )
    fail(number)
    await asyncio.sleep(2.0)
    assert is_seen_as(world, number, "suspect", "dead")
    await asyncio.sleep(1.0)
    assert is_seen_as(world, number, "dead")
    other = 1 + number % len(world.boxes)
    assert (await world.client.request(other, "PUT", "/data/missed", body=b"1")).status == 200
    await asyncio.sleep(3 * limits.IDLE_AFTER_S)
    assert set(list_idle(world)) <= {number}
    restore(number)
    await world.wait_healthy(30)


async def reports_a_hung_drive(world, _user):
    def count_online():
        cluster = world.engine(1).cluster
        return len(cluster.online_slots(cluster.views[0]))

    before = count_online()
    with hang_drive(world.drive(3, 1)):
        await world.until(lambda: count_online() == before - 1, 2 * CHECK_S + 1.5)
        await asyncio.sleep(3 * limits.IDLE_AFTER_S)
        assert list_idle(world) == []
    await world.wait_healthy(30)


async def survives_a_stall_of_all_drives(world, _user):
    changes = []
    for number in world.boxes:
        get_core(world, number).dispatcher.add_state_listener(changes.append)
    with freeze_file_systems(list_drives(world)):
        await asyncio.sleep(9)
    await asyncio.sleep(CHECK_S)
    assert changes == []


EVENTS = (
    stores_watermarks_of_a_write,
    refuses_a_revoked_key,
    refuses_a_key_whose_revocation_it_missed,
    passes_on_a_heartbeat_value,
    waits_for_every_peer,
    reports_a_hung_drive,
    survives_a_stall_of_all_drives,
    detects_and_repairs_a_node,
)


async def start_idle_cluster(world):
    root = await start_as_root(world)
    user = await root.add_user("ann", statement("Allow", "s3:*"))
    user.root = root
    await root.call("PUT", "/data/a", body=b"data")
    await become_idle(world)
    return user


@pytest.mark.ci_cases("1")
@pytest.mark.parametrize("seed", range(1, 9))
def test_an_idle_cluster_handles_events_in_time(seed):
    async def run_later(world, user, event, number):
        world.rng = random.Random(f"{seed}/{number}")
        await asyncio.sleep(world.rng.uniform(0, limits.IDLE_TICK_S))
        await event(world, user)
        assert world.anomalies == []

    async def scenario(world):
        user = await start_idle_cluster(world)
        quick = (stores_watermarks_of_a_write, passes_on_a_heartbeat_value)
        for number, event in enumerate((*EVENTS, *quick * 3)):
            await run_in_fork(run_later(world, user, event, number))

    assert simulate(scenario, seed=seed, drives=1, console=True).anomalies == []


def test_an_idle_cluster_does_little_and_keeps_watching():
    async def scenario(world):
        user = await start_idle_cluster(world)
        await run_in_fork(keeps_history_and_evaluates_alerts(world, user))
        await asyncio.sleep(60)  # the last use of a key, and the like, are stored meanwhile
        await become_idle(world)
        counts = await count_a_minute(world)
        assert all(counts[name] <= most for name, most in MOST_PER_MINUTE.items()), counts

    assert simulate(scenario, seed=1, drives=1, console=True).anomalies == []


def test_the_write_of_a_worker_wakes_the_main_process():
    async def scenario(world):
        await start_idle_cluster(world)
        for box in world.boxes.values():  # so that only the workers' own message can wake it
            box.node.core.membership.set_heartbeat_value = lambda *_: None
        assert (await world.client.request(1, "PUT", "/data/b", body=b"1")).status == 200
        await asyncio.sleep(0.01)
        assert list_idle(world) == []

    assert simulate(scenario, seed=1, nodes=2, drives=1, workers=2, console=True).anomalies == []


def test_a_peer_that_never_reports_idle_gets_every_heartbeat(monkeypatch):
    """0.3.0 is such a peer."""
    sent, make = Counter(), Membership.make_heartbeat

    def count(membership, peer):
        sent.update([peer])
        return make(membership, peer)

    async def scenario(world):
        await world.start()
        get_core(world, 2).guard.pacer.review = lambda: None
        get_core(world, 2).guard.pacer.wake()
        await world.until(lambda: list_idle(world) == [1, 3], 30)
        monkeypatch.setattr(Membership, "make_heartbeat", count)
        await asyncio.sleep(20)
        assert [round(sent[name] / 20) for name in world.names] == [3, 4, 3]

    assert simulate(scenario, seed=1, nodes=3, drives=1).anomalies == []


def test_an_idle_leader_polls_for_the_events_of_its_peers(monkeypatch):
    settings, polls = SimulatedCluster.settings, []
    hooks = {"hook": Secret("http://hook.invalid/")}
    monkeypatch.setattr(
        SimulatedCluster, "settings", lambda *given: replace(settings(*given), webhooks=hooks)
    )

    async def scenario(world):
        await world.start()
        await become_idle(world)
        delivery = world.maintenance(1).delivery
        should_poll = delivery.should_poll_now
        delivery.should_poll_now = lambda: polls.append(world.now) or should_poll()
        await asyncio.sleep(10)
        assert len(polls) >= 10 / limits.EVENTS_INTERVAL_S - 1 and 1 in list_idle(world)

    assert simulate(scenario, seed=1, nodes=2, drives=1).anomalies == []
