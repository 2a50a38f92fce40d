"""Tests TLS on client and peer sockets: data integrity, peer authentication and certificate renewal."""

from __future__ import annotations

import datetime
import hashlib
import os
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import boto3
import pytest
from botocore.config import Config

from node.base.config.tls import TlsFiles
from node.base.errors import ConfigError, TargetFailed
from node.cluster.rpc.transport.grpc_transport import GrpcServer, GrpcTransport
from node.runtime.network.tls import CertificateStore
from node.runtime.system import file_reader
from tests.fakes.certificate_authority import CertAuthority
from tests.fakes.s3_server import ROOT, ROOT_SECRET, S3TestServer, serve_s3

DATA = hashlib.shake_128(b"tls").digest(9_000_001)


def test_s3_round_trip_over_tls(tmp_path: Path) -> None:
    authority = CertAuthority(tmp_path)
    certificates = CertificateStore(authority.files())
    with serve_s3(S3TestServer(), certificates.context) as world:
        s3 = boto3.client(
            "s3",
            endpoint_url=f"https://127.0.0.1:{world.port}",
            aws_access_key_id=ROOT,
            aws_secret_access_key=ROOT_SECRET,
            region_name="us-east-1",
            verify=str(authority.ca),
            config=Config(retries={"total_max_attempts": 1}),
        )
        s3.create_bucket(Bucket="secure")
        s3.put_object(Bucket="secure", Key="k", Body=DATA)
        stream = s3.get_object(Bucket="secure", Key="k")["Body"]
        found = stream.read(100_000)
        time.sleep(0.3)  # the server reuses its buffers while the client is slow
        assert found + stream.read() == DATA
        with socket.create_connection(("127.0.0.1", world.port), 5) as plain:
            plain.sendall(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
            plain.settimeout(5)
            assert not plain.recv(100).startswith(b"HTTP")


async def test_a_renewed_certificate_needs_no_restart(tmp_path: Path) -> None:
    authority = CertAuthority(tmp_path)
    files = authority.files()
    certificates = CertificateStore(files)
    before = certificates.bundle
    assert not await certificates.reload()
    authority.files(lasts=datetime.timedelta(days=9))
    assert await certificates.reload()
    assert certificates.bundle.expires_s > before.expires_s + 7 * 86400
    authority.corrupt_key(files.key)
    with pytest.raises(ConfigError, match="does not match"):
        await certificates.reload()
    assert certificates.bundle.key.startswith(b"-----BEGIN")


async def test_hung_mount_blocks_one_thread_and_keeps_the_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(file_reader, "FILE_READ_TIMEOUT_S", 0.05)
    certificates = CertificateStore(CertAuthority(tmp_path).files())
    used = certificates.bundle
    threads = []
    with hung(certificates.files.certificate) as answer:
        for _ in range(3):
            with pytest.raises(ConfigError, match="timed out"):
                await certificates.reload()
            threads.append(threading.active_count())
        assert len(set(threads)) == 1, "each attempt blocks another thread"
        answer(used.certificate)
    monkeypatch.undo()
    assert not await certificates.reload(), "the same read has ended, and nothing is new"
    assert certificates.bundle is used


@contextmanager
def hung(path: str) -> Iterator[Callable[[bytes], object]]:
    """Replaces a file with a FIFO, so that readers block until the yielded function is called."""
    os.unlink(path)
    os.mkfifo(path)
    with open(path, "r+b", buffering=0) as pipe:
        yield pipe.write


def test_error_names_the_unusable_file(tmp_path: Path) -> None:
    files = CertAuthority(tmp_path).files()
    for wrong in (
        TlsFiles(certificate=str(tmp_path / "none"), key=files.key),
        TlsFiles(certificate=files.key, key=files.key),
    ):
        with pytest.raises(ConfigError, match=r"none|node\.key"):
            CertificateStore(wrong)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_pem_files_may_use_any_common_encoding(tmp_path: Path, encoding: str) -> None:
    files = CertAuthority(tmp_path).files()
    plain = CertificateStore(files).bundle
    for path in (files.certificate, files.key, files.ca or ""):
        text = Path(path).read_text()
        Path(path).write_bytes(text.replace("\n", "\r\n").encode(encoding))
    assert CertificateStore(files).bundle == plain
    Path(files.key).write_bytes(
        "für uns\n".encode("latin-1") + plain.key
    )  # text outside the PEM block is ignored
    CertificateStore(files)


async def test_link_requires_certificate_from_the_ca(tmp_path: Path) -> None:
    mine = CertificateStore(CertAuthority(tmp_path).files())
    stranger = CertificateStore(CertAuthority(tmp_path, "another").files("stranger"))

    async def accept(_kind: str, stream) -> None:
        await stream.send(b"welcome")

    server = GrpcServer(accept, lambda beat: beat, mine)
    port = await server.start("127.0.0.1", 0)
    try:
        for certificates, expected in ((mine, b"welcome"), (stranger, None), (None, None)):
            connection = GrpcTransport(certificates).dial(f"127.0.0.1:{port}", "fast")
            stream = connection.open("frames")
            if expected is None:
                with pytest.raises(TargetFailed):
                    await stream.receive()
            else:
                assert await stream.receive() == expected
            connection.close()
    finally:
        await server.stop()


def test_old_protocols_are_refused(tmp_path: Path) -> None:
    certificates = CertificateStore(CertAuthority(tmp_path).files())
    assert certificates.context.minimum_version >= ssl.TLSVersion.TLSv1_2
