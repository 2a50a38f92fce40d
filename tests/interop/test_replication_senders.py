"""Real nodes share the sending to a real MinIO, which plain boto3 then compares with what was written."""

from __future__ import annotations

import os
import re
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from node.base.limits import KIB, MIN_PART_BYTES
from tests.cluster.dev_cluster import DevCluster
from tests.cluster.release import OLDEST_PEER, unpack_release
from tests.interop.remote_targets import put_parts
from tests.servers.holdfast import Holdfast
from tests.servers.minio import KMS_KEY, Minio
from tests.servers.process import until

SENT = re.compile(r'^holdfast_guard_outcomes_total\{name="replicate",outcome="ok".* (\S+)$', re.M)


@pytest.fixture(scope="module")
def minio(servers):
    return Minio(servers)


def replicate(s3, minio):
    """Returns the name of a new bucket that exists at both sites."""
    name = uuid.uuid4().hex
    for site in (s3, minio.s3):
        site.create_bucket(Bucket=name)
        site.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    rule = {
        "Status": "Enabled",
        "Priority": 1,
        "Filter": {},
        "DeleteMarkerReplication": {"Status": "Enabled"},
        "Destination": {"Bucket": f"arn:aws:s3:::{name}"},
    }
    s3.put_bucket_replication(
        Bucket=name, ReplicationConfiguration={"Role": "none", "Rules": [rule]}
    )
    return name


def write_versions(s3, bucket, prefix, keys, size):
    """Writes three versions of each key, and returns their ETags, the newest first."""

    def write(key):
        puts = [s3.put_object(Bucket=bucket, Key=key, Body=os.urandom(size)) for _ in range(3)]
        return key, [put["ETag"] for put in reversed(puts)]

    with ThreadPoolExecutor(8) as pool:
        return dict(pool.map(write, (f"{prefix}{number}" for number in range(keys))))


def list_histories(s3, bucket):
    """Omits a version that directly repeats another, as one may after a power loss."""
    found = {}
    for one in s3.list_object_versions(Bucket=bucket).get("Versions", ()):
        etags = found.setdefault(one["Key"], [])
        etags += [one["ETag"]] if etags[-1:] != [one["ETag"]] else []
    return found


def list_senders(cluster):
    return [node for node in sorted(cluster.processes) if SENT.search(cluster.metrics(node))]


@pytest.mark.ci_cases("2")
@pytest.mark.parametrize("victim", [1, 2])
def test_all_nodes_send_within_a_limit_and_survive_the_loss_of_one(minio, victim):
    target = f"default={minio.target}?bandwidth=2MiB"
    with DevCluster(nodes=3, drives=1, HOLDFAST_REPLICATION_TARGETS=target) as cluster:
        bucket = replicate(s3 := cluster.client(3), minio)
        cluster.command("jobs", "pause", "replication")
        written = write_versions(s3, bucket, "small", 30, 10 * KIB)
        written |= write_versions(s3, bucket, "large", 6, 300 * KIB)
        cluster.wait_repaired()  # a write that left out a lagging node has no spare shard at 2+1
        cluster.command("jobs", "resume", "replication")
        cluster.until(lambda: list_senders(cluster) == [1, 2, 3], "each node to send")
        cluster.kill(victim)
        cluster.until(lambda: list_histories(minio.s3, bucket) == written, "the copies", step_s=0.3)


@pytest.mark.full
@pytest.mark.parametrize(("old", "senders"), [(1, [1]), (2, [1, 3])])
def test_nodes_of_the_last_release_work_beside_new_ones(minio, old, senders):
    cluster = DevCluster(nodes=3, drives=1, HOLDFAST_REPLICATION_TARGETS=f"default={minio.target}")
    cluster.programs[old] = unpack_release(OLDEST_PEER)
    with cluster:
        bucket = replicate(s3 := cluster.client(3), minio)
        written = write_versions(s3, bucket, "new", 20, KIB)
        written |= write_versions(cluster.client(old), bucket, "old", 20, KIB)
        cluster.until(lambda: list_histories(minio.s3, bucket) == written, "the copies", step_s=0.3)
        assert len(minio.s3.list_object_versions(Bucket=bucket)["Versions"]) == 120
        assert list_senders(cluster) == senders


@pytest.mark.full
def test_a_node_with_a_wrong_secret_is_named_by_the_status_while_the_others_send(minio):
    cluster = DevCluster(nodes=3, drives=1, HOLDFAST_REPLICATION_TARGETS=f"default={minio.target}")
    with cluster:
        cluster.stop(2)
        wrong = "default=" + minio.target.replace("@", "wrong@")
        cluster.start(2, HOLDFAST_REPLICATION_TARGETS=wrong, HOLDFAST_WORKERS="2")
        cluster.wait_redundant()
        bucket = replicate(s3 := cluster.client(3), minio)
        written = write_versions(s3, bucket, "key", 20, KIB)
        cluster.until(lambda: list_histories(minio.s3, bucket) == written, "the copies", step_s=0.3)

        def is_named():
            status = " ".join(cluster.run("status", node=3).stdout.split())
            return f"on {cluster.name(2)}," in status and "SignatureDoesNotMatch" in status

        cluster.until(is_named, "the problem", 20)


@pytest.fixture(scope="module")
def node(servers, minio):
    return Holdfast(servers, "one", HOLDFAST_REPLICATION_TARGETS=f"default={minio.target}")


@pytest.mark.parametrize("at_target", ["AES256", "aws:kms"])
def test_parallel_parts_arrive_intact_at_an_encrypting_target(node, minio, at_target):
    at = {"Bucket": replicate(node.s3, minio), "Key": "parts"}
    if at_target == "aws:kms":
        default = {"SSEAlgorithm": at_target, "KMSMasterKeyID": KMS_KEY}
        minio.s3.put_bucket_encryption(
            Bucket=at["Bucket"],
            ServerSideEncryptionConfiguration={
                "Rules": [{"ApplyServerSideEncryptionByDefault": default}]
            },
        )
    parts = [os.urandom(size) for size in (MIN_PART_BYTES, MIN_PART_BYTES, 10)]
    put_parts(node.s3, parts, **at, ChecksumAlgorithm="CRC32", ServerSideEncryption="AES256")
    until("the copy", lambda: node.s3.head_object(**at)["ReplicationStatus"] == "COMPLETED", 60)
    copy = minio.s3.get_object(**at)
    assert copy["Body"].read() == b"".join(parts) and copy["ServerSideEncryption"] == at_target
