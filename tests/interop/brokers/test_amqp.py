"""The AMQP adapter alone, against a real RabbitMQ."""

from __future__ import annotations

import asyncio
import ssl
import uuid
from collections.abc import Iterator

import pytest

from node.runtime.brokers import amqp
from node.runtime.brokers.amqp import AmqpConnection
from node.runtime.brokers.connection import BrokerError
from tests.interop.brokers.adapter_harness import (
    HUNG_S,
    Adapter,
    in_strict_loop,
    make_event,
    make_tls,
)
from tests.servers.brokers.amqp import OTHER_HOST, STRANGER, RabbitMq
from tests.servers.brokers.base import USER, Message
from tests.servers.process import Servers, free_port, until

pytestmark = pytest.mark.timeout(600)  # includes the start of the broker
adapter = Adapter(AmqpConnection)


@pytest.fixture(scope="module")
def broker(servers: Servers) -> RabbitMq:
    return RabbitMq(servers)


@pytest.fixture
def queue(broker: RabbitMq) -> Iterator[str]:
    broker.create(name := uuid.uuid4().hex)
    yield name
    broker.thaw()


@pytest.fixture(autouse=True)
def _wait_for_a_slow_broker(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(amqp, "_CONFIRM_S", HUNG_S)


def url_with(broker: RabbitMq, query: str) -> str:
    return f"{broker.url('').partition('?')[0]}?{query}"


@in_strict_loop
async def test_concurrent_events_arrive_once_and_in_order(broker: RabbitMq, queue: str) -> None:
    events = [make_event(padding=number) for number in range(512)]
    async with adapter.connect(broker.url(queue)) as connection:
        await asyncio.gather(*map(connection.publish, events))
    properties = {
        "minio-bucket": "bucket",
        "minio-event": "s3:ObjectCreated:Put",
        "content_type": "application/json",
        "delivery_mode": 2,
    }
    assert broker.read(queue) == [Message(event.body, properties) for event in events]


@in_strict_loop
async def test_a_routing_key_alone_names_a_queue(broker: RabbitMq, queue: str) -> None:
    await adapter.send(url_with(broker, f"routing_key={queue}"))
    assert len(broker.read(queue)) == 1


@in_strict_loop
async def test_the_path_is_the_virtual_host(broker: RabbitMq, queue: str) -> None:
    broker.create(queue, host=OTHER_HOST)
    for path in ("/", "/%2F", "/other%2Fhost"):
        await adapter.send(broker.url(queue).replace("?", f"{path}?"))
    assert (len(broker.read(queue)), len(broker.read(queue, OTHER_HOST))) == (2, 1)


@in_strict_loop
async def test_an_exchange_with_a_type_is_declared(broker: RabbitMq) -> None:
    url = url_with(broker, "exchange=declared&exchange_type=fanout&mandatory=off")
    await adapter.send(f"{url}&durable=off&auto_delete=on")
    broker.on_channel(
        lambda channel: channel.exchange_declare(
            "declared", exchange_type="fanout", durable=False, auto_delete=True
        )
    )
    await adapter.check_refusal(url, "inequivalent arg 'durable'")


@in_strict_loop
async def test_a_returned_message_is_an_error(broker: RabbitMq, queue: str) -> None:
    url = url_with(broker, f"exchange={queue}&routing_key=unbound")
    async with adapter.connect(url) as connection:
        calls = [connection.publish(make_event()) for _ in range(100)]  # identical ones
        for outcome in await asyncio.gather(*calls, return_exceptions=True):
            assert "has no queue" in str(outcome)
    await adapter.send(f"{url}&mandatory=off")


@pytest.mark.parametrize("kind", ["classic", "quorum"])
@in_strict_loop
async def test_only_what_a_full_queue_took_succeeds(broker: RabbitMq, kind: str) -> None:
    broker.create(kind, {"x-queue-type": kind, "x-max-length": 5, "x-overflow": "reject-publish"})
    events = [make_event(padding=number) for number in range(100)]
    async with adapter.connect(broker.url(kind)) as connection:
        outcomes = await asyncio.gather(*map(connection.publish, events), return_exceptions=True)
        with pytest.raises(BrokerError, match="queue is full"):
            for _ in range(100):  # a quorum queue enforces its limit with a delay
                await connection.publish(make_event())
    confirmed = {event.body for event, error in zip(events, outcomes, strict=True) if not error}
    assert confirmed
    assert confirmed <= {message.body for message in broker.read(kind)}


@in_strict_loop
async def test_errors_name_the_operators_mistake(broker: RabbitMq, queue: str) -> None:
    url = broker.url(queue)
    for wrong, text in (
        (broker.url("absent"), "no exchange 'absent'"),
        (url.replace(USER, STRANGER), "write access to exchange .* refused"),
        (url.replace(USER, STRANGER) + "&exchange_type=direct", "configure access .* refused"),
        (url_with(broker, "exchange=new&exchange_type=odd"), "unknown exchange type 'odd'"),
        (url.replace("?", "/absent?"), "refused the virtual host absent"),
        (url.replace(f":{broker.port}", f":{broker.tls_port}"), "needs amqps://"),
    ):
        await adapter.check_refusal(wrong, text)
    with pytest.raises(ssl.SSLCertVerificationError):
        untrusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        await adapter.send(broker.url(queue, tls=True), untrusting)
    with pytest.raises(ConnectionRefusedError):
        await adapter.send(url.replace(f":{broker.port}", f":{free_port()}"))
    await adapter.check_refusal(broker.url(queue, password="wrong"), "refused the login")
    await adapter.check_refusal(url.replace("amqp:", "amqps:"), "has TLS", make_tls(broker.servers))
    assert broker.read(queue) == []


@in_strict_loop
async def test_a_large_message_ends_the_connection(broker: RabbitMq, queue: str) -> None:
    async with adapter.connect(broker.url(queue)) as connection:
        with pytest.raises(BrokerError, match="larger than configured max size"):
            await connection.publish(make_event(padding=2 << 20))
        with pytest.raises(BrokerError):
            await connection.publish(make_event())


@in_strict_loop
async def test_a_client_certificate_replaces_the_password(broker: RabbitMq, queue: str) -> None:
    await adapter.send(broker.url(queue, tls=True), make_tls(broker.servers))
    url = f"amqps://127.0.0.1:{broker.tls_port}?routing_key={queue}&cert_file=loaded-by-the-caller"
    await adapter.send(url, make_tls(broker.servers, with_certificate=True))
    await adapter.check_refusal(url, "refused the login", make_tls(broker.servers))
    assert len(broker.read(queue)) == 2


@in_strict_loop
async def test_a_memory_alarm_is_an_error(
    broker: RabbitMq, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def set_limit(fraction: float) -> None:
        broker.call(f"vm_memory_monitor set_vm_memory_high_watermark [{fraction}]")
        has_alarm = not fraction
        until(
            "the alarm", lambda: ("memory" in broker.call("rabbit_alarm get_alarms")) == has_alarm
        )

    monkeypatch.setattr(amqp, "_CONFIRM_S", 0.3)
    set_limit(0.0)
    try:
        async with adapter.create(broker.url(queue)) as connection, asyncio.timeout(HUNG_S):
            await connection.open()
            while True:  # until the broker's notice has arrived
                with pytest.raises((BrokerError, TimeoutError)) as caught:
                    await connection.publish(make_event())
                if "memory or disk alarm" in str(caught.value):
                    break
    finally:
        set_limit(0.6)


@in_strict_loop
async def test_a_connection_that_the_broker_closes_fails(broker: RabbitMq, queue: str) -> None:
    async with adapter.connect(broker.url(queue)) as connection:
        await connection.publish(make_event())
        broker.call('rabbit_networking close_all_connections ["maintenance"]')
        with pytest.raises(BrokerError):
            async with asyncio.timeout(HUNG_S):
                while True:  # the broker closes it some time after the call
                    await connection.publish(make_event())


@pytest.mark.parametrize("tls", [False, True])
@in_strict_loop
async def test_a_frozen_broker_leaves_nothing_behind(
    broker: RabbitMq, queue: str, tls: bool
) -> None:
    context = make_tls(broker.servers) if tls else None
    await adapter.check_frozen(broker, broker.url(queue, tls=tls), context)


@in_strict_loop
async def test_open_can_be_cancelled_at_any_point(broker: RabbitMq, queue: str) -> None:
    await adapter.check_cancelled(broker, broker.url(queue) + "&exchange_type=direct", None)


@pytest.mark.full
@in_strict_loop
async def test_a_crash_fails_only_unconfirmed_events(broker: RabbitMq, queue: str) -> None:
    async with adapter.connect(broker.url(queue)) as connection:
        await connection.publish(kept := make_event(padding=1))
        await adapter.check_crash(broker, connection)
    broker.start()
    assert [message.body for message in broker.read(queue)] == [kept.body]
