"""Runs deploy/examples/nginx.conf in front of a real node."""

from __future__ import annotations

import json
import re
import shutil
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.cluster.dev_cluster import ROOT
from tests.servers.holdfast import PASSWORD, USER, Holdfast
from tests.servers.process import Servers, aws_client, find_program, free_port, request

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
        f"daemon off;\npid {directory}/pid;\nerror_log stderr;\nevents {{}}\n"
        f"http {{\naccess_log off;\n{files}{example}}}\n"
    )


@pytest.fixture(scope="module")
def node() -> Iterator[Holdfast]:
    with Servers() as servers:
        yield Holdfast(servers, drives=1, HOLDFAST_TRUSTED_PROXIES="127.0.0.1/32")


@pytest.fixture(scope="module")
def url(node: Holdfast) -> str:
    """Starts nginx."""
    servers, folder, port = node.servers, node.servers.dir, free_port()
    shutil.copy(servers.tls.crt, folder / "s3.example.com.pem")
    shutil.copy(servers.tls.key, folder / "s3.example.com.key")
    (folder / "nginx.conf").write_text(configuration(folder, port, node.port))
    command = [find_program("nginx"), "-p", folder, "-e", "stderr", "-c", folder / "nginx.conf"]
    process, url = servers.start("nginx", command), f"https://127.0.0.1:{port}"
    servers.wait("nginx", process, lambda: request("GET", url, ca=servers.tls.ca))
    return url


@pytest.fixture(scope="module")
def http(node: Holdfast) -> Iterator[httpx.Client]:
    trusted = ssl.create_default_context(cafile=node.servers.tls.ca)
    with httpx.Client(verify=trusted, trust_env=False, timeout=60) as client:
        yield client


@pytest.fixture(scope="module")
def s3(node: Holdfast, url: str) -> Any:
    return aws_client("s3", url, (USER, PASSWORD), ca=node.servers.tls.ca, signature_version="s3v4")


@pytest.mark.parametrize("page", PAGES)
def test_health_and_metrics_are_blocked_at_the_proxy(
    node: Holdfast, url: str, http: httpx.Client, page: str
) -> None:
    assert http.get(f"{node.url}{page}").status_code == 200
    spelled = page.replace("e", "%65", 1).replace("l", "%6c", 1)
    for path in (page, f"/{page}", spelled, f"{page}?a=AWSx", f"{page}?maintenance=1"):
        for authorization in ("", "Bearer AWS", "Bearer x?X-Amz-Signature=1 AWS"):
            answer = http.get(url + path, headers={"Authorization": authorization})
            assert answer.status_code in (400, 403), (path, authorization, answer.text)
            assert "nginx" in answer.text or "<Error>" in answer.text


@pytest.mark.parametrize("name", ["metrics", "health", "metrics-2026", "healthcare", "minio"])
def test_buckets_named_like_blocked_paths_work(http: httpx.Client, s3: Any, name: str) -> None:
    s3.create_bucket(Bucket=name)
    for key in ("live", "health/live", "a//b", "metrics"):
        s3.put_object(Bucket=name, Key=key, Body=key.encode())
        assert s3.get_object(Bucket=name, Key=key)["Body"].read() == key.encode()
        link = s3.generate_presigned_url("get_object", Params={"Bucket": name, "Key": key})
        assert http.get(link).text == key
    assert len(s3.list_objects_v2(Bucket=name)["Contents"]) == 4


def test_proxy_passes_metadata_tokens_and_scheme(
    node: Holdfast, url: str, http: httpx.Client, s3: Any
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
        answer = http.get(f"{url}/through/k", **where)  # type: ignore[arg-type]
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
    assert http.get(f"{url}/through/k").status_code == 200
    assert http.get(f"{node.url}/through/k").status_code == 403
