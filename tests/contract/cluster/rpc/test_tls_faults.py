"""Tests the diagnosis of unusable peer certificates. gRPC reports only "Socket closed" for all of them."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

from node.base.config.tls import TlsFiles
from node.cluster.rpc.transport.grpc_transport import GrpcServer
from node.cluster.rpc.transport.tls_diagnosis import (
    local_certificate_problem,
    peer_certificate_problem,
)
from node.runtime.network.tls import CertificateStore
from tests.fakes.certificate_authority import DAY, CertAuthority

SERVER, CLIENT = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH
EXPECTED_FAULTS = {
    "fine": ("", ""),
    "both uses": ("", ""),
    "no clientAuth": ("lacks clientAuth", ""),  # a server does not need it
    "no serverAuth": ("lacks serverAuth", "lacks serverAuth"),
    "expired": ("expired", "expired"),
    "another host": ("is not for 127.0.0.1", "is not for 127.0.0.1"),
    "another CA": ("is not signed by", "is not signed by"),
}


def certificate(kind: str, authority: CertAuthority, directory: Path) -> TlsFiles:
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
        return replace(CertAuthority(directory, "another").files("peer"), ca=str(authority.ca))
    return authority.files("peer")


async def no_streams(_kind: str, stream: Any) -> None:
    await stream.receive()


@pytest.mark.parametrize("kind", EXPECTED_FAULTS)
async def test_certificate_fault_is_diagnosed(tmp_path: Path, kind: str) -> None:
    authority = CertAuthority(tmp_path)
    files = certificate(kind, authority, tmp_path)
    by_its_node, by_a_peer = EXPECTED_FAULTS[kind]
    fault = local_certificate_problem(CertificateStore(files), "127.0.0.1")
    assert by_its_node in fault and bool(fault) == bool(by_its_node)
    server = GrpcServer(no_streams, lambda beat: beat, CertificateStore(files))
    port = await server.start("127.0.0.1", 0)
    try:
        fault = await peer_certificate_problem(
            CertificateStore(authority.files("mine")), f"127.0.0.1:{port}"
        )
        assert by_a_peer in fault and bool(fault) == bool(by_a_peer)
    finally:
        await server.stop()


async def test_rejected_certificate_is_distinguished_from_offline_peer(
    tmp_path: Path,
) -> None:
    authority = CertAuthority(tmp_path)
    server = GrpcServer(no_streams, lambda beat: beat, CertificateStore(authority.files()))
    port = await server.start("127.0.0.1", 0)
    refused = CertificateStore(authority.files("refused", uses=[SERVER]))
    try:
        fault = await peer_certificate_problem(refused, f"127.0.0.1:{port}")
        assert "does not accept this node's certificate" in fault
    finally:
        await server.stop()
    assert await peer_certificate_problem(refused, f"127.0.0.1:{port}") == ""


async def test_peer_without_tls_is_diagnosed(tmp_path: Path) -> None:
    server = GrpcServer(no_streams, lambda beat: beat)
    port = await server.start("127.0.0.1", 0)
    try:
        fault = await peer_certificate_problem(
            CertificateStore(CertAuthority(tmp_path).files()), f"127.0.0.1:{port}"
        )
        assert "not use TLS" in fault
    finally:
        await server.stop()
