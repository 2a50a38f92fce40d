"""Generated histories with outages and a rolled-back or wiped target. Plain boto3 compares the two sides."""

from __future__ import annotations

import json
import random
import shutil
from collections import Counter
from datetime import UTC, datetime, timedelta

import pytest

from tests.interop.remote_targets import put_parts
from tests.servers.holdfast import Holdfast
from tests.servers.minio import Minio
from tests.servers.process import until

KEYS = ["a", "a-b", "dir-b/x", "dir/one", "dir/sub/two", "ü +%2F&<", "z"]
LOCK = {"ObjectLockEnabledForBucket": True}
UNTIL = datetime.now(UTC).replace(microsecond=0) + timedelta(days=30)


class Sites:
    def __init__(self, servers, kind):
        self.kind = kind
        self.target = Minio(servers) if kind == "minio" else Holdfast(servers, drives=1)
        self.data = self.target.dir / ("data" if kind == "minio" else "disk1")
        self.node = Holdfast(
            servers, drives=1, HOLDFAST_REPLICATION_TARGETS=f"backup={self.target.target}"
        )
        self.here, self.there = self.node.s3, self.target.s3

    def create(self, bucket, *, replicate=True):
        self.here.create_bucket(Bucket=bucket, **LOCK)
        self.there.create_bucket(Bucket=bucket, **LOCK)
        if replicate:
            self.replicate(bucket)

    def replicate(self, bucket):
        rule = {
            "Status": "Enabled",
            "Priority": 1,
            "Filter": {},
            "DeleteMarkerReplication": {"Status": "Enabled"},
            "Destination": {"Bucket": f"arn:aws:s3:backup::{bucket}"},
        }
        self.here.put_bucket_replication(
            Bucket=bucket, ReplicationConfiguration={"Role": "none", "Rules": [rule]}
        )

    def status(self, bucket):
        return json.loads(self.node.command("replication", "status", bucket, "--json"))

    def wait(self, *buckets):
        def is_idle(bucket):
            status = self.status(bucket)
            scan = status["resync"]
            is_scanning = scan["begun_s"] and not scan["finished_s"]
            return not (is_scanning or status["destinations"][0]["waiting"])

        for bucket in buckets:
            until(f"{bucket} is replicated", lambda bucket=bucket: is_idle(bucket), 120)

    def verify(self, bucket, *options, code):
        output = self.node.command("replication", "verify", bucket, *options, "--json", code=code)
        return json.loads(output)["destinations"][0]

    def resync(self, *buckets, options=()):
        for bucket in buckets:
            self.node.command("replication", "resync", bucket, *options)
        self.wait(*buckets)

    def problems(self):
        status = json.loads(self.node.command("status", "--json", code=None))
        return {one["code"] for one in status["problems"] if one["needs_action"]}


@pytest.fixture(scope="module", params=["holdfast", "minio"])
def sites(servers, request):
    sites = Sites(servers, request.param)
    yield sites
    sites.node.stop()
    sites.target.stop()


def list_key(s3, bucket, key):
    """Returns the key's versions, and whether it has a current object."""
    pages = s3.get_paginator("list_object_versions").paginate(Bucket=bucket, Prefix=key)
    versions = [one for page in pages for one in page.get("Versions", []) if one["Key"] == key]
    return versions, any(one["IsLatest"] for one in versions)


def read_state(s3, bucket):
    """Returns the current body of each key, and the tags and protection of each distinct body."""
    current, stored = {}, {}
    for key in KEYS:
        versions, _ = list_key(s3, bucket, key)
        for one in reversed(versions):  # of two copies of a version, the later one counts
            at = {"Bucket": bucket, "Key": key, "VersionId": one["VersionId"]}
            found = s3.get_object(**at)
            body = found["Body"].read()
            stored[key, body] = (
                s3.get_object_tagging(**at)["TagSet"],
                found.get("ObjectLockLegalHoldStatus") == "ON",
                found.get("ObjectLockRetainUntilDate"),
            )
            if one["IsLatest"]:
                current[key] = body
    return current, stored


def run_history(s3, bucket, rng, steps):
    for _ in range(steps):
        at = {"Bucket": bucket, "Key": rng.choice(KEYS)}
        versions, _ = list_key(s3, bucket, at["Key"])
        kind = rng.choice(["put"] * 4 + ["parts", "delete", "tag", "hold", "retain"])
        if kind == "parts":
            put_parts(s3, [rng.randbytes(3000)], **at)
        elif kind == "put" or not versions:
            s3.put_object(**at, Body=rng.randbytes(rng.randrange(8, 200)))
        elif kind == "delete":
            s3.delete_object(**at)
        else:
            at["VersionId"] = rng.choice(versions)["VersionId"]
            if kind == "tag":
                tags = [{"Key": "n", "Value": str(rng.random())}]
                s3.put_object_tagging(**at, Tagging={"TagSet": tags})
            elif kind == "hold":
                s3.put_object_legal_hold(**at, LegalHold={"Status": rng.choice(["ON", "OFF"])})
            else:
                retention = {"Mode": "GOVERNANCE", "RetainUntilDate": UNTIL}
                s3.put_object_retention(**at, Retention=retention)


@pytest.mark.ci_cases("holdfast-1", "minio-1")
@pytest.mark.parametrize("seed", range(1, 9))
def test_histories_converge_after_an_outage_a_rollback_and_a_wipe(sites, seed, tmp_path):
    rng, bucket = random.Random(seed), f"history{seed}"
    here, there, target = sites.here, sites.there, sites.target

    def check_damage_and_repair():
        lost = read_state(here, bucket)[1].keys() - read_state(there, bucket)[1].keys()
        found = sites.verify(bucket, code=1)
        kinds = Counter(one["kind"] for one in found["examples"])
        markers = len(here.list_object_versions(Bucket=bucket).get("DeleteMarkers", []))
        assert lost and kinds["missing"]
        assert len(lost) <= found["missing"] + found["unsent"] <= len(lost) + markers
        assert "ReplicationIncomplete" in sites.problems()
        sites.resync(bucket)
        assert read_state(there, bucket) == read_state(here, bucket), sites.status(bucket)
        if sites.kind == "holdfast":
            listings = [s3.list_object_versions(Bucket=bucket) for s3 in (here, there)]
            for kind in ("Versions", "DeleteMarkers"):
                ours, theirs = ([v["VersionId"] for v in one.get(kind, [])] for one in listings)
                assert ours == theirs
        row = sites.status(bucket)["destinations"][0]
        assert not any(row[name] for name in ("missing", "unsent", "failed", "superseded")), row

    sites.create(bucket, replicate=False)
    run_history(here, bucket, rng, 6)
    sites.replicate(bucket)
    run_history(here, bucket, rng, 12)
    sites.wait(bucket)
    target.stop()
    shutil.copytree(sites.data, tmp_path / "snapshot")
    run_history(here, bucket, rng, 8)
    target.start()
    run_history(here, bucket, rng, 12)
    sites.wait(bucket)

    target.stop()
    shutil.rmtree(sites.data)
    shutil.copytree(tmp_path / "snapshot", sites.data)
    target.start()
    check_damage_and_repair()

    target.stop()
    shutil.rmtree(sites.data)
    sites.data.mkdir()
    target.start()
    there.create_bucket(Bucket=bucket, **LOCK)
    check_damage_and_repair()
    assert sites.verify(bucket, "--content", code=0)["content_verified_s"]
    assert not sites.problems()
    here.delete_bucket_replication(Bucket=bucket)


@pytest.mark.full
def test_mistakes_at_the_target_are_found_and_the_remedies_work(sites):
    here, there, bucket = sites.here, sites.there, "mistakes"
    sites.create(bucket)
    for key in ("deleted", "hidden", "tagged", "kept"):
        here.put_object(Bucket=bucket, Key=key, Body=key.encode(), Tagging="a=1")
    sites.wait(bucket)
    sites.verify(bucket, "--content", code=0)

    (version,), _ = list_key(there, bucket, "deleted")
    there.delete_object(Bucket=bucket, Key="deleted", VersionId=version["VersionId"])
    marker = there.delete_object(Bucket=bucket, Key="hidden")["VersionId"]
    there.delete_object_tagging(Bucket=bucket, Key="tagged")
    there.put_object(Bucket=bucket, Key="only there", Body=b"")
    found = sites.verify(bucket, "--content", code=1)
    assert [(one["kind"], one["key"]) for one in found["examples"]] == [
        ("missing", "deleted"),
        ("superseded", "hidden"),
        ("different", "tagged"),
    ]
    assert marker in sites.node.command("replication", "status", bucket)
    assert sites.verify(bucket, code=1)["different"] == 1, "a listing cannot clear it"
    assert not list_key(there, bucket, "deleted")[0], "a comparison sends nothing"

    if sites.kind == "holdfast":
        there.delete_object(Bucket=bucket, Key="hidden", VersionId=marker)
    sites.resync(bucket, options=["--content"])
    assert not sites.problems()
    for key in ("deleted", "hidden", "tagged", "kept"):
        assert there.get_object(Bucket=bucket, Key=key)["Body"].read() == key.encode()
        assert there.get_object_tagging(Bucket=bucket, Key=key)["TagSet"]


@pytest.mark.full
def test_content_comparison_finds_an_object_that_the_target_lists_but_cannot_read(sites):
    here, there, bucket = sites.here, sites.there, "corrupt"
    data = random.Random(1).randbytes(9 << 20)
    sites.create(bucket)
    here.put_object(Bucket=bucket, Key="large", Body=data)
    here.put_object(Bucket=bucket, Key="small", Body=b"1")
    sites.wait(bucket)
    sites.target.stop()
    sample = data[6 << 20 :][:32]
    files = [path for path in sites.data.rglob("*") if path.is_file()]
    (path,) = [path for path in files if sample in path.read_bytes()]
    path.write_bytes(path.read_bytes().replace(sample, bytes(32)))
    sites.target.start()

    sites.verify(bucket, code=0)
    found = sites.verify(bucket, "--content", code=1)
    assert [(one["kind"], one["key"]) for one in found["examples"]] == [("different", "large")]
    if sites.kind == "holdfast":
        (version,), _ = list_key(there, bucket, "large")
        there.delete_object(Bucket=bucket, Key="large", VersionId=version["VersionId"])
    sites.resync(bucket, options=["--content"])
    assert there.get_object(Bucket=bucket, Key="large")["Body"].read() == data
    assert not sites.problems()


@pytest.mark.full
def test_keys_that_the_target_may_refuse_do_not_stop_a_comparison(sites):
    bucket = "odd-keys"
    sites.create(bucket, replicate=False)
    odd = [
        "/lead",
        "a//b",
        "a//c",
        "b/../c",
        "b/./d",
        "c/..",
        "folder/",
        "é" * 400,
        "\x01x",
        "x\\..\\y",
    ]
    for key in odd:
        sites.here.put_object(Bucket=bucket, Key=key, Body=b"")
    sites.replicate(bucket)
    for key in ("a/a", "b/z", "c/0", "d", "folder/x", "ü"):
        sites.here.put_object(Bucket=bucket, Key=key, Body=b"")
    sites.wait(bucket)
    found = sites.verify(bucket, code=1)
    assert (found["problem"], found["present"], found["unsent"]) == ("", 6, len(odd))
    sites.here.delete_bucket_replication(Bucket=bucket)


@pytest.mark.full
def test_a_key_that_minio_hides_from_listings_is_reported_and_not_sent_again(sites):
    bucket = "hidden-key"
    sites.create(bucket)
    for key in ("a", "a/b"):
        sites.here.put_object(Bucket=bucket, Key=key, Body=b"1")
    sites.wait(bucket)
    sent = sites.there.head_object(Bucket=bucket, Key="a/b")["VersionId"]
    is_listed = bool(list_key(sites.there, bucket, "a/b")[0])
    assert is_listed == (sites.kind == "holdfast")
    sites.resync(bucket)
    found = sites.verify(bucket, code=0 if is_listed else 1)
    assert [one["key"] for one in found["examples"] if one["detail"]] == ["a/b"] * (not is_listed)
    assert sites.there.head_object(Bucket=bucket, Key="a/b")["VersionId"] == sent
    for s3 in (sites.here, sites.there):
        for one in list_key(s3, bucket, "a")[0]:
            s3.delete_object(Bucket=bucket, Key="a", VersionId=one["VersionId"])
    sites.verify(bucket, code=0)
    sites.here.delete_bucket_replication(Bucket=bucket)


@pytest.mark.full
def test_folders_that_were_created_twice_or_deleted_are_no_difference(sites):
    here, bucket = sites.here, "folders"
    sites.create(bucket)
    for key in ("twice/", "twice/", "deleted/", "again/"):
        here.put_object(Bucket=bucket, Key=key, Body=b"")
    for key in ("deleted/", "again/"):
        here.delete_object(Bucket=bucket, Key=key)
    here.put_object(Bucket=bucket, Key="again/", Body=b"")
    sites.wait(bucket)
    sites.verify(bucket, "--content", code=0)
    for one in list_key(sites.there, bucket, "twice/")[0]:
        sites.there.delete_object(Bucket=bucket, Key="twice/", VersionId=one["VersionId"])
    sites.verify(bucket, code=1)
    sites.resync(bucket)
    assert list_key(sites.there, bucket, "twice/")[1] and not sites.problems()


@pytest.mark.ci_cases("minio")
def test_changes_made_without_a_rule_are_found_and_sent(sites):
    here, there, bucket = sites.here, sites.there, "rule-off"
    sites.create(bucket)
    for key in KEYS[:2]:
        here.put_object(Bucket=bucket, Key=key, Body=key.encode())
    sites.wait(bucket)
    here.delete_bucket_replication(Bucket=bucket)
    here.put_object_legal_hold(Bucket=bucket, Key=KEYS[0], LegalHold={"Status": "ON"})
    tags = {"TagSet": [{"Key": "a", "Value": "1"}]}
    here.put_object_tagging(Bucket=bucket, Key=KEYS[1], Tagging=tags)
    sites.replicate(bucket)
    assert sites.verify(bucket, code=1)["missing"] == 2
    sites.resync(bucket)
    assert read_state(there, bucket) == read_state(here, bucket) and not sites.problems()
    assert len(there.list_object_versions(Bucket=bucket)["Versions"]) == 2
