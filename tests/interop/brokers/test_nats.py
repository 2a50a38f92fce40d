"""The NATS adapter against a real NATS server."""

from __future__ import annotations

import asyncio
import base64
import functools
import json
import os
import ssl

import nats
import nkeys
import pytest

from node.runtime.brokers import nats as module
from node.runtime.brokers.connection import BrokerError, EventRejected
from tests.interop.brokers.adapter_harness import (
    HUNG_S,
    Adapter,
    in_node_loop,
    make_event,
    make_tls,
    relay,
    serve,
    wait_until,
)
from tests.servers.brokers.base import PASSWORD, USER
from tests.servers.brokers.nats import Nats
from tests.servers.process import free_port

adapter = Adapter(module.NatsConnection)
CORE = "&jetstream=off"
MAX_PAYLOAD = 200_000


@pytest.fixture(scope="module")
def broker(servers):
    permissions = {
        USER: None,
        "limited": {"publish": ["allowed"], "subscribe": ["_INBOX.>"]},
        "deaf": {"subscribe": {"deny": [">"]}},
    }
    users = [
        {"user": user, "password": PASSWORD} | ({"permissions": rights} if rights else {})
        for user, rights in permissions.items()
    ]
    return Nats(servers, authorization={"users": users, "timeout": 60}, max_payload=MAX_PAYLOAD)


@pytest.fixture(autouse=True)
def _wait_for_a_slow_server(monkeypatch):
    for limit in ("GREETING_S", "STREAM_ACK_S"):
        monkeypatch.setattr(module, limit, HUNG_S)


async def read(broker, stream, count):
    """Waits for the messages, because without an acknowledgement the stream may store them later."""
    await wait_until(lambda: len(broker.read(stream)) >= count)
    return broker.read(stream)


@pytest.mark.parametrize(("tls", "option"), [(False, ""), (True, ""), (False, CORE)])
@in_node_loop
async def test_concurrent_events_arrive_in_order(broker, servers, tls, option):
    stream, events = f"many-{tls}-{len(option)}", [make_event(f"é {n}") for n in range(512)]
    broker.create(stream)
    url = broker.url(stream, tls=tls) + option
    async with adapter.connect(url, make_tls(servers) if tls else None) as link:
        await asyncio.gather(*map(link.publish, events))
    messages = await read(broker, stream, 512)
    assert [message.body for message in messages] == [event.body for event in events]
    assert list(messages[0].properties) == ([] if option else ["Nats-Msg-Id"])


@in_node_loop
async def test_the_stream_drops_a_repeated_event(broker):
    broker.create("repeated")
    for _ in range(2):
        await adapter.send(broker.url("repeated"))
    assert len(broker.read("repeated")) == 1


@in_node_loop
async def test_a_missing_stream_is_explained_also_if_the_subject_has_subscribers(
    broker, monkeypatch
):
    url, text = broker.url("streamless"), "create a JetStream stream"
    await adapter.check_refusal(url, text)
    await adapter.send(url + CORE)

    async def respond(message):
        await message.respond(b"{}")

    other = await nats.connect(
        f"127.0.0.1:{broker.port}", user=USER, password=PASSWORD, connect_timeout=HUNG_S
    )
    try:
        for callback in (respond, None):
            subscription = await other.subscribe("streamless", cb=callback)
            # The server has the subscription after this.
            await other.jetstream(timeout=HUNG_S).account_info()
            if not callback:
                monkeypatch.setattr(module, "STREAM_ACK_S", 0.1)
            await adapter.check_refusal(url, text)
            await subscription.unsubscribe()
    finally:
        await other.close()


@in_node_loop
async def test_a_stream_with_limits_refuses(broker):
    broker.create("small", max_msg_size=1000, max_msgs=1, discard="new")
    async with adapter.connect(broker.url("small")) as link:
        with pytest.raises(EventRejected, match="size"):
            await link.publish(make_event(padding=1000))
        await link.publish(make_event("first"))
    await adapter.check_refusal(broker.url("small"), "maximum messages")


@pytest.mark.parametrize(("option", "header_bytes"), [("", 91), (CORE, 0)])
@in_node_loop
async def test_a_large_event_is_rejected_and_the_connection_remains(broker, option, header_bytes):
    broker.create("size")
    padding = MAX_PAYLOAD - header_bytes - len(make_event().body)
    async with adapter.connect(broker.url("size") + option) as link:
        with pytest.raises(EventRejected, match="max_payload"):
            await link.publish(make_event(padding=padding + 1))
        await link.publish(make_event(padding=padding))


@pytest.mark.parametrize("option", ["", CORE])
@in_node_loop
async def test_permissions(broker, option):
    for stream in ("allowed", "denied"):
        broker.create(stream)
    await adapter.send(broker.url("allowed").replace(USER, "limited") + option)
    async with adapter.connect(broker.url("denied").replace(USER, "limited") + option) as link:
        calls = [link.publish(make_event(str(n))) for n in range(20)]
        for result in await asyncio.gather(*calls, return_exceptions=True):
            assert "denies publishing" in str(result)
    if not option:
        await adapter.check_refusal(broker.url("denied").replace(USER, "deaf"), "_INBOX")
    assert broker.read("denied") == []


@in_node_loop
async def test_passwords_and_tokens(broker, servers):
    await adapter.check_refusal(broker.url("a", password="wrong"), "the login")
    other = Nats(servers, jetstream=None, authorization={"token": "right", "timeout": 60})
    address = f"127.0.0.1:{other.port}?subject=a{CORE}"
    await adapter.send(f"nats://right@{address}")
    for login in ("wrong@", ""):
        await adapter.check_refusal(f"nats://{login}{address}", "the login")
    other.stop()


def issue_jwt(issuer, subject, kind):
    def encode(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    limits = {"subs": -1, "data": -1, "payload": -1}
    about = {"user": limits, "account": {"limits": limits | {"conn": -1, "wildcards": True}}}
    claims = {
        "iss": issuer.public_key.decode(),
        "sub": subject.public_key.decode(),
        "nats": {"type": kind, "version": 2, **about.get(kind, {})},
    }
    parts = {"typ": "JWT", "alg": "ed25519-nkey"}, claims
    signed = b".".join(encode(json.dumps(part).encode()) for part in parts)
    return (signed + b"." + encode(issuer.sign(signed))).decode()


@in_node_loop
async def test_a_credentials_file(servers, tmp_path):
    prefixes = nkeys.PREFIX_BYTE_OPERATOR, nkeys.PREFIX_BYTE_ACCOUNT, *[nkeys.PREFIX_BYTE_USER] * 2
    operator, account, user, stranger = (
        nkeys.from_seed(nkeys.encode_seed(os.urandom(32), prefix)) for prefix in prefixes
    )
    broker = Nats(
        servers,
        jetstream=None,
        authorization={"timeout": 60},
        operator=issue_jwt(operator, operator, "operator"),
        resolver="MEMORY",
        resolver_preload={account.public_key.decode(): issue_jwt(operator, account, "account")},
    )
    path = tmp_path / "user.creds"
    url = f"nats://127.0.0.1:{broker.port}?subject=a&credentials_file={path}{CORE}"

    def write(key):
        path.write_text(
            f"-----BEGIN NATS USER JWT-----\n{issue_jwt(account, user, 'user')}\n"
            "------END NATS USER JWT------\n\n"
            f"-----BEGIN USER NKEY SEED-----\n{key.seed.decode()}\n------END USER NKEY SEED------\n"
        )

    await adapter.check_refusal(url, "unreadable")
    path.write_text("something else")
    await adapter.check_refusal(url, "without a user's JWT")
    write(stranger)
    await adapter.check_refusal(url, "the login")
    write(user)
    await adapter.send(url)
    broker.stop()


@in_node_loop
async def test_a_server_without_tls_gets_no_credentials(servers):
    broker, received = Nats(servers, jetstream=None, tls=None, allow_non_tls=None), []

    async def handle(reader, writer):
        back_reader, back_writer = await asyncio.open_connection("127.0.0.1", broker.port)
        writer.write(await back_reader.readline())
        back_writer.close()
        received.append(await reader.read(1))

    async with serve(handle) as port:
        url = broker.url("a", tls=True).replace(str(broker.port), str(port))
        await adapter.check_refusal(url, "does not offer TLS", make_tls(servers))
        await wait_until(lambda: len(asyncio.all_tasks()) == 1)
    assert not any(received)
    broker.stop()


@in_node_loop
async def test_tls_mistakes_and_client_certificates(servers):
    files = {"cert_file": servers.tls.crt, "key_file": servers.tls.key, "ca_file": servers.tls.ca}
    tls = files | {"verify": True, "timeout": 60}
    broker = Nats(servers, jetstream=None, allow_non_tls=None, tls=tls)
    url = broker.url("a", tls=True) + CORE
    await adapter.check_refusal(broker.url("a"), "requires TLS")
    with pytest.raises(ssl.SSLCertVerificationError):
        await adapter.send(url, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    with pytest.raises((OSError, BrokerError)):
        await adapter.send(url, make_tls(servers))
    await adapter.send(url, make_tls(servers, with_certificate=True))
    broker.stop()


@in_node_loop
async def test_tls_first(broker, servers, monkeypatch):
    """Debian's server is too old for that, so a proxy ends the TLS connection."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(servers.tls.crt, servers.tls.key)
    async with serve(functools.partial(relay, port=broker.port), context) as port:
        url = broker.url("a", tls=True).replace(str(broker.port), str(port)) + CORE
        await adapter.send(f"{url}&tls_first=on", make_tls(servers))
        monkeypatch.setattr(module, "GREETING_S", 0.1)
        await adapter.check_refusal(url, "tls_first=on", make_tls(servers))


@in_node_loop
async def test_any_running_server_of_the_list_is_used(broker, monkeypatch):
    monkeypatch.setattr(module.random, "sample", lambda servers, _: servers)
    await adapter.send(broker.url("a").replace("@", f"@127.0.0.1:{free_port()},") + CORE)


@in_node_loop
async def test_an_idle_connection_answers_the_servers_pings(servers):
    broker = Nats(servers, jetstream=None, ping_interval="50ms", ping_max=1000, trace=True)
    async with adapter.connect(broker.url("a") + CORE) as link:
        await wait_until(lambda: servers.log(broker.name).count("<<- [PONG]") > 1)
        await link.publish(make_event())
    broker.stop()


@pytest.mark.parametrize(("tls", "option"), [(False, ""), (True, ""), (False, CORE)])
@pytest.mark.parametrize(
    "check", [adapter.check_frozen, adapter.check_killed, adapter.check_cancelled]
)
@in_node_loop
async def test_a_failed_broker_confirms_nothing_and_leaks_nothing(
    broker, servers, check, tls, option
):
    broker.create("failed")
    await check(broker, broker.url("failed", tls=tls) + option, make_tls(servers) if tls else None)
