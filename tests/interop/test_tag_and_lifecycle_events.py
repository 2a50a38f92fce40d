"""Tag changes and lifecycle expirations send what a real MinIO sends, and leave `mc mirror --watch` correct."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from tests.interop.event_watchers import CHANGES, Listener, RunningMc, Webhook, summarize
from tests.servers import minio as theirs
from tests.servers.holdfast import Holdfast
from tests.servers.process import until

ARN = "arn:minio:sqs::primary:webhook"
TAGS = {"Tagging": {"TagSet": [{"Key": "stage", "Value": "done"}]}}
EXPIRY = {"Expiration": {"Date": datetime(2020, 1, 1, tzinfo=UTC)}}
KEEP_ONE = {"NoncurrentVersionExpiration": {"NewerNoncurrentVersions": 1}}
LONE_MARKERS = {"Expiration": {"ExpiredObjectDeleteMarker": True}}


@pytest.fixture(scope="module")
def world(servers):
    hook = Webhook(servers)
    minio = theirs.Minio(
        servers,
        MINIO_NOTIFY_WEBHOOK_ENABLE_primary="on",
        MINIO_NOTIFY_WEBHOOK_ENDPOINT_primary=f"{hook.url}/old",
        MINIO_SCANNER_SPEED="fastest",
    )
    node = Holdfast(
        servers,
        drives=1,
        HOLDFAST_COMPATIBILITY="minio",
        HOLDFAST_LIFECYCLE_DAY_S="10",
        HOLDFAST_WEBHOOKS=f"primary={hook.url}/new",
        HOLDFAST_REPLICATION_TARGETS=f"old={minio.target}",
    )
    return SimpleNamespace(hook=hook, minio=minio, node=node, both={"old": minio, "new": node})


def create(s3, bucket, *, versioned=False):
    s3.create_bucket(Bucket=bucket)
    if versioned:
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})


def notify(s3, bucket, *events):
    document = {"QueueConfigurations": [{"QueueArn": ARN, "Events": list(events)}]}
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration=document)


def expire(s3, bucket, **actions):
    rules = [{"Status": "Enabled", "Filter": {"Prefix": p}, **one} for p, one in actions.items()]
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": rules})


def add_lone_marker(s3, bucket, key):
    version = s3.put_object(Bucket=bucket, Key=key, Body=b"")["VersionId"]
    s3.delete_object(Bucket=bucket, Key=key)
    s3.delete_object(Bucket=bucket, Key=key, VersionId=version)


def describe(record):
    """Returns the parts of a record that depend on neither the server, the time nor the request."""
    about = record["s3"]["object"]
    return {
        **about,
        "sequencer": None,
        "versionId": "versionId" in about,
        "fields": sorted(record),
        "has_principal": bool(record["userIdentity"]["principalId"]),
        "parameters": record["requestParameters"] and sorted(record["requestParameters"]),
        "userAgent": record["source"]["userAgent"].partition("/")[0],
    }


def test_webhooks_get_the_same_events(world):
    for server in world.both.values():
        s3 = server.s3
        create(s3, "plain")
        create(s3, "versioned", versioned=True)
        s3.put_object(Bucket="plain", Key="due", Body=b"123", Metadata={"job": "7"})
        s3.put_object(Bucket="versioned", Key="due", Body=b"1")
        oldest, *_ = (
            s3.put_object(Bucket="versioned", Key="many", Body=b"1" * n) for n in (1, 2, 3)
        )
        add_lone_marker(s3, "versioned", "lone")
        notify(s3, "plain", *CHANGES)
        notify(s3, "versioned", "s3:ObjectCreated:PutTagging", "s3:ObjectRemoved:*")
        s3.put_object_tagging(Bucket="plain", Key="due", **TAGS)
        s3.delete_object_tagging(Bucket="plain", Key="due")
        s3.put_object_tagging(Bucket="versioned", Key="many", VersionId=oldest["VersionId"], **TAGS)
        expire(s3, "plain", due=EXPIRY)
        expire(s3, "versioned", many=KEEP_ONE, lone=LONE_MARKERS, due=EXPIRY)

    def received(alias):
        return {
            (body["Key"], body["EventName"]): describe(body["Records"][0])
            for path, _, body in world.hook.received
            if path == f"/{alias}"
        }

    until("all events", lambda: all(len(received(alias)) >= 7 for alias in world.both))
    there, here = map(received, world.both)
    # MinIO swaps these two: it reports a new marker as deleted, and a removed one as created.
    deleted, marked = "s3:ObjectRemoved:Delete", "s3:ObjectRemoved:DeleteMarkerCreated"
    there["versioned/due", marked] = there.pop(("versioned/due", deleted))
    there["versioned/lone", deleted] = there.pop(("versioned/lone", marked))
    assert here == there


def test_a_rule_for_tag_changes_is_migrated(world):
    create(world.minio.s3, "moving")
    notify(
        world.minio.s3, "moving", "s3:ObjectCreated:PutTagging", "s3:ObjectCreated:DeleteTagging"
    )
    output = world.node.command("migrate", "plan", "old", "moving", "--json")
    (plan,) = json.loads(output)["buckets"]
    assert "notifications" in plan["carried"] and not plan["losses"]


def test_mc_mirror_follows_expirations_and_ignores_noncurrent_versions(servers, world):
    """With MinIO, the mirror cuts `many` to the size of the tagged version, and deletes it when that expires."""
    s3, folder, at = world.node.s3, servers.dir / "mirror", {"Bucket": "mirrored"}
    create(s3, "mirrored", versioned=True)
    oldest, *_ = (s3.put_object(**at, Key="many", Body=b"x" * size) for size in (1, 2, 3))
    s3.put_object(**at, Key="due", Body=b"1")
    add_lone_marker(s3, "mirrored", "lone")
    folder.mkdir()
    words = ("mirror", "--watch", "--remove", "--overwrite", "it/mirrored", folder)
    names = ("s3:ObjectTagging:*", "s3:LifecycleExpiration:*")
    with (
        RunningMc(servers, world.node.target, *words) as mirror,
        Listener(world.node.target, "mirrored", names) as named,
        Listener(world.node.target, "mirrored") as general,
    ):
        until("the first copy", lambda: (folder / "many").exists() and (folder / "due").exists())
        s3.put_object_tagging(**at, Key="many", **TAGS)
        assert summarize(general.read(1)) == [("s3:ObjectCreated:PutTagging", "many")]
        mirror.wait_until_listening(s3, "mirrored")
        s3.put_object_tagging(**at, Key="many", VersionId=oldest["VersionId"], **TAGS)
        expire(s3, "mirrored", many=KEEP_ONE, lone=LONE_MARKERS, due=EXPIRY)
        assert sorted(summarize(named.read(5))) == [
            *[("s3:ObjectCreated:PutTagging", "many")] * 2,
            ("s3:ObjectRemoved:Delete", "lone"),
            ("s3:ObjectRemoved:Delete", "many"),
            ("s3:ObjectRemoved:DeleteMarkerCreated", "due"),
        ]
        s3.put_object(**at, Key="last", Body=b"")
        heard = []
        while "last" not in heard:
            heard += [key for _, key in summarize(general.read(1))]
        assert sorted(key for key in heard if key != "probe") == ["due", "last", "lone"]
        until("the mirror", lambda: (folder / "last").exists() and not (folder / "due").exists())
        until("the intact copy", lambda: (folder / "many").read_bytes() == b"xxx")
        assert "ERROR" not in servers.log(mirror.name)
