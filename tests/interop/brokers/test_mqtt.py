"""The MQTT adapter against a real Mosquitto, and against stand-ins for brokers with other abilities."""

from __future__ import annotations

import asyncio
import ssl

import pytest

from node.runtime.brokers import mqtt as module
from node.runtime.brokers.connection import BrokerError, EventRejected
from tests.interop.brokers.adapter_harness import (
    Adapter,
    in_node_loop,
    make_event,
    make_tls,
    relay,
    serve,
    wait_until,
)
from tests.servers.brokers.mqtt import FORBIDDEN_TOPIC, Mosquitto
from tests.servers.process import free_port

adapter = Adapter(module.MqttConnection)
SCHEMES = ["mqtt", "mqtts", "mqtt+ws", "mqtt+wss"]


@pytest.fixture(scope="module")
def broker(servers):
    ports = {name: free_port() for name in ("mqtt+ws", "mqtt+wss", "certificate", "qos1")}
    tls = f"certfile {servers.tls.crt}\nkeyfile {servers.tls.key}\ncafile {servers.tls.ca}"
    settings = f"""
        listener {ports["mqtt+ws"]} 127.0.0.1
        protocol websockets
        socket_domain ipv4
        listener {ports["mqtt+wss"]} 127.0.0.1
        protocol websockets
        socket_domain ipv4
        {tls}
        listener {ports["certificate"]} 127.0.0.1
        require_certificate true
        {tls}
        listener {ports["qos1"]} 127.0.0.1
        max_qos 1
    """
    started = Mosquitto(servers, settings)
    started.ports = ports | {"mqtt": started.port, "mqtts": started.tls_port}
    return started


def locate(broker, topic, scheme="mqtt", port=None):
    """Returns the URL and the TLS context."""
    address = f":{port or broker.ports[scheme]}{'/mqtt' if '+ws' in scheme else ''}?"
    url = broker.url(topic).replace("mqtt", scheme, 1).replace(f":{broker.port}?", address)
    return url, make_tls(broker.servers) if scheme in ("mqtts", "mqtt+wss") else None


async def read_packet(reader):
    """Returns a whole packet of at most 16 KiB."""
    head = await reader.readexactly(2)
    length = head[1]
    if length > 127:
        head += await reader.readexactly(1)
        length += 128 * (head[2] - 1)
    return head + await reader.readexactly(length)


@pytest.mark.parametrize(("scheme", "qos"), [*zip(SCHEMES, (1, 2, 2, 1), strict=True), ("mqtt", 2)])
@in_node_loop
async def test_concurrent_events_arrive_in_order(broker, scheme, qos):
    topic, events = f"many-{len(scheme)}-{qos}", [make_event(f"é {n}") for n in range(512)]
    broker.create(topic)
    url, tls = locate(broker, topic, scheme)
    async with adapter.connect(f"{url}&qos={qos}", tls) as link:
        await asyncio.gather(*map(link.publish, events))
    assert broker.read(topic) == [(event.body, {"qos": qos, "retain": False}) for event in events]


@pytest.mark.parametrize("qos", [1, 2])
@in_node_loop
async def test_a_forbidden_topic_fails_but_one_without_subscribers_does_not(broker, qos):
    await adapter.check_refusal(f"{broker.url(FORBIDDEN_TOPIC)}&qos={qos}", "ACL")
    await adapter.send(f"{broker.url('unheard')}&qos={qos}")


@in_node_loop
async def test_wrong_settings_are_explained(broker):
    await adapter.check_refusal(broker.url("a", password="wrong"), "the login")
    await adapter.check_refusal(locate(broker, "a", port=broker.tls_port)[0], "may require TLS")
    await adapter.check_refusal(locate(broker, "a", "mqtt+ws", broker.port)[0], "WebSocket")
    url, _ = locate(broker, "a", port=broker.ports["qos1"])
    await adapter.check_refusal(f"{url}&qos=2", "at most QoS 1")


@in_node_loop
async def test_tls_mistakes_and_client_certificates(broker, servers):
    url, tls = locate(broker, "a", "mqtts", broker.port)
    await adapter.check_refusal(url, "port uses TLS", tls)
    url, tls = locate(broker, "a", "mqtts", broker.ports["certificate"])
    with pytest.raises(ssl.SSLCertVerificationError):
        await adapter.send(url, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    with pytest.raises((ssl.SSLError, BrokerError), match="certificate"):
        await adapter.send(url, tls)
    await adapter.send(url, make_tls(servers, with_certificate=True))


@pytest.mark.parametrize("qos", [1, 2])
@in_node_loop
async def test_a_large_event_is_rejected_and_the_connection_remains(servers, qos):
    fitting = make_event(padding=1000)
    broker = Mosquitto(servers, f"max_packet_size {len(fitting.body) + len('size') + 8}")
    broker.create("size")
    async with adapter.connect(f"{broker.url('size')}&qos={qos}") as link:
        for _ in range(25):  # more than may be in flight
            with pytest.raises(EventRejected):
                await link.publish(make_event(padding=1001))
        await link.publish(fitting)
    assert [message.body for message in broker.read("size")] == [fitting.body]
    broker.stop()


@in_node_loop
async def test_a_size_limit_that_the_broker_does_not_announce(servers):
    broker = Mosquitto(servers, "message_size_limit 10")
    for qos in (1, 2):
        with pytest.raises(EventRejected):
            await adapter.send(f"{broker.url('size')}&qos={qos}")
    broker.stop()


@pytest.mark.parametrize(
    ("refusal", "refusals", "last_version"),
    [(b"\x20\x02\x00\x01", 9, 4), (b"", 9, 4), (b"", 1, 5)],
    ids=["old broker", "old broker that only closes", "starting broker"],
)
@in_node_loop
async def test_only_a_broker_without_version_5_gets_3_1_1(broker, refusal, refusals, last_version):
    versions = []

    async def handle(reader, writer):
        packet = await read_packet(reader)
        versions.append(packet[8])
        if versions[-1] == 5 and len(versions) <= refusals:
            writer.write(refusal)
        else:
            await relay(reader, writer, broker.port, packet)

    async with serve(handle) as port:
        await adapter.send(*locate(broker, "old", port=port))
    assert versions[-1] == last_version


@in_node_loop
async def test_a_cancelled_event_counts_towards_the_receive_maximum(monkeypatch):
    packets, writers, clock = [], [], [100.0]
    # With the real clock, a stall of one second would send the ping early or make its response late.
    monkeypatch.setattr("paho.mqtt.client.time_func", lambda: clock[0])

    async def handle(reader, writer):
        await read_packet(reader)
        writers.append(writer)
        # At most two messages in flight, and a keepalive of one second.
        writer.write(b"\x20\x09\x00\x00\x06\x21\x00\x02\x13\x00\x01")
        while True:
            packets.append(await read_packet(reader))
            if packets[-1] == ping:
                writer.write(b"\xd0\x00")

    ping = b"\xc0\x00"
    async with serve(handle) as port, adapter.connect(f"mqtt://127.0.0.1:{port}?topic=a") as link:
        calls = [asyncio.create_task(link.publish(make_event())) for _ in range(3)]
        await asyncio.sleep(0)
        calls[0].cancel()
        await wait_until(lambda: len(packets) >= 2)
        clock[0] += 1
        await wait_until(lambda: ping in packets)  # the connection is idle, and is kept alive
        assert packets.index(ping) == 2
        writers[0].write(b"\x40\x02\x00\x01\x40\x03\x00\x02\x97")
        with pytest.raises(BrokerError, match="quota"):
            await calls[1]
        writers[0].write(b"\xe0\x02\x8b\x00")
        with pytest.raises(BrokerError, match="shutting down"):
            await calls[2]


@in_node_loop
async def test_a_websocket_uses_the_path():
    lines = []

    async def handle(reader, writer):
        lines.append(await reader.readline())

    async with serve(handle) as port:
        await adapter.check_refusal(f"mqtt+ws://127.0.0.1:{port}/a%20b/c?topic=a", "WebSocket")
    assert lines == [b"GET /a%20b/c HTTP/1.1\r\n"]


@pytest.mark.parametrize("scheme", SCHEMES[:3])
@pytest.mark.parametrize(
    "check", [adapter.check_frozen, adapter.check_killed, adapter.check_cancelled]
)
@in_node_loop
async def test_a_failed_broker_confirms_nothing_and_leaks_nothing(broker, check, scheme):
    await check(broker, *locate(broker, "failed", scheme))
