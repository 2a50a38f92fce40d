"""Replication configuration through boto3, and receiving replicas over sockets."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from node.base.config.options import RemoteTargetConfig, Secret
from node.base.errors import CodedError, TargetFailed
from node.base.model.replication import REPLICA_HEADER
from node.base.model.replication_conflicts import CHANGE_TIME_HEADER
from node.runtime.network.http_client import HttpClient
from node.runtime.system.system_resources import SystemClock
from node.services.remote_s3.client import RemoteBucket
from tests.fakes.s3_server import (
    ROOT,
    ROOT_SECRET,
    FakeSettings,
    S3TestServer,
    error_of,
    make_s3_client,
    serve_s3,
)

AT = {"Bucket": "copied"}
ID = "f" * 47 + "0"
REPLICA = f"{ID} 1700000000000000000"


@pytest.fixture(scope="module")
def world() -> Iterator[S3TestServer]:
    with serve_s3(
        S3TestServer(FakeSettings(replication_targets={"default": "", "far": ""}))
    ) as world:
        client = make_s3_client(world)
        client.create_bucket(**AT)
        client.put_bucket_versioning(**AT, VersioningConfiguration={"Status": "Enabled"})
        client.create_bucket(Bucket="plain")
        yield world


def rule(name: str = "r", bucket: str = "arn:aws:s3:::there", **more: Any) -> dict[str, Any]:
    return {
        "ID": name,
        "Priority": 1,
        "Status": "Enabled",
        "Filter": {"Prefix": ""},
        "Destination": {"Bucket": bucket},
        "DeleteMarkerReplication": {"Status": "Disabled"},
    } | more


def configure(world: S3TestServer, *rules: dict[str, Any]) -> dict[str, Any]:
    document = {"Role": "arn:aws:iam::000000000000:role/any", "Rules": list(rules)}
    make_s3_client(world).put_bucket_replication(**AT, ReplicationConfiguration=document)
    return document


def status_of(world: S3TestServer, key: str, **more: str) -> str:
    client = make_s3_client(world)
    client.put_object(**AT, Key=key, Body=b"", **more)
    return client.head_object(**AT, Key=key).get("ReplicationStatus", "")


def test_configuration_round_trip(world: S3TestServer) -> None:
    client = make_s3_client(world)
    document = configure(world, rule(), rule("far", "arn:aws:s3:far::other", Priority=2))
    assert client.get_bucket_replication(**AT)["ReplicationConfiguration"] == document
    suspend = {"VersioningConfiguration": {"Status": "Suspended"}}
    assert error_of(client.put_bucket_versioning, **AT, **suspend) == ("InvalidBucketState", 409)
    client.delete_bucket_replication(**AT)
    missing = error_of(client.get_bucket_replication, **AT)
    assert missing == ("ReplicationConfigurationNotFoundError", 404)
    assert status_of(world, "k") == ""


def test_rules_choose_versions_by_prefix_and_tags(world: S3TestServer) -> None:
    both = {"And": {"Prefix": "a", "Tags": [{"Key": "x", "Value": "1"}]}}
    configure(
        world,
        rule("tagged", Filter=both),
        rule("off", Filter={"Prefix": "b"}, Priority=2, Status="Disabled"),
    )
    assert status_of(world, "a", Tagging="x=1") == "PENDING"
    assert status_of(world, "a") == status_of(world, "b", Tagging="x=1") == ""
    others = {"Not": {"Or": {"Prefixes": ["c", "d"], "Tags": [{"Key": "x", "Value": "1"}]}}}
    configure(world, rule(Filter=others))
    assert status_of(world, "a") == "PENDING"
    assert status_of(world, "c") == status_of(world, "a", Tagging="x=1") == ""
    configure(world, rule(Filter={"Prefix": "b"}))
    assert (status_of(world, "b"), status_of(world, "a")) == ("PENDING", "")


def test_invalid_configurations_are_rejected(world: S3TestServer) -> None:
    put = make_s3_client(world).put_bucket_replication
    tag = {"Tag": {"Key": "x", "Value": "1"}}
    slow = {"Bucket": "arn:aws:s3:::there", "Metrics": {"Status": "Enabled"}}
    without = {k: v for k, v in rule().items() if k != "Priority"}
    for wrong, response in (
        ([rule(bucket="there")], ("InvalidArgument", 400)),
        ([rule(bucket="arn:aws:s3:nowhere::there")], ("InvalidRequest", 400)),
        ([rule(), rule()], ("InvalidArgument", 400)),
        ([rule(), rule("other")], ("InvalidArgument", 400)),
        ([without], ("InvalidRequest", 400)),
        (
            [rule(Filter=tag, DeleteMarkerReplication={"Status": "Enabled"})],
            ("InvalidRequest", 400),
        ),
        ([rule(Destination=slow)], ("NotImplemented", 501)),
        ([rule(Status="On")], ("MalformedXML", 400)),
    ):
        document = {"Role": "r", "Rules": wrong}
        assert error_of(put, **AT, ReplicationConfiguration=document) == response, wrong
    document = {"Role": "r", "Rules": [rule()]}
    assert error_of(put, Bucket="plain", ReplicationConfiguration=document)[0] == "InvalidRequest"


def test_a_version_arrives_over_real_connections(world: S3TestServer) -> None:
    async def data() -> Any:
        yield b"12"
        yield b"345"

    async def bring(bucket: str, replica: str = REPLICA, secret: str = ROOT_SECRET) -> None:
        remote = RemoteTargetConfig(
            endpoint=f"http://127.0.0.1:{world.port}",
            region="us-east-1",
            access_key=ROOT,
            secret=Secret(secret),
        )
        there = RemoteBucket(remote, bucket, HttpClient().send, SystemClock())
        headers = {REPLICA_HEADER: replica, "x-amz-meta-a": "grün"}
        response = await there.send_or_raise(
            "PUT", "x/../y +ü", headers=headers, body=data(), size=5
        )
        assert response.headers["x-amz-version-id"] == ID

    configure(world, rule())
    asyncio.run(bring("copied"))
    found = make_s3_client(world).get_object(**AT, Key="x/../y +ü")
    assert (found["Body"].read(), found["ReplicationStatus"]) == (b"12345", "REPLICA")
    future = f"{'0' * 48} 1700000000000000000"
    with pytest.raises(CodedError, match="answered 400 InvalidArgument"):
        asyncio.run(bring("copied", future))
    with pytest.raises(CodedError, match="answered 400 InvalidRequest"):
        asyncio.run(bring("plain"))
    with pytest.raises(TargetFailed, match="answered 403 SignatureDoesNotMatch"):
        asyncio.run(bring("copied", secret="wrong"))
    with pytest.raises(TargetFailed, match="answered 404 NoSuchBucket"):
        asyncio.run(bring("unknown"))


def test_two_way_options_need_every_node_upgraded(world: S3TestServer, monkeypatch) -> None:
    client = make_s3_client(world)
    on = {"SourceSelectionCriteria": {"ReplicaModifications": {"Status": "Enabled"}}}
    document = configure(world, rule(**on))
    assert client.get_bucket_replication(**AT)["ReplicationConfiguration"] == document
    cluster = world.store.cluster.node(1).engine.cluster
    monkeypatch.setattr(cluster, "supports_feature_level", lambda level: level <= 7)
    for status in ("Enabled", "Disabled"):  # release 0.3.0 also parses disabled rules
        assert error_of(configure, world, rule(**on, Status=status)) == ("InvalidRequest", 400)
    configure(world, rule(SourceSelectionCriteria={"ReplicaModifications": {"Status": "Disabled"}}))


def test_only_a_replicating_key_may_give_a_change_its_time(world: S3TestServer) -> None:
    root, at = make_s3_client(world), {**AT, "Key": "timed"}
    root.put_object(**at, Body=b"")

    def tag(time: str) -> None:
        client = make_s3_client(world, *world.guest_key)
        client.meta.events.register(
            "before-sign.s3",
            lambda request, **_: request.headers.add_header(CHANGE_TIME_HEADER, time),
        )
        client.put_object_tagging(**at, Tagging={"TagSet": [{"Key": "time", "Value": time}]})

    with world.guest_allowed("s3:PutObjectTagging"):
        assert error_of(tag, "5") == ("AccessDenied", 403)
    with world.guest_allowed("s3:PutObjectTagging", "s3:ReplicateObject"):
        tag("5")
        for wrong in ("-1", "soon", "9" * 19):
            assert error_of(tag, wrong) == ("InvalidArgument", 400)
    assert root.get_object_tagging(**at)["TagSet"] == [{"Key": "time", "Value": "5"}]
