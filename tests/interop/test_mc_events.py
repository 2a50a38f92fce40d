"""Webhook events, `mc event`, `mc watch`, `mc mirror --watch` and `mc find` behave as with a real MinIO."""

from __future__ import annotations

import json
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from node.api.s3.handlers.listing_metadata import MAX_KEYS
from node.services.events.event_feed import MAX_LISTENERS
from tests.interop.event_scenario import ATTRIBUTES, KEY, cause_events, normalize
from tests.interop.event_watchers import CHANGES, Listener, RunningMc, Webhook, summarize
from tests.interop.minio_identities import policy, statement
from tests.servers import minio as theirs
from tests.servers.holdfast import Holdfast
from tests.servers.process import until

ARN = "arn:minio:sqs::primary:webhook"


@pytest.fixture(scope="module")
def world(servers):
    hook = Webhook(servers)
    minio = theirs.Minio(
        servers,
        MINIO_NOTIFY_WEBHOOK_ENABLE_primary="on",
        MINIO_NOTIFY_WEBHOOK_ENDPOINT_primary=f"{hook.url}/old",
        MINIO_NOTIFY_WEBHOOK_AUTH_TOKEN_primary="token",
    )
    node = Holdfast(
        servers,
        drives=1,
        HOLDFAST_COMPATIBILITY="minio",
        HOLDFAST_WEBHOOKS=f"primary={hook.url}/new",
        HOLDFAST_WEBHOOK_TOKENS="primary=token",
        HOLDFAST_REPLICATION_TARGETS=f"old={minio.target}",
    )
    both = {"old": minio, "new": node}

    def mc(*words, code=0):
        return theirs.mc(servers, *words, code=code, old=minio.target, new=node.target)

    def create(bucket):
        for server in both.values():
            server.s3.create_bucket(Bucket=bucket)

    return SimpleNamespace(hook=hook, minio=minio, node=node, both=both, mc=mc, create=create)


def create_user(node, name, *statements):
    node.iam.create_user(UserName=name)
    document = json.dumps(policy(*statements))
    node.iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=document)
    key = node.iam.create_access_key(UserName=name)["AccessKey"]
    return key["AccessKeyId"], key["SecretAccessKey"]


def test_webhooks_get_the_same_requests(world):
    world.create("hooked")
    for alias, server in world.both.items():
        world.mc("event", "add", f"{alias}/hooked", ARN)
        cause_events(server.s3, "hooked")
    until("all events", lambda: len(world.hook.received) >= 20)
    there, here = (
        {
            (body["Key"], body["EventName"]): (authorization, normalize(body))
            for path, authorization, body in world.hook.received
            if path == f"/{alias}"
        }
        for alias in world.both
    )
    assert len(there) == 10
    assert here == there


def test_rules_are_listed_migrated_and_removed(world):
    world.create("ruled")
    world.minio.s3.create_bucket(Bucket="moving")
    world.mc("event", "add", "old/moving", ARN)
    (plan,) = json.loads(world.node.command("migrate", "plan", "old", "moving", "--json"))[
        "buckets"
    ]
    assert "notifications" in plan["carried"] and not plan["losses"]
    outputs = []
    for alias in world.both:
        commands = (("add", ARN, "--suffix", ".csv"), ("ls",), ("rm", "--force"), ("ls",))
        outputs.append([world.mc("event", c[0], f"{alias}/ruled", *c[1:]) for c in commands])
    assert outputs[1] == outputs[0]
    assert "s3:ObjectAccessed:*" in outputs[1][1] and not outputs[1][3]


def test_listeners_get_the_same_records(world):
    world.create("heard")
    found = []
    for server in world.both.values():
        with Listener(server.target, "heard", (*CHANGES, "s3:ObjectAccessed:*")) as listener:
            assert listener.read_line() == {"Records": None}
            cause_events(server.s3, "heard")
            found.append(sorted(normalize(listener.read(10)), key=lambda one: summarize([one])))
    assert found[1] == found[0]


def test_mc_watch_prints_the_same_events(servers, world):
    world.create("watched")
    found = []
    for server in world.both.values():
        with RunningMc(servers, server.target, "watch", "--json", "it/watched") as watch:
            watch.wait_until_listening(server.s3, "watched")
            cause_events(server.s3, "watched")
            found.append(sorted(watch.wait_for_events(10)))
    assert found[1] == found[0]
    assert ("s3:ObjectCreated:Put", f"watched/{KEY}", 3) in found[1]


def test_listener_on_all_buckets_sees_them_come_and_go(world):
    found = []
    for server in world.both.values():
        events = ("s3:ObjectCreated:*", "s3:BucketCreated:*", "s3:BucketRemoved:*")
        with Listener(server.target, "", events) as listener:
            server.s3.create_bucket(Bucket="brief")
            server.s3.put_object(Bucket="brief", Key="k", Body=b"")
            server.s3.delete_object(Bucket="brief", Key="k")
            server.s3.delete_bucket(Bucket="brief")
            records = listener.read(3)
        assert {each["s3"]["bucket"]["name"] for each in records} == {"brief"}
        found.append(sorted(summarize(records)))
    assert found[1] == found[0]


def test_mc_mirror_follows_writes_and_deletes(servers, world):
    s3, folder = world.node.s3, servers.dir / "mirror"
    s3.create_bucket(Bucket="mirrored")
    s3.put_object(Bucket="mirrored", Key="before", Body=b"1")
    folder.mkdir()
    words = ("mirror", "--watch", "--remove", "--overwrite", "it/mirrored", folder)
    with RunningMc(servers, world.node.target, *words) as mirror:
        until("the first copy", (folder / "before").exists)
        mirror.wait_until_listening(s3, "mirrored")
        s3.put_object(Bucket="mirrored", Key=KEY, Body=b"later")
        s3.delete_object(Bucket="mirrored", Key="before")
        until("the new object", lambda: (folder / KEY).read_bytes() == b"later")
        until("the deletion", lambda: not (folder / "before").exists())


def test_filters_select_events(world):
    s3 = world.node.s3
    s3.create_bucket(Bucket="filtered")
    with Listener(world.node.target, "filtered", CHANGES[:1], prefix="a/", suffix=".x") as listener:
        s3.put_object(Bucket="filtered", Key="a/1.x", Body=b"")
        s3.delete_object(Bucket="filtered", Key="a/1.x")
        for key in ("b/2.x", "a/3.y", "a/4.x"):
            s3.put_object(Bucket="filtered", Key=key, Body=b"")
        assert [key for _, key in summarize(listener.read(2))] == ["a/1.x", "a/4.x"]


@pytest.mark.parametrize(
    ("bucket", "arguments", "status"),
    [
        ("missing", {}, 404),
        ("", {"events": ("s3:Nothing",)}, 400),
        ("", {"events": ("",)}, 400),
        ("", {"ping": "0"}, 400),
        ("", {"prefix": "x" * 1025}, 400),
    ],
)
def test_invalid_listeners_are_refused(world, bucket, arguments, status):
    with Listener(world.node.target, bucket, **arguments) as listener:
        assert listener.status == status


def test_listening_needs_a_permission_for_as_long_as_it_lasts(world):
    node = world.node
    for bucket in ("open", "closed"):
        node.s3.create_bucket(Bucket=bucket)
    keys = create_user(
        node,
        "ann",
        statement("Allow", "ListenBucketNotification", "open"),
        statement("Allow", "GetObject", "open/readable"),
    )
    for bucket in ("closed", ""):
        with Listener(node.target, bucket, keys=keys) as refused:
            assert refused.status == 403
    with Listener(node.target, "open", keys=keys) as listener:
        for key in ("readable", "private"):
            node.s3.put_object(Bucket="open", Key=key, Body=b"", **ATTRIBUTES)
        shown = ["userMetadata" in each["s3"]["object"] for each in listener.read(2)]
        assert shown == [True, False]
        node.iam.update_access_key(UserName="ann", AccessKeyId=keys[0], Status="Inactive")
        node.s3.put_object(Bucket="open", Key="afterwards", Body=b"")
        assert listener.wait_for_abort() == []


def test_listener_on_all_buckets_misses_denied_ones(world):
    node = world.node
    for bucket in ("shown", "hidden"):
        node.s3.create_bucket(Bucket=bucket)
    keys = create_user(node, "bob", statement("Allow", "*"), statement("Deny", "*", "hidden"))
    with Listener(node.target, "", keys=keys) as listener:
        for bucket in ("hidden", "shown"):
            node.s3.put_object(Bucket=bucket, Key=bucket, Body=b"")
        assert summarize(listener.read(1)) == [("s3:ObjectCreated:Put", "shown")]
        node.iam.delete_user_policy(UserName="bob", PolicyName="own")
        assert listener.wait_for_abort() == []


@pytest.mark.parametrize(
    "options",
    [
        ("--tags", "stage=raw data"),
        ("--metadata", "job-id=7 <&>"),
        ("--metadata", "content-type=csv"),
        ("--versions", "--tags", "team=ops"),
    ],
)
def test_mc_find_matches_tags_and_metadata(world, options):
    found = []
    for alias, server in world.both.items():
        world.mc("mb", "--ignore-existing", f"{alias}/found")
        server.s3.put_object(Bucket="found", Key=KEY, Body=b"1", **ATTRIBUTES)
        server.s3.put_object(Bucket="found", Key="other", Body=b"1", Tagging="stage=done")
        found.append(world.mc("find", f"{alias}/found", *options).removeprefix(alias))
    assert found[1] == found[0]
    assert found[1].startswith(f"/found/{KEY}") and "other" not in found[1]


def test_mc_find_sees_only_what_the_caller_may_read(servers, world):
    node = world.node
    node.s3.create_bucket(Bucket="mixed")
    for key in ("metadata", "tags", "neither", "denied"):
        tagging = "stage=raw&secret=yes" if key == "denied" else "stage=raw"
        attributes = ATTRIBUTES | {"Tagging": tagging}
        node.s3.put_object(Bucket="mixed", Key=key, Body=b"", **attributes)
    secret = {"StringEquals": {"s3:ExistingObjectTag/secret": "yes"}}
    keys = create_user(
        node,
        "eve",
        statement("Allow", "ListBucket GetBucketLocation", "mixed"),
        statement("Allow", "GetObject", "mixed/metadata mixed/denied"),
        statement("Allow", "GetObjectTagging", "mixed/tags mixed/denied"),
        statement("Deny", "GetObject GetObjectTagging", "mixed/*", secret),
    )
    target = node.url.replace("://", f"://{keys[0]}:{keys[1]}@")
    for option, pattern in (("tags", "stage=raw"), ("metadata", "job-id=7")):
        output = theirs.mc(servers, "find", "it/mixed", f"--{option}", pattern, it=target)
        assert output.split() == [f"it/mixed/{option}"]


def test_mc_find_reads_all_pages_and_sees_changed_tags(servers, world):
    folder = servers.dir / "many"
    folder.mkdir()
    for number in range(MAX_KEYS + 1):
        (folder / f"{number:04}").touch()
    world.mc("mb", "new/paged")
    world.mc("cp", "--recursive", f"{folder}/", "new/paged")
    last = f"new/paged/{MAX_KEYS:04}"
    world.mc("tag", "set", last, "found=yes")
    assert world.mc("find", "new/paged", "--tags", "found=yes").split() == [last]


def test_mc_replicate_status_names_the_replacement(world):
    world.mc("mb", "new/replicated")
    assert "holdfast replication status" in world.mc(
        "replicate", "status", "new/replicated", code=1
    )


def test_listeners_are_limited_and_neither_block_requests_nor_shutdown(world):
    node = world.node
    node.s3.create_bucket(Bucket="crowded")
    with ExitStack() as stack:
        listeners = []

        def fill():  # the listeners of other tests may take a moment to end
            while len(listeners) < MAX_LISTENERS:
                listener = stack.enter_context(Listener(node.target, "crowded"))
                if listener.status != 200:
                    return False
                listeners.append(listener)
            return True

        until("all listeners", fill)
        assert stack.enter_context(Listener(node.target, "crowded")).status == 503
        node.s3.put_object(Bucket="crowded", Key="k", Body=b"")
        assert node.s3.list_objects_v2(Bucket="crowded")["KeyCount"] == 1
        assert all(each.read(1) for each in listeners)
        node.stop()
        assert node.process.returncode == 0
        assert listeners[0].wait_for_abort() == []
    assert "the node is stopping" in node.log()
    node.start()
