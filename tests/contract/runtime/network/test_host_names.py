"""Connects real gRPC, TCP and HTTP clients by host name. tests/cluster/test_dns.py uses a real DNS server."""

from __future__ import annotations

import asyncio
import secrets
import socket
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from node.base.errors import TargetFailed
from node.cluster.rpc.transport.grpc_heartbeats import GrpcHeartbeatSender
from node.cluster.rpc.transport.grpc_transport import GrpcServer, GrpcTransport
from node.runtime.network import name_resolver
from node.runtime.network.event_loop import run_event_loop
from node.runtime.network.http_client import HttpClient
from node.runtime.network.tls import CertificateStore
from tests.contract.echo_streams import echo, exchange
from tests.fakes.certificate_authority import CertAuthority


class Zone(dict[str, tuple[str, ...]]):
    """The names under .test. A lookup of any other name there hangs."""

    def add(self, *addresses: str) -> str:
        name = f"host-{secrets.token_hex(4)}.test"  # the process remembers names
        self[name] = addresses
        return name


@pytest.fixture
def zone(monkeypatch: pytest.MonkeyPatch) -> Iterator[Zone]:
    names, ended, real = Zone(), threading.Event(), socket.getaddrinfo

    def getaddrinfo(host, *args, **options):
        if not str(host).endswith(".test"):
            return real(host, *args, **options)
        if addresses := names.get(host):
            return [each for one in addresses for each in real(one, *args, **options)]
        ended.wait()
        raise socket.gaierror(socket.EAI_AGAIN, "no response")

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(name_resolver, "REUSE_S", 0.0)
    monkeypatch.setenv("no_proxy", "*")
    yield names
    ended.set()


@pytest.mark.parametrize(
    "addresses", [("127.0.0.2", "127.0.0.1"), ("::1", "127.0.0.1"), ("127.0.0.1", "::1")]
)
async def test_peer_is_reached_at_its_second_address_with_and_without_dns(
    zone: Zone, tmp_path: Path, addresses: tuple[str, str]
) -> None:
    if addresses[1] == "::1":
        try:
            socket.create_server(("::1", 0), family=socket.AF_INET6).close()
        except OSError:
            pytest.skip("this machine has no IPv6")
    name = zone.add(*addresses)
    certificates = CertificateStore(CertAuthority(tmp_path).files(address=name))
    server, wire = GrpcServer(echo, lambda beat: beat, certificates), GrpcTransport(certificates)
    peer = f"{name}:{await server.start(zone.add(addresses[1]), 0)}"
    try:
        for _ in range(2):
            sender, replied = GrpcHeartbeatSender(certificates), asyncio.Event()
            sender.start(
                {peer: peer}.copy, 0.05, lambda _: b"beat", lambda *_, done=replied: done.set()
            )
            try:
                await asyncio.wait_for(replied.wait(), 30)
            finally:
                await asyncio.to_thread(sender.stop)
            for link in (wire.dial(peer, "bulk"), wire.dial_data_port(peer, server.data_port)):
                assert await exchange(link, b"hello") == b"hello"
                link.close()
            zone.clear()
    finally:
        await server.stop()


async def test_certificate_for_the_address_does_not_stand_for_the_name(
    zone: Zone, tmp_path: Path
) -> None:
    certificates = CertificateStore(CertAuthority(tmp_path).files(address="127.0.0.1"))
    server, wire = GrpcServer(echo, lambda beat: beat, certificates), GrpcTransport(certificates)
    peer = f"{zone.add('127.0.0.1')}:{await server.start('127.0.0.1', 0)}"
    try:
        for link in (wire.dial(peer, "bulk"), wire.dial_data_port(peer, server.data_port)):
            with pytest.raises(TargetFailed, match=r"(?i)hostname|peer name"):
                await exchange(link, b"hello")
            link.close()
    finally:
        await server.stop()


async def test_link_to_an_unresolved_peer_names_the_cause_and_can_be_aborted(zone: Zone) -> None:
    link = GrpcTransport().dial(f"{zone.add()}:9002", "fast")
    stream = link.open("frames")
    asyncio.get_running_loop().call_soon(stream.abort)
    with pytest.raises(TargetFailed, match="aborted"):
        await stream.send(b"hello")
    with pytest.raises(TargetFailed, match="cannot resolve"):
        await link.open("frames").send(b"hello")
    link.close()


async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.readuntil(b"\r\n\r\n")
    writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\nok")
    writer.close()


def test_http_clients_work_beside_hung_names_and_without_dns(zone: Zone) -> None:
    async def main() -> None:
        async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
            port = server.sockets[0].getsockname()[1]
            url = f"http://{zone.add('127.0.0.2', '127.0.0.1')}:{port}/"
            client = HttpClient()
            hung = [
                asyncio.create_task(client.post_json(f"http://{zone.add()}/", b""))
                for _ in range(40)
            ]
            for _ in range(2):
                assert await client.get(url, max_bytes=2) == b"ok"
                assert await client.post_json(url, b"") == 200
                for headers in ({}, {"accept-encoding": "identity"}):
                    response = await client.send("GET", url, headers, b"", max_bytes=2)
                    assert response.body == b"ok"
                zone.clear()
            for task in hung:
                task.cancel()
            await asyncio.gather(*hung, return_exceptions=True)

    run_event_loop(main())


def test_event_loop_verifies_the_name_of_a_tls_server(zone: Zone, tmp_path: Path) -> None:
    name, authority = zone.add("127.0.0.1"), CertAuthority(tmp_path)
    served = CertificateStore(authority.files(address=name)).context
    trusted = ssl.create_default_context(cafile=authority.ca)

    async def main() -> None:
        loop = asyncio.get_running_loop()
        async with await loop.create_server(asyncio.Protocol, "127.0.0.1", 0, ssl=served) as server:
            port = server.sockets[0].getsockname()[1]
            _, writer = await asyncio.open_connection(name, port, ssl=trusted)
            writer.transport.abort()
            with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
                await asyncio.open_connection(zone.add("127.0.0.1"), port, ssl=trusted)

    run_event_loop(main())
