"""Nodes send events to all five real brokers: as MinIO does, under TLS, and through outages."""

from __future__ import annotations

import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.cluster.dev_cluster import DevCluster
from tests.interop.event_scenario import cause_events, normalize
from tests.servers.brokers.amqp import RabbitMq
from tests.servers.brokers.base import PASSWORD, USER
from tests.servers.brokers.kafka import Kafka
from tests.servers.brokers.mqtt import Mosquitto
from tests.servers.brokers.nats import Nats
from tests.servers.brokers.redis import Redis
from tests.servers.holdfast import Holdfast
from tests.servers.minio import mc
from tests.servers.process import until
from tests.servers.takeover import MinioFolders, Successor

pytestmark = pytest.mark.timeout(900)
RECOVERY_S = 330  # more than the longest interval between retries


@pytest.fixture(scope="module")
def brokers(servers):
    return [kind(servers) for kind in (Kafka, RabbitMq, Nats, Mosquitto, Redis)]


def run_on_all(brokers, method, *arguments):
    with ThreadPoolExecutor(len(brokers)) as pool:
        list(pool.map(lambda broker: getattr(broker, method)(*arguments), brokers))


def add_rules(s3, bucket, targets):
    s3.create_bucket(Bucket=bucket)
    rules = [
        {"QueueArn": f"arn:minio:sqs::{target}", "Events": ["s3:ObjectCreated:*"]}
        for target in targets
    ]
    s3.put_bucket_notification_configuration(
        Bucket=bucket, NotificationConfiguration={"QueueConfigurations": rules}
    )


def get_record(message):
    body = json.loads(message.body)
    return body[0]["Event"][0] if isinstance(body, list) else body["Records"][0]


def read_uploads(broker, destination):
    """Returns the ETags of each key, in the order of their first arrival."""
    found = {}
    for message in broker.read(destination):
        about = get_record(message)["s3"]["object"]
        found.setdefault(about["key"], {})[about["eTag"]] = None
    return {key: list(etags) for key, etags in found.items()}


class Writer:
    """Uploads objects, and remembers the acknowledged ETags of each key."""

    def __init__(self, bucket):
        self.bucket, self.written, self.count = bucket, {}, 0

    def write(self, s3, count=12):
        for _ in range(count):
            self.count += 1
            key = f"key-{self.count % 4}"
            etag = s3.put_object(Bucket=self.bucket, Key=key, Body=b"%d" % self.count)["ETag"]
            self.written.setdefault(key, []).append(etag.strip('"'))

    def wait_for(self, brokers):
        """The destination has the bucket's name."""
        for broker in brokers:

            def read(broker=broker):
                found = read_uploads(broker, self.bucket)
                return sum(map(len, found.values())) >= self.count and found

            assert until(f"events at {broker.kind}", read, RECOVERY_S, 0.5) == self.written


def describe_messages(broker, destination, bucket):
    """Returns the bucket's messages without what depends on the server, the time or the bucket's name."""
    found = []
    for message in broker.read(destination):
        if get_record(message)["s3"]["bucket"]["name"] == bucket:
            body = normalize(json.loads(message.body))
            if isinstance(body, list):
                body[0]["EventTime"] = bool(body[0]["EventTime"])
            properties = {**message.properties, "Nats-Msg-Id": None}  # only Holdfast sets it
            text = json.dumps([body, properties], sort_keys=True, default=repr)
            found.append(text.replace(bucket, "BUCKET"))
    return sorted(found)


def test_a_takeover_keeps_the_rules_and_sends_the_same_messages(servers, brokers, tmp_path):
    run_on_all(brokers, "create", "taken")
    variables = {}
    for broker in brokers:
        variables |= broker.minio_variables("1", "taken")
    minio = MinioFolders(servers, tmp_path, 1, **variables)
    arns = [f"arn:minio:sqs::1:{broker.kind}" for broker in brokers]

    def collect(bucket):
        def read(broker):
            found = describe_messages(broker, "taken", bucket)
            return len(found) >= 10 and found

        return {each.kind: until(each.kind, lambda each=each: read(each)) for each in brokers}

    with minio:
        for bucket in ("by-minio", "by-holdfast"):
            minio.s3.create_bucket(Bucket=bucket)
            for arn in arns:
                minio.mc("event", "add", f"old/{bucket}", arn)
        rules = minio.mc("event", "ls", "old/by-holdfast")
        cause_events(minio.s3, "by-minio")
        expected = collect("by-minio")
    with Successor(minio, **variables) as node:
        node.wait_until_idle()
        assert mc(servers, "event", "ls", "new/by-holdfast", new=node.target) == rules
        node.finish()
        cause_events(node.s3, "by-holdfast")
        assert collect("by-holdfast") == expected
        assert "MINIO_NOTIFY" not in node.log()
        for arn in arns:
            mc(servers, "event", "rm", "new/by-holdfast", arn, new=node.target)
        assert not mc(servers, "event", "ls", "new/by-holdfast", new=node.target)
        for arn in arns:
            mc(servers, "event", "add", "new/by-holdfast", arn, new=node.target)
        assert mc(servers, "event", "ls", "new/by-holdfast", new=node.target) == rules


def test_a_takeover_keeps_the_events_of_brokers_that_are_configured_later(
    servers, brokers, tmp_path
):
    """MinIO has stored the settings of one broker, and the owner forgets the variables of the other."""
    (nats, _, redis), writer = brokers[2:], Writer("later")
    nats.create("later")
    minio = MinioFolders(servers, tmp_path, 1, **nats.minio_variables("bus", "later"))
    setting = (
        f"address=127.0.0.1:{redis.port} key=later format=access user={USER} password={PASSWORD}"
    )
    with minio:
        minio.mc("admin", "config", "set", "old", "notify_redis:cache", *setting.split())
    with minio:
        add_rules(minio.s3, "later", ["cache:redis", "bus:nats"])
    remedy = "notify_redis:cache: its events wait until you set MINIO_NOTIFY_REDIS_*_cache"
    with Successor(minio) as node:
        node.wait_until_idle()
        writer.write(node.s3)
        assert remedy in " ".join(node.command("status", code=None).split())
        node.restart(**minio.env, **redis.minio_variables("cache", "later"))
        writer.wait_for([nats, redis])
        node.command("migrate", "verify", "later")
        node.finish()


def test_a_restored_store_needs_the_feature_level_and_continues_a_hash(servers, brokers):
    redis = brokers[-1]
    settings = {"HOLDFAST_EVENT_BROKERS": f"a={redis.url('rows').replace('access', 'namespace')}"}

    def write(node, body):
        etag = node.s3.put_object(Bucket="restored", Key="k", Body=body)["ETag"].strip('"')
        until("the new row", lambda: etag in (redis.cli("HGET", "rows", "restored/k") or ""))

    first = Holdfast(servers, drives=1, **settings)
    add_rules(first.s3, "restored", ["a:redis"])
    for body in (b"1", b"2", b"3"):
        write(first, body)
    (servers.dir / "passphrase").write_text("a passphrase of the backup")
    file = "first.backup", "--passphrase-file", "passphrase"
    first.command("backup", "create", *file)
    first.stop()
    second = Holdfast(servers, drives=1, HOLDFAST_FEATURE_LEVEL=7, **settings)
    assert "feature level 8" in second.command("backup", "restore", *file, code=1)
    assert not second.s3.list_buckets()["Buckets"]
    second.restart(HOLDFAST_FEATURE_LEVEL=None)
    second.command("backup", "restore", *file)
    write(second, b"4")
    second.stop()


def test_tls_and_passwords_are_checked(servers, brokers):
    run_on_all(brokers, "create", "secure")
    run_on_all(brokers, "create", "refused")
    urls = {}
    for broker in brokers:
        urls |= {
            f"good:{broker.kind}": f"{broker.url('secure', tls=True)}&ca_file={servers.tls.ca}",
            f"untrusted:{broker.kind}": broker.url("refused", tls=True),
            f"wrong:{broker.kind}": broker.url("refused", password="wrong-password"),
        }
    entries = " ".join(f"{target.partition(':')[0]}={url}" for target, url in urls.items())
    node, writer = Holdfast(servers, drives=1, HOLDFAST_EVENT_BROKERS=entries), Writer("secure")
    add_rules(node.s3, "secure", urls)
    writer.write(node.s3)
    writer.wait_for(brokers)

    def read_reasons():
        jobs = json.loads(node.command("jobs", "--json", code=None))
        text = json.dumps(jobs)
        return all(f"the broker {name} " in text for name in urls if "good" not in name) and text

    reasons = until("every failure to be reported", read_reasons)
    node.stop()
    for broker in brokers:
        assert not broker.read("refused")
        own = reasons.partition(f"the broker untrusted:{broker.kind} ")[2]
        assert own.startswith("cannot be reached (its certificate is not trusted"), own
        assert (
            "password" in reasons.partition(f"wrong:{broker.kind} ")[2].partition("the broker ")[0]
        )
    assert "wrong-password" not in node.log() + reasons and "Traceback" not in node.log()

    node.restart(HOLDFAST_TRUSTED_CAS=servers.tls.ca)  # the remedy that the reason names
    until("the waiting events", lambda: all(broker.read("refused") for broker in brokers))
    node.stop()


@pytest.fixture
def start_cluster(brokers):
    """Starts three nodes that send the events of a bucket to the destinations of that name."""

    def start(bucket):
        entries = " ".join(f"all={broker.url(bucket)}" for broker in brokers)
        return DevCluster(nodes=3, drives=1, HOLDFAST_EVENT_BROKERS=entries)

    return start


def wait_for_failures(cluster, brokers):
    def check():
        report = " ".join(cluster.run("jobs").stdout.split())
        return all(f"the broker all:{each.kind} " in report for each in brokers)

    until("the failure of every broker", check, step_s=1)


def test_no_event_is_lost_to_hung_brokers_and_a_killed_node(brokers, start_cluster):
    run_on_all(brokers, "create", "hung")
    writer = Writer("hung")
    with start_cluster("hung") as cluster:
        add_rules(cluster.client(), "hung", [f"all:{broker.kind}" for broker in brokers])
        writer.write(cluster.client(2))
        writer.wait_for(brokers)
        run_on_all(brokers[:-1], "freeze")
        try:
            writer.write(cluster.client(3))
            writer.wait_for(brokers[-1:])
            brokers[-1].freeze()
            writer.write(cluster.client(2))
            wait_for_failures(cluster, brokers)
            writer.write(cluster.client(1))
            cluster.kill(1)  # it took these writes, and delivers all events
        finally:
            run_on_all(brokers, "thaw")
        writer.wait_for(brokers)
        assert "Traceback" not in cluster.logs()


@pytest.mark.parametrize("outage_s", [0, pytest.param(200, marks=pytest.mark.full)])
def test_no_event_is_lost_to_brokers_that_are_down(brokers, start_cluster, outage_s):
    bucket = f"down-{outage_s}"
    run_on_all(brokers, "create", bucket)
    writer = Writer(bucket)
    run_on_all(brokers, "stop")
    with start_cluster(bucket) as cluster:
        add_rules(cluster.client(), bucket, [f"all:{broker.kind}" for broker in brokers])
        end = time.monotonic() + outage_s
        writer.write(cluster.client(2))
        wait_for_failures(cluster, brokers)
        while time.monotonic() < end:
            writer.write(cluster.client(3), 1)
            time.sleep(1)
        run_on_all(brokers, "start")
        writer.wait_for(brokers)


@pytest.mark.full
def test_no_event_is_lost_to_brokers_that_restart_under_load(brokers, start_cluster):
    run_on_all(brokers, "create", "restarted")
    writer = Writer("restarted")
    with start_cluster("restarted") as cluster, ThreadPoolExecutor(1) as pool:
        s3 = cluster.client(2)
        add_rules(s3, "restarted", [f"all:{broker.kind}" for broker in brokers])
        writer.write(s3)
        writer.wait_for(brokers)
        for method in ("stop", "start"):
            changing = pool.submit(run_on_all, brokers, method)
            while not changing.done():
                writer.write(s3, 1)
                time.sleep(0.05)
            changing.result()
        writer.wait_for(brokers)
        assert "Traceback" not in cluster.logs()
