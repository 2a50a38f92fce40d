"""Tests that a broker gets every acknowledged event in order, whatever its connections do."""

from __future__ import annotations

import asyncio
import json
import random
from contextlib import suppress

import pytest

from node.app.builders import object_jobs
from node.base.config.brokers import parse_brokers
from node.base.model.notifications import NOTIFICATION, NotificationEvent
from node.runtime.brokers.connection import BrokerError, EventRejected
from node.services.events.brokers import IDLE_S, Broker
from tests.fakes.in_process_cluster import simulate_with
from tests.fakes.virtual_time import run_virtual
from tests.unit.services.events.webhook_cluster import RULE, WebhookCluster, left, put

BROKER_RULE = RULE.replace("arn:aws:sqs:::hook", "arn:minio:sqs::hook:kafka")
EVENT = NotificationEvent("hook:kafka", "bucket", "key", "1", 0.0, "{}")
FAULTS = ("error", "hang", "cancel", "lost reply", "late")


class FakeBroker:
    """`choose` returns the fault of an operation, or "". The reference is `received`."""

    def __init__(self, choose=lambda operation: ""):
        self.choose, self.received, self.open, self.opened = choose, [], set(), 0

    async def create_connection(self, *_):
        return FakeConnection(self)


class FakeConnection:
    def __init__(self, broker):
        self.broker, self.buffered = broker, []

    async def _fail(self, fault):
        await asyncio.sleep(0.01)
        if fault in ("hang", "late"):
            await asyncio.Event().wait()
        if fault == "cancel":
            raise asyncio.CancelledError
        if fault == "rejected":
            raise EventRejected("refuses the size")
        if fault == "denied":
            raise BrokerError("refuses the password")
        if fault:
            error = ConnectionResetError("secret")
            error.__cause__ = OSError()
            error.__cause__.__cause__ = error  # as when an adapter unwraps a library's error
            raise error

    async def open(self):
        self.broker.opened += 1
        self.broker.open.add(self)
        await self._fail(self.broker.choose("open"))

    async def publish(self, event):
        fault = self.broker.choose("publish")
        if fault in ("", "lost reply"):
            self.broker.received.append(event)
        if fault == "late":
            self.buffered.append(event)
        await self._fail(fault)

    async def close(self):
        """Flushes, as a socket does."""
        await asyncio.sleep(1.5)
        self.broker.received += self.buffered
        self.broker.open.discard(self)


class BrokerCluster(WebhookCluster):
    webhooks = {}
    event_brokers = parse_brokers("hook=kafka://host?topic=t")


def run_with_broker(monkeypatch, fake, scenario, cluster=BrokerCluster):
    async def prepared(world):
        await world.make("bucket", **{NOTIFICATION: BROKER_RULE})
        await scenario(world)

    monkeypatch.setattr(object_jobs, "create_connection", fake.create_connection)
    simulate_with(cluster, prepared)


def list_etags(fake, key):
    records = (json.loads(event.record) for event in fake.received if event.key == key)
    return [record["s3"]["object"]["eTag"] for record in records]


@pytest.mark.parametrize("seed", range(4))
def test_failing_connections_lose_and_reorder_no_event(monkeypatch, seed):
    rng = random.Random(seed)
    fake = FakeBroker(lambda _: rng.choice(FAULTS) if rng.random() < 0.2 else "")

    async def scenario(world):
        written = {key: [] for key in "abc"}
        for number in range(24):
            key = rng.choice("abc")
            written[key].append(await put(world, key, b"%d" % number))
        for _ in range(200):
            await world.run_delivery()
            if not await left(world):
                break
        await asyncio.sleep(3 * IDLE_S)
        for key, etags in written.items():
            positions = [etags.index(etag) for etag in list_etags(fake, key)]
            assert set(positions) == set(range(len(etags))) and positions == sorted(positions)
        assert fake.opened > 1 and not fake.open

    run_with_broker(monkeypatch, fake, scenario)


@pytest.mark.system
@pytest.mark.parametrize("moment", range(95, 400, 60))
def test_acknowledged_events_survive_power_off(monkeypatch, moment):
    fake, acknowledged = FakeBroker(), []

    async def scenario(world):
        async def write():
            for number in range(8):
                acknowledged.append(await put(world, "k", b"%d" % number))

        await world.lose_power_at(moment, write)
        received = list(dict.fromkeys(list_etags(fake, "k")))
        assert acknowledged and received[: len(acknowledged)] == acknowledged

    run_with_broker(monkeypatch, fake, scenario)


def test_events_wait_for_a_broker_that_is_not_configured(monkeypatch):
    class Unconfigured(BrokerCluster):
        event_brokers = {}

    async def scenario(world):
        await put(world, "k")
        await world.run_delivery(65)
        await put(world, "k", b"2")
        await world.run_delivery()
        status = world.node(1).maintenance.delivery.status
        assert status.waiting == {"hook:kafka": 2}
        assert "the broker hook:kafka is not in HOLDFAST_EVENT_BROKERS" in status.problem

    run_with_broker(monkeypatch, FakeBroker(), scenario, Unconfigured)


@pytest.mark.parametrize(
    ("operation", "fault", "text", "connections"),
    [
        ("open", "error", "cannot be reached (ConnectionResetError)", 2),
        ("open", "denied", "refuses the password", 2),
        ("open", "hang", "did not accept a connection within 10 s", 2),
        ("open", "cancel", "lost its connection", 2),
        ("publish", "hang", "did not acknowledge an event within 10 s", 2),
        ("publish", "cancel", "lost its connection", 2),
        ("publish", "rejected", "refuses the size", 1),
    ],
)
def test_concurrent_deliveries_share_a_connection_and_its_failure(
    operation, fault, text, connections
):
    async def scenario():
        fake = FakeBroker(lambda found: fault if found == operation else "")
        broker = Broker(fake.create_connection, asyncio.ensure_future)
        failures = await asyncio.gather(*(broker.deliver(EVENT) for _ in range(20)))
        assert {(each.text, each.affects_target) for each in failures} == {
            (f"the broker hook:kafka {text}", fault != "rejected")
        }
        fake.choose = lambda _: ""
        assert await broker.deliver(EVENT) is None
        assert (fake.opened, len(fake.open)) == (connections, 1)

    run_virtual(scenario())


def test_a_cancelled_delivery_closes_the_connection():
    async def scenario():
        fake = FakeBroker(lambda operation: "hang" if operation == "publish" else "")
        broker = Broker(fake.create_connection, asyncio.ensure_future)
        with suppress(TimeoutError):
            await asyncio.wait_for(broker.deliver(EVENT), 1)
        await asyncio.sleep(2)
        assert (fake.opened, fake.open) == (1, set())

    run_virtual(scenario())
