"""The Redis adapter against a real Redis."""

from __future__ import annotations

import asyncio
import dataclasses
import json
import ssl

import pytest
from msgspec import structs

from node.base.config.brokers import parse_broker_url
from node.base.model.notifications import NotificationEvent
from node.runtime.brokers import redis as module
from node.runtime.brokers.connection import BrokerError
from tests.interop.brokers.adapter_harness import (
    Adapter,
    in_node_loop,
    make_event,
    make_tls,
    wait_until,
)
from tests.servers.brokers.base import PASSWORD, USER
from tests.servers.brokers.redis import Redis
from tests.servers.minio import Minio
from tests.servers.process import free_port, until

adapter = Adapter(module.RedisConnection)
PUT, DELETE = "ObjectCreated:Put", "ObjectRemoved:Delete"


@pytest.fixture(scope="module")
def broker(servers):
    return Redis(servers)


def hash_url(broker, key):
    return broker.url(key).replace("format=access", "format=namespace")


def read_hash(broker, key):
    return {path: json.loads(row) for path, row in broker.cli("HGETALL", key).items()}


@pytest.mark.parametrize("tls", [False, True])
@in_node_loop
async def test_concurrent_events_are_appended_in_order(broker, servers, tls):
    key, events = f"many-{tls}", [make_event(f"é {n}") for n in range(512)]
    async with adapter.connect(
        broker.url(key, tls=tls), make_tls(servers) if tls else None
    ) as link:
        await asyncio.gather(*map(link.publish, events))
    assert [json.loads(message.body) for message in broker.read(key)] == [
        [{"Event": [json.loads(event.record)], "EventTime": "2026-01-02T03:04:05.678Z"}]
        for event in events
    ]


@in_node_loop
async def test_the_path_selects_the_database_and_the_user_is_optional(broker):
    await adapter.send(broker.url("third").replace("?", "/3?").replace(USER, ""))
    assert (broker.cli("-n", 3, "LLEN", "third"), broker.cli("LLEN", "third")) == (1, 0)
    await adapter.check_refusal(broker.url("a").replace("?", "/99?"), "DB index is out of range")


@pytest.mark.parametrize(
    ("steps", "row"),
    [
        ([(PUT, "1"), (DELETE, "2"), (PUT, "1")], None),
        ([(PUT, "2"), (PUT, "1"), (DELETE, "1")], (PUT, "2")),
        ([(PUT, "1"), ("ObjectTagging:Put", "1")], ("ObjectTagging:Put", "1")),
        ([(PUT, "1"), (DELETE, "11"), (PUT, "1")], None),
        ([(PUT, "1"), (DELETE, "11"), (PUT, "2")], (PUT, "2")),
        ([(PUT, "a"), (PUT, "B")], (PUT, "a")),
        ([(PUT, "1"), ("s3:ObjectRemoved:Delete", "2")], None),
        ([(PUT, "1"), ("LifecycleExpiration:Delete", "2")], None),
    ],
)
@in_node_loop
async def test_a_row_follows_the_newest_event(broker, steps, row):
    broker.cli("FLUSHDB")
    async with adapter.connect(hash_url(broker, "rows")) as link:
        for step in steps:
            await link.publish(make_event("a", *step))
    expected = {"bucket/a": {"Records": [json.loads(make_event("a", *row).record)]}} if row else {}
    assert read_hash(broker, "rows") == expected
    assert 0 < broker.cli("TTL", "rows:sequencer:bucket/a") <= 86_400


@in_node_loop
async def test_a_row_follows_a_standby_whose_sequencers_are_lower(broker):
    config = parse_broker_url(hash_url(broker, "moved"))
    steps = [  # the store, the event, and the row afterwards
        ("primary", 10.5, PUT, "5", "5"),
        ("standby", 20.0, PUT, "1", "1"),
        ("primary", 11.0, DELETE, "6", "1"),  # from its queue, when it returns
        ("standby", 19.0, PUT, "2", "2"),  # a node with a slower clock
        ("primary", 100.0, PUT, "7", "7"),
    ]
    for store, time_s, name, sequencer, expected in steps:
        link = module.RedisConnection(dataclasses.replace(config, store_id=store), None)
        await link.open()
        await link.publish(structs.replace(make_event("a", name, sequencer), time_s=time_s))
        await link.close()
        (record,) = read_hash(broker, "moved")["bucket/a"]["Records"]
        assert record["s3"]["object"]["sequencer"] == expected


def test_replaying_minios_records_gives_minios_list_and_hash(broker, servers):
    variables = broker.minio_variables("L", "minio-list") | broker.minio_variables(
        "H", "minio-hash"
    )
    minio = Minio(servers, **variables | {"MINIO_NOTIFY_REDIS_FORMAT_H": "namespace"})
    s3, names = minio.s3, [f"s3:Object{group}:*" for group in ("Created", "Removed", "Accessed")]
    s3.create_bucket(Bucket="bucket")
    rules = [{"QueueArn": f"arn:minio:sqs::{name}:redis", "Events": names} for name in "LH"]
    s3.put_bucket_notification_configuration(
        Bucket="bucket", NotificationConfiguration={"QueueConfigurations": rules}
    )
    key, done = "a b/é&.txt", []

    @in_node_loop
    async def replay(record):
        event = NotificationEvent("target", "bucket", key, "", 0.0, json.dumps(record))
        for url in (broker.url("own-list"), hash_url(broker, "own-hash")):
            async with adapter.connect(url) as link:
                await link.publish(event)

    def step(call, **more):
        done.append(call(Bucket="bucket", Key=key, **more))
        (item,) = until("MinIO's event", lambda: broker.read("minio-list")[len(done) - 1 :])
        replay(record=json.loads(item.body)[0]["Event"][0])
        assert json.loads(broker.read("own-list")[-1].body) == json.loads(item.body)
        own = read_hash(broker, "own-hash")
        until(f"MinIO's hash to be {own}", lambda: read_hash(broker, "minio-hash") == own, 30)
        return done[-1].get("VersionId")

    step(s3.put_object)
    step(s3.head_object)
    step(s3.put_object_tagging, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    step(s3.delete_object)
    s3.put_bucket_versioning(Bucket="bucket", VersioningConfiguration={"Status": "Enabled"})
    older, _ = step(s3.put_object), step(s3.put_object)
    step(s3.delete_object, VersionId=older)
    step(s3.delete_object, VersionId=step(s3.delete_object))
    minio.stop()


@pytest.mark.parametrize("login", [f"{USER}:wrong@", ""])
@in_node_loop
async def test_a_wrong_login_is_explained(broker, login):
    await adapter.check_refusal(f"redis://{login}127.0.0.1:{broker.port}?key=a", "the login")


@pytest.mark.parametrize("make_url", [Redis.url, hash_url])
@pytest.mark.parametrize(
    ("fault", "repair", "text"),
    [
        ("SET refused text", "DEL refused", "another type"),
        ("CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0", "out of memory"),
        ("REPLICAOF 127.0.0.1 {unused}", "REPLICAOF NO ONE", "read-only replica"),
        (f"ACL SETUSER {USER} resetkeys", f"ACL SETUSER {USER} allkeys", "ACL"),
        (f"ACL SETUSER {USER} -@write", f"ACL SETUSER {USER} +@all", "ACL"),
        ("CONFIG SET min-replicas-to-write 1", "CONFIG SET min-replicas-to-write 0", "replicas"),
    ],
)
@in_node_loop
async def test_a_refused_write_is_explained(broker, make_url, fault, repair, text):
    broker.cli(*fault.format(unused=free_port()).split())
    try:
        await adapter.check_refusal(make_url(broker, "refused"), text)
    finally:
        broker.cli(*repair.split())
    assert broker.cli("KEYS", "refused*") == []


@pytest.mark.parametrize(
    ("make_url", "rights"),
    [(Redis.url, "~few +rpush"), (hash_url, "~few ~few:sequencer:* +eval +get +set +hset +hdel")],
)
@in_node_loop
async def test_the_documented_permissions_suffice(broker, make_url, rights):
    broker.cli("ACL", "SETUSER", "limited", "reset", "on", f">{PASSWORD}", *rights.split())
    async with adapter.connect(make_url(broker, "few").replace(USER, "limited")) as link:
        await link.publish(make_event())
        await link.publish(make_event(name=DELETE))
    broker.cli("DEL", "few")


@in_node_loop
async def test_tls_mistakes_and_client_certificates(broker, servers):
    url = broker.url("tls", tls=True)
    await adapter.check_refusal(url.replace("rediss", "redis"), "may require TLS")
    with pytest.raises(ssl.SSLCertVerificationError):
        await adapter.send(url, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    broker.cli("CONFIG", "SET", "tls-auth-clients", "yes")
    try:
        with pytest.raises((ssl.SSLError, BrokerError), match="certificate"):
            await adapter.send(url, make_tls(servers))
        await adapter.send(url, make_tls(servers, with_certificate=True))
    finally:
        broker.cli("CONFIG", "SET", "tls-auth-clients", "no")
    assert len(broker.read("tls")) == 1


@in_node_loop
async def test_tls_to_a_plain_port_fails(broker, servers, monkeypatch):
    monkeypatch.setattr(module, "HANDSHAKE_S", 0.1)
    # Redis responds only if the random bytes of the handshake contain a line break.
    with pytest.raises((ssl.SSLError, BrokerError), match=r"SSL|port uses TLS"):
        await adapter.send(broker.url("a").replace("redis", "rediss"), make_tls(servers))


@in_node_loop
async def test_an_idle_connection_sends_pings(broker, monkeypatch):
    monkeypatch.setattr(module, "PING_EVERY_S", 0.01)
    async with adapter.connect(broker.url("idle")) as link:
        await link.publish(make_event())
        await wait_until(lambda: "cmd=ping" in broker.run("CLIENT", "LIST"))
        await link.publish(make_event())


@pytest.mark.parametrize("tls", [False, True])
@pytest.mark.parametrize(
    "check", [adapter.check_frozen, adapter.check_killed, adapter.check_cancelled]
)
@in_node_loop
async def test_a_failed_broker_confirms_nothing_and_leaks_nothing(broker, servers, check, tls):
    await check(broker, broker.url("failed", tls=tls), make_tls(servers) if tls else None)
