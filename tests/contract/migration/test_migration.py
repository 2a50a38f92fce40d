"""Bucket migration from a second in-process node over sockets, as clients see it."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from iam.errors import NodesTooOld
from node.api.admin.models.migrations import MigrationTaskOptions
from node.base.config.options import RemoteTargetConfig, Secret
from node.base.errors import CodedError
from node.base.protocol import record as records
from node.migration.job import TaskKind
from node.runtime.network.http_client import HttpResponse
from node.services.buckets.quota import get_quota
from tests.conformance.one_node import OneNode, run_one_node
from tests.contract.migration.harness import (
    SCOPE,
    ClusterWithTargets,
    Operator,
    no_poll_delay,  # noqa: F401
)

KEPT = (
    "ContentType CacheControl ContentEncoding Metadata ETag LastModified ObjectLockMode "
    "ObjectLockRetainUntilDate ObjectLockLegalHoldStatus PartsCount"
)


@pytest.fixture(scope="module")
def old() -> Iterator[OneNode]:
    with run_one_node() as one:
        yield one


@pytest.fixture(scope="module")
def operator(old: OneNode) -> Iterator[Operator]:
    def remote(key: str, secret: str, url: str = old.url) -> RemoteTargetConfig:
        return RemoteTargetConfig(
            endpoint=url, region="us-east-1", access_key=key, secret=Secret(secret)
        )

    ClusterWithTargets.replication_targets = {
        "old": remote(*old.keys["owner"]),
        "stranger": remote(*old.keys["other"]),
        "wrong": remote(old.keys["owner"][0], "not-the-secret"),
        "down": remote("a", "b", "http://127.0.0.1:9"),
    }
    with run_one_node(ClusterWithTargets) as one:
        yield Operator(one)


def seen(s3: Any, bucket: str) -> list[dict[str, Any]]:
    """Returns all versions with their metadata and data."""
    page = s3.list_object_versions(Bucket=bucket)
    found = []
    for one in page.get("Versions", []):
        names = {"Bucket": bucket, "Key": one["Key"], "VersionId": one["VersionId"]}
        there = s3.get_object(**names)
        kept = KEPT.split()
        found.append(
            {name: there.get(name) for name in kept}
            | {"id": one["VersionId"], "key": one["Key"], "latest": one["IsLatest"]}
            | {"tags": s3.get_object_tagging(**names)["TagSet"], "data": there["Body"].read()}
        )
    markers = [(m["Key"], m["VersionId"], m["IsLatest"]) for m in page.get("DeleteMarkers", [])]
    return [*found, {"markers": markers}]


def test_migration_preserves_objects_and_settings(old: OneNode, operator: Operator) -> None:
    there, here = old.owner, operator.node.owner
    bucket = old.bucket(ObjectLockEnabledForBucket=True)
    there.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    rule = {"ID": "r", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 3}}
    there.put_bucket_lifecycle_configuration(
        Bucket=bucket, LifecycleConfiguration={"Rules": [rule]}
    )
    for number in range(3):
        there.put_object(
            Bucket=bucket,
            Key="ä/ +%&",
            Body=b"%d" % number,
            Metadata={"n": str(number)},
            ContentType="text/x",
            CacheControl="no-store",
            ContentEncoding="gzip",
            Tagging="x=1&y=%C3%BC",
        )
    there.put_object(
        Bucket=bucket, Key="held", Body=b"h", ObjectLockLegalHoldStatus="ON",
        ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate="2031-01-01T00:00:00Z",
    )  # fmt: skip
    there.delete_object(Bucket=bucket, Key="ä/ +%&")
    upload = there.create_multipart_upload(Bucket=bucket, Key="parts")
    names = {"Bucket": bucket, "Key": "parts", "UploadId": upload["UploadId"]}
    sizes = (6 << 20, 5 << 20, 17)
    parts = [
        {"PartNumber": n, "ETag": there.upload_part(**names, PartNumber=n, Body=bytes(s))["ETag"]}
        for n, s in enumerate(sizes, start=1)
    ]
    there.complete_multipart_upload(**names, MultipartUpload={"Parts": parts})

    plan = operator.plan(bucket)
    assert not plan.lost and {"versioning", "object lock", "lifecycle", "tags"} <= {*plan.carried}
    operator.begin(bucket)
    operator.begin(bucket)  # idempotent
    report = operator.round(bucket)
    assert (report.copied, report.failed, report.etags) == (6, 0, 0), report.named
    assert seen(here, bucket) == seen(there, bucket)
    size = here.head_object(Bucket=bucket, Key="parts", PartNumber=2)["ContentLength"]
    assert size == sizes[1]
    assert here.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == [rule]
    with pytest.raises(CodedError, match="no comparison"):
        operator.finish(bucket)
    report = operator.round(bucket, TaskKind.CONTENT)
    assert (report.versions, report.different, report.failed) == (6, 0, 0), report.named
    operator.finish(bucket)
    with pytest.raises(CodedError, match="is not being migrated"):
        operator.do(operator.api.get_migration(bucket, deadline=operator.by()))


@pytest.mark.parametrize("versions", [False, True])
def test_clients_may_switch_before_anything_was_copied(
    old: OneNode, operator: Operator, versions: bool
) -> None:
    there, here = old.owner, operator.node.owner
    bucket = old.bucket(("a/1", "a/2", "b", "c", "d"))
    if versions:
        state = {"Status": "Enabled"}
        there.put_bucket_versioning(Bucket=bucket, VersioningConfiguration=state)
        there.put_object(Bucket=bucket, Key="b", Body=b"newer")
    at = {"Bucket": bucket}
    large = bytes(range(256)) * (80 << 10)  # large enough to be streamed from the source
    there.put_object(**at, Key="large", Body=large)
    operator.begin(bucket)

    def keys(**options: Any) -> list[str]:
        page = here.list_objects_v2(**at, **options)
        found = [one["Key"] for one in page.get("Contents", [])]
        return found + [one["Prefix"] for one in page.get("CommonPrefixes", [])]

    assert keys() == ["a/1", "a/2", "b", "c", "d", "large"]
    assert keys(Delimiter="/") == ["b", "c", "d", "large", "a/"]
    assert keys(StartAfter="a/2", MaxKeys=2) == ["b", "c"]
    assert here.get_object(**at, Key="b")["Body"].read() == (b"newer" if versions else b"b")
    assert (
        here.get_object(**at, Key="large", Range="bytes=5000000-5000009")["Body"].read()
        == (large[5000000:5000010])
    )
    here.put_object(**at, Key="c", Body=b"written here")
    here.delete_object(**at, Key="d")
    here.delete_objects(**at, Delete={"Objects": [{"Key": "a/1"}]})
    here.copy_object(**at, Key="copy", CopySource=f"{bucket}/a/2")
    after = ["a/2", "b", "c", "copy", "large"]
    assert keys() == after
    report = operator.round(bucket)
    assert not report.failed, report.named
    assert keys() == after
    assert here.get_object(**at, Key="c")["Body"].read() == b"written here"
    with pytest.raises(here.exceptions.NoSuchKey):
        here.get_object(**at, Key="d")
    report = operator.round(bucket, TaskKind.VERIFY)
    assert not report.different, report.named
    report = operator.round(bucket, TaskKind.BACK)
    assert (report.copied, report.failed) == (4, 0), report.named
    assert [one["Key"] for one in there.list_objects_v2(**at)["Contents"]] == after
    assert there.get_object(**at, Key="c")["Body"].read() == b"written here"
    with pytest.raises(CodedError, match="changed since the last comparison"):
        operator.finish(bucket)
    assert not operator.round(bucket, TaskKind.VERIFY).named
    operator.finish(bucket)
    assert keys() == after


def test_a_faulty_copy_is_rewritten_after_the_migration_has_ended(
    old: OneNode, operator: Operator
) -> None:
    bucket = old.bucket(ObjectLockEnabledForBucket=True)
    for body in (b"older", b"current"):
        old.owner.put_object(
            Bucket=bucket, Key="k", Body=body, Metadata={"a": "b"}, ObjectLockLegalHoldStatus="ON"
        )
    operator.begin(bucket)
    operator.round(bucket)
    for one in old.owner.list_object_versions(Bucket=bucket)["Versions"]:
        operator.do(
            operator.engine.objects.update_metadata(
                bucket,
                "k",
                lambda record: records.replace(record, metadata={}),
                version=one["VersionId"],
                deadline=operator.by(),
            )
        )
    operator.do(operator.api.finish(bucket, True, deadline=operator.by()))
    operator.do(operator.maintenance.migration.run_once())

    def recheck() -> None:
        source = MigrationTaskOptions(target="old")
        operator.do(
            operator.api.request_task(
                SCOPE, operator.caller(), bucket, "verify", source, deadline=operator.by()
            )
        )

    operator.behind = ("node3:9002",)
    try:
        with pytest.raises(NodesTooOld, match="feature level 4"):
            recheck()
    finally:
        operator.behind = ()
    recheck()
    named = operator.round(bucket, TaskKind.VERIFY).named
    assert [line.rpartition(": ")[2] for line in named] == ["differs in metadata"] * 2
    report = operator.round(bucket, TaskKind.REPAIR)
    assert (report.copied, report.named) == (2, ())
    assert seen(operator.node.owner, bucket) == seen(old.owner, bucket)
    operator.finish(bucket)


def test_invalid_source_or_existing_bucket_is_rejected(old: OneNode, operator: Operator) -> None:
    bucket = old.bucket(("k",))
    for target, text in (
        ("nowhere", "not in HOLDFAST_REPLICATION_TARGETS"),
        ("wrong", "SignatureDoesNotMatch"),
        ("stranger", "AccessDenied"),
    ):
        with pytest.raises(CodedError, match=text):
            operator.plan(bucket, target)
    with pytest.raises(CodedError, match="NoSuchBucket"):
        operator.begin("missing-bucket")
    operator.node.owner.create_bucket(Bucket=bucket)
    with pytest.raises(CodedError, match="already"):
        operator.begin(bucket)


def test_migration_is_refused_while_an_older_node_runs(old: OneNode, operator: Operator) -> None:
    """An older node would report objects that are not yet copied as missing."""
    bucket = old.bucket(("k",))
    operator.behind = ("node3:9002",)
    try:
        with pytest.raises(NodesTooOld, match=r"feature level 3.*node3:9002"):
            operator.begin(bucket)
    finally:
        operator.behind = ()
    names = [one["Name"] for one in operator.node.owner.list_buckets()["Buckets"]]
    assert bucket not in names


def answers(**by_query: str) -> Callable[[str, str], HttpResponse | None]:
    """Returns a fault hook that responds with the given text to URLs that contain its name."""

    def fault(method: str, url: str) -> HttpResponse | None:
        found = (text for name, text in by_query.items() if name.replace("_", "-") in url)
        text = next(found, None)
        return None if text is None else HttpResponse(200, {}, text.encode())

    return fault


def queue(webhook: str) -> str:
    """Returns a notification configuration as `mc event add` writes it."""
    return (
        '<NotificationConfiguration xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><QueueConfiguration><Id>a</Id>'
        "<Filter><S3Key><FilterRule><Name>prefix</Name><Value>in/</Value></FilterRule></S3Key></Filter>"
        f"<Event>s3:ObjectCreated:*</Event><Queue>arn:minio:sqs::{webhook}</Queue>"
        "</QueueConfiguration></NotificationConfiguration>"
    )


def test_minio_quota_and_notifications_are_migrated(old: OneNode, operator: Operator) -> None:
    bucket = old.bucket()
    quota = json.dumps({"quota": 1 << 30, "size": 1 << 30, "rate": 0, "requests": 0})
    world: Any = operator.node.cluster
    try:
        lists = (
            "<AccessControlPolicy><AccessControlList><Grant><Grantee><URI>http://acs.amazonaws.com/groups/global/"
            "AllUsers</URI></Grantee></Grant></AccessControlList></AccessControlPolicy>"
        )
        world.fault = answers(notification=queue("OTHER:kafka"), acl=lists)
        lost = operator.plan(bucket).lost
        assert [each.partition(":")[0] for each in lost] == ["notifications", "access control list"]
        world.fault = answers(notification=queue("PRIMARY:webhook"), get_bucket_quota=quota)
        plan = operator.plan(bucket)
        assert {"notifications", "quota"} <= {*plan.carried} and not plan.lost
        operator.begin(bucket)
    finally:
        world.fault = lambda method, url: None
    objects = operator.engine.objects
    settings = operator.do(objects.head_bucket(bucket, deadline=operator.by())).settings
    assert get_quota(settings).size_bytes == 1 << 30
    assert "s3:ObjectCreated:*" in settings["notification"]
