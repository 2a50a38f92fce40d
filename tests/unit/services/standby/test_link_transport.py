"""Tests the calls between two stores against real servers on loopback."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import random
import socket
from dataclasses import dataclass

import pytest
from msgspec.structs import replace

from node.api.http.server import HttpServer
from node.api.s3.errors import bad_request_response
from node.api.s3.link_route import MAX_BODY_BYTES, LinkRoute
from node.base.errors import CodedError, NoSuchKey, QuorumLost, TargetFailed, Unavailable
from node.base.model.standby import Role, StandbyLink
from node.runtime.network.http_client import HttpClient, HttpResponse
from node.runtime.system.system_resources import SystemClock
from node.services.standby import link_messages as wire
from node.services.standby import link_transport
from node.services.standby.interfaces import LinkRefused
from node.services.standby.link_transport import HttpTransport, LinkEndpoint

LINK = StandbyLink(secret=random.Random(0).randbytes(32), role=Role.PRIMARY)
CLOCK, LONG_S = SystemClock(), 30.0
CALLER, RESPONDER = b"caller", b"responder"


@dataclass
class Links:
    cached: StandbyLink | None = LINK
    stored: StandbyLink | None = LINK
    is_known: bool = True
    is_copy: bool = False

    def get_cached(self):
        return self.cached

    async def read(self, *, deadline):
        return self.stored


async def reverse(link: StandbyLink, message: bytes, deadline: float) -> bytes:
    return message[::-1]


class Network:
    def __init__(self, cleanup: contextlib.AsyncExitStack) -> None:
        self._cleanup = cleanup
        self.transport = HttpTransport(Links(), CALLER, HttpClient().send, CLOCK)
        self.recorded = bytearray()
        self.connections = 0
        cleanup.callback(self.transport.close)

    async def serve(self, handler=reverse, links: Links | None = None, cluster=RESPONDER) -> str:
        endpoint = LinkEndpoint(links or Links(), handler, cluster, CLOCK)
        server = HttpServer(
            LinkRoute(lambda: endpoint), "127.0.0.1", 0, refusal=bad_request_response
        )
        await server.start()
        self._cleanup.push_async_callback(server.stop, 0)
        return f"http://127.0.0.1:{server.port}"

    async def proxy(self, url: str | None) -> str:
        """Records the traffic to a server. Without one, it accepts connections and never responds."""

        async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with contextlib.suppress(OSError):
                while data := await reader.read(1 << 16):
                    self.recorded += data
                    writer.write(data)

        async def connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self.connections += 1
            self._cleanup.callback(writer.close)
            if url:
                other = await asyncio.open_connection("127.0.0.1", int(url.rpartition(":")[2]))
                self._cleanup.callback(other[1].close)
                await asyncio.gather(copy(reader, other[1]), copy(other[0], writer))

        server = await asyncio.start_server(connect, "127.0.0.1", 0)
        self._cleanup.callback(server.close)
        return f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"

    async def find_closed_url(self) -> str:
        reserved = self._cleanup.enter_context(socket.socket())
        reserved.bind(("127.0.0.1", 0))
        return f"http://127.0.0.1:{reserved.getsockname()[1]}"

    async def call(self, *urls: str, message: bytes = b"abc", timeout_s: float = LONG_S) -> bytes:
        link = replace(LINK, peer_urls=urls)
        return await self.transport.call(link, message, deadline=CLOCK.monotonic() + timeout_s)


@pytest.fixture
async def network(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(link_transport, "SLOW_S", 0.02)
    monkeypatch.setattr(link_transport, "PROBE_TIMEOUT_S", 0.3)
    async with contextlib.AsyncExitStack() as cleanup:
        yield Network(cleanup)


async def test_nothing_is_readable_on_the_wire_and_the_connection_is_reused(network: Network):
    async def handle(link, message, deadline):
        if message == b"bucket/secret-name":
            raise NoSuchKey("bucket/secret-name")
        return b"object bytes " * 1000 + link.secret

    url = await network.proxy(await network.serve(handle))
    assert (await network.call(url, message=b"an access key" * 99)).endswith(LINK.secret)
    with pytest.raises(NoSuchKey, match="secret-name"):
        await network.call(url, message=b"bucket/secret-name")
    assert network.connections == 1 and len(network.recorded) > 14_000
    for plain in (LINK.secret, b"object bytes", b"an access key", b"secret-name", b"NoSuchKey"):
        for form in (plain, plain.hex().encode(), base64.b64encode(plain)[:8]):
            assert form not in network.recorded


async def test_the_largest_messages_pass_and_larger_ones_do_not(network: Network):
    async def handle(link, message, deadline):
        return bytes(wire.MAX_RESPONSE_BYTES + (message == b"more"))

    url = await network.serve(handle)
    response = await network.call(url, message=bytes(wire.MAX_REQUEST_BYTES))
    assert len(response) == wire.MAX_RESPONSE_BYTES
    for message in (b"more", bytes(wire.MAX_REQUEST_BYTES + 1)):
        with pytest.raises(LinkRefused, match="too large"):
            await network.call(url, message=message)
    found = await HttpClient().send(
        "POST", url + wire.PATH, {}, bytes(MAX_BODY_BYTES + 1), max_bytes=99
    )
    assert found.status == 413


@pytest.mark.parametrize(
    ("raised", "expected", "text"),
    [
        (CodedError("NoSuchBucket", "it is gone"), CodedError, "it is gone"),
        (LinkRefused("wrong term"), LinkRefused, "wrong term"),
        (QuorumLost("too few drives"), QuorumLost, "too few drives"),
        (ValueError("a secret"), TargetFailed, r"internal error \(ValueError\)$"),
    ],
)
async def test_the_handlers_error_is_raised_at_the_caller(network: Network, raised, expected, text):
    async def handle(link, message, deadline):
        raise raised

    with pytest.raises(expected, match=text) as caught:
        await network.call(await network.serve(handle))
    assert getattr(caught.value, "code", "") == getattr(raised, "code", "")


OTHER = replace(LINK, secret=b"x" * 32)


@pytest.mark.parametrize(
    ("links", "cluster", "expected", "text"),
    [
        (Links(OTHER, OTHER), RESPONDER, LinkRefused, "does not know this link"),
        (Links(None, None), RESPONDER, LinkRefused, "does not know this link"),
        (Links(), CALLER, LinkRefused, "leads to this store itself"),
        (Links(None, None), CALLER, LinkRefused, "leads to this store itself"),
        (Links(None, None, is_known=False), RESPONDER, Unavailable, r"not ready \(status 503\)"),
    ],
)
async def test_refusals_never_reach_the_handler(network: Network, links, cluster, expected, text):
    with pytest.raises(expected, match=text):
        await network.call(await network.serve(None, links, cluster))


async def test_a_node_learns_of_a_new_secret_before_it_refuses(network: Network):
    assert await network.call(await network.serve(links=Links(cached=OTHER))) == b"cba"


async def test_a_copy_of_a_store_makes_no_call(network: Network):
    network.transport = HttpTransport(Links(is_copy=True), CALLER, HttpClient().send, CLOCK)
    with pytest.raises(LinkRefused, match="copy of a store"):
        await network.call(await network.proxy(await network.serve()))
    assert not network.connections


async def test_every_altered_reflected_or_exchanged_message_is_refused():
    def alter(data: bytes):
        for at in range(len(data)):
            yield data[:at]
            yield data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]

    endpoint = LinkEndpoint(Links(), reverse, RESPONDER, CLOCK)
    request, another = (
        wire.seal_request(LINK.secret, CALLER, wire.Request(b"ab", 9.0)) for _ in "12"
    )
    response = await endpoint.respond(request)
    assert wire.open_response(LINK.secret, request, response).message == b"ba"
    for forged in (*alter(request), response):
        assert isinstance(await endpoint.respond(forged), wire.Refusal)
    for forged in (*alter(response), request, await endpoint.respond(another)):
        assert wire.open_response(LINK.secret, request, forged) is None


@pytest.mark.parametrize(("step", "text"), [(1, "upgrade that store"), (-1, "upgrade this store")])
async def test_another_protocol_version_names_the_store_to_upgrade(network: Network, step, text):
    async def send(method, url, headers, body, *, max_bytes) -> HttpResponse:
        body = body[:6] + bytes([body[6] + step]) + body[7:]
        return await HttpClient().send(method, url, headers, body, max_bytes=max_bytes)

    network.transport = HttpTransport(Links(), CALLER, send, CLOCK)
    with pytest.raises(LinkRefused, match=text):
        await network.call(await network.serve())


async def test_bad_urls_are_left_and_the_working_one_is_remembered(network: Network):
    stranger = await network.proxy(await network.serve(links=Links(None, None)))
    urls = await network.find_closed_url(), await network.proxy(None), stranger
    with pytest.raises(Unavailable, match=r"cannot be reached \(connection refused\)"):
        await network.call(urls[0])
    with pytest.raises(Unavailable, match=r"did not respond in time|no time was left"):
        await network.call(urls[1], timeout_s=0.05)
    network.transport = HttpTransport(Links(), CALLER, HttpClient().send, CLOCK)
    urls += (await network.serve(),)
    assert await asyncio.gather(*(network.call(*urls) for _ in range(50))) == [b"cba"] * 50
    connections = network.connections
    assert await network.call(*urls) == b"cba" and network.connections == connections


async def test_a_node_without_a_quorum_is_left_for_the_next_call(network: Network):
    async def fail(link, message, deadline):
        raise QuorumLost()

    urls = await network.serve(fail), await network.serve()
    with pytest.raises(QuorumLost):
        await network.call(*urls)
    assert await network.call(*urls) == b"cba"


async def test_slow_calls_stay_at_their_node_and_32_run_at_once(network: Network, monkeypatch):
    monkeypatch.setattr(link_transport, "PROBE_TIMEOUT_S", LONG_S)
    running, release = [], asyncio.Event()

    async def handle(link, message, deadline):
        running.append(message)
        await release.wait()
        return b"slow"

    urls = await network.serve(handle), await network.proxy(await network.serve())
    calls = asyncio.gather(*(network.call(*urls) for _ in range(40)))
    async with asyncio.timeout(LONG_S):
        while len(running) < 32 or network.recorded.count(b"HTTP/1.1 200") < 2:  # noqa: ASYNC110 (two probes)
            await asyncio.sleep(0.01)
    assert len(running) == 32
    release.set()
    assert await calls == [b"slow"] * 40
