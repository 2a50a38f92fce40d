"""Large objects and deletes in cold storage at a real MinIO, versioned or not, checked there with plain boto3."""

from __future__ import annotations

import json
import os
import re
import sys

import pytest

from tests.interop.cold_buckets import bucket_with, classes, read, transition
from tests.interop.remote_targets import NodeWithTargets, target_url
from tests.servers.holdfast import Holdfast
from tests.servers.process import ROOT, until

MIB = 1 << 20
SMALL, LARGE = os.urandom(MIB), os.urandom(17 * MIB + 1)
RELEASED = ["s3:PutObject", "s3:GetObject", "s3:DeleteObject"]
RELEASED_KEYS = ("released", "released-secret")
CLASSES = {
    "PLAIN": "minio/plain",
    "VERSIONED": "minio/versioned",
    "KMS": "minio/kms",
    "LOCKED": "minio/locked",
    "OLDPLAIN": "released/old-plain",
    "OLDVERSIONED": "released/old-versioned",
}
SERVE = """
from node.base import limits
limits.COLD_GRACE_S, limits.COLD_PAGE_BLOCKS = 3.0, 3
from node.services.object_jobs import cold_storage, cold_uploads
cold_storage.MAX_SINGLE_BYTES = cold_uploads.COLD_PART_BYTES = 8 << 20
from node.cli import main
main()
"""


class NodeWithSmallLimits(Holdfast):
    def launch(self) -> None:
        self.process = self.servers.start(
            self.name, [sys.executable, "-c", SERVE, "serve"], **self.env
        )


def make_policy(actions):
    statement = {"Effect": "Allow", "Action": actions, "Resource": "arn:aws:s3:::*"}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


@pytest.fixture(scope="module")
def world(servers):
    manual = (ROOT / "docs/buckets/lifecycle.md").read_text()
    world = NodeWithTargets(servers, make_policy(sorted({*re.findall(r"`(s3:\w+)`", manual)})))
    (servers.dir / "released.json").write_text(make_policy(RELEASED))
    world.minio.mc("admin", "policy", "create", "old", "released", "released.json")
    world.minio.mc("admin", "user", "add", "old", *RELEASED_KEYS)
    world.minio.mc("admin", "policy", "attach", "old", "released", "--user", RELEASED_KEYS[0])
    for name in ("plain", "versioned", "old-plain", "old-versioned"):
        world.create_bucket(name)
    world.create_bucket("kms", encryption="aws:kms")
    world.create_bucket("locked", ObjectLockEnabledForBucket=True)
    for name in ("versioned", "old-versioned", "kms"):
        enabled = {"Status": "Enabled"}
        world.minio.s3.put_bucket_versioning(Bucket=name, VersioningConfiguration=enabled)
    world.write(released=target_url(world.minio.url, RELEASED_KEYS))
    world.node = NodeWithSmallLimits(
        servers,
        drives=1,
        HOLDFAST_REPLICATION_TARGETS_FILE=world.file,
        HOLDFAST_STORAGE_CLASSES=" ".join(f"{name}={at}" for name, at in CLASSES.items()),
        HOLDFAST_LIFECYCLE_DAY_S=2,
    )
    return world


def get_remote_bucket(name):
    return CLASSES[name].partition("/")[2]


def list_remote(world, name):
    """Returns the versions and delete markers in the bucket of a storage class."""
    page = world.minio.s3.list_object_versions(Bucket=get_remote_bucket(name))
    return [*page.get("Versions", []), *page.get("DeleteMarkers", [])]


def list_uploads(world, key=""):
    """Without a key, MinIO lists the uploads of all buckets since its start."""
    return world.minio.s3.list_multipart_uploads(Bucket="versioned", Prefix=key).get("Uploads", [])


def move(world, name, objects):
    bucket = bucket_with(world, objects)
    transition(world, bucket, name)
    return bucket


def test_objects_of_any_size_arrive_and_their_deletion_frees_the_space(world):
    objects, there = {"small": SMALL, "large": LARGE}, world.minio.s3
    buckets = {name: move(world, name, objects) for name in CLASSES if name != "LOCKED"}
    for name, bucket in buckets.items():
        until(f"the transitions to {name}", lambda b=bucket, n=name: classes(world, b) == {n})
        by_size = {each["Size"]: each for each in list_remote(world, name)}
        assert sorted(by_size) == [16, 24, len(SMALL), len(LARGE)]  # two pages of checksums
        remote = there.get_object(Bucket=get_remote_bucket(name), Key=by_size[len(LARGE)]["Key"])
        assert remote["Body"].read() == LARGE and remote["ETag"].endswith('-3"')
        assert read(world, bucket, "large") == LARGE
        for key in objects:
            world.node.s3.delete_object(Bucket=bucket, Key=key)
    for name in buckets:
        until(f"{name} is empty", lambda name=name: not list_remote(world, name))
    assert not list_uploads(world) and "cold storage failing" not in world.node.log()


@pytest.mark.full
def test_a_version_of_another_writer_stays(world):
    bucket, there = move(world, "VERSIONED", {"k": SMALL}), world.minio.s3
    until("the transition", lambda: classes(world, bucket) == {"VERSIONED"})
    (ours,) = list_remote(world, "VERSIONED")
    name = {"Bucket": "versioned", "Key": ours["Key"]}
    hers = there.put_object(**name, Body=SMALL[::-1])["VersionId"]
    world.node.s3.delete_object(Bucket=bucket, Key="k")
    until("the log", lambda: "foreign version left" in world.node.log())
    assert [each["VersionId"] for each in list_remote(world, "VERSIONED")] == [hers]
    there.delete_object(**name, VersionId=hers)


@pytest.mark.full
def test_locked_data_is_reported_and_deleted_when_the_lock_ends(world):
    bucket, there = move(world, "LOCKED", {"k": SMALL}), world.minio.s3
    until("the transition", lambda: classes(world, bucket) == {"LOCKED"})
    (ours,) = list_remote(world, "LOCKED")
    version = {"Bucket": "locked", "Key": ours["Key"], "VersionId": ours["VersionId"]}
    there.put_object_legal_hold(**version, LegalHold={"Status": "ON"})
    world.node.s3.delete_object(Bucket=bucket, Key="k")
    until("the problem", lambda: "Object Lock protects it" in world.status(), step_s=0.5)
    assert there.get_object(**version)["Body"].read() == SMALL
    there.put_object_legal_hold(**version, LegalHold={"Status": "OFF"})
    until("the space is free", lambda: not list_remote(world, "LOCKED"))
    until("the problem is gone", lambda: "Object Lock" not in world.status(), step_s=0.5)


@pytest.mark.full
def test_an_upload_that_a_crash_interrupts_is_aborted_after_a_delete(world):
    bucket = move(world, "VERSIONED", {"k": LARGE * 12})
    (upload,) = until("the upload", lambda: list_uploads(world), step_s=0.01)
    world.node.process.kill()
    world.node.process.wait()
    world.minio.stop()  # otherwise the upload would be completed
    world.node.start()
    assert classes(world, bucket) == {"STANDARD"}
    world.node.s3.delete_object(Bucket=bucket, Key="k")
    world.node.stop()
    world.minio.start()
    assert list_uploads(world, upload["Key"])
    world.node.start()
    until("the abort", lambda: not list_uploads(world, upload["Key"]))
    until("the target is empty", lambda: not list_remote(world, "VERSIONED"))
