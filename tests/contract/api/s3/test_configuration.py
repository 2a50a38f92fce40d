"""Bucket and object subresources through boto3: tags, CORS, lifecycle, Object Lock and logging."""

from __future__ import annotations

import http.client
import re
import urllib.request
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import urlsplit

import boto3
import msgspec
import pytest
from botocore.exceptions import ClientError

from iam.model import canonical_id
from node.services.buckets.access_log import TARGET, LogDestination, PartitionDateSource
from tests.contract import object_lock_scenario
from tests.contract.api.s3.calls import code_of, tag_set
from tests.fakes.s3_server import ROOT, ROOT_SECRET, S3TestServer, error_of, make_s3_client


@pytest.fixture
def bucket(s3: Any, request: pytest.FixtureRequest) -> str:
    name = f"b{abs(hash(request.node.name)) % 10**12}"
    s3.create_bucket(Bucket=name)
    return name


# ---- tags --------------------------------------------------------------------------------------------


def test_object_tags(s3: Any, bucket: str) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    before = s3.put_object(**name, Body=b"content", Tagging="z=0", Metadata={"m": "1"})
    tags = tag_set(b="2 <&> ü", a="", z=" 1 ")
    s3.put_object_tagging(**name, Tagging=tags)
    assert s3.get_object_tagging(**name)["TagSet"] == tags["TagSet"]
    got = s3.get_object(**name)
    assert (got["Body"].read(), got["ETag"], got["TagCount"]) == (b"content", before["ETag"], 3)
    assert got["Metadata"] == {"m": "1"}
    assert s3.delete_object_tagging(**name)["ResponseMetadata"]["HTTPStatusCode"] == 204
    assert s3.get_object_tagging(**name)["TagSet"] == []
    assert "TagCount" not in s3.head_object(**name)


def test_invalid_tags_change_nothing(s3: Any, bucket: str) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    s3.put_object(**name, Body=b"", Tagging="a=1")
    tags = tag_set(**{f"t{n}": "" for n in range(11)})
    assert error_of(s3.put_object_tagging, **name, Tagging=tags) == ("BadRequest", 400)
    for tags in (
        tag_set(**{"k" * 129: ""}),
        tag_set(k="v" * 257),
        tag_set(**{"aws:mine": ""}),
        {"TagSet": [{"Key": "a", "Value": "1"}, {"Key": "a", "Value": "2"}]},
    ):
        assert error_of(s3.put_object_tagging, **name, Tagging=tags) == ("InvalidTag", 400)
    assert s3.get_object_tagging(**name)["TagSet"] == [{"Key": "a", "Value": "1"}]
    name["Key"] = "none"
    assert error_of(s3.put_object_tagging, **name, Tagging=tag_set()) == ("NoSuchKey", 404)


def control_of(world: S3TestServer, key: str = ROOT, secret: str = ROOT_SECRET) -> Any:
    """Returns an S3 Control client that connects to loopback instead of resolving its account-prefixed host."""
    client = boto3.client(
        "s3control",
        endpoint_url=f"http://s3.test:{world.port}",
        aws_access_key_id=key,
        aws_secret_access_key=secret,
        region_name="us-east-1",
    )

    def send_here(request: Any, **_: Any) -> None:
        host = urlsplit(request.url).netloc
        request.headers["Host"] = host
        request.url = request.url.replace(host, f"127.0.0.1:{world.port}", 1)

    client.meta.events.register("before-send.s3-control", send_here)
    return client


def test_bucket_tags_through_s3_control(s3: Any, bucket: str, world: S3TestServer) -> None:
    """Terraform uses this API for bucket tags."""
    client = control_of(world)
    name = {"AccountId": "0" * 12, "ResourceArn": f"arn:aws:s3:::{bucket}"}
    assert client.list_tags_for_resource(**name)["Tags"] == []
    s3.put_bucket_tagging(Bucket=bucket, Tagging=tag_set(a="1", b="2"))
    client.tag_resource(**name, Tags=tag_set(b="<3>", c="4")["TagSet"])
    tags = tag_set(a="1", b="<3>", c="4")["TagSet"]
    assert client.list_tags_for_resource(**name)["Tags"] == tags
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == tags
    client.untag_resource(**name, TagKeys=["a", "b", "none"])
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == tags[2:]
    client.untag_resource(**name, TagKeys=["c"])
    assert error_of(s3.get_bucket_tagging, Bucket=bucket) == ("NoSuchTagSet", 404)
    many = tag_set(**{f"t{n}": "" for n in range(51)})["TagSet"]
    assert error_of(client.tag_resource, **name, Tags=many) == ("BadRequest", 400)
    guest = control_of(world, *world.guest_key)
    for call, more in (
        (guest.list_tags_for_resource, {}),
        (guest.tag_resource, {"Tags": tags}),
        (guest.untag_resource, {"TagKeys": ["a"]}),
    ):
        assert error_of(call, **name, **more) == ("AccessDenied", 403)
    other = {**name, "ResourceArn": "arn:aws:s3:us-east-1:000000000000:accesspoint/a"}
    assert error_of(client.list_tags_for_resource, **other) == ("MethodNotAllowed", 405)
    # Go clients expect the error inside an ErrorResponse element.
    path = f"/v20180820/tags/arn%3Aaws%3As3%3A%3A%3A{bucket}"
    ask_it = http.client.HTTPConnection("127.0.0.1", world.port, timeout=10)
    ask_it.request("GET", path, headers={"x-amz-account-id": "0" * 12})
    assert b"<ErrorResponse><Error><Code>AccessDenied</Code>" in ask_it.getresponse().read()
    ask_it.close()


def test_bucket_tags(s3: Any, bucket: str) -> None:
    assert error_of(s3.get_bucket_tagging, Bucket=bucket) == ("NoSuchTagSet", 404)
    tags = tag_set(**{f"t{n}": f" {n}\n" for n in range(50)})
    s3.put_bucket_tagging(Bucket=bucket, Tagging=tags)
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == tags["TagSet"]
    tags = tag_set(**{f"t{n}": "" for n in range(51)})
    assert error_of(s3.put_bucket_tagging, Bucket=bucket, Tagging=tags) == ("BadRequest", 400)
    for _ in range(2):
        s3.delete_bucket_tagging(Bucket=bucket)
    assert error_of(s3.get_bucket_tagging, Bucket=bucket) == ("NoSuchTagSet", 404)
    assert error_of(s3.put_bucket_tagging, Bucket="not-there", Tagging=tag_set()) == (
        "NoSuchBucket",
        404,
    )


# ---- stored configurations ----
CORS_RULES = [
    {"AllowedMethods": ["GET"], "AllowedOrigins": ["https://*.account"], "ExposeHeaders": ["ETag"]},
    {
        "ID": "uploads",
        "AllowedMethods": ["PUT", "DELETE"],
        "AllowedOrigins": ["https://a.account", "http://b.account:81"],
        "AllowedHeaders": ["Content-*", "x-amz-date"],
        "MaxAgeSeconds": 300,
    },
    {"AllowedMethods": ["HEAD"], "AllowedOrigins": ["*"]},
]


def test_cors_is_stored_and_validated(s3: Any, bucket: str) -> None:
    missing = ("NoSuchCORSConfiguration", 404)
    assert error_of(s3.get_bucket_cors, Bucket=bucket) == missing
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": CORS_RULES})
    assert s3.get_bucket_cors(Bucket=bucket)["CORSRules"] == CORS_RULES
    for change in (
        {"AllowedMethods": ["PATCH"]},
        {"AllowedOrigins": ["*.*"]},
        {"AllowedHeaders": ["a*b*"]},
    ):
        rules = {"CORSRules": [CORS_RULES[0] | change]}
        response = error_of(s3.put_bucket_cors, Bucket=bucket, CORSConfiguration=rules)
        assert response == ("InvalidRequest", 400), change
    s3.delete_bucket_cors(Bucket=bucket)
    assert error_of(s3.get_bucket_cors, Bucket=bucket) == missing


def ask(world: S3TestServer, method: str, path: str, **headers: str) -> tuple[int, dict[str, str]]:
    """Sends an unsigned request. Returns the status and the Access-Control-* headers without their prefix."""
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    connection = http.client.HTTPConnection("127.0.0.1", world.port, timeout=10)
    try:
        connection.request(method, path, headers=named)
        response = connection.getresponse()
        response.read()
        prefix = "access-control-"
        found = {n.lower(): v for n, v in response.getheaders()}
        return response.status, {
            n.removeprefix(prefix): v for n, v in found.items() if n.startswith(prefix)
        }
    finally:
        connection.close()


def test_preflight_and_cors_response_headers(world: S3TestServer, s3: Any, bucket: str) -> None:
    path = f"/{bucket}/k"
    wants = {"Access_Control_Request_Method": "PUT"}
    assert ask(world, "OPTIONS", path, Origin="https://a.account", **wants) == (403, {})
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": CORS_RULES})
    allowed = {
        "allow-origin": "https://a.account",
        "allow-methods": "PUT, DELETE",
        "allow-credentials": "true",
        "max-age": "300",
    }
    signed = s3.generate_presigned_url("put_object", Params={"Bucket": bucket, "Key": "k"})
    for target in (path, f"/{bucket}", f"{path}?tagging", signed.partition(f":{world.port}")[2]):
        assert ask(world, "OPTIONS", target, Origin="https://a.account", **wants) == (200, allowed)
    asked = {"Access_Control_Request_Headers": "content-type, X-Amz-Date"}
    status, found = ask(world, "OPTIONS", path, Origin="https://a.account", **wants, **asked)
    assert (status, found["allow-headers"]) == (200, "content-type, X-Amz-Date")
    for headers in (
        {"Origin": "https://a.account.evil", **wants},
        {"Origin": "https://a.account", "Access_Control_Request_Method": "POST"},
        {"Origin": "https://a.account", **wants, "Access_Control_Request_Headers": "x-other"},
    ):
        assert ask(world, "OPTIONS", path, **headers) == (403, {})
    assert ask(world, "OPTIONS", path, **wants) == (400, {})
    assert ask(world, "OPTIONS", path, Origin="https://a.account") == (400, {})
    # A matching rule adds its headers to error responses too.
    page = {"allow-origin": "https://x.account", "allow-methods": "GET", "expose-headers": "ETag"}
    page["allow-credentials"] = "true"
    assert ask(world, "GET", path, Origin="https://x.account") == (403, page)
    assert ask(world, "GET", path, Origin="https://x.other") == (403, {})
    assert ask(world, "GET", path) == (403, {})
    assert ask(world, "HEAD", path, Origin="null")[1]["allow-origin"] == "*"


def test_lifecycle_rules_are_stored_validated_and_reported(s3: Any, bucket: str) -> None:
    missing = ("NoSuchLifecycleConfiguration", 404)
    assert error_of(s3.get_bucket_lifecycle_configuration, Bucket=bucket) == missing
    both = {"Prefix": "tmp/", "Tags": [{"Key": "a", "Value": "b"}], "ObjectSizeLessThan": 99}
    rules: list[dict[str, Any]] = [
        {"ID": "old form", "Prefix": "log/", "Status": "Enabled", "Expiration": {"Days": 30}},
        {"ID": "and", "Filter": {"And": both}, "Status": "Enabled", "Expiration": {"Days": 2}},
        {
            "ID": "versions",
            "Filter": {"Prefix": ""},
            "Status": "Disabled",
            "Expiration": {"ExpiredObjectDeleteMarker": True},
            "NoncurrentVersionExpiration": {"NoncurrentDays": 3, "NewerNoncurrentVersions": 2},
            "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 7},
        },
    ]

    def put(*rules: dict[str, Any]) -> None:
        s3.put_bucket_lifecycle_configuration(
            Bucket=bucket, LifecycleConfiguration={"Rules": list(rules)}
        )

    put(*rules)
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == rules
    reported = s3.put_object(Bucket=bucket, Key="log/1", Body=b"")["Expiration"]
    assert reported.endswith(' 00:00:00 GMT", rule-id="old%20form"')
    assert s3.head_object(Bucket=bucket, Key="log/1")["Expiration"] == reported
    assert "Expiration" not in s3.put_object(Bucket=bucket, Key="tmp/1", Body=b"")
    assert 'rule-id="and"' in s3.put_object(Bucket=bucket, Key="tmp/1", Tagging="a=b")["Expiration"]
    base: dict[str, Any] = {"Filter": {"Prefix": "a"}, "Status": "Enabled"}
    days = {"Expiration": {"Days": 1}}
    for change, code in (
        ({}, "InvalidRequest"),
        (days | {"Status": "enabled"}, "MalformedXML"),
        (days | {"Prefix": "b"}, "MalformedXML"),
        ({"Expiration": {"Days": 0}}, "InvalidArgument"),
        ({"Expiration": {"Days": 1, "Date": "2030-01-01T00:00:00Z"}}, "MalformedXML"),
        ({"Expiration": {"Date": "2030-01-01T01:00:00Z"}}, "InvalidArgument"),
        (days | {"ID": "x" * 256}, "InvalidArgument"),
        (days | {"Filter": {"Prefix": "a", "ObjectSizeLessThan": 3}}, "MalformedXML"),
    ):
        with pytest.raises(ClientError) as error:
            put(base | change)
        assert code_of(error) == (code, 400), change
    with pytest.raises(ClientError) as error:
        put(base | days | {"ID": "1"}, base | days | {"ID": "1"})
    assert code_of(error) == ("InvalidArgument", 400)
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == rules
    put(base | days)  # a rule without an ID gets one
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"][0]["ID"]
    s3.delete_bucket_lifecycle(Bucket=bucket)
    assert error_of(s3.get_bucket_lifecycle_configuration, Bucket=bucket) == missing


def test_transition_minimum_size_round_trip(s3: Any, bucket: str) -> None:
    """Terraform polls for this value after each change of the rules."""
    rule = {"Filter": {"Prefix": ""}, "Status": "Enabled", "Expiration": {"Days": 1}}
    wanted: dict[str, Any] = {"Bucket": bucket, "LifecycleConfiguration": {"Rules": [rule]}}
    name = "TransitionDefaultMinimumObjectSize"
    usual, other = "all_storage_classes_128K", "varies_by_storage_class"
    for given, reported in (({}, usual), ({name: other}, other), ({name: usual}, usual)):
        assert s3.put_bucket_lifecycle_configuration(**wanted, **given)[name] == reported
        assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)[name] == reported
    assert error_of(s3.put_bucket_lifecycle_configuration, **wanted, **{name: "1"}) == (
        "InvalidArgument",
        400,
    )


def test_object_lock(s3: Any, world: S3TestServer) -> None:
    object_lock_scenario.run(s3, s3, "locked-bucket")


def test_object_lock_permissions(s3: Any, world: S3TestServer) -> None:
    guest = make_s3_client(world, *world.guest_key)
    at = {"Bucket": "guarded-bucket", "Key": "k"}
    s3.create_bucket(Bucket=at["Bucket"], ObjectLockEnabledForBucket=True)
    until = datetime.now(UTC) + timedelta(days=1)
    lock = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": until}
    basic = ("s3:PutObject", "s3:GetObject", "s3:DeleteObjectVersion")
    with world.guest_allowed(*basic):
        assert error_of(guest.put_object, **at, **lock) == ("AccessDenied", 403)
        version = s3.put_object(**at, **lock)["VersionId"]
        assert "ObjectLockMode" not in guest.head_object(**at)
        named = {**at, "VersionId": version}
        for bypass in ({}, {"BypassGovernanceRetention": True}):
            assert error_of(guest.delete_object, **named, **bypass) == ("AccessDenied", 403)
    with world.guest_allowed(*basic, "s3:BypassGovernanceRetention", "s3:GetObjectRetention"):
        assert guest.head_object(**at)["ObjectLockMode"] == "GOVERNANCE"
        guest.delete_object(**named, BypassGovernanceRetention=True)


def test_access_log_lines(s3: Any, bucket: str, world: S3TestServer) -> None:
    target = {"TargetBucket": bucket, "TargetPrefix": "log/"}
    setting = {"Bucket": bucket, "BucketLoggingStatus": {"LoggingEnabled": target}}
    assert "LoggingEnabled" not in s3.get_bucket_logging(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="before", Body=b"")
    s3.put_bucket_logging(**setting)
    assert s3.get_bucket_logging(Bucket=bucket)["LoggingEnabled"] == target
    world.store.access_lines.clear()
    s3.put_object(Bucket=bucket, Key='a "b" ü', Body=b"12345")
    signer = make_s3_client(world, signature_version="s3v4")
    url = signer.generate_presigned_url("get_object", Params={"Bucket": bucket, "Key": 'a "b" ü'})
    agent = 'me" 200 - - "you'
    with urllib.request.urlopen(urllib.request.Request(url, headers={"User-Agent": agent})) as got:
        assert got.read() == b"12345"
    assert error_of(s3.get_object, Bucket=bucket, Key="none") == ("NoSuchKey", 404)
    put, get, none = [
        re.findall(r'\[[^]]*\]|"[^"]*"|\S+', line) for line in world.store.access_lines
    ]
    assert [len(fields) for fields in (put, get, none)] == [27, 27, 27]
    assert put[1] == bucket and put[4] == put[0] == canonical_id("root")
    assert put[6:8] == ["REST.PUT.OBJECT", "a%20%22b%22%20%C3%BC"]
    assert (put[9], put[12], put[19], put[21]) == ("200", "5", "SigV4", "AuthHeader")
    assert get[11:13] == ["5", "5"] and get[21] == "QueryString"
    assert "X-Amz-Signature=-" in get[8] and get[16] == '"me- 200 - - -you"'
    assert none[9:11] == ["404", "NoSuchKey"]
    s3.put_bucket_logging(Bucket=bucket, BucketLoggingStatus={})
    assert "LoggingEnabled" not in s3.get_bucket_logging(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="after", Body=b"")
    assert "after" not in world.store.access_lines[-1]


def test_access_log_key_formats(s3: Any, bucket: str, world: S3TestServer) -> None:
    def target(**form: Any) -> dict[str, Any]:
        enabled = {"TargetBucket": bucket, "TargetPrefix": "log/", "TargetObjectKeyFormat": form}
        return {"Bucket": bucket, "BucketLoggingStatus": {"LoggingEnabled": enabled}}

    def lines_go_to() -> LogDestination:
        info = world.in_loop(world.store.head_bucket(bucket, deadline=world.deadline()))
        return msgspec.json.decode(info.settings[TARGET], type=LogDestination)

    place = f"log/000000000000/us-east-1/{bucket}/"
    forms: tuple[tuple[dict[str, Any], str, PartitionDateSource | None], ...] = (
        ({"SimplePrefix": {}}, "log/", None),
        ({"PartitionedPrefix": {}}, place, PartitionDateSource.EVENT),
        (
            {"PartitionedPrefix": {"PartitionDateSource": "DeliveryTime"}},
            place,
            PartitionDateSource.DELIVERY,
        ),
    )
    for form, prefix, dates in forms:
        wanted = target(**form)
        s3.put_bucket_logging(**wanted)
        found = s3.get_bucket_logging(Bucket=bucket)["LoggingEnabled"]
        assert found == wanted["BucketLoggingStatus"]["LoggingEnabled"]
        assert lines_go_to() == LogDestination(bucket, prefix, dates)
    unknown: dict[str, Any] = {"PartitionDateSource": "Tomorrow"}
    for wrong in ({"PartitionedPrefix": unknown}, {"SimplePrefix": {}, "PartitionedPrefix": {}}):
        assert error_of(s3.put_bucket_logging, **target(**wrong)) == ("MalformedXML", 400)


def test_access_log_target_requires_write_permission(
    s3: Any, bucket: str, world: S3TestServer
) -> None:
    def setting(**target: Any) -> dict[str, Any]:
        enabled = {"TargetBucket": bucket, "TargetPrefix": "", **target}
        return {"Bucket": bucket, "BucketLoggingStatus": {"LoggingEnabled": enabled}}

    absent = error_of(s3.put_bucket_logging, **setting(TargetBucket="is-not-there"))
    assert absent == ("InvalidTargetBucketForLogging", 400)
    grants = [{"Grantee": {"Type": "CanonicalUser", "ID": "a"}, "Permission": "READ"}]
    assert error_of(s3.put_bucket_logging, **setting(TargetGrants=grants)) == (
        "NotImplemented",
        501,
    )
    guest = make_s3_client(world, *world.guest_key)
    with world.guest_allowed("s3:PutBucketLogging"):
        assert error_of(guest.put_bucket_logging, **setting()) == ("AccessDenied", 403)
    with world.guest_allowed("s3:PutBucketLogging", "s3:PutObject"):
        guest.put_bucket_logging(**setting())


def test_unimplemented_settings_are_rejected(s3: Any, bucket: str) -> None:
    name = {"Bucket": bucket}
    assert "Status" not in s3.get_bucket_accelerate_configuration(**name)
    s3.put_bucket_accelerate_configuration(**name, AccelerateConfiguration={"Status": "Suspended"})
    assert s3.get_bucket_accelerate_configuration(**name)["Status"] == "Suspended"
    s3.put_bucket_notification_configuration(**name, NotificationConfiguration={})
    found = s3.get_bucket_notification_configuration(**name)
    assert found.keys() == {"ResponseMetadata"}
    topic = {"TopicArn": "arn:aws:sns:us-east-1:000000000000:q", "Events": ["s3:ObjectCreated:*"]}
    move = {"Days": 1, "StorageClass": "GLACIER"}
    rule = {"Status": "Enabled", "Filter": {}, "Transitions": [move]}
    for call, document in (
        (
            s3.put_bucket_accelerate_configuration,
            {"AccelerateConfiguration": {"Status": "Enabled"}},
        ),
        (
            s3.put_bucket_notification_configuration,
            {"NotificationConfiguration": {"TopicConfigurations": [topic]}},
        ),
        (s3.put_bucket_lifecycle_configuration, {"LifecycleConfiguration": {"Rules": [rule]}}),
        (
            s3.put_bucket_website,
            {"WebsiteConfiguration": {"IndexDocument": {"Suffix": "index.html"}}},
        ),
    ):
        assert error_of(call, **name, **document) == ("NotImplemented", 501)
    for call, code in (
        (s3.get_bucket_lifecycle_configuration, "NoSuchLifecycleConfiguration"),
        (s3.get_bucket_encryption, "ServerSideEncryptionConfigurationNotFoundError"),
        (s3.get_bucket_website, "NoSuchWebsiteConfiguration"),
        (s3.get_bucket_replication, "ReplicationConfigurationNotFoundError"),
        (s3.get_object_lock_configuration, "ObjectLockConfigurationNotFoundError"),
    ):
        assert error_of(call, **name) == (code, 404)
    s3.delete_bucket_lifecycle(**name)
    s3.delete_bucket_website(**name)
