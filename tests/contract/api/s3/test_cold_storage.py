"""How clients see objects that a lifecycle rule has transitioned to cold storage."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Any
from unittest import mock

import pytest

from node.base.config.options import RemoteTargetConfig, Secret
from node.base.limits import MIB
from tests.cluster.dev_cluster import run_cli
from tests.conformance.one_node import OneNode, expect_error, run_one_node
from tests.contract.migration.harness import ClusterWithTargets

DATA = bytes(range(256)) * (20 * MIB // 1024)  # 5 MiB
RULE = {
    "ID": "r",
    "Status": "Enabled",
    "Filter": {"Prefix": "old/"},
    "Transitions": [{"Days": 1, "StorageClass": "COLD"}],
}


class ClusterWithColdStorage(ClusterWithTargets):
    day_s = 1.0
    storage_classes = {"COLD": "old/archive"}


@pytest.fixture(scope="module")
def node() -> Iterator[OneNode]:
    with run_one_node() as old:
        access_key, secret = old.keys["owner"]
        old.owner.create_bucket(Bucket="archive")
        ClusterWithTargets.replication_targets = {
            "old": RemoteTargetConfig(
                endpoint=old.url, region="us-east-1", access_key=access_key, secret=Secret(secret)
            )
        }
        with run_one_node(ClusterWithColdStorage) as one:
            services: Any = one.server.app.services
            object.__setattr__(services, "storage_classes", frozenset({"COLD"}))
            yield one


@pytest.fixture(autouse=True, scope="module")
def no_lifecycle_delay() -> Iterator[None]:
    with mock.patch("node.services.object_jobs.lifecycle.LIFECYCLE_INTERVAL_S", 0.0):
        yield


def until(node: OneNode, condition: Callable[[], bool]) -> None:
    """Runs the lifecycle job until the condition holds."""
    end = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < end
        lifecycle = node.cluster.node(1).engine.lifecycle
        node.server.in_loop(lifecycle.run_once())


def test_transition_preserves_parts_and_encryption(node: OneNode) -> None:
    s3, at = node.owner, {"Bucket": node.bucket()}
    s3.put_bucket_lifecycle_configuration(**at, LifecycleConfiguration={"Rules": [RULE]})
    parts = {**at, "Key": "old/parts"}
    upload = s3.create_multipart_upload(**parts, ServerSideEncryption="AES256")["UploadId"]
    uploaded = [
        {"PartNumber": n, "ETag": s3.upload_part(**parts, UploadId=upload, PartNumber=n, Body=data)["ETag"]}
        for n, data in enumerate((DATA, DATA[:70_000]), start=1)
    ]  # fmt: skip
    s3.complete_multipart_upload(**parts, UploadId=upload, MultipartUpload={"Parts": uploaded})
    before = s3.head_object(**parts, PartNumber=2)
    until(node, lambda: s3.head_object(**parts).get("StorageClass") == "COLD")
    after = s3.head_object(**parts, PartNumber=2)
    for name in ("ETag", "PartsCount", "ContentLength", "ServerSideEncryption"):
        assert before[name] == after[name], name
    assert s3.get_object(**parts)["Body"].read() == DATA + DATA[:70_000]
    assert s3.get_object(**parts, PartNumber=2)["Body"].read() == DATA[:70_000]
    assert (
        s3.get_object(**parts, Range="bytes=5000000-5300000")["Body"].read()
        == (DATA + DATA[:70_000])[5_000_000:5_300_001]
    )


def test_a_rewind_brings_a_cold_version_back(node: OneNode) -> None:
    s3, bucket = node.owner, node.bucket()
    at = {"Bucket": bucket, "Key": "old/film"}
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [RULE]})
    s3.put_object(**at, Body=DATA)
    moment = s3.list_object_versions(Bucket=bucket)["Versions"][0]["LastModified"]
    until(node, lambda: s3.head_object(**at).get("StorageClass") == "COLD")
    s3.delete_object(**at)
    user, password = node.keys["owner"]
    settings = {"HOLDFAST_ROOT_USER": user, "HOLDFAST_ROOT_PASSWORD": password}
    done = run_cli(
        settings, "bucket", "rewind", bucket, "--to", str(moment), "--endpoint", node.url
    )
    assert done.returncode == 0, done
    assert s3.get_object(**at)["Body"].read() == DATA


def test_storage_class_is_reported_and_object_can_be_restored(node: OneNode) -> None:
    s3, at = node.owner, {"Bucket": node.bucket()}
    for key in ("old/large", "young"):
        s3.put_object(**at, Key=key, Body=DATA, Metadata={"a": "b"}, ContentType="text/x")
    other = {**RULE, "Transitions": [{"Days": 1, "StorageClass": "GLACIER"}]}
    assert expect_error(
        s3.put_bucket_lifecycle_configuration, **at, LifecycleConfiguration={"Rules": [other]}
    ) == (501, "NotImplemented")
    s3.put_bucket_lifecycle_configuration(**at, LifecycleConfiguration={"Rules": [RULE]})
    assert s3.get_bucket_lifecycle_configuration(**at)["Rules"] == [RULE]
    large = {**at, "Key": "old/large"}
    until(node, lambda: s3.head_object(**large).get("StorageClass") == "COLD")
    listed = {one["Key"]: one["StorageClass"] for one in s3.list_objects_v2(**at)["Contents"]}
    assert listed == {"old/large": "COLD", "young": "STANDARD"}
    versions = s3.list_object_versions(**at)["Versions"]
    assert [one["StorageClass"] for one in versions] == ["COLD", "STANDARD"]
    attributes = s3.get_object_attributes(**large, ObjectAttributes=["StorageClass"])
    assert attributes["StorageClass"] == "COLD"
    found = s3.get_object(**large)
    assert (found["Body"].read(), found["Metadata"], found["ContentType"]) == (
        DATA,
        {"a": "b"},
        "text/x",
    )
    assert s3.get_object(**large, Range="bytes=-7")["Body"].read() == DATA[-7:]

    wanted = {"Days": 3}
    assert expect_error(s3.restore_object, **at, Key="young", RestoreRequest=wanted) == (
        403,
        "InvalidObjectState",
    )
    response = s3.restore_object(**large, RestoreRequest=wanted)
    assert response["ResponseMetadata"]["HTTPStatusCode"] == 202
    until(node, lambda: "expiry-date" in s3.head_object(**large).get("Restore", ""))
    response = s3.restore_object(**large, RestoreRequest=wanted)
    assert response["ResponseMetadata"]["HTTPStatusCode"] == 200
    s3.put_object_tagging(**large, Tagging={"TagSet": [{"Key": "x", "Value": "y"}]})
    s3.copy_object(**at, Key="copy", CopySource=f"{at['Bucket']}/old/large")
    assert "StorageClass" not in s3.head_object(**at, Key="copy")
    assert s3.get_object(**large)["Body"].read() == DATA
    s3.copy_object(**large, CopySource=f"{at['Bucket']}/old/large", StorageClass="STANDARD")
    assert "StorageClass" not in s3.head_object(**large), "back for good"
