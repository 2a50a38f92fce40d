"""Follows docs/operate/salvage.md on a real node with one drive."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess

import pytest
from botocore.exceptions import ClientError

from node.base.protocol.bucket_labels import CATALOG_PREFIX
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.rocksdb import RocksDatabase
from tests.cluster.dev_cluster import DevCluster, run_cli
from tests.servers.holdfast import PROGRAM, Holdfast
from tests.servers.process import ROOT, Servers, until

(COMMAND,) = re.findall(r"\$ holdfast (.*) /data\n", (ROOT / "docs/operate/salvage.md").read_text())


def salvage(node: Holdfast, code: int) -> str:
    command = [PROGRAM, *COMMAND.split(), node.path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def fill(s3) -> None:
    s3.create_bucket(Bucket="plain")
    s3.create_bucket(Bucket="versions")
    s3.put_bucket_versioning(Bucket="versions", VersioningConfiguration={"Status": "Enabled"})
    for bucket in ("plain", "versions"):
        for size in (0, 100, 101, 50_000, 300_000) * 2:
            extra = {
                "Metadata": {"size": str(size)},
                "Tagging": "a=b",
                "ServerSideEncryption": "AES256",
            }
            s3.put_object(Bucket=bucket, Key=f"ü/{size}", Body=os.urandom(size), **extra)
        s3.delete_object(Bucket=bucket, Key="ü/101")
    upload = {"Bucket": "plain", "Key": "parts"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    parts = [
        {
            "PartNumber": n,
            "ETag": s3.upload_part(**upload, PartNumber=n, Body=os.urandom(size))["ETag"],
        }
        for n, size in ((1, 5 * 2**20), (2, 10))
    ]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})


def read_everything(s3) -> list[object]:
    found = []
    for bucket in (each["Name"] for each in s3.list_buckets()["Buckets"]):
        listing = s3.list_object_versions(Bucket=bucket)
        found.append(listing.get("DeleteMarkers"))
        for version in listing["Versions"]:
            got = s3.get_object(Bucket=bucket, Key=version["Key"], VersionId=version["VersionId"])
            found.append((version, got["Metadata"], got.get("TagCount"), hash(got["Body"].read())))
    return found


def test_a_node_that_lost_its_catalog_gets_everything_back() -> None:
    with Servers() as servers:
        node = Holdfast(servers, "data")
        fill(node.s3)
        node.iam.create_user(UserName="app")
        keys = [node.iam.create_access_key(UserName="app")["AccessKey"] for _ in range(2)]
        kept, deleted = (node.client("sts", (k["AccessKeyId"], k["SecretAccessKey"])) for k in keys)
        node.iam.delete_access_key(UserName="app", AccessKeyId=keys[1]["AccessKeyId"])
        before = read_everything(node.s3)
        assert "in use" in salvage(node, 2)
        node.stop()
        shutil.rmtree(node.path / "catalog")
        assert "recovered: 15" in salvage(node, 0)
        node.start()
        assert read_everything(node.s3) == before
        assert kept.get_caller_identity()["Arn"].endswith("/app")
        with pytest.raises(ClientError):
            deleted.get_caller_identity()
        until("the journal is rewritten", lambda: "the catalog's journal is complete" in node.log())

        # Without the journal, the manifest and one bucket's record:
        node.stop()
        shutil.rmtree(node.path / "journal")
        engine = RocksDatabase(str(node.path / "catalog"))
        engine.write({row_format.REGISTER + CATALOG_PREFIX + b"plain": None}, {})
        engine.close()
        max(node.path.glob("catalog/MANIFEST-*")).unlink()
        output = salvage(node, 1)
        assert "may have returned" in output
        assert re.search("plain/: .*create it again", output)
        (node.path / "journal").touch()  # in the folder's way
        node.start()
        until("status reports it", lambda: "no second copy" in node.command("status"))
        node.s3.create_bucket(Bucket="plain")
        assert read_everything(node.s3) == before
        node.s3.put_object(Bucket="plain", Key="parts", Body=b"new")


@pytest.mark.full
def test_a_drive_of_a_wider_set_without_parity_is_salvaged() -> None:
    with DevCluster(nodes=2, drives=1, pools=2) as world:
        world.listed_pools = 2
        for node in world.pool(1):
            world.stop(node)
        for node in (1, 2, 3, 4):
            world.start(node)
        world.wait_ready(1, 2)
        add = ("pool", "add", "--parity", "0", "--weaker")
        world.until(lambda: world.run(*add).returncode == 0, "the second pool")
        world.wait_ready(1, 2, 3, 4)
        world.until(
            lambda: json.loads(world.command("pool", "list", "--json"))["change"] == "moving",
            "the rebalance",
        )
        fill(s3 := world.client())
        before, drive = read_everything(s3), world.drive(3, 1)
        world.stop(3)
        shutil.rmtree(next(drive.glob("slots/*/catalog")))
        world.start(3)
        world.until(lambda: "`holdfast drive " in world.log(3), "the remedy")
        assert f"drive salvage {drive}" in world.log(3) and "drive rebuild" not in world.log(3)
        refused = world.run("drive", "rebuild", f"{world.name(3)}{drive}")
        assert refused.returncode == 1 and f"drive salvage {drive}" in refused.stderr
        world.stop(3)
        assert run_cli({}, "drive", "salvage", str(drive)).returncode == 0
        for _ in range(2):  # the other node of the set remembers writes to the old catalog
            world.start(3)
            world.wait_ready(1, 3)
            assert read_everything(world.client(3)) == before
            world.stop(3)
