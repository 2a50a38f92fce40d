"""The Kafka adapter against three real brokers, where partitions have different leaders and two copies."""

from __future__ import annotations

import asyncio
import json
from functools import partial

import pytest
from aiokafka import AIOKafkaConsumer
from aiokafka.admin import AIOKafkaAdminClient, NewTopic
from msgspec.structs import replace

from node.base.config.brokers import parse_broker_url
from node.runtime.brokers.adapters import create_connection
from node.runtime.network.event_loop import run_event_loop
from node.runtime.system.file_threads import FileThreads
from node.services.events.brokers import Broker
from tests.interop.brokers.adapter_harness import HUNG_S, freeze, make_event
from tests.servers.brokers.kafka import Kafka

pytestmark = [pytest.mark.full, pytest.mark.timeout(600)]
SESSION_MS = (
    25_000  # far longer than a delivery waits, so that a frozen broker still counts as in sync
)


class Member(Kafka):
    """A broker with the id `number`. The first one is also the controller."""

    def __init__(self, servers, number, first=None):
        self.number, self.first = number, first
        super().__init__(servers)

    def _default_settings(self):
        settings = super()._default_settings()
        settings |= {"node.id": self.number, "broker.session.timeout.ms": SESSION_MS}
        if self.first:
            settings["process.roles"] = "broker"
            settings["listeners"] = settings["listeners"].rpartition(",")[0]
            settings["controller.quorum.voters"] = self.first.settings["controller.quorum.voters"]
        return settings


@pytest.fixture(scope="module")
def members(servers):
    first = Member(servers, 1)
    return [first, Member(servers, 2, first), Member(servers, 3, first)]


async def create_sender(members, topic, replicas):
    """`replicas` has the broker ids of each partition, beginning with its leader."""
    admin = AIOKafkaAdminClient(bootstrap_servers=f"127.0.0.1:{members[0].open_port}")
    await admin.start()
    await admin.create_topics([NewTopic(topic, -1, -1, dict(enumerate(replicas)))])
    await admin.close()
    addresses = ",".join(f"127.0.0.1:{member.open_port}" for member in members)
    config = parse_broker_url(f"kafka://{addresses}?topic={topic}")
    return Broker(partial(create_connection, config, FileThreads()), asyncio.ensure_future)


async def deliver(sender, event):
    for _ in range(600):
        if (failure := await sender.deliver(event)) is None:
            return
        await asyncio.sleep(0.2)
    pytest.fail(failure.text)


def test_an_event_is_not_acknowledged_before_the_second_copy_exists(members):
    async def scenario():
        sender = await create_sender(members, "copied", [[1, 2]])
        await deliver(sender, make_event())
        freeze(members[1])
        try:
            assert await sender.deliver(make_event()) is not None
        finally:
            members[1].thaw()
        await deliver(sender, make_event())

    run_event_loop(scenario())


def test_no_acknowledged_event_is_lost_with_a_leader(members):
    keys, count = [f"key-{number}" for number in range(30)], 40

    async def send(sender, key):
        for number in range(count):
            if (key, number) == (keys[0], count // 2):
                members[2].process.kill()
            await deliver(sender, replace(make_event(key), record=json.dumps({"number": number})))

    async def scenario():
        sender = await create_sender(members, "failover", [[1, 2], [2, 3], [3, 1]])
        await asyncio.gather(*(send(sender, key) for key in keys))
        found = {f"bucket/{key}": {} for key in keys}
        async with (
            asyncio.timeout(HUNG_S),
            AIOKafkaConsumer(
                "failover",
                bootstrap_servers=f"127.0.0.1:{members[0].open_port}",
                auto_offset_reset="earliest",
            ) as consumer,
        ):
            while sum(map(len, found.values())) < len(keys) * count:
                record = await consumer.getone()
                found[record.key.decode()][json.loads(record.value)["Records"][0]["number"]] = None
        assert all(list(numbers) == list(range(count)) for numbers in found.values())

    run_event_loop(scenario())
