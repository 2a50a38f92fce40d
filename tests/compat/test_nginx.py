"""Runs deploy/examples/nginx.conf in front of an S3 server."""

from __future__ import annotations

import json
import re
import socket
import ssl
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import boto3
import httpx
import pytest
from botocore.config import Config

from tests.cluster.dev_cluster import ROOT
from tests.compat.client_installer import unpack_debian
from tests.fakes.s3_server import ROOT as KEY
from tests.fakes.s3_server import ROOT_SECRET, FakeSettings, S3TestServer, serve_s3
from tests.servers.process import free_port

PAGES = [
    "/metrics",
    *(
        prefix + page
        for prefix in ("/health", "/minio/health")
        for page in ("/live", "/ready", "/ready/write", "/cluster", "/cluster/read")
    ),
]


def configuration(directory: Path, port: int, upstream: int) -> str:
    """Returns the example with this machine's addresses and files."""
    example = (ROOT / "deploy/examples/nginx.conf").read_text()
    example = re.sub(r"node\d:9000", f"127.0.0.1:{upstream}", example)
    example = example.replace("listen 443 ssl", f"listen 127.0.0.1:{port} ssl")
    example = example.replace("/etc/ssl/", f"{directory}/")
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    files = "".join(f"{kind}_temp_path {directory}/{kind};\n" for kind in kinds)
    return (
        f"daemon off;\npid {directory}/pid;\nerror_log {directory}/error.log;\nevents {{}}\n"
        f"http {{\naccess_log off;\n{files}{example}}}\n"
    )


@pytest.fixture(scope="module")
def world() -> Iterator[S3TestServer]:
    with serve_s3(S3TestServer(FakeSettings(trusted_proxies=("127.0.0.1/32",)))) as found:
        yield found


@pytest.fixture(scope="module")
def proxy(
    world: S3TestServer, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[str, Path, httpx.Client]]:
    """Yields nginx's URL, its certificate and a client that trusts it."""
    program = unpack_debian("nginx", "nginx") / "usr/sbin/nginx"
    directory = tmp_path_factory.mktemp("nginx")
    certificate, key = (directory / f"s3.example.com.{end}" for end in ("pem", "key"))
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=test",
         "-addext", "subjectAltName=IP:127.0.0.1", "-out", certificate, "-keyout", key],
        capture_output=True, timeout=60, check=True,
    )  # fmt: skip
    port = free_port()
    (directory / "nginx.conf").write_text(configuration(directory, port, world.port))
    command = [program, "-p", directory, "-e", directory / "error.log"]
    with subprocess.Popen([*command, "-c", directory / "nginx.conf"]) as running:
        try:
            for _ in range(100):
                assert running.poll() is None, (directory / "error.log").read_text()
                try:
                    socket.create_connection(("127.0.0.1", port), timeout=1).close()
                    break
                except OSError:
                    time.sleep(0.1)
            trusted = ssl.create_default_context(cafile=certificate)
            with httpx.Client(verify=trusted) as client:
                yield f"https://127.0.0.1:{port}", certificate, client
        finally:
            running.terminate()


@pytest.fixture(scope="module")
def s3(proxy: tuple[str, Path, httpx.Client]) -> Any:
    return boto3.client(
        "s3",
        endpoint_url=proxy[0],
        verify=str(proxy[1]),
        aws_access_key_id=KEY,
        aws_secret_access_key=ROOT_SECRET,
        region_name="us-east-1",
        config=Config(retries={"max_attempts": 0}, signature_version="s3v4"),
    )


@pytest.mark.parametrize("page", PAGES)
def test_health_and_metrics_are_blocked_at_the_proxy(
    world: S3TestServer, proxy: tuple[str, Path, httpx.Client], page: str
) -> None:
    assert httpx.get(f"http://127.0.0.1:{world.port}{page}").status_code == 200
    spelled = page.replace("e", "%65", 1).replace("l", "%6c", 1)
    for path in (page, f"/{page}", spelled, f"{page}?a=AWSx", f"{page}?maintenance=1"):
        for authorization in ("", "Bearer AWS", "Bearer x?X-Amz-Signature=1 AWS"):
            answer = proxy[2].get(proxy[0] + path, headers={"Authorization": authorization})
            assert answer.status_code in (400, 403), (path, authorization, answer.text)
            assert "nginx" in answer.text or "<Error>" in answer.text


@pytest.mark.parametrize("name", ["metrics", "health", "metrics-2026", "healthcare", "minio"])
def test_buckets_named_like_blocked_paths_work(
    proxy: tuple[str, Path, httpx.Client], s3: Any, name: str
) -> None:
    s3.create_bucket(Bucket=name)
    for key in ("live", "health/live", "a//b", "metrics"):
        s3.put_object(Bucket=name, Key=key, Body=key.encode())
        assert s3.get_object(Bucket=name, Key=key)["Body"].read() == key.encode()
        link = s3.generate_presigned_url("get_object", Params={"Bucket": name, "Key": key})
        assert proxy[2].get(link).text == key
    assert len(s3.list_objects_v2(Bucket=name)["Contents"]) == 4


def test_proxy_passes_metadata_tokens_and_scheme(
    world: S3TestServer, proxy: tuple[str, Path, httpx.Client], s3: Any
) -> None:
    s3.create_bucket(Bucket="through")
    metadata = {"with_line": "1", "with.dot": "2", "long": "x" * 1900}
    s3.put_object(Bucket="through", Key="k", Body=b"x" * 3_000_000, Metadata=metadata)
    found = s3.get_object(Bucket="through", Key="k")
    assert len(found["Body"].read()) == 3_000_000 and found["Metadata"] == metadata
    assert found["ResponseMetadata"]["HTTPHeaders"]["server"] == "Holdfast"
    # A session token may have more than 8 KiB, in a header and in a link.
    token = "t" * 12_000
    for where in ({"headers": {"x-amz-security-token": token}}, {"params": {"token": token}}):
        answer = proxy[2].get(f"{proxy[0]}/through/k", **where)  # type: ignore[arg-type]
        assert "<Code>AccessDenied</Code>" in answer.text
    # The node knows that the client came by TLS, and from where.
    statement = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::through/*",
        "Condition": {"Bool": {"aws:SecureTransport": "true"}},
    }
    s3.put_bucket_policy(Bucket="through", Policy=json.dumps({"Statement": statement}))
    assert proxy[2].get(f"{proxy[0]}/through/k").status_code == 200
    assert httpx.get(f"http://127.0.0.1:{world.port}/through/k").status_code == 403
