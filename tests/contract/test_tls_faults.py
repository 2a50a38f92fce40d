"""Certificates that keep nodes apart are named, with what they lack: gRPC says "Socket closed" for each of them."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

from node.config.tls import TlsFiles
from node.runtime.grpc_wire import GrpcServer
from node.runtime.tls import Certificates
from node.runtime.tls_diagnosis import fault_between, own_fault
from tests.fakes.authority import DAY, Authority

SERVER, CLIENT = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH
WHAT_IS_WRONG = {
    "fine": ("", ""),
    "both uses": ("", ""),
    "no clientAuth": ("lacks clientAuth", ""),  # which a server needs not
    "no serverAuth": ("lacks serverAuth", "lacks serverAuth"),
    "expired": ("expired", "expired"),
    "another host": ("is not for 127.0.0.1", "is not for 127.0.0.1"),
    "another CA": ("is not signed by", "is not signed by"),
}


def certificate(kind: str, authority: Authority, directory: Path) -> TlsFiles:
    if kind == "both uses":
        return authority.files("peer", uses=[SERVER, CLIENT])
    if kind == "no clientAuth":
        return authority.files("peer", uses=[SERVER])
    if kind == "no serverAuth":
        return authority.files("peer", uses=[CLIENT])
    if kind == "expired":
        return authority.files("peer", lasts=-DAY)
    if kind == "another host":
        return authority.files("peer", address="10.1.1.1")
    if kind == "another CA":
        return replace(Authority(directory, "another").files("peer"), ca=str(authority.ca))
    return authority.files("peer")


async def no_streams(_kind: str, stream: Any) -> None:
    await stream.receive()


@pytest.mark.parametrize("kind", WHAT_IS_WRONG)
async def test_what_a_certificate_lacks_is_said(tmp_path: Path, kind: str) -> None:
    authority = Authority(tmp_path)
    files = certificate(kind, authority, tmp_path)
    by_its_node, by_a_peer = WHAT_IS_WRONG[kind]
    said = own_fault(Certificates(files), "127.0.0.1")
    assert by_its_node in said and bool(said) == bool(by_its_node)
    server = GrpcServer(no_streams, lambda beat: beat, Certificates(files))
    port = await server.start("127.0.0.1", 0)
    try:
        said = await fault_between(Certificates(authority.files("mine")), f"127.0.0.1:{port}")
        assert by_a_peer in said and bool(said) == bool(by_a_peer)
    finally:
        await server.stop()


async def test_a_peer_that_refuses_this_nodes_certificate_is_told_from_one_that_is_away(
    tmp_path: Path,
) -> None:
    authority = Authority(tmp_path)
    server = GrpcServer(no_streams, lambda beat: beat, Certificates(authority.files()))
    port = await server.start("127.0.0.1", 0)
    refused = Certificates(authority.files("refused", uses=[SERVER]))
    try:
        said = await fault_between(refused, f"127.0.0.1:{port}")
        assert "does not accept this node's certificate" in said
    finally:
        await server.stop()
    assert await fault_between(refused, f"127.0.0.1:{port}") == ""


async def test_a_peer_without_tls_is_named(tmp_path: Path) -> None:
    server = GrpcServer(no_streams, lambda beat: beat)
    port = await server.start("127.0.0.1", 0)
    try:
        said = await fault_between(Certificates(Authority(tmp_path).files()), f"127.0.0.1:{port}")
        assert "without TLS" in said
    finally:
        await server.stop()
