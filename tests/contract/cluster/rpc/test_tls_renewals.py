"""Tests certificate renewal while peers connect and handshakes are aborted."""

from __future__ import annotations

import asyncio
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from node.base.config.tls import TlsFiles
from node.cluster.rpc.transport import grpc_tls
from node.cluster.rpc.transport.grpc_transport import GrpcServer, GrpcTransport
from node.runtime.network.tls import CertificateStore
from tests import ROOT
from tests.contract.tls_handshakes import knock
from tests.fakes.certificate_authority import CertAuthority

KNOCKING_S = 5.0
KNOCKERS = 5


async def echo(_kind: str, stream: Any) -> None:
    while (message := await stream.receive()) is not None:
        await stream.send(message)


def shown(port: int) -> str:
    """Returns the server's certificate in PEM form."""
    return ssl.get_server_certificate(("127.0.0.1", port), timeout=5)


@pytest.fixture
def listener(tmp_path: Path) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(
        (sys.executable, "-m", "tests.contract.tls_listener", str(tmp_path)),
        cwd=ROOT,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        yield process
        process.kill()


def reaches_renewals(output: Iterable[str], count: int) -> bool:
    """Waits until the listener has reported `count` renewals. Returns False if it exits before that."""
    return any(int(line.split()[1]) >= count for line in output)


async def echo_beside_aborted_handshakes(port: int, certificates: CertificateStore) -> int:
    """Opens one connection after another for KNOCKING_S, and returns how many the listener served."""
    until = time.monotonic() + KNOCKING_S
    knockers = [threading.Thread(target=knock, args=(port, until)) for _ in range(KNOCKERS)]
    for each in knockers:
        each.start()
    served = 0
    try:
        while time.monotonic() < until:
            connection = GrpcTransport(certificates).dial(f"127.0.0.1:{port}", "fast")
            stream = connection.open("frames")
            await stream.send(b"hello")
            assert await stream.receive() == b"hello"
            connection.close()
            served += 1
    finally:
        await asyncio.to_thread(lambda: [each.join() for each in knockers])
    return served


async def test_renewal_during_handshakes_does_not_crash_the_process(
    tmp_path: Path, listener: subprocess.Popen[str]
) -> None:
    assert listener.stdout is not None
    port = int(listener.stdout.readline().split()[0])
    mine = CertificateStore(
        TlsFiles(
            certificate=str(tmp_path / "peer.crt"),
            key=str(tmp_path / "peer.key"),
            ca=str(tmp_path / "test-authority.pem"),
        )
    )
    renewed = asyncio.create_task(asyncio.to_thread(reaches_renewals, listener.stdout, 11))
    served = 0
    while served <= 10 or not renewed.done():  # a busy machine needs more than one round
        served += await echo_beside_aborted_handshakes(port, mine)
    assert await renewed and listener.poll() is None


async def test_grpc_is_given_certificates_once_for_each_renewal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each update frees certificates that handshakes on other threads may be about to use."""
    monkeypatch.setattr(grpc_tls, "KEPT_S", 0.01)
    given: list[object] = []
    make = grpc.ssl_server_certificate_configuration

    def counted(*what: object, **more: object) -> object:
        given.append(what)
        return make(*what, **more)

    monkeypatch.setattr(grpc, "ssl_server_certificate_configuration", counted)
    authority = CertAuthority(tmp_path)
    certificates = CertificateStore(authority.files())
    server = GrpcServer(echo, lambda beat: beat, certificates)
    port = await server.start("127.0.0.1", 0)
    try:
        for renewals in range(1, 4):
            await asyncio.to_thread(lambda: [shown(port) for _ in range(5)])
            assert len(given) == renewals
            authority.files()
            await certificates.reload()
            await server.reload_certificate()
    finally:
        await server.stop()


async def test_peers_see_the_renewed_certificate_and_open_links_continue(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(grpc_tls, "KEPT_S", 0.01)
    authority = CertAuthority(tmp_path)
    certificates = CertificateStore(authority.files())
    server = GrpcServer(echo, lambda beat: beat, certificates)
    port = await server.start("127.0.0.1", 0)
    link = GrpcTransport(certificates).dial(f"127.0.0.1:{port}", "fast")
    try:
        stream = link.open("frames")
        for _ in range(3):
            assert await asyncio.to_thread(shown, port) == certificates.bundle.certificate.decode()
            await stream.send(b"as before")
            assert await stream.receive() == b"as before"
            authority.files()
            assert await certificates.reload()
            await server.reload_certificate()
    finally:
        link.close()
        await server.stop()
