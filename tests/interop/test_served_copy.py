"""A node on a copy of its drive leaves the original's replicas at a real MinIO alone."""

import re
import shlex
import shutil

import pytest

from tests.interop.cold_buckets import bucket_with, classes
from tests.interop.remote_targets import NodeWithTargets, documented_policy
from tests.interop.replicated_buckets import Pair
from tests.servers.holdfast import Holdfast
from tests.servers.process import until

PERMISSIONS = ("The target's access key needs these permissions:", "Limit the key")


def test_copy_replicates_only_after_the_printed_remedy(servers):
    world = NodeWithTargets(servers, documented_policy(*PERMISSIONS, without="not at MinIO"))
    world.start(path="original")
    original, pair = world.node, Pair(world, "minio")
    pair.wait(pair.put("k", b"original"))
    original.stop()
    shutil.copytree(original.path, servers.dir / "copy")
    world.node = copy = Holdfast(servers, "copy", HOLDFAST_REPLICATION_TARGETS_FILE=world.file)
    copy.s3.put_object(**pair.at("k"), Body=b"copy")

    # The original starts later and sends twice, so the copy has had its chance.
    original.start()
    for key in ("later", "last"):
        pair.wait(pair.put(key))
    assert pair.read(pair.at("k")) == b"original"
    assert "is a copy" not in original.command("status", code=None)
    assert "is a copy" in copy.command("status", "--check", code=1)
    original.stop()

    (remedy,) = re.findall(r"`holdfast (drive choose .*?)`", world.status())
    copy.command(*shlex.split(remedy))
    copy.restart()
    until("the copy's write arrives", lambda: pair.read(pair.at("k")) == b"copy", 60)
    assert "is a copy" not in world.status()


@pytest.mark.full
def test_workers_of_a_copy_move_nothing_to_cold_storage(servers):
    world = NodeWithTargets(servers, documented_policy(*PERMISSIONS, without="not at MinIO"))
    world.create_bucket("archive")
    settings = {
        "HOLDFAST_STORAGE_CLASSES": "COLD=minio/archive",
        "HOLDFAST_LIFECYCLE_DAY_S": 2,
        "HOLDFAST_WORKERS": 2,
    }
    world.start(path="first", **settings)
    bucket = bucket_with(world, {"cold": bytes(1 << 20)})
    world.node.stop()
    shutil.copytree(world.node.path, servers.dir / "second")
    world.node = Holdfast(
        servers, "second", HOLDFAST_REPLICATION_TARGETS_FILE=world.file, **settings
    )
    s3 = world.node.s3
    move = {"Transitions": [{"Days": 0, "StorageClass": "COLD"}], "Filter": {"Prefix": "cold"}}
    expire = {"Expiration": {"Days": 1}, "Filter": {"Prefix": "later"}}
    rules = [{"Status": "Enabled", **each} for each in (move, expire)]
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": rules})
    for _ in range(2):  # each expiration proves another run of the rules
        s3.put_object(Bucket=bucket, Key="later", Body=b"")
        until("the expiration", lambda: s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 1, 60)
    assert classes(world, bucket) == {"STANDARD"}
    assert not world.minio.s3.list_objects_v2(Bucket="archive")["KeyCount"]
