"""Versioning, encryption, changes and deletions at a real MinIO and a second Holdfast, checked with plain boto3."""

from __future__ import annotations

import asyncio
import json
import time
import uuid
from datetime import UTC, datetime

import pytest
from botocore.exceptions import ClientError

from tests.fakes.replication_histories import Version, run_history, without_hidden_markers
from tests.interop.remote_targets import REGION, NodeWithTargets, put_parts
from tests.servers.holdfast import Holdfast
from tests.servers.minio import KMS_KEY, Minio
from tests.servers.process import until

ON = {"Status": "Enabled"}
ALL_OPTIONS = {
    "SourceSelectionCriteria": {"SseKmsEncryptedObjects": ON, "ReplicaModifications": ON}
}
# What release 0.3.0 asks of a target's access key, except for the bypass of a retention.
OBJECT_ACTIONS = "PutObject PutObjectTagging DeleteObject AbortMultipartUpload PutObjectRetention PutObjectLegalHold"


@pytest.fixture(scope="module")
def world(servers):
    actions = [f"s3:{name}" for name in OBJECT_ACTIONS.split()]
    statement = {"Effect": "Allow", "Action": actions, "Resource": "arn:aws:s3:::*/*"}
    world = NodeWithTargets(
        servers, json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    )
    world.second, world.keyless = (
        Holdfast(servers, drives=1),
        Minio(servers, MINIO_KMS_SECRET_KEY=None),
    )
    world.targets |= {
        "root": f"{world.minio.target}?region={REGION}",
        "keyless": world.keyless.target,
        "holdfast": world.second.target,
    }
    world.start(drives=1)
    world.second.restart(HOLDFAST_REPLICATION_TARGETS=f"first={world.node.target}")
    return world


class Bucket:
    """A bucket at any server. Implements `Side`."""

    def __init__(self, s3, name, *, lock=True):
        self.s3, self.name, self.at = s3, name, {"Bucket": name}
        region = {"CreateBucketConfiguration": {"LocationConstraint": REGION}}
        s3.create_bucket(
            **self.at,
            ObjectLockEnabledForBucket=lock,
            **(region if s3.meta.region_name == REGION else {}),
        )

    def replicate_to(self, target):
        def add_delete_replication(params, **_):  # boto3 does not know MinIO's element
            element = b"<DeleteReplication><Status>Enabled</Status></DeleteReplication>"
            params["body"] = params["body"].replace(b"</Rule>", element + b"</Rule>")

        rule = {**ON, "Priority": 1, "Filter": {}, "DeleteMarkerReplication": ON, **ALL_OPTIONS}
        rule["Destination"] = {"Bucket": f"arn:aws:s3:{target}::{self.name}"}
        event = "before-call.s3.PutBucketReplication"
        self.s3.meta.events.register_first(event, add_delete_replication)
        self.s3.put_bucket_replication(
            **self.at, ReplicationConfiguration={"Role": "none", "Rules": [rule]}
        )
        self.s3.meta.events.unregister(event, add_delete_replication)

    def set_versioning(self, status):
        self.s3.put_bucket_versioning(**self.at, VersioningConfiguration={"Status": status})

    def name_of(self, version):
        return {**self.at, "Key": version.key, "VersionId": version.id}

    def write(self, key, body, **more):
        if body is None:
            return Version(key, None, id=self.s3.delete_object(**self.at, Key=key)["VersionId"])
        done = self.s3.put_object(**self.at, Key=key, Body=body, **more)
        return Version(key, body, id=done.get("VersionId", "null"))

    def state(self, version):
        return self.s3.head_object(**self.name_of(version)).get("ReplicationStatus")

    def wait_until_sent(self, *versions):
        until("the copies", lambda: all(self.state(one) == "COMPLETED" for one in versions), 90)

    def read_all(self):
        listing = self.s3.list_object_versions(**self.at)
        entries = listing.get("Versions", []) + listing.get("DeleteMarkers", [])
        entries.sort(key=lambda one: (one["IsLatest"], one["LastModified"]), reverse=True)
        return [self._read(one) for one in sorted(entries, key=lambda one: one["Key"])]

    def _read(self, entry):
        version = Version(entry["Key"], None, id=entry["VersionId"])
        if "Size" in entry:
            found = self.s3.get_object(**self.name_of(version))
            version.body, version.hold = (
                found["Body"].read(),
                found.get("ObjectLockLegalHoldStatus") == "ON",
            )
            if mode := found.get("ObjectLockMode"):
                version.retention = mode, int(found["ObjectLockRetainUntilDate"].timestamp())
            tags = self.s3.get_object_tagging(**self.name_of(version))["TagSet"]
            version.tags = {tag["Key"]: tag["Value"] for tag in tags}
        return version

    def wait_for(self, expected, view=list):
        def has_arrived():
            try:
                return view(self.read_all()) == view(expected)
            except ClientError:  # a version was deleted after the listing
                return False

        try:
            until("the expected versions", has_arrived, 90, step_s=0.5)
        finally:
            assert view(self.read_all()) == view(expected)

    async def put(self, key, body):
        return self.write(key, body).id

    async def has(self, version):
        listing = self.s3.list_object_versions(**self.at, Prefix=version.key)
        entries = listing.get("Versions", []) + listing.get("DeleteMarkers", [])
        return any(one["VersionId"] == version.id for one in entries)

    async def delete(self, versions):
        if len(versions) == 1:
            self.s3.delete_object(**self.name_of(versions[0]))
            return
        listed = [{"Key": one.key, "VersionId": one.id} for one in versions]
        assert "Errors" not in self.s3.delete_objects(**self.at, Delete={"Objects": listed})

    async def tag(self, version, tags):
        listed = [{"Key": name, "Value": value} for name, value in tags.items()]
        self.s3.put_object_tagging(**self.name_of(version), Tagging={"TagSet": listed})

    async def hold(self, version, is_on):
        status = {"Status": "ON" if is_on else "OFF"}
        self.s3.put_object_legal_hold(**self.name_of(version), LegalHold=status)

    async def retain(self, version, retention):
        wanted = {}
        if retention:
            wanted = {
                "Mode": retention[0],
                "RetainUntilDate": datetime.fromtimestamp(retention[1], UTC),
            }
        try:
            self.s3.put_object_retention(
                **self.name_of(version), Retention=wanted, BypassGovernanceRetention=True
            )
        except ClientError as error:
            assert error.response["Error"]["Code"] == "AccessDenied"
            return False
        return True


def pair(world, target, *, lock=True):
    server = {"holdfast": world.second, "keyless": world.keyless}.get(target, world.minio)
    name = uuid.uuid4().hex
    here, there = Bucket(world.node.s3, name), Bucket(server.s3, name, lock=lock)
    here.replicate_to(target)
    return here, there


def wait_for_problem(world, bucket, text):
    def is_shown():
        shown = " ".join(
            world.node.command("replication", "status", bucket.name, code=None).split()
        )
        return any(bucket.name in part and text in part for part in shown.split("; "))

    until("the problem", is_shown, 60, step_s=0.5)


def in_days(days):
    return int(time.time()) + days * 86400


@pytest.mark.ci_cases("minio")
@pytest.mark.parametrize("target", ["minio", "root", "proxy"])
def test_bucket_without_versioning_keeps_its_only_copies(world, target):
    here, there = pair(world, target, lock=False)
    only = [there.write(key, b"only copy") for key in ("deleted", "overwritten")]
    marker, new = here.write("deleted", None), here.write("overwritten", b"new")
    wait_for_problem(world, here, "enable versioning on that bucket")
    assert there.read_all() == only and here.state(new) == "PENDING"

    there.set_versioning("Enabled")
    there.wait_for(expected := [marker, only[0], new, only[1]])
    here.wait_until_sent(new)
    there.set_versioning("Suspended")
    last = here.write("overwritten", None)
    wait_for_problem(world, here, "enable versioning on that bucket")
    assert there.read_all() == expected
    there.set_versioning("Enabled")
    there.wait_for([marker, only[0], last, new, only[1]])


@pytest.mark.full
@pytest.mark.parametrize("target", ["minio", "root"])
def test_key_that_minio_excludes_from_versioning_keeps_its_copy_and_blocks_no_other(world, target):
    here, there = pair(world, target, lock=False)
    world.minio.mc("version", "enable", f"old/{there.name}", "--excluded-prefixes", "*/tmp/")
    only = there.write("a/tmp/k", b"only copy")
    marker, other = here.write("a/tmp/k", None), here.write("other", b"1")
    wait_for_problem(world, here, "excludes this key from versioning")
    there.wait_for([only, other])
    there.set_versioning("Enabled")
    there.wait_for([marker, only, other])


@pytest.mark.ci_cases("holdfast-", "minio-", "keyless-")
@pytest.mark.parametrize(
    ("target", "default"),
    [
        ("holdfast", ""),
        ("holdfast", "AES256"),
        ("minio", ""),
        ("minio", "aws:kms"),
        ("keyless", ""),
    ],
)
def test_copy_of_an_encrypted_object_is_encrypted_if_the_target_can(world, target, default):
    here, there = pair(world, target)
    if default:
        key = {"KMSMasterKeyID": KMS_KEY} if default == "aws:kms" else {}
        rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": default, **key}}
        there.s3.put_bucket_encryption(
            **there.at, ServerSideEncryptionConfiguration={"Rules": [rule]}
        )
    shared, own = f"shared-{here.name}", f"own-{here.name}"
    for node, name in ((world.node, shared), (world.node, own), (world.second, shared)):
        node.command("encryption", "create", name)
    kms = {"ServerSideEncryption": "aws:kms"}
    originals = {
        "plain": {},
        "s3": {"ServerSideEncryption": "AES256"},
        "shared": {**kms, "SSEKMSKeyId": shared},
        "own": {**kms, "SSEKMSKeyId": own},
    }
    bodies = {key: uuid.uuid4().bytes * 4 for key in (*originals, "parts")}
    sent = [here.write(key, bodies[key], **more) for key, more in originals.items()]
    put_parts(here.s3, [bodies["parts"]], **here.at, Key="parts", ServerSideEncryption="AES256")
    here.wait_until_sent(*sent, *here.read_all())

    copies = {key: there.s3.get_object(**there.at, Key=key) for key in bodies}
    assert {key: copy["Body"].read() for key, copy in copies.items()} == bodies
    methods = [copy.get("ServerSideEncryption", "") for copy in copies.values()]
    expected = {
        "holdfast": ["", "AES256", "aws:kms", "aws:kms", "AES256"],
        "minio": ["", *["AES256"] * 4],
        "keyless": [""] * 5,
    }
    assert methods == ([default] * 5 if default else expected[target])
    assert "Uploads" not in there.s3.list_multipart_uploads(**there.at)
    if target == "holdfast" and not default:
        assert copies["shared"]["SSEKMSKeyId"].endswith(shared)
        assert not copies["own"]["SSEKMSKeyId"].endswith(own)
        stored = b"".join(
            path.read_bytes() for path in world.second.dir.rglob("*") if path.is_file()
        )
        assert [key for key, body in bodies.items() if body[:16] in stored] == ["plain"]


def test_stronger_lock_at_minio_blocks_no_newer_version(world):
    here, there = pair(world, "minio")
    retained, held = (here.write(key, b"1") for key in ("compliance", "hold"))
    here.wait_until_sent(retained, held)
    copies = there.read_all()
    copies[0].retention, copies[1].hold = ("COMPLIANCE", in_days(9)), True

    async def change():
        assert await there.retain(copies[0], copies[0].retention)
        assert await here.retain(retained, ("COMPLIANCE", in_days(2)))
        await there.hold(copies[1], True)
        await here.delete([held])

    asyncio.run(change())
    newer = [here.write(one.key, b"2") for one in copies]
    here.wait_until_sent(retained, *newer)
    assert there.read_all() == [newer[0], copies[0], newer[1], copies[1]]


def test_delete_marker_that_minio_shares_stays_until_both_are_deleted(world):
    here, there = pair(world, "minio")
    version, first, second = (here.write("k", body) for body in (b"1", None, None))
    here.wait_until_sent(signal := here.write("k", b"2"))
    asyncio.run(here.delete([first, signal]))
    there.wait_for([second, version])
    asyncio.run(here.delete([second]))
    there.wait_for([version])


@pytest.mark.ci_cases("holdfast-0")
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("target", ["root", "holdfast"])
def test_generated_histories_converge(world, target, seed):
    here, there = pair(world, target)
    sides = [here]
    if target == "holdfast":
        there.replicate_to("first")
        sides.append(there)

    async def disturb(rng):
        if rng.random() < 0.06:  # requests meet both delivered and queued versions
            await asyncio.sleep(1.2)
        # After a restart, MinIO may have a version twice.
        if seed and len(sides) == 2 and rng.random() < 0.02:
            stopped = rng.choice([world.node, world.second])
            stopped.stop()
            stopped.start()

    expected = asyncio.run(run_history(seed, sides, 70, time.time(), disturb))
    here.wait_for(expected)
    there.wait_for(expected, list if target == "holdfast" else without_hidden_markers)
