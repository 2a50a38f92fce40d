"""Cold data at a real MinIO, with exactly the documented permissions: nothing is deleted here unverified."""

from __future__ import annotations

import json
import os
import re

import pytest
from botocore.exceptions import ClientError

from tests.interop.cold_buckets import bucket_with, classes, read, transition
from tests.interop.remote_targets import REGION, NodeWithTargets, documented_policy, target_url
from tests.servers.process import until
from tests.servers.proxy import flip_bit

MIB = 1 << 20
DATA = os.urandom(MIB)
PARTS = [os.urandom(5 * MIB), os.urandom(3 * MIB + 1)]
CLASSES = {"SSES3": "proxy/sse-s3", "SSEKMS": "proxy/sse-kms", "DIRECT": "minio/plain"}


@pytest.fixture(scope="module")
def started(servers):
    world = NodeWithTargets(servers, documented_policy("| permissions at the target |", "\n"))
    world.create_bucket("plain")
    world.create_bucket("sse-s3", encryption="AES256")
    world.create_bucket("sse-kms", encryption="aws:kms")
    world.start(
        drives=1,
        HOLDFAST_STORAGE_CLASSES=" ".join(f"{name}={at}" for name, at in CLASSES.items()),
        HOLDFAST_LIFECYCLE_DAY_S=2,
    )
    return world


@pytest.fixture
def world(started):
    yield started
    started.reset()


def lifecycle(world):
    return json.loads(world.node.command("status", "--json", code=None))["lifecycle"]


def name_at_minio(world, data):
    s3 = world.minio.s3
    (name,) = (
        one["Key"]
        for one in s3.list_objects_v2(Bucket="plain")["Contents"]
        if s3.get_object(Bucket="plain", Key=one["Key"])["Body"].read() == data
    )
    return {"Bucket": "plain", "Key": name}


def test_a_target_in_another_region_shows_its_error_and_counts_nothing(world):
    bucket = bucket_with(world, {"a": DATA, "b": DATA, "parts": PARTS})
    world.write(minio=target_url(world.minio.url, region="us-east-1"))
    until(
        "the error, before anything is due",
        lambda: f"?region={REGION}" in world.status(),
        step_s=0.5,
    )
    before = lifecycle(world)
    transition(world, bucket, "DIRECT")
    later = before["finished_s"] or 0
    for _ in range(2):
        later = until(
            "a walk",
            lambda t=later: (s := lifecycle(world)["finished_s"] or 0) > t and s,
            step_s=0.5,
        )
    status = lifecycle(world)
    assert "minio/plain answered 400 AuthorizationHeaderMalformed" in status["problem"]
    assert status["cold_objects"] == before["cold_objects"]
    assert classes(world, bucket) == {"STANDARD"}

    world.reset()
    until(
        "the count",
        lambda: lifecycle(world)["cold_objects"] == before["cold_objects"] + 3,
        step_s=0.5,
    )
    until("the error is gone", lambda: not lifecycle(world)["problem"], step_s=0.5)
    assert classes(world, bucket) == {"DIRECT"}
    assert read(world, bucket, "parts") == b"".join(PARTS)


@pytest.mark.parametrize("name", ["SSES3", "SSEKMS"])
def test_data_corrupted_in_transit_to_an_encrypting_target_is_not_transitioned(world, name):
    objects = {"single": DATA, "parts": PARTS}
    buckets = {key: bucket_with(world, {key: data}) for key, data in objects.items()}
    world.proxy.flips_uploads = True
    for bucket in buckets.values():
        transition(world, bucket, name)

    def failed(error):
        pattern = rf"/(single|parts): {CLASSES[name]} {error}"
        return set(re.findall(pattern, world.node.log())) == set(objects)

    until("MinIO refuses the digest", lambda: failed("answered 400 XAmzContentSHA256Mismatch"))
    world.proxy.drops_checksums = True
    until("the read-back differs", lambda: failed("returned data that differs"))
    assert [classes(world, bucket) for bucket in buckets.values()] == [{"STANDARD"}] * 2

    world.proxy.flips_uploads = False
    until("the transitions", lambda: all(classes(world, b) == {name} for b in buckets.values()))
    assert read(world, buckets["single"], "single") == DATA
    assert read(world, buckets["parts"], "parts") == b"".join(PARTS)


def test_an_upload_is_read_back_only_if_its_etag_proves_nothing(world):
    for name, expected in (("SSES3", 1), ("SSEKMS", 1 + len(DATA))):
        bucket, before = bucket_with(world, {"k": DATA}), world.proxy.downloaded
        transition(world, bucket, name)
        until("the transition", lambda b=bucket, n=name: classes(world, b) == {n})
        assert world.proxy.downloaded - before == expected


def test_altered_data_is_never_served_or_restored_and_a_restored_copy_replaces_it(world):
    objects = {key: os.urandom(MIB) for key in ("flipped", "short", "restored", "lost")}
    s3, there, bucket = world.node.s3, world.minio.s3, bucket_with(world, objects)
    transition(world, bucket, "DIRECT")
    until("the transitions", lambda: classes(world, bucket) == {"DIRECT"})
    names = {key: name_at_minio(world, data) for key, data in objects.items()}

    def restore(key, days):
        s3.restore_object(Bucket=bucket, Key=key, RestoreRequest={"Days": days})

    def restoration(key):
        return s3.head_object(Bucket=bucket, Key=key).get("Restore", "")

    there.put_object(**names["flipped"], Body=flip_bit(objects["flipped"]))
    there.put_object(**names["short"], Body=objects["short"][:-1])
    for key in ("flipped", "short"):
        with pytest.raises(ClientError, match="DataCorrupt"):
            read(world, bucket, key)
    until("the log", lambda: "object data corrupt" in world.node.log())
    restore("flipped", 1000)
    until(
        "the failed restore",
        lambda: "returned data that differs" in lifecycle(world)["problem"],
        step_s=0.5,
    )
    assert restoration("flipped") == 'ongoing-request="true"'
    s3.delete_object(Bucket=bucket, Key="flipped")

    for key in ("restored", "lost"):
        restore(key, 1000)
        until("the restore", lambda key=key: "expiry-date" in restoration(key))
    there.put_object(**names["restored"], Body=flip_bit(objects["restored"]))
    there.delete_object(**names["lost"])
    for key in ("restored", "lost"):
        restore(key, 1)
    for key in ("restored", "lost"):
        until("the restored copy expires", lambda key=key: not restoration(key))
        until("the transition", lambda: classes(world, bucket) == {"DIRECT"})
        assert name_at_minio(world, objects[key]) != names[key]
        assert read(world, bucket, key) == objects[key]
