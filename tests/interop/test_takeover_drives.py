"""Drives are added, removed and replaced during and after a takeover of real MinIO's folder."""

import json
import os
import shutil

import pytest

from tests.servers.process import Servers, until
from tests.servers.takeover import MinioFolders, Successor

BODY = os.urandom(300_000)


@pytest.fixture
def minio():
    with Servers() as servers:
        with MinioFolders(servers, servers.dir, 1) as folders:
            for bucket in ("data", "empty"):
                folders.s3.create_bucket(Bucket=bucket)
            folders.s3.put_object(Bucket="data", Key="k", Body=BODY)
        yield folders


def read(node):
    return node.s3.get_object(Bucket="data", Key="k")["Body"].read()


def list_buckets(node):
    return [each["Name"] for each in node.s3.list_buckets()["Buckets"]]


def test_minios_disk_is_emptied_at_once_but_leaves_only_after_the_takeover(minio):
    old, larger = minio.drives[0] / ".holdfast", minio.servers.dir / "larger"
    larger.mkdir()

    def is_held():
        pending = " ".join(json.loads(node.command("layout", "--json"))["pending"])
        return "leaving: keep it connected" in pending and "migrate finish --all" in pending

    with Successor(minio) as node:
        node.command("drive", "add", larger, "--yes", "--wait")
        assert "without --lost" in node.command("drive", "remove", old, "--lost", "--yes", code=1)
        assert "after the takeover" in node.command("node", "invite", code=1)
        assert "leaves later" in node.command("drive", "remove", old, "--yes")
        until("the wait for the takeover", is_held)
    (minio.drives[0] / "photos").mkdir()
    with node:
        until("the wait after a restart", is_held)
        until("the new bucket", lambda: not (minio.drives[0] / "photos").exists())
        assert (minio.drives[0] / "empty").is_dir()
        node.wait_until_idle()
        node.finish()
        node.command("layout", "--wait")
        assert str(old) not in node.command("layout")
    shutil.rmtree(minio.drives[0])
    minio.argument = str(larger)
    with node:
        assert read(node) == BODY
        assert list_buckets(node) == ["data", "empty", "photos"]


@pytest.mark.parametrize("replaced", [1, pytest.param(0, marks=pytest.mark.full)])
def test_either_half_of_a_mirror_that_grew_from_a_takeover_is_rebuilt(minio, replaced):
    folders = [minio.drives[0], minio.servers.dir / "second"]
    drives = [folders[0] / ".holdfast", folders[1]]
    folders[1].mkdir()
    with Successor(minio) as node:
        node.wait_until_idle()
        node.finish()
        node.command("drive", "add", folders[1], "--yes", "--wait")
        node.command("layout", "set", "1+1", "--yes", "--wait")
    minio.argument = " ".join(map(str, folders))
    shutil.rmtree(folders[replaced])
    folders[replaced].mkdir()
    (folders[0] / "photos").mkdir()
    node.launch()
    try:
        # A folder that is no mount point is not formatted without this command.
        until("the remedy", lambda: "drive accept" in node.command("status", code=None), 30, 1)
        node.command("drive", "accept", f"local:9002{drives[replaced]}")
        until("the rebuild", lambda: any(drives[replaced].glob("**/shards/*/*")))
        until("the new bucket", lambda: "photos" in list_buckets(node))
        node.s3.put_object(Bucket="data", Key="new")
        assert read(node) == BODY
    finally:
        node.stop()
