"""Buckets migrate from `rclone serve s3`, which has no versions, tags or bucket settings; its objects are files.

MinIO, SeaweedFS and Garage are sources in tests/interop.
"""

from __future__ import annotations

import itertools
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from node.base.config.options import RemoteTargetConfig, Secret
from node.base.errors import CodedError
from node.migration.job import TaskKind
from node.runtime.network.http_client import HttpResponse
from tests.conformance.one_node import run_one_node
from tests.contract.migration.harness import ClusterWithTargets, Operator, no_poll_delay  # noqa: F401
from tests.servers.process import Servers, aws_client, find_program, free_port, request

pytestmark = pytest.mark.timeout(300)
KEY, SECRET = "source-key", "source-secret"
SLOW_DOWN = HttpResponse(503, {}, b"<Error><Code>SlowDown</Code></Error>")
DENIED = HttpResponse(403, {}, b"<Error><Code>AccessDenied</Code></Error>")


@pytest.fixture(scope="module")
def rclone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """Runs `rclone serve s3` and yields a client."""
    address, files = f"127.0.0.1:{free_port()}", tmp_path_factory.mktemp("rclone")
    url, options = f"http://{address}", ("--addr", address, "--auth-key", f"{KEY},{SECRET}")
    with Servers() as servers:
        process = servers.start("rclone", [find_program("rclone"), "serve", "s3", *options, files])
        servers.wait("rclone", process, lambda: request("GET", url))
        yield aws_client("s3", url, (KEY, SECRET))


@pytest.fixture(scope="module")
def operator(rclone: Any) -> Iterator[Operator]:
    def remote(client: Any, secret: str = SECRET) -> RemoteTargetConfig:
        url = client.meta.endpoint_url
        return RemoteTargetConfig(
            endpoint=url, region="us-east-1", access_key=KEY, secret=Secret(secret)
        )

    ClusterWithTargets.replication_targets = {
        "rclone": remote(rclone), "wrong": remote(rclone, "not-the-secret")
    }  # fmt: skip
    with run_one_node(ClusterWithTargets) as one:
        yield Operator(one)


@contextmanager
def injecting(
    operator: Operator, fault: Callable[[str, str], HttpResponse | None]
) -> Iterator[None]:
    """Replaces the source's response wherever `fault(method, url)` returns one."""
    world: Any = operator.node.cluster
    world.fault = fault
    try:
        yield
    finally:
        world.fault = lambda method, url: None


def fill(s3: Any, bucket: str) -> None:
    for number in range(3):
        s3.put_object(
            Bucket=bucket, Key="a b/ü+%", Body=b"%d" % number, Metadata={"n": f"{number}"}
        )
    s3.put_object(Bucket=bucket, Key="empty", Body=b"")
    upload = s3.create_multipart_upload(Bucket=bucket, Key="parts")["UploadId"]
    of_upload = {"Bucket": bucket, "Key": "parts", "UploadId": upload}
    parts = [
        {"PartNumber": n, "ETag": s3.upload_part(**of_upload, PartNumber=n, Body=os.urandom(size))["ETag"]}
        for n, size in enumerate((5 << 20, 10), start=1)
    ]  # fmt: skip
    s3.complete_multipart_upload(**of_upload, MultipartUpload={"Parts": parts})


def check(s3: Any, operator: Operator, target: str, bucket: str, versions: int) -> None:
    """Migrates the bucket, compares its objects with the source and finishes the migration."""
    operator.begin(bucket, target=target)
    report = operator.round(bucket)
    assert (report.copied, report.failed) == (versions, 0), report.named
    here = operator.node.owner
    for key in ("a b/ü+%", "empty", "parts"):
        there, found = (client.get_object(Bucket=bucket, Key=key) for client in (s3, here))
        assert found["Body"].read() == there["Body"].read()
        assert found["ETag"] == there["ETag"]
        names = {name.lower(): text for name, text in there["Metadata"].items()}
        assert found["Metadata"] == names
    report = operator.round(bucket, TaskKind.CONTENT)
    assert (report.different, report.failed) == (0, 0), report.named
    operator.finish(bucket)


def test_rclone_without_versions(rclone: Any, operator: Operator) -> None:
    rclone.create_bucket(Bucket="files")
    fill(rclone, "files")
    check(rclone, operator, "rclone", "files", versions=3)


def test_rate_limited_source_is_copied(rclone: Any, operator: Operator) -> None:
    rclone.create_bucket(Bucket="slow")
    for number in range(6):
        rclone.put_object(Bucket="slow", Key=f"k{number}", Body=b"%d" % number)
    operator.begin("slow", target="rclone")
    count = itertools.count(1)
    with injecting(operator, lambda method, url: SLOW_DOWN if next(count) % 4 == 0 else None):
        report = operator.round("slow")
    assert next(count) > 8, "nothing was refused"
    assert (report.copied, report.failed) == (6, 0), report.named


def test_missing_permissions_are_reported_before_the_start(rclone: Any, operator: Operator) -> None:
    with pytest.raises(CodedError, match=r"wrong/anything answered 403"):
        operator.plan("anything", "wrong")
    rclone.create_bucket(Bucket="closed")
    with (
        injecting(operator, lambda method, url: DENIED if "list-type=" in url else None),
        pytest.raises(CodedError, match="needs s3:ListBucket"),
    ):
        operator.begin("closed", target="rclone")
    names = [one["Name"] for one in operator.node.owner.list_buckets()["Buckets"]]
    assert "closed" not in names
