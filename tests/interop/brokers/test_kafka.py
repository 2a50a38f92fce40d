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
from tests.interop.brokers.adapter_harness import (
    HUNG_S,
    Adapter,
    in_strict_loop,
    make_event,
    make_tls,
)
from tests.servers.brokers.base import USER, Message
from tests.servers.brokers.kafka import STRANGER, Kafka
from tests.servers.process import Servers, free_port

pytestmark = pytest.mark.timeout(600)  # includes the start of the broker
adapter = Adapter(KafkaConnection)


@pytest.fixture(scope="module")
def broker(servers: Servers) -> Kafka:
    return Kafka(servers)


@pytest.fixture
def topic(broker: Kafka) -> Iterator[str]:
    broker.create(name := uuid.uuid4().hex)
    yield name
    broker.thaw()


@in_strict_loop
async def test_concurrent_events_arrive_once_and_in_order(broker: Kafka, topic: str) -> None:
    events = [make_event(f"é {number % 50}", padding=number) for number in range(512)]
    async with adapter.connect(broker.url(topic)) as connection:
        await asyncio.gather(*map(connection.publish, events))
    expected = [Message(event.body, {"key": event.path}) for event in events]
    for messages in (expected, found := broker.read(topic)):
        messages.sort(key=lambda message: message.properties["key"])
    assert found == expected


@in_strict_loop
async def test_keys_stay_in_the_partitions_that_minio_chose(broker: Kafka, topic: str) -> None:
    recorded = {0: "k2 k4 k7 k9 k10", 1: "k1 k6 k8", 2: "k0 k3 k5"}  # from MinIO 2025-01-20
    expected = {key: number for number, keys in recorded.items() for key in keys.split()}
    events = [make_event(key, bucket="bkt") for key in expected]  # the bucket is part of the hash
    async with adapter.connect(broker.url(topic)) as connection:
        await asyncio.gather(*map(connection.publish, events))
    assert {each.key.decode()[4:]: each.partition for each in broker.records(topic)} == expected


@pytest.mark.parametrize("sasl", ["plain", "scram-sha-256", "scram-sha-512"])
@in_strict_loop
async def test_each_mechanism_checks_the_password(broker: Kafka, topic: str, sasl: str) -> None:
    tls = make_tls(broker.servers)
    await adapter.send(f"{broker.url(topic, tls=True)}&sasl={sasl}", tls)
    await adapter.check_refusal(
        f"{broker.url(topic, password='wrong')}&sasl={sasl}", "refused the login"
    )
    assert len(broker.read(topic)) == 1


@in_strict_loop
async def test_a_client_certificate_replaces_the_password(broker: Kafka, topic: str) -> None:
    url = f"kafka+tls://127.0.0.1:{broker.certificate_port}?topic={topic}"
    await adapter.send(url, make_tls(broker.servers, with_certificate=True))
    await adapter.check_refusal(url, "client certificate", make_tls(broker.servers))
    assert len(broker.read(topic)) == 1


@in_strict_loop
async def test_one_reachable_server_is_enough(
    broker: Kafka, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kafka, "CONNECT_S", HUNG_S)  # a slow server must not count as absent
    absent = f"127.0.0.1:{free_port()}"
    for _ in range(8):  # the order is random
        url = f"kafka://{absent},127.0.0.1:{broker.open_port}?topic={topic}"
        await adapter.send(url)
    with pytest.raises(ConnectionRefusedError):
        await adapter.send(f"kafka://{absent}?topic={topic}")
    assert len(broker.read(topic)) == 8


@in_strict_loop
async def test_errors_name_the_operators_mistake(broker: Kafka, topic: str) -> None:
    url, port = broker.url(topic), f":{broker.port}"
    for wrong, tls, text in (
        (broker.url("absent"), None, "has no topic absent"),
        (url.replace(USER, STRANGER), None, "denies access to the topic"),
        (f"kafka://127.0.0.1{port}?topic={topic}", None, "needs a user and a password"),
        (url.replace(port, f":{broker.open_port}"), None, "has no SASL"),
        (url.replace(port, f":{broker.tls_port}"), None, r"needs kafka\+tls://"),
        (url.replace("kafka:", "kafka+tls:"), make_tls(broker.servers), "has TLS"),
    ):
        await adapter.check_refusal(wrong, text, tls)
    with pytest.raises(ssl.SSLCertVerificationError):
        untrusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        await adapter.send(broker.url(topic, tls=True), untrusting)
    assert broker.read(topic) == []


@in_strict_loop
async def test_a_large_record_is_rejected_alone(broker: Kafka) -> None:
    broker.create("small", {"max.message.bytes": "4000"})
    events = [
        make_event(str(number), padding=5000 if number == 17 else 800) for number in range(60)
    ]
    async with adapter.connect(broker.url("small")) as connection:
        outcomes = await asyncio.gather(*map(connection.publish, events), return_exceptions=True)
        assert isinstance(outcomes.pop(17), EventRejected)
        assert outcomes == [None] * 59
        await connection.publish(make_event("later"))
    keys = sorted(message.properties["key"] for message in broker.read("small"))
    assert keys == sorted({"bucket/later", *(event.path for event in events)} - {"bucket/17"})


@in_strict_loop
async def test_the_permission_to_write_is_needed_and_enough(broker: Kafka, topic: str) -> None:
    url = broker.url(topic).replace(USER, STRANGER)

    async def succeeds(step: Awaitable[None]) -> bool:
        with contextlib.suppress(BrokerError):
            await step
            return True
        await asyncio.sleep(0.05)  # leaves the CPU to the broker
        return False

    broker.allow_stranger(topic, "describe")
    async with adapter.create(url) as connection, asyncio.timeout(HUNG_S):
        while not await succeeds(connection.open()):
            pass
        with pytest.raises(BrokerError, match="allow this user to write"):
            await connection.publish(make_event())
    assert broker.read(topic) == []
    broker.create(other := f"{topic}-2")
    broker.allow_stranger(other, "write")
    async with asyncio.timeout(HUNG_S):
        while not await succeeds(adapter.send(url.replace(topic, other))):
            pass
    assert len(broker.read(other)) == 1


@in_strict_loop
async def test_old_sockets_are_replaced(
    broker: Kafka, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kafka, "_REFRESH_S", -1.0)
    async with adapter.connect(broker.url(topic)) as connection:
        for _ in range(3):
            await connection.publish(make_event())
    assert len(broker.read(topic)) == 3


@pytest.mark.parametrize("tls", [False, True])
@in_strict_loop
async def test_a_frozen_broker_leaves_nothing_behind(broker: Kafka, topic: str, tls: bool) -> None:
    context = make_tls(broker.servers) if tls else None
    await adapter.check_frozen(broker, broker.url(topic, tls=tls), context)


@in_strict_loop
async def test_open_can_be_cancelled_at_any_point(broker: Kafka, topic: str) -> None:
    await adapter.check_cancelled(broker, broker.url(topic), None)


@pytest.mark.full
@in_strict_loop
async def test_a_crash_fails_only_unacknowledged_events(broker: Kafka, topic: str) -> None:
    url = broker.url(topic)
    async with adapter.create(url) as busy, adapter.create(url) as idle:
        await asyncio.gather(busy.open(), idle.open())
        await adapter.check_crash(broker, busy)
        await asyncio.to_thread(broker.start)
        with pytest.raises(BrokerError):
            await busy.publish(make_event("lost"))
        await idle.publish(make_event("kept"))
    assert [message.properties["key"] for message in broker.read(topic)] == ["bucket/kept"]


@pytest.mark.full
@in_strict_loop
async def test_a_broker_with_other_settings(broker: Kafka, monkeypatch: pytest.MonkeyPatch) -> None:
    # A broker that has just started on a busy host needs more than a second to create a topic.
    monkeypatch.setattr(kafka, "_TOPIC_DELAYS_S", (0.0, *[0.25] * 4 * HUNG_S))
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
        async with adapter.create(url) as connection:
            await connection.open()
        await adapter.check_refusal(
            f"{broker.url('on-demand')}&sasl=scram-sha-256", "does not offer this SASL mechanism"
        )
        await adapter.check_refusal(broker.url("on-demand"), r"advertised\.listeners")
    finally:
        broker.settings = usual
        broker.stop()
        broker.start()
