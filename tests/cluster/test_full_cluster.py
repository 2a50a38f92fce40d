"""Fills four real nodes, and checks that every kind of delete works and frees its space without further writes."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator

import pytest
from botocore.exceptions import ClientError

from node.base.limits import MIB
from tests.cluster.dev_cluster import DevCluster
from tests.servers.process import request

SIZE = 8 * MIB  # at 2+2, each drive stores half of it
DOWNLOAD = 40 * MIB  # more than the node and the sockets buffer


@pytest.fixture
def world() -> Iterator[DevCluster]:
    if os.geteuid() != 0:
        pytest.skip("a mount needs root")
    cluster = DevCluster(nodes=4, drives=1)
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(cluster.servers.close)
        for node in cluster.numbers:
            path = str(cluster.drive(node, 1))
            mount = ["mount", "-t", "tmpfs", "-o", "size=80m", "tmpfs", path]
            if subprocess.run(mount, capture_output=True, timeout=30).returncode:
                pytest.skip("this environment does not allow a tmpfs mount")
            cleanup.callback(subprocess.run, ["umount", "-l", path], timeout=30)
        for node in cluster.numbers:
            cleanup.callback(lambda node=node: node in cluster.processes and cluster.kill(node))
        cluster.up()
        yield cluster


@pytest.mark.timeout(300)
@pytest.mark.light
def test_full_cluster_frees_deleted_data_and_finishes_a_download(world: DevCluster) -> None:
    s3, content = world.client(), os.urandom(DOWNLOAD)
    body = content[:SIZE]
    for bucket in ("plain", "versioned"):
        s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(Bucket="versioned", VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(Bucket="plain", Key="download", Body=content)
    versions = [s3.put_object(Bucket="versioned", Key="k", Body=body)["VersionId"] for _ in "12"]
    uploads = {}
    for key in ("completed", "aborted"):
        upload = {"Bucket": "plain", "Key": key}
        uploads[key] = upload | {"UploadId": s3.create_multipart_upload(**upload)["UploadId"]}
        etag = s3.upload_part(**uploads[key], PartNumber=1, Body=body)["ETag"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
    s3.complete_multipart_upload(**uploads["completed"], MultipartUpload=parts)
    with pytest.raises(ClientError) as refused:
        for number in range(100):
            s3.put_object(Bucket="plain", Key=f"filler{number}", Body=content[: 2 * MIB])
    assert refused.value.response["ResponseMetadata"]["HTTPStatusCode"] == 507
    drives = [world.drive(node, 1) for node in world.numbers]
    for drive in drives:  # not even a small record fits above the reserve now
        usage = shutil.disk_usage(drive)
        (drive / "other").write_bytes(bytes(max(0, usage.free - usage.total // 20 + MIB // 4)))
    world.until(lambda: "drive full" in world.log(1), "the drive to report that it is full")

    def probe(path: str) -> int:
        return request("GET", world.s3_url(1) + path).status

    world.until(lambda: probe("/health/cluster") == 503, "the cluster to report that it is full")
    for path in ("/health/ready", "/health/ready/write", "/minio/health/cluster"):
        assert probe(path) == 200, "load balancers must still pass on reads and deletes"
    before = [shutil.disk_usage(drive).free for drive in drives]

    download = world.client(2).get_object(Bucket="plain", Key="download")["Body"]
    received = bytearray()
    s3.delete_object(Bucket="plain", Key="download")
    assert s3.delete_object(Bucket="versioned", Key="k")["DeleteMarker"]
    for version in versions:
        s3.delete_object(Bucket="versioned", Key="k", VersionId=version)
    s3.delete_object(Bucket="plain", Key="completed")
    s3.abort_multipart_upload(**uploads["aborted"])

    def is_freed() -> bool:
        received.extend(download.read(16 * 1024))
        free = [shutil.disk_usage(drive).free for drive in drives]
        return all(
            now - then >= 0.95 * 4 * SIZE / 2 for now, then in zip(free, before, strict=True)
        )

    world.until(is_freed, "the four deleted objects and parts to be freed")
    assert len(received) < DOWNLOAD // 2
    assert received + download.read() == content
    s3.put_object(Bucket="plain", Key="new", Body=body)
    world.until(lambda: "drive has free space again" in world.log(1), "the full flag to clear")
    assert not any(os.listdir(drive / "quarantine") for drive in drives)
