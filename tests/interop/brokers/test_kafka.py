"""The Kafka adapter alone, against a real Kafka."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import uuid
from collections.abc import Awaitable, Iterator

import pytest

from node.runtime.brokers import kafka
from node.runtime.brokers.connection import BrokerError, EventRejected
from node.runtime.brokers.kafka import KafkaConnection
from tests.interop.brokers.leak_checks import (
    check_cancelled_opening,
    check_frozen_broker,
    client_context,
    closing,
    in_node_loop,
    make_event,
    send_one,
)
from tests.servers.brokers.base import USER, Message
from tests.servers.brokers.kafka import STRANGER, Kafka
from tests.servers.process import Servers, free_port


@pytest.fixture(scope="module")
def broker(servers: Servers) -> Kafka:
    return Kafka(servers)


@pytest.fixture
def topic(broker: Kafka) -> Iterator[str]:
    broker.create(name := uuid.uuid4().hex)
    yield name
    broker.thaw()


@in_node_loop
async def test_concurrent_events_arrive_once_and_in_order(broker: Kafka, topic: str) -> None:
    events = [make_event(f"é {number % 50}", number) for number in range(512)]
    async with closing(KafkaConnection, broker.url(topic)) as connection:
        await connection.open()
        await asyncio.gather(*map(connection.publish, events))
    expected = [Message(event.body, {"key": event.path}) for event in events]
    for messages in (expected, found := broker.read(topic)):
        messages.sort(key=lambda message: message.properties["key"])
    assert found == expected


@in_node_loop
async def test_keys_stay_in_the_partitions_that_minio_chose(broker: Kafka, topic: str) -> None:
    recorded = {0: "k2 k4 k7 k9 k10", 1: "k1 k6 k8", 2: "k0 k3 k5"}  # from MinIO 2025-01-20
    expected = {key: number for number, keys in recorded.items() for key in keys.split()}
    async with closing(KafkaConnection, broker.url(topic)) as connection:
        await connection.open()
        await asyncio.gather(*(connection.publish(make_event(key)) for key in expected))
    assert {each.key.decode()[4:]: each.partition for each in broker.records(topic)} == expected


@pytest.mark.parametrize("sasl", ["plain", "scram-sha-256", "scram-sha-512"])
@in_node_loop
async def test_each_mechanism_checks_the_password(broker: Kafka, topic: str, sasl: str) -> None:
    tls = client_context(broker)
    await send_one(KafkaConnection, f"{broker.url(topic, tls=True)}&sasl={sasl}", tls)
    with pytest.raises(BrokerError, match="refused the login"):
        await send_one(KafkaConnection, f"{broker.url(topic, password='wrong')}&sasl={sasl}")
    assert len(broker.read(topic)) == 1


@in_node_loop
async def test_a_client_certificate_replaces_the_password(broker: Kafka, topic: str) -> None:
    url = f"kafka+tls://127.0.0.1:{broker.certificate_port}?topic={topic}"
    await send_one(KafkaConnection, url, client_context(broker, has_certificate=True))
    with pytest.raises(BrokerError, match="client certificate"):
        await send_one(KafkaConnection, url, client_context(broker))
    assert len(broker.read(topic)) == 1


@in_node_loop
async def test_one_reachable_server_is_enough(broker: Kafka, topic: str) -> None:
    absent = f"127.0.0.1:{free_port()}"
    for _ in range(8):  # the order is random
        url = f"kafka://{absent},127.0.0.1:{broker.open_port}?topic={topic}"
        await send_one(KafkaConnection, url)
    with pytest.raises(ConnectionRefusedError):
        await send_one(KafkaConnection, f"kafka://{absent}?topic={topic}")
    assert len(broker.read(topic)) == 8


@in_node_loop
async def test_errors_name_the_operators_mistake(broker: Kafka, topic: str) -> None:
    url, port = broker.url(topic), f":{broker.port}"
    for wrong, tls, text in (
        (broker.url("absent"), None, "has no topic absent"),
        (url.replace(USER, STRANGER), None, "denies access to the topic"),
        (f"kafka://127.0.0.1{port}?topic={topic}", None, "needs a user and a password"),
        (url.replace(port, f":{broker.open_port}"), None, "has no SASL"),
        (url.replace(port, f":{broker.tls_port}"), None, r"needs kafka\+tls://"),
        (url.replace("kafka:", "kafka+tls:"), client_context(broker), "has TLS"),
    ):
        with pytest.raises(BrokerError, match=text):
            await send_one(KafkaConnection, wrong, tls)
    with pytest.raises(ssl.SSLCertVerificationError):
        untrusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        await send_one(KafkaConnection, broker.url(topic, tls=True), untrusting)
    assert broker.read(topic) == []


@in_node_loop
async def test_a_large_record_is_rejected_alone(broker: Kafka) -> None:
    broker.create("small", {"max.message.bytes": "4000"})
    events = [make_event(str(number), 5000 if number == 17 else 800) for number in range(60)]
    async with closing(KafkaConnection, broker.url("small")) as connection:
        await connection.open()
        outcomes = await asyncio.gather(*map(connection.publish, events), return_exceptions=True)
        assert isinstance(outcomes.pop(17), EventRejected)
        assert outcomes == [None] * 59
        await connection.publish(make_event("later"))
    keys = sorted(message.properties["key"] for message in broker.read("small"))
    assert keys == sorted({"bkt/later", *(event.path for event in events)} - {"bkt/17"})


@in_node_loop
async def test_the_permission_to_write_is_needed_and_enough(broker: Kafka, topic: str) -> None:
    url = broker.url(topic).replace(USER, STRANGER)

    async def succeeds(step: Awaitable[None]) -> bool:
        with contextlib.suppress(BrokerError):
            await step
            return True
        return False

    broker.allow_stranger(topic, "describe")
    async with closing(KafkaConnection, url) as connection, asyncio.timeout(60):
        while not await succeeds(connection.open()):
            pass
        with pytest.raises(BrokerError, match="allow this user to write"):
            await connection.publish(make_event())
    assert broker.read(topic) == []
    broker.create(other := f"{topic}-2")
    broker.allow_stranger(other, "write")
    async with asyncio.timeout(60):
        while not await succeeds(send_one(KafkaConnection, url.replace(topic, other))):
            pass
    assert len(broker.read(other)) == 1


@in_node_loop
async def test_old_sockets_are_replaced(
    broker: Kafka, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kafka, "_REFRESH_S", -1.0)
    async with closing(KafkaConnection, broker.url(topic)) as connection:
        await connection.open()
        for _ in range(3):
            await connection.publish(make_event())
    assert len(broker.read(topic)) == 3


@pytest.mark.parametrize("tls", [False, True])
@in_node_loop
async def test_a_frozen_broker_leaves_nothing_behind(broker: Kafka, topic: str, tls: bool) -> None:
    await check_frozen_broker(KafkaConnection, broker, topic, tls=tls)


@in_node_loop
async def test_open_can_be_cancelled_at_any_point(broker: Kafka, topic: str) -> None:
    await check_cancelled_opening(KafkaConnection, broker.url(topic))


@pytest.mark.full
@in_node_loop
async def test_a_crash_fails_only_unacknowledged_events(broker: Kafka, topic: str) -> None:
    url = broker.url(topic)
    async with closing(KafkaConnection, url) as busy, closing(KafkaConnection, url) as idle:
        await asyncio.gather(busy.open(), idle.open())
        broker.freeze()
        call = asyncio.create_task(busy.publish(make_event("lost")))
        await asyncio.wait([call], timeout=0.1)
        broker.process.kill()
        with pytest.raises(BrokerError, match="closed the connection"):
            await call
        broker.process.wait()
        await asyncio.to_thread(broker.start)
        with pytest.raises(BrokerError):
            await busy.publish(make_event("lost"))
        await idle.publish(make_event("kept"))
    assert [message.properties["key"] for message in broker.read(topic)] == ["bkt/kept"]


@pytest.mark.full
@in_node_loop
async def test_a_broker_with_other_settings(broker: Kafka) -> None:
    usual = dict(broker.settings)
    broker.settings |= {
        "auto.create.topics.enable": "true",
        "sasl.enabled.mechanisms": "PLAIN",
        "advertised.listeners": usual["listeners"].replace(f":{broker.port}", f":{free_port()}"),
    }
    broker.stop()
    broker.start()
    try:
        url = f"kafka://127.0.0.1:{broker.open_port}?topic=on-demand"
        async with closing(KafkaConnection, url) as connection:
            await connection.open()
        with pytest.raises(BrokerError, match="does not offer this SASL mechanism"):
            await send_one(KafkaConnection, f"{broker.url('on-demand')}&sasl=scram-sha-256")
        with pytest.raises(BrokerError, match=r"advertised\.listeners"):
            await send_one(KafkaConnection, broker.url("on-demand"))
    finally:
        broker.settings = usual
        broker.stop()
        broker.start()
