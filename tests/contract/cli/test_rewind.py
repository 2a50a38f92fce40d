"""After `holdfast bucket rewind`, clients see what they saw at that moment, and every version still exists."""

from __future__ import annotations

import random
import re
import uuid
from datetime import UTC, datetime, timedelta, timezone
from types import SimpleNamespace
from typing import Any

import pytest

from node.base.limits import MIN_PART_BYTES
from node.cli.client import RequestFailed
from node.cli.rewind.session import BucketSession
from tests.cluster.dev_cluster import run_cli
from tests.fakes.s3_server import ROOT, ROOT_SECRET, S3TestServer, make_s3_client
from tests.servers.process import until

KEYS = ("a", "a/../b", "a//", "a +%41?versionId=1", "a\x01\r\n<&>", "ä/猫", "/b")
ATTRIBUTES = {
    "ContentType": "text/x-note",
    "CacheControl": "max-age=5",
    "Metadata": {"note": "a  b", "empty": "", "word": "=?UTF-8?B?54yr?=", "bad": "=?UTF-8?B?a?="},
    "Tagging": "k%20%2B=v%3D&empty=",
    "ServerSideEncryption": "aws:kms",
    "WebsiteRedirectLocation": "/other",
    "StorageClass": "REDUCED_REDUNDANCY",
    "ChecksumAlgorithm": "SHA256",
    "ACL": "authenticated-read",
}


class Bucket:
    def __init__(self, world: S3TestServer, s3: Any, **options: Any) -> None:
        self.world, self.s3, self.name = world, s3, uuid.uuid4().hex
        self.call("create_bucket", **options)
        self.set_versioning("Enabled")

    def call(self, operation: str, **arguments: Any) -> Any:
        return getattr(self.s3, operation)(Bucket=self.name, **arguments)

    def set_versioning(self, status: str) -> None:
        self.call("put_bucket_versioning", VersioningConfiguration={"Status": status})

    def put(self, key: str, body: bytes, **attributes: Any) -> None:
        self.call("put_object", Key=key, Body=body, **attributes)

    def upload(self, key: str, bodies: dict[int, bytes], **attributes: Any) -> None:
        upload = self.call("create_multipart_upload", Key=key, **attributes)["UploadId"]
        at, parts = {"Key": key, "UploadId": upload}, []
        checksum = {n: v for n, v in attributes.items() if n == "ChecksumAlgorithm"}
        for number, body in bodies.items():
            part = self.call("upload_part", **at, **checksum, PartNumber=number, Body=body)
            digests = {n: v for n, v in part.items() if n in ("ETag", "ChecksumSHA256")}
            parts.append({"PartNumber": number, **digests})
        self.call("complete_multipart_upload", **at, MultipartUpload={"Parts": parts})

    def read_all(self) -> dict[str, Any]:
        found = {}
        for key in (each["Key"] for each in self.call("list_objects_v2").get("Contents", ())):
            got = self.call("get_object", Key=key, ChecksumMode="ENABLED")
            found[key] = got | dict.fromkeys(("ResponseMetadata", "VersionId", "LastModified")) | {
                "Body": got["Body"].read(),
                "Tags": sorted(map(str, self.call("get_object_tagging", Key=key)["TagSet"])),
                "Grants": sorted(map(str, self.call("get_object_acl", Key=key)["Grants"])),
            }  # fmt: skip
        return found

    def read_bodies(self) -> dict[str, bytes]:
        return {key: each["Body"] for key, each in self.read_all().items()}

    def list_versions(self) -> set[tuple[str, str, datetime]]:
        page = self.call("list_object_versions")
        entries = page.get("Versions", []) + page.get("DeleteMarkers", [])
        return {(each["Key"], each["VersionId"], each["LastModified"]) for each in entries}

    def rewind(self, moment: object, *options: str, code: int = 0, keys=(ROOT, ROOT_SECRET)) -> str:
        settings = {"HOLDFAST_ROOT_USER": keys[0], "HOLDFAST_ROOT_PASSWORD": keys[1]}
        words = ("bucket", "rewind", self.name, "--endpoint", self.world.url, "--to", str(moment))
        done = run_cli(settings, *words, *options)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr


def mark_moment() -> datetime:
    """Returns a time that separates earlier writes from later ones, although listings have only milliseconds."""
    moment = datetime.now(timezone(timedelta(hours=-3.5)))
    until("a later time", lambda: datetime.now(UTC) - moment > timedelta(milliseconds=1), step_s=0)
    return moment


@pytest.fixture(scope="module")
def s3(world: S3TestServer) -> Any:
    """A client that can parse the responses that echo a key with a control character."""

    def remove_control_character(response_dict: dict[str, Any], **_: Any) -> None:
        body = response_dict["body"]
        if isinstance(body, bytes) and b"MultipartUploadResult" in body:
            # botocore has already turned the status of a response that it cannot parse into 500.
            response_dict.update(body=body.replace(b"&#x1;", b""), status_code=200)

    client = make_s3_client(world)
    client.meta.events.register_first("before-parse.s3", remove_control_character)
    return client


@pytest.fixture
def bucket(world: S3TestServer, s3: Any) -> Bucket:
    return Bucket(world, s3)


@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(n, marks=pytest.mark.full) for n in range(2, 16))]
)
def test_a_rewind_restores_what_clients_saw(world, s3, monkeypatch, seed: int) -> None:
    rng, bucket = random.Random(seed), Bucket(world, s3, ObjectOwnership="ObjectWriter")
    bucket.call("delete_public_access_block")
    monkeypatch.setattr("node.cli.rewind.history.PAGE_VERSIONS", rng.choice((1, 2, 3, 7)))
    snapshots = []
    for status in ("Suspended", "Enabled", "Enabled", "Enabled"):
        bucket.set_versioning(status)
        for key in rng.choices(KEYS, k=8):
            attributes = {n: v for n, v in ATTRIBUTES.items() if rng.random() < 0.4}
            body, kind = rng.choice((b"", b"one", b"two")), rng.randrange(4)
            if kind == 0:
                bucket.call("delete_object", Key=key)
            elif kind == 1:
                bucket.upload(key, {1: body}, **attributes)
            else:
                bucket.put(key, body, **attributes)
        snapshots.append((mark_moment(), bucket.read_all()))
    for prefix in ("", rng.choice(("a", "a/", "a +", "ä")), ""):
        (moment, then), now = rng.choice(snapshots[:-1]), snapshots[-1][1]
        before = bucket.list_versions()
        if not any(key.startswith(prefix) and time <= moment for key, _, time in before):
            bucket.rewind(moment, "--prefix", prefix, code=1)
            assert bucket.list_versions() == before
            continue
        plan = bucket.rewind(moment, "--prefix", prefix, "--dry-run")
        assert bucket.list_versions() == before
        bucket.rewind(moment, "--prefix", prefix)
        expected = {key: each for key, each in now.items() if not key.startswith(prefix)}
        expected |= {key: each for key, each in then.items() if key.startswith(prefix)}
        assert bucket.read_all() == expected
        bucket.rewind(moment, "--prefix", prefix)
        after = bucket.list_versions()
        changed = sorted(key for key in KEYS if now.get(key) != expected.get(key))
        assert before <= after and sorted(key for key, *_ in after - before) == changed
        assert sorted(key for key in KEYS if f" {key!r}\n" in plan) == changed
        snapshots.append((mark_moment(), expected))


@pytest.mark.parametrize(("last", "attributes"), [(4, {}), (2, {"ChecksumAlgorithm": "SHA256"})])
def test_parts_keep_their_etag_and_checksum(bucket: Bucket, last: int, attributes) -> None:
    bucket.upload("film", {1: bytes(MIN_PART_BYTES + 1), last: b"end"}, **attributes)
    moment, then = mark_moment(), bucket.read_all()
    bucket.put("film", b"ransom")
    bucket.rewind(moment)
    assert bucket.read_all() == then


def test_the_last_of_several_versions_with_the_same_time_wins(bucket: Bucket, monkeypatch) -> None:
    moment = datetime.now(UTC).replace(microsecond=0) - timedelta(seconds=1)
    with monkeypatch.context() as patch:
        patch.setattr(type(bucket.world.clock), "now", lambda _: moment.timestamp())
        for key in ("kept", "gone"):
            bucket.put(key, b"first")
            bucket.call("delete_object", Key=key)
        bucket.put("kept", b"last")
    assert {modified for *_, modified in bucket.list_versions()} == {moment}
    for key in ("kept", "gone"):
        bucket.put(key, b"later")
    bucket.rewind(moment)
    assert bucket.read_bodies() == {"kept": b"last"}


def test_concurrent_writes_win_and_a_second_run_finishes(bucket: Bucket, monkeypatch) -> None:
    bucket.put("changed", b"old")
    bucket.upload("deleted", {1: b"old"})
    moment, then, request = mark_moment(), bucket.read_all(), BucketSession.request
    bucket.call("delete_object", Key="deleted")
    for key in ("changed", "created"):
        bucket.put(key, b"new")

    def write_first(session: BucketSession, method: str, key: str, *rest: Any) -> Any:
        if method != "GET":
            bucket.put(key, b"concurrent")
        return request(session, method, key, *rest)

    with monkeypatch.context() as patch:
        patch.setattr(BucketSession, "request", write_first)
        bucket.rewind(moment, code=1)
    assert list(bucket.read_bodies().values()) == [b"concurrent"] * 3
    assert not bucket.call("list_multipart_uploads").get("Uploads")
    bucket.rewind(moment)
    assert bucket.read_all() == then


def test_customer_keys_block_only_the_versions_that_need_them(bucket: Bucket) -> None:
    customer = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    bucket.put("private", b"old", **customer)
    bucket.put("ransomed", b"old")
    moment = mark_moment()
    bucket.put("private", b"new")
    bucket.put("ransomed", b"old", **customer)
    assert "SSE-C" in bucket.rewind(moment, code=1)
    assert bucket.read_bodies() == {"private": b"new", "ransomed": b"old"}


def test_locked_versions_stay_and_default_encryption_causes_no_second_copy(world, s3) -> None:
    bucket = Bucket(world, s3, ObjectLockEnabledForBucket=True)
    bucket.put("changed", b"old", ObjectLockLegalHoldStatus="ON")
    moment = mark_moment()
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
    bucket.call("put_bucket_encryption", ServerSideEncryptionConfiguration={"Rules": [rule]})
    for key in ("changed", "created"):
        bucket.put(key, b"new", ObjectLockLegalHoldStatus="ON")
    for _ in range(2):
        bucket.rewind(moment)
    assert bucket.read_bodies() == {"changed": b"old"} and len(bucket.list_versions()) == 5


@pytest.mark.parametrize("cause", ["lifecycle", "null version"])
def test_a_key_whose_history_may_be_incomplete_needs_force(
    bucket: Bucket, cause: str, monkeypatch
) -> None:
    bucket.put("old", b"old")
    moment = mark_moment()
    later = SimpleNamespace(now=lambda _: moment + timedelta(days=3))
    monkeypatch.setattr("node.cli.rewind.rewinder.datetime", later)
    if cause == "lifecycle":
        rule = {
            "Status": "Enabled",
            "Filter": {},
            "NoncurrentVersionExpiration": {"NoncurrentDays": 2},
        }
        bucket.call("put_bucket_lifecycle_configuration", LifecycleConfiguration={"Rules": [rule]})
    else:
        bucket.set_versioning("Suspended")
    bucket.put("key", b"new")
    bucket.set_versioning("Enabled")
    bucket.rewind(moment, code=1)
    assert bucket.read_bodies() == {"key": b"new", "old": b"old"}
    bucket.rewind(moment, "--force")
    assert bucket.read_bodies() == {"old": b"old"}


def test_bad_times_missing_rights_and_suspended_versioning_change_nothing(bucket: Bucket) -> None:
    bucket.put("old", b"old")
    moment = mark_moment()
    bucket.put("key", b"new")
    before = bucket.list_versions()
    for text in ("yesterday", "2020-01-01", "2020-01-01T10:00", "9999-01-01T00:00Z"):
        bucket.rewind(text, code=2)
    with bucket.world.guest_allowed("s3:Get*", "s3:List*"):
        assert "AccessDenied" in bucket.rewind(moment, code=1, keys=bucket.world.guest_key)
    bucket.set_versioning("Suspended")
    bucket.rewind(moment, "--force", code=1)
    assert bucket.list_versions() == before


def test_a_mistyped_year_or_prefix_is_refused(bucket: Bucket) -> None:
    bucket.put("key", b"new")
    for text in ("2020-01-01T00:00Z", "2020-01-01 00:00 UTC", "2020-01-01 00:00:00 UTC"):
        for options in ((), ("--dry-run",)):
            assert "2020-01-01T00:00:00+00:00" in bucket.rewind(text, *options, code=1)
    assert "'nope'" in bucket.rewind(mark_moment(), "--prefix", "nope", "--force", code=1)
    assert bucket.read_bodies() == {"key": b"new"}
    bucket.rewind("2020-01-01T00:00Z", "--force")
    assert bucket.read_bodies() == {}


def test_a_time_before_the_upload_is_refused_with_one_that_works(bucket: Bucket) -> None:
    bucket.put("key", b"first")
    mark_moment()
    bucket.put("key", b"second")
    advised = re.findall(r"\S+Z", bucket.rewind("1h", code=1))[-1]
    bucket.rewind(advised)
    assert bucket.read_bodies() == {"key": b"first"}


def test_a_duration_is_a_time_ago_and_the_output_names_that_time(bucket: Bucket) -> None:
    bucket.put("key", b"new")
    output = bucket.rewind("1h", "--force")
    named = datetime.fromisoformat(output.partition("--to ")[2].partition(".")[0])
    assert timedelta(hours=1) <= datetime.now(UTC) - named < timedelta(hours=2)
    assert bucket.read_bodies() == {}


@pytest.mark.parametrize(
    ("error", "code"), [(KeyboardInterrupt(), 130), (RequestFailed("QuotaExceeded: full", 403), 1)]
)
def test_a_rewind_that_stops_early_says_how_to_continue(bucket, monkeypatch, error, code) -> None:
    def fail_after_first(session: BucketSession, method: str, key: str, *rest: Any) -> Any:
        if method == "PUT" and key != "a":
            raise error
        return request(session, method, key, *rest)

    keys, request = "abcdefghij", BucketSession.request
    for body in (b"old", b"new"):
        moment = mark_moment()
        for key in keys:
            bucket.put(key, body)
    with monkeypatch.context() as patch:
        patch.setattr(BucketSession, "request", fail_after_first)
        output = bucket.rewind(moment, code=code)
    assert "1 restored" in output and "repeat" in output and "'j'" not in output
    bucket.rewind(moment)
    assert bucket.read_bodies() == dict.fromkeys(keys, b"old")
