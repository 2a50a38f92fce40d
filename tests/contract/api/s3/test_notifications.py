"""Bucket notifications: their configuration and the events that requests queue."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest
from botocore.exceptions import ClientError

from node.base.config.feature_levels import BROKERS, CHANGE_EVENTS, SCALE
from node.base.errors import Shed
from node.base.model.notifications import NotificationEvent
from node.cluster.quorum.cluster import Cluster
from node.services.events import access_events
from node.services.events.event_outbox import EventOutbox
from node.services.events.notification_outbox import NotificationOutbox
from tests.fakes.s3_server import FakeSettings, S3TestServer, error_of, make_s3_client, serve_s3
from tests.servers.process import until

AT = {"Bucket": "events"}
QUEUED: list[NotificationEvent] = []  # added to the outbox since the last `configure`


@pytest.fixture(scope="module")
def world() -> Iterator[S3TestServer]:
    with serve_s3(
        S3TestServer(
            FakeSettings(event_targets=frozenset({"hook", "other", "hook:kafka", "2:nats", "nats"}))
        )
    ) as world:
        make_s3_client(world).create_bucket(**AT)
        yield world


@pytest.fixture(autouse=True)
def record_events(monkeypatch: pytest.MonkeyPatch) -> None:
    add = EventOutbox.add

    async def recording(outbox: EventOutbox, events: tuple[NotificationEvent, ...]) -> None:
        QUEUED.extend(events)
        await add(outbox, events)

    monkeypatch.setattr(EventOutbox, "add", recording)


def queue(name: str, *events: str, **ends: str) -> dict[str, Any]:
    rules = [{"Name": end, "Value": value} for end, value in ends.items()]
    found: dict[str, Any] = {
        "Id": f"{name}-{len(events)}",
        "QueueArn": f"arn:aws:sqs:us-east-1:000000000000:{name}",
        "Events": [f"s3:{event}" for event in events],
    }
    return found | ({"Filter": {"Key": {"FilterRules": rules}}} if rules else {})


def configure(world: S3TestServer, *queues: dict[str, Any]) -> None:
    make_s3_client(world).put_bucket_notification_configuration(
        **AT, NotificationConfiguration={"QueueConfigurations": list(queues)}
    )
    QUEUED.clear()


def queued() -> list[tuple[str, str, str]]:
    """Returns the queued events as (webhook, event name, key)."""
    return [(e.target, json.loads(e.record)["eventName"], e.key) for e in QUEUED]


def test_each_kind_of_write_has_its_event(world: S3TestServer) -> None:
    s3 = make_s3_client(world)
    configure(world, queue("hook", "ObjectCreated:*", "ObjectRemoved:*"))
    s3.put_object(**AT, Key="a b", Body=b"123")
    s3.copy_object(**AT, Key="copy", CopySource={**AT, "Key": "a b"})
    upload = s3.create_multipart_upload(**AT, Key="parts")["UploadId"]
    named = {**AT, "Key": "parts", "UploadId": upload}
    etag = s3.upload_part(**named, PartNumber=1, Body=b"1")["ETag"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
    s3.complete_multipart_upload(**named, MultipartUpload=parts)
    s3.delete_object(**AT, Key="copy")
    s3.delete_objects(**AT, Delete={"Objects": [{"Key": "a b"}, {"Key": "never there"}]})
    assert queued() == [
        ("hook", "ObjectCreated:Put", "a b"),
        ("hook", "ObjectCreated:Copy", "copy"),
        ("hook", "ObjectCreated:CompleteMultipartUpload", "parts"),
        ("hook", "ObjectRemoved:Delete", "copy"),
        ("hook", "ObjectRemoved:Delete", "a b"),
    ]
    (event,) = json.loads(QUEUED[0].body)["Records"]
    assert (event["eventVersion"], event["eventSource"]) == ("2.5", "aws:s3")
    assert event["eventTime"].endswith("Z") and event["requestParameters"]["sourceIPAddress"]
    about = event["s3"]
    assert (about["configurationId"], about["bucket"]["arn"]) == ("hook-2", "arn:aws:s3:::events")
    assert (about["object"]["key"], about["object"]["size"]) == ("a+b", 3)


def test_filters_choose_keys_and_webhooks(world: S3TestServer) -> None:
    s3 = make_s3_client(world)
    configure(
        world,
        queue("hook", "ObjectCreated:Put", prefix="in/", suffix=".jpg"),
        queue("other", "ObjectRemoved:Delete", "ObjectCreated:*", prefix="in/"),
        queue("other", "ObjectCreated:Put"),
    )
    for key in ("in/a.jpg", "in/a.png", "out/a.jpg"):
        s3.put_object(**AT, Key=key, Body=b"")
    s3.delete_object(**AT, Key="in/a.jpg")
    assert queued() == [
        ("hook", "ObjectCreated:Put", "in/a.jpg"),
        ("other", "ObjectCreated:Put", "in/a.jpg"),
        ("other", "ObjectCreated:Put", "in/a.png"),
        ("other", "ObjectCreated:Put", "out/a.jpg"),
        ("other", "ObjectRemoved:Delete", "in/a.jpg"),
    ]


def test_events_in_versioned_bucket(world: S3TestServer) -> None:
    s3 = make_s3_client(world)
    at = {"Bucket": "versions"}
    s3.create_bucket(**at)
    s3.put_bucket_versioning(**at, VersioningConfiguration={"Status": "Enabled"})
    document = {"QueueConfigurations": [queue("hook", "ObjectCreated:*", "ObjectRemoved:*")]}
    s3.put_bucket_notification_configuration(**at, NotificationConfiguration=document)
    found = s3.get_bucket_notification_configuration(**at)
    assert {name: found[name] for name in document} == document
    QUEUED.clear()
    version = s3.put_object(**at, Key="k", Body=b"")["VersionId"]
    s3.delete_object(**at, Key="k")
    s3.delete_object(**at, Key="k", VersionId=version)
    events = [json.loads(event.record) for event in QUEUED]
    names = ["ObjectCreated:Put", "ObjectRemoved:DeleteMarkerCreated", "ObjectRemoved:Delete"]
    assert [event["eventName"] for event in events] == names
    ids = [event["s3"]["object"]["versionId"] for event in events]
    assert ids[0] == ids[2] == version != ids[1]


def test_invalid_configurations_are_rejected(world: S3TestServer) -> None:
    put = make_s3_client(world).put_bucket_notification_configuration
    for wrong, response in (
        (queue("unknown", "ObjectCreated:*"), ("InvalidArgument", 400)),
        (queue("hook", "ObjectRestore:*"), ("NotImplemented", 501)),
        (queue("hook", "ObjectCreated:*", middle="x"), ("InvalidArgument", 400)),
        (
            queue("hook", "ObjectCreated:*") | {"QueueArn": "http://inside/"},
            ("InvalidArgument", 400),
        ),
    ):
        document = {"QueueConfigurations": [wrong]}
        assert error_of(put, **AT, NotificationConfiguration=document) == response, wrong


def test_a_repeated_rule_without_an_id_is_stored_once(world: S3TestServer) -> None:
    rule = {"QueueArn": "arn:minio:sqs::hook:webhook", "Events": ["s3:ObjectCreated:*"]}
    named, other = {**rule, "Id": "named"}, {**rule, "Events": ["s3:ObjectRemoved:*"]}
    s3 = make_s3_client(world)
    document = {"QueueConfigurations": [rule, other, rule, named, rule]}
    s3.put_bucket_notification_configuration(**AT, NotificationConfiguration=document)
    stored = s3.get_bucket_notification_configuration(**AT)["QueueConfigurations"]
    assert stored == [rule, other, named]


def test_each_read_has_its_event(world: S3TestServer) -> None:
    s3 = make_s3_client(world)
    configure(world, queue("hook", "ObjectAccessed:Get"))
    s3.put_object(**AT, Key="read", Body=b"1")
    s3.head_object(**AT, Key="read")
    for _ in range(2):
        s3.get_object(**AT, Key="read")["Body"].read()
    until("both events", lambda: len(QUEUED) >= 2)
    assert queued() == [("hook", "ObjectAccessed:Get", "read")] * 2
    assert QUEUED[0].deduplication_key != QUEUED[1].deduplication_key
    assert json.loads(QUEUED[0].body).keys() == {"Records"}


def test_read_succeeds_if_its_event_cannot_be_stored(
    world: S3TestServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    s3 = make_s3_client(world)
    s3.put_object(**AT, Key="read", Body=b"1")
    configure(world, queue("hook", "ObjectAccessed:*"))

    async def refuse(_outbox: EventOutbox, events: tuple[NotificationEvent, ...]) -> None:
        QUEUED.extend(events)
        raise Shed("the outbox is full")

    monkeypatch.setattr(EventOutbox, "add", refuse)
    monkeypatch.setattr(access_events, "PAUSE_S", 0.0)
    assert s3.get_object(**AT, Key="read")["Body"].read() == b"1"
    until("the attempt", lambda: QUEUED)


def test_read_events_wait_for_the_upgrade_of_all_nodes(
    world: S3TestServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Cluster, "supports_feature_level", lambda _, level: level < SCALE)
    put = make_s3_client(world).put_bucket_notification_configuration
    document = {"QueueConfigurations": [queue("hook", "ObjectAccessed:*")]}
    assert error_of(put, **AT, NotificationConfiguration=document) == ("InvalidRequest", 400)


TAGS = {"Tagging": {"TagSet": [{"Key": "stage", "Value": "done"}]}}


def test_tag_changes_go_only_to_rules_that_name_them(world: S3TestServer) -> None:
    s3 = make_s3_client(world)
    s3.put_object(**AT, Key="tagged", Body=b"1")
    for names, wanted in (
        (("ObjectCreated:*", "ObjectRemoved:*"), []),
        (("ObjectTagging:*",), ["Put", "Delete"]),
        (("ObjectTagging:Delete",), ["Delete"]),
        (("ObjectCreated:PutTagging",), ["Put"]),
    ):
        configure(world, queue("hook", *names))
        s3.put_object_tagging(**AT, Key="tagged", **TAGS)
        s3.delete_object_tagging(**AT, Key="tagged")
        assert error_of(s3.put_object_tagging, **AT, Key="missing", **TAGS) == ("NoSuchKey", 404)
        assert queued() == [("hook", f"ObjectTagging:{name}", "tagged") for name in wanted]


@pytest.mark.parametrize("in_batch", [False, True])
def test_tag_changes_sort_between_the_creation_and_the_deletion(
    world: S3TestServer, in_batch: bool
) -> None:
    """The version is current, noncurrent, current again and noncurrent again, so its record changes four times."""
    s3, at = make_s3_client(world), {"Bucket": f"ordered-{in_batch:d}"}
    s3.create_bucket(**at)
    s3.put_bucket_versioning(**at, VersioningConfiguration={"Status": "Enabled"})
    names = ("ObjectCreated:*", "ObjectRemoved:*", "ObjectTagging:*")
    document = {"QueueConfigurations": [queue("hook", *names)]}
    s3.put_bucket_notification_configuration(**at, NotificationConfiguration=document)
    QUEUED.clear()

    def put() -> str:
        return s3.put_object(**at, Key="k", Body=b"")["VersionId"]

    def delete(version: str) -> None:
        if in_batch:
            s3.delete_objects(**at, Delete={"Objects": [{"Key": "k", "VersionId": version}]})
        else:
            s3.delete_object(**at, Key="k", VersionId=version)

    def tag() -> None:
        for _ in range(5):
            s3.put_object_tagging(**at, Key="k", VersionId=version, **TAGS)

    version = [put() for _ in range(3)][-1]
    tag()
    newer = put()
    tag()
    delete(newer)
    tag()
    put()
    tag()
    delete(version)
    put()
    orders = [event.order for event in QUEUED]
    assert len(orders) == 28 and orders == sorted(set(orders))
    about = [json.loads(event.record)["s3"]["object"] for event in QUEUED]
    assert [each["sequencer"] for each in about] == orders
    assert [each["versionId"] for each in about].count(version) == 22


def test_tag_change_fails_if_its_event_cannot_be_stored(
    world: S3TestServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    s3 = make_s3_client(world)
    s3.put_object(**AT, Key="tagged", Body=b"1")
    configure(world, queue("hook", "ObjectTagging:*"))

    async def refuse(*_arguments: object) -> None:
        raise Shed("the outbox is full")

    monkeypatch.setattr(NotificationOutbox, "add", refuse)
    assert error_of(s3.put_object_tagging, **AT, Key="tagged", **TAGS)[1] == 503


@pytest.mark.parametrize(
    "name", ["ObjectTagging:*", "LifecycleExpiration:Delete", "ObjectCreated:DeleteTagging"]
)
def test_tag_and_lifecycle_events_wait_for_the_upgrade_of_all_nodes(
    world: S3TestServer, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setattr(Cluster, "supports_feature_level", lambda _, level: level < CHANGE_EVENTS)
    configure(world, queue("hook", "ObjectCreated:*", "ObjectRemoved:Delete"))
    put = make_s3_client(world).put_bucket_notification_configuration
    document = {"QueueConfigurations": [queue("hook", name)]}
    assert error_of(put, **AT, NotificationConfiguration=document) == ("InvalidRequest", 400)


def queue_at(arn: str) -> dict[str, Any]:
    return {"QueueArn": f"arn:{arn}", "Events": ["s3:ObjectCreated:*"]}


@pytest.mark.parametrize(
    ("arn", "target"),
    [
        ("minio:sqs::hook:kafka", "hook:kafka"),
        ("rustfs:sqs:eu-west-1:hook:kafka", "hook:kafka"),
        ("minio:sqs::hook:webhook", "hook"),
        ("minio:sqs::2:nats", "2:nats"),
        ("minio:sqs::1:nats", "nats"),  # as in 0.3.0, where 1 is the account
    ],
)
def test_an_arn_names_a_broker_or_a_webhook(world: S3TestServer, arn: str, target: str) -> None:
    configure(world, queue_at(arn))
    make_s3_client(world).put_object(**AT, Key="k", Body=b"")
    assert queued() == [(target, "ObjectCreated:Put", "k")]


@pytest.mark.parametrize(
    ("arn", "message"),
    [
        ("minio:sqs::hook:amqp", "hook:amqp is not in HOLDFAST_EVENT_BROKERS; use .*hook:kafka"),
        ("aws:sqs:::2", "2 is not in HOLDFAST_WEBHOOKS; use arn:minio:sqs::2:nats"),
        ("minio:sqs::hook:mysql", "KIND is one of kafka"),
    ],
)
def test_a_wrong_arn_is_corrected(world: S3TestServer, arn: str, message: str) -> None:
    with pytest.raises(ClientError, match=f"InvalidArgument.*{message}"):
        configure(world, queue_at(arn))


def test_rules_for_brokers_wait_for_the_upgrade_of_all_nodes(
    world: S3TestServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Cluster, "supports_feature_level", lambda _, level: level < BROKERS)
    configure(world, queue_at("minio:sqs::1:nats"))
    with pytest.raises(ClientError, match="InvalidRequest"):
        configure(world, queue_at("minio:sqs::hook:kafka"))
