"""A node on a copy of its drive leaves the original's replicas at a real MinIO alone."""

import re
import shlex
import shutil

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
