"""MINIO_DEFAULT_BUCKETS. Bitnami's image creates the missing buckets with `mc mb` and `mc anonymous set`."""

from __future__ import annotations

import contextlib
import json

import pytest
from botocore.exceptions import ClientError

from tests.cluster.dev_cluster import DevCluster
from tests.interop.standby_stores import start_pair, start_store
from tests.servers.holdfast import Holdfast
from tests.servers.minio import ALIAS, Minio, mc
from tests.servers.process import request, until
from tests.servers.takeover import MinioFolders, Successor

PERMISSIONS = ("none", "private", "download", "upload", "public")


def list_buckets(s3):
    return [each["Name"] for each in s3.list_buckets()["Buckets"]]


def probe_anonymous_access(server, bucket):
    server.s3.put_object(Bucket=bucket, Key="a", Body=b"a")
    calls = ("GET /a", "GET ", "GET ?policy", "GET ?location", "PUT /b", "DELETE /a", "DELETE ")
    return {
        (method, path): request(method, f"{server.url}/{bucket}{path}").status
        for method, _, path in (call.partition(" ") for call in calls)
    }


@pytest.mark.ci_cases("1")
@pytest.mark.parametrize("workers", ["1", "2"])
def test_buckets_exist_before_the_first_response_and_allow_what_mc_sets(servers, tmp_path, workers):
    # So many that creating them takes longer than one poll.
    plain = [f"plain-{number:03}" for number in range(200)]
    listed = f" {', '.join(plain)};{';'.join(f'is-{p}:{p.upper()}' for p in PERMISSIONS)},\n"
    folders = MinioFolders(servers, tmp_path, 1)
    node = Successor(folders, MINIO_DEFAULT_BUCKETS=listed, HOLDFAST_WORKERS=workers)
    node.launch()
    served = until(
        "a response",
        lambda: (found := request("GET", f"{node.url}/is-public").status) != 503 and found,
        step_s=0.005,
    )
    assert served == 200
    assert list_buckets(node.s3) == sorted([*plain, *(f"is-{each}" for each in PERMISSIONS)])
    assert "MINIO_DEFAULT_BUCKETS" not in node.log()

    minio = Minio(servers)
    for permission in PERMISSIONS:
        bucket = f"is-{permission}"
        minio.mc("mb", f"{ALIAS}/{bucket}")
        minio.mc("anonymous", "set", permission, f"{ALIAS}/{bucket}/")
        assert probe_anonymous_access(node, bucket) == probe_anonymous_access(minio, bucket)
        shown = mc(servers, "anonymous", "get", f"{ALIAS}/{bucket}", old=node.target)
        assert shown == minio.mc("anonymous", "get", f"{ALIAS}/{bucket}")
    assert probe_anonymous_access(node, plain[0]) == probe_anonymous_access(node, "is-private")
    node.stop()
    minio.stop()


def test_a_start_changes_no_existing_bucket_and_survives_mistakes(servers):
    listed = "site:public,Not_Valid,typo:donwload,gone,site:upload,:public"
    node = start_store(servers, HOLDFAST_DEFAULT_BUCKETS=listed)
    assert list_buckets(node.s3) == ["gone", "site", "typo"]
    assert request("GET", f"{node.url}/typo").status == 403
    lines = [json.loads(line) for line in node.log().splitlines() if "default bucket" in line]
    warned = [each["bucket"] for each in lines if each["level"] == "warning"]
    assert warned == ["Not_Valid", "typo", ""]

    node.s3.put_object(Bucket="site", Key="a", Body=b"a")
    node.s3.delete_bucket_policy(Bucket="site")
    node.s3.delete_bucket(Bucket="gone")
    node.restart()
    assert list_buckets(node.s3) == ["gone", "site", "typo"]
    assert request("GET", f"{node.url}/site/a").status == 403
    assert node.s3.get_object(Bucket="site", Key="a")["Body"].read() == b"a"
    node.stop()


def test_a_cluster_creates_them_once_it_has_a_quorum():
    with DevCluster(nodes=2, drives=1) as mirror:
        mirror.client(1).create_bucket(Bucket="old")
        mirror.stop(2)
        mirror.stop(1)
        mirror.start(1, HOLDFAST_DEFAULT_BUCKETS="old new")
        until("the port", lambda: mirror.ready(1, "live"))
        mirror.start(2, HOLDFAST_DEFAULT_BUCKETS="new")
        mirror.wait_ready(1, 2)
        until("the bucket", lambda: list_buckets(mirror.client(2)) == ["new", "old"])


@pytest.mark.full
def test_a_single_node_that_cannot_write_still_serves_reads(servers):
    node = Holdfast(servers, drives=2)
    node.s3.create_bucket(Bucket="old")
    node.s3.put_object(Bucket="old", Key="a", Body=b"a")
    node.stop()
    disk = node.dir / "disk2"
    disk.rename(node.dir / "away")
    node.env["HOLDFAST_DEFAULT_BUCKETS"] = "old new"
    node.launch()
    until("reads", lambda: request("GET", f"{node.url}/health/ready").status == 200)
    assert node.s3.get_object(Bucket="old", Key="a")["Body"].read() == b"a"
    assert list_buckets(node.s3) == ["old"]
    (node.dir / "away").rename(disk)
    until("the bucket", lambda: list_buckets(node.s3) == ["new", "old"])
    node.stop()


@pytest.mark.full
def test_a_standby_creates_none_but_copies_those_of_its_primary(servers):
    primary, standby = start_pair(servers)
    standby.restart(HOLDFAST_DEFAULT_BUCKETS="own")
    primary.restart(HOLDFAST_DEFAULT_BUCKETS="shared:download")

    def is_copied():
        with contextlib.suppress(ClientError):
            return standby.s3.get_bucket_policy(Bucket="shared")

    until("the copy", is_copied)
    assert list_buckets(standby.s3) == ["shared"]
    assert "default bucket not created" in standby.log()
