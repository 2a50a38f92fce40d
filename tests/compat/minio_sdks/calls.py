"""Calls every public method of minio-py: URL ACCESS_KEY SECRET_KEY. test_minio_sdks.py describes the output."""

import dataclasses
import hashlib
import io
import json
import os
import sys
import threading
from datetime import UTC, datetime, timedelta
from pathlib import Path

import urllib3
from minio import Minio, select
from minio import lifecycleconfig as lifecycle
from minio import notificationconfig as notification
from minio import replicationconfig as replication
from minio.commonconfig import (
    AndOperator,
    ComposeSource,
    CopySource,
    Filter,
    SnowballObject,
    Tag,
    Tags,
)
from minio.datatypes import PostPolicy
from minio.deleteobjects import DeleteObject
from minio.error import S3Error
from minio.helpers import ObjectWriteResult
from minio.objectlockconfig import ObjectLockConfig
from minio.retention import Retention
from minio.sse import SseCustomerKey, SseKMS, SseS3
from minio.sseconfig import Rule, SSEConfig
from minio.versioningconfig import VersioningConfig

URL, ACCESS_KEY, SECRET_KEY = sys.argv[1:]
SECURE = URL.startswith("https")
client = Minio(URL.split("//")[1], ACCESS_KEY, SECRET_KEY, secure=SECURE)
http = urllib3.PoolManager(ca_certs=os.environ.get("SSL_CERT_FILE"), timeout=60, retries=False)
B, V, L = "py-plain", "py-versions", "py-locked"
PART = 5 * 2**20
LARGE = b"holdfast" * (PART // 8 + 1)
ODD = "dir/odd ü+&=%?#"
PAST, FUTURE = datetime(2020, 1, 1, tzinfo=UTC), datetime(2090, 1, 1, tzinfo=UTC)
TAGS = Tags(for_object=True)
TAGS["colour"] = "dark blue"
outcomes = {}


def step(name, *calls):
    """Runs the calls in order, and records what the last one returns or what one raises."""
    assert name not in outcomes, name
    try:
        for call in calls:
            result = call()
        outcomes[name] = json.dumps(result, default=describe, sort_keys=True, ensure_ascii=False)
    except Exception as error:
        outcomes[name] = f"error {error.code if isinstance(error, S3Error) else repr(error)}"


def describe(value):
    if isinstance(value, ObjectWriteResult):
        return [value.object_name, value.etag, bool(value.version_id)]
    return vars(value) if dataclasses.is_dataclass(value) else str(value)


def digest(data):
    return data.decode() if len(data) < 40 else hashlib.md5(data).hexdigest()


def put(bucket, key, data=b"0123456789", **options):
    return client.put_object(bucket, key, io.BytesIO(data), len(data), **options)


def get(bucket, key, **options):
    return digest(client.get_object(bucket, key, **options).data)


def stat(bucket, key, **options):
    found = client.stat_object(bucket, key, **options)
    kept = (
        "x-amz-meta",
        "x-amz-tagging",
        "x-amz-object-lock",
        "x-amz-server",
        "x-amz-sto",
        "cache",
    )
    headers = {n.lower(): v for n, v in found.metadata.items() if n.lower().startswith(kept)}
    headers = dict(sorted(headers.items()))
    return [found.size, found.content_type, bool(found.version_id), headers]


def listed(bucket, **options):
    return [
        [
            one.object_name,
            one.size or 0,
            one.etag or "",
            one.is_latest,
            one.is_delete_marker,
            one.tags,
        ]
        for one in client.list_objects(bucket, **options)
    ]


def fetch(method, url, **options):
    response = http.request(method, url, **options)
    return [response.status, digest(response.data) if response.status < 300 else ""]


def buckets():
    step("make buckets", lambda: client.make_bucket(B), lambda: client.make_bucket(V, "us-east-1"))
    step("make a locked bucket", lambda: client.make_bucket(L, object_lock=True))
    step("refuse a second bucket", lambda: client.make_bucket(B))
    step("exists", lambda: [client.bucket_exists(B), client.bucket_exists("missing")])
    step("list buckets", lambda: [b.name for b in client.list_buckets() if b.name[:3] == "py-"])


def objects():
    metadata = {
        "Author": "me",
        "Cache-Control": "no-cache",
        "X-Amz-Storage-Class": "REDUCED_REDUNDANCY",
    }
    step("put", lambda: put(B, "a", content_type="text/plain", metadata=metadata, tags=TAGS))
    step("put odd keys", lambda: [put(B, ODD), put(B, "/up/a"), put(B, "folder/", b"")])
    step("put parts", lambda: put(B, "large", LARGE, part_size=PART, num_parallel_uploads=2))
    step("put a stream", lambda: client.put_object(B, "s", io.BytesIO(LARGE), -1, part_size=PART))
    Path("file").write_bytes(b"from a file")
    step(
        "put a file", lambda: client.fput_object(B, "file", "file", "text/x", {"a": "b"}, tags=TAGS)
    )
    step("stat", lambda: [stat(B, key) for key in ("a", ODD, "/up/a", "large", "file", "folder/")])
    step("get", lambda: [get(B, key) for key in ("a", ODD, "/up/a", "up/a", "large", "s")])
    step("get ranges", lambda: [get(B, "a", offset=2, length=3), get(B, "a", offset=8)])
    step("get a part", lambda: get(B, "large", extra_query_params={"partNumber": "2"}))
    step("get a file", lambda: client.fget_object(B, "a", "got"), Path("got").read_text)
    step("refuse a range", lambda: get(B, "a", offset=99))
    step("refuse a condition", lambda: get(B, "a", request_headers={"If-Match": "0"}))
    step("refuse a missing key", lambda: get(B, "missing"))
    step("refuse to stat a missing key", lambda: stat(B, "missing"))
    step("refuse to stat in a missing bucket", lambda: stat("missing", "a"))
    for options in (
        {},
        {"recursive": True},
        {"prefix": "dir/", "use_url_encoding_type": False, "fetch_owner": True},
        {"recursive": True, "start_after": "file", "use_api_v1": True},
        {"prefix": "file", "include_user_meta": True},
        {"recursive": True, "include_version": True},
    ):
        step(f"list {options}", lambda options=options: listed(B, **options))
    step(
        "list metadata",
        lambda: next(client.list_objects(B, "file", include_user_meta=True)).metadata,
    )
    step(
        "tag", lambda: client.set_object_tags(B, ODD, TAGS), lambda: client.get_object_tags(B, ODD)
    )
    step("untag", lambda: client.delete_object_tags(B, ODD), lambda: client.get_object_tags(B, ODD))


def copies():
    etag = client.stat_object(B, "a").etag
    true = {
        "match_etag": etag,
        "not_match_etag": "0",
        "modified_since": PAST,
        "unmodified_since": FUTURE,
    }
    step("copy", lambda: client.copy_object(B, "c", CopySource(B, "a", **true)))
    step("the class of a copy", lambda: stat(B, "c")[-1].get("x-amz-storage-class"))
    replacing = {"metadata_directive": "REPLACE", "tagging_directive": "REPLACE"}
    step(
        "copy and replace",
        lambda: client.copy_object(
            B,
            "c",
            CopySource(B, ODD),
            metadata={"n": "1", "Content-Type": "a/b"},
            tags=TAGS,
            **replacing,
        ),
        lambda: stat(B, "c"),
    )
    step(
        "copy a range",
        lambda: [client.copy_object(B, "c", CopySource(B, "a", offset=1, length=2)), get(B, "c")],
    )
    step("refuse a copy", lambda: client.copy_object(B, "c", CopySource(B, "a", match_etag="0")))
    sources = [
        ComposeSource(B, "large"),
        ComposeSource(B, "a", offset=1, length=4, match_etag=etag),
    ]
    step(
        "compose",
        lambda: [
            client.compose_object(B, "c", sources, metadata={"a": "b"}, tags=TAGS),
            get(B, "c"),
            stat(B, "c"),
        ],
    )


def presigned():
    hour, headers = timedelta(hours=1), {"response-content-type": "text/x"}
    step(
        "presigned put",
        lambda: fetch("PUT", client.presigned_put_object(B, "p", hour), body=b"xyz"),
    )
    step(
        "presigned get",
        lambda: fetch(
            "GET", client.presigned_get_object(B, "p", hour, headers, extra_query_params={"a": "b"})
        ),
    )
    step(
        "presigned and expired",
        lambda: fetch("GET", client.presigned_get_object(B, "p", hour, request_date=PAST)),
    )
    step("presigned delete", lambda: fetch("DELETE", client.get_presigned_url("DELETE", B, "p")))
    policy = PostPolicy(B, datetime.now(UTC) + hour)
    policy.add_starts_with_condition("key", "form/")
    policy.add_equals_condition("Content-Type", "text/x")
    policy.add_content_length_range_condition(2, 5)
    fields = client.presigned_post_policy(policy) | {"Content-Type": "text/x"}
    for key, data in (("form/a", "abc"), ("form/a", "too long"), ("other", "abc")):
        form = fields | {"key": key, "file": ("name", data)}
        step(f"post {data} as {key}", lambda form=form: fetch("POST", f"{URL}/{B}", fields=form))


def versions():
    step("no versioning", lambda: client.get_bucket_versioning(V))
    for state in ("Suspended", "Enabled"):
        config = VersioningConfig(state, "Disabled")
        step(
            state,
            lambda config=config: client.set_bucket_versioning(V, config),
            lambda: client.get_bucket_versioning(V).status,
        )
    first = {"version_id": put(V, "k", b"first").version_id}
    put(V, "k", b"second")
    step("read a version", lambda: [get(V, "k", **first), stat(V, "k", **first)])
    step("presign a version", lambda: fetch("GET", client.presigned_get_object(V, "k", **first)))
    step("copy a version", lambda: client.copy_object(V, "c", CopySource(V, "k", **first)))
    step(
        "tag a version",
        lambda: [
            client.set_object_tags(V, "k", TAGS, **first),
            client.get_object_tags(V, "k", **first),
            client.delete_object_tags(V, "k", **first),
        ],
    )
    step(
        "add a marker",
        lambda: client.remove_object(V, "k"),
        lambda: listed(V, include_version=True),
    )
    step("refuse a deleted key", lambda: stat(V, "k"))
    marker = next(
        one for one in client.list_objects(V, include_version=True) if one.is_delete_marker
    )
    step("refuse a marker", lambda: stat(V, "k", version_id=marker.version_id))
    step("remove a version", lambda: client.remove_object(V, "k", **first))
    step("refuse a removed version", lambda: get(V, "k", **first))
    step(
        "exclude prefixes",
        lambda: client.set_bucket_versioning(V, VersioningConfig("Enabled", None, ["tmp/"], True)),
    )


def locks():
    retention = Retention("GOVERNANCE", FUTURE)
    step("refuse a missing lock", lambda: client.get_object_lock_config(B))
    step(
        "default retention",
        lambda: client.set_object_lock_config(L, ObjectLockConfig("GOVERNANCE", 2, "Days")),
        lambda: client.get_object_lock_config(L),
    )
    step(
        "no default retention",
        lambda: client.delete_object_lock_config(L),
        lambda: client.get_object_lock_config(L),
    )
    one = {"version_id": put(L, "k").version_id}
    step(
        "no retention or hold",
        lambda: [client.get_object_retention(L, "k"), client.is_object_legal_hold_enabled(L, "k")],
    )
    step(
        "retention",
        lambda: client.set_object_retention(L, "k", retention, **one),
        lambda: client.get_object_retention(L, "k", **one),
    )
    step(
        "hold",
        lambda: client.enable_object_legal_hold(L, "k", **one),
        lambda: client.is_object_legal_hold_enabled(L, "k", **one),
    )
    step(
        "release",
        lambda: client.disable_object_legal_hold(L, "k", **one),
        lambda: client.is_object_legal_hold_enabled(L, "k"),
    )
    step(
        "put locked",
        lambda: put(L, "p", retention=retention, legal_hold=True),
        lambda: stat(L, "p"),
    )
    step(
        "copy locked",
        lambda: client.copy_object(
            L, "c", CopySource(L, "k"), retention=retention, legal_hold=True
        ),
        lambda: stat(L, "c"),
    )
    step("refuse a hold without a lock", lambda: client.is_object_legal_hold_enabled(B, "a"))
    step("refuse a locked version", lambda: client.remove_object(L, "k", **one))
    for bypass in (False, True):
        step(
            f"remove with bypass {bypass}",
            lambda bypass=bypass: [
                e.code for e in client.remove_objects(L, [DeleteObject("k", **one)], bypass)
            ],
        )


def encryption():
    step("SSE-KMS", lambda: put(B, "e", sse=SseKMS("minio-key", {"a": "b"})), lambda: get(B, "e"))
    step("SSE-KMS headers", lambda: list(stat(B, "e")[-1].values()))
    step(
        "SSE-S3",
        lambda: put(B, "e", LARGE, sse=SseS3(), part_size=PART),
        lambda: [get(B, "e"), stat(B, "e")],
    )
    key, other = SseCustomerKey(b"k" * 32), SseCustomerKey(b"o" * 32)
    step(
        "SSE-C",
        lambda: put(B, "e", LARGE, sse=key, part_size=PART),
        lambda: [get(B, "e", ssec=key), stat(B, "e", ssec=key)],
    )
    step(
        "SSE-C copy",
        lambda: client.copy_object(B, "e2", CopySource(B, "e", ssec=key), other),
        lambda: get(B, "e2", ssec=other),
    )
    step("refuse another key", lambda: get(B, "e", ssec=other))
    step("refuse no key", lambda: get(B, "e"))


def setting(name, value, put_it, get_it, delete_it):
    step(f"set {name}", lambda: put_it(B, value), lambda: get_it(B))
    step(f"delete {name}", lambda: delete_it(B))
    step(f"{'refuse' if name == 'policy' else 'get'} the deleted {name}", lambda: get_it(B))


def settings():
    tags = Tags()
    tags["team"] = "a b"
    setting("tags", tags, client.set_bucket_tags, client.get_bucket_tags, client.delete_bucket_tags)
    statement = {
        "Effect": "Allow",
        "Principal": {"AWS": ["*"]},
        "Action": ["s3:GetObject"],
        "Resource": [f"arn:aws:s3:::{B}/*"],
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    setting(
        "policy",
        policy,
        client.set_bucket_policy,
        lambda b: json.loads(client.get_bucket_policy(b)),
        client.delete_bucket_policy,
    )
    for name, rule in (
        ("SSE-S3", Rule.new_sse_s3_rule()),
        ("SSE-KMS", Rule.new_sse_kms_rule("minio-key")),
    ):
        setting(
            name,
            SSEConfig(rule),
            client.set_bucket_encryption,
            client.get_bucket_encryption,
            client.delete_bucket_encryption,
        )
    for name, rule_filter, actions in (
        ("days", Filter(prefix="logs/"), {"expiration": lifecycle.Expiration(days=3)}),
        ("date", Filter(tag=Tag("a", "b")), {"expiration": lifecycle.Expiration(date=FUTURE)}),
        ("and", Filter(AndOperator("x", TAGS)), {"expiration": lifecycle.Expiration(days=3)}),
        (
            "markers",
            Filter(prefix=""),
            {"expiration": lifecycle.Expiration(expired_object_delete_marker=True)},
        ),
        (
            "versions",
            Filter(prefix="v"),
            {"noncurrent_version_expiration": lifecycle.NoncurrentVersionExpiration(2, 3)},
        ),
    ):
        config = lifecycle.LifecycleConfig(
            [lifecycle.Rule("Enabled", rule_filter, name, **actions)]
        )
        setting(
            f"lifecycle {name}",
            config,
            client.set_bucket_lifecycle,
            client.get_bucket_lifecycle,
            client.delete_bucket_lifecycle,
        )
    aborting = lifecycle.Rule(
        "Enabled",
        Filter(prefix=""),
        "u",
        lifecycle.AbortIncompleteMultipartUpload(1),
        lifecycle.Expiration(days=3),
    )
    client.set_bucket_lifecycle(B, lifecycle.LifecycleConfig([aborting]))
    step(
        "abort uploads",
        lambda: client.get_bucket_lifecycle(B).rules[0].abort_incomplete_multipart_upload,
    )
    cold = lifecycle.Rule(
        "Enabled",
        Filter(prefix=""),
        "t",
        transition=lifecycle.Transition(days=1, storage_class="COLD"),
    )
    step(
        "refuse an unknown tier",
        lambda: client.set_bucket_lifecycle(B, lifecycle.LifecycleConfig([cold])),
    )
    filters = notification.PrefixFilterRule("in/"), notification.SuffixFilterRule(".jpg")
    queue = notification.QueueConfig(
        ["s3:ObjectCreated:*"], "1", *filters, "arn:minio:sqs::primary:webhook"
    )
    setting(
        "notification",
        notification.NotificationConfig(queue_config_list=[queue]),
        client.set_bucket_notification,
        client.get_bucket_notification,
        client.delete_bucket_notification,
    )
    rule = replication.Rule(
        "Enabled",
        Filter(prefix=""),
        "r",
        replication.Destination("arn:aws:s3:::copy"),
        replication.DeleteMarkerReplication("Disabled"),
        priority=1,
    )
    step(
        "refuse an unknown target",
        lambda: client.set_bucket_replication(V, replication.ReplicationConfig("role", [rule])),
    )
    step("no replication", lambda: client.get_bucket_replication(V))
    step("refuse to delete missing replication", lambda: client.delete_bucket_replication(V))


def listen():
    """Writes until an event arrives, because nothing tells when the server has begun to listen."""
    heard = threading.Event()

    def write():
        while not heard.wait(0.1):
            put(B, "heard.txt")

    writer = threading.Thread(target=write)
    writer.start()
    try:
        with client.listen_bucket_notification(B, "he", ".txt", ("s3:ObjectCreated:*",)) as events:
            record = next(events)["Records"][0]
            return [record["eventName"], record["s3"]["object"]["key"]]
    finally:
        heard.set()
        writer.join()


def extensions():
    step("listen", listen)
    request = select.SelectRequest(
        "select * from s3object", select.CSVInputSerialization(), select.CSVOutputSerialization()
    )
    step("select", lambda: digest(b"".join(client.select_object_content(B, "a", request).stream())))
    packed = [SnowballObject("member", data=io.BytesIO(b"x"), length=1)]
    step(
        "snowball",
        lambda: client.upload_snowball_objects(V, packed, compression=True),
        lambda: get(V, "member"),
    )
    step(
        "append", lambda: client.append_object(B, "s", io.BytesIO(b"x"), 1), lambda: stat(B, "s")[0]
    )
    step("put at an offset", lambda: put(B, "a", b"x", write_offset=10), lambda: get(B, "a"))
    step(
        "refuse a prompt",
        lambda: (
            client.prompt_object(
                B, "a", "what is this?", "arn:minio:s3-object-lambda::none:webhook"
            ).status
        ),
    )


def removal():
    step("refuse a bucket with objects", lambda: client.remove_bucket(B))
    keys = [DeleteObject(one.object_name) for one in client.list_objects(B, recursive=True)]
    step("remove objects", lambda: list(client.remove_objects(B, [*keys, DeleteObject("missing")])))
    step("remove a bucket", lambda: client.remove_bucket(B))


for group in (buckets, objects, copies, presigned, versions, locks, settings, extensions):
    group()
if SECURE:  # the SDK sends keys only over TLS
    encryption()
removal()
methods = [name for name in dir(Minio) if name[0] != "_" and callable(getattr(Minio, name))]
print(json.dumps({"methods": methods, "outcomes": outcomes}))
