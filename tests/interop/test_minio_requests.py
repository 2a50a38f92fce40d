"""Sends the same requests to a real MinIO and to Holdfast in MinIO mode, and compares the responses."""

from __future__ import annotations

import re
import shutil

import pytest

from tests.compat.minio_sdks.differences import SDK_DIFFERENCES
from tests.interop import minio_extensions
from tests.interop.migration_api import MigrationApi
from tests.interop.minio_differences import DIFFERENCES
from tests.interop.minio_requests import (
    SCENARIOS,
    SOSAPI,
    USER,
    admin_regions,
    assume_role,
    session_keys,
)
from tests.interop.request_recorder import Recorder, describe_difference
from tests.servers import holdfast, minio
from tests.servers.process import ROOT, until

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(scope="module")
def old(servers):
    return minio.Minio(servers)


@pytest.fixture(scope="module")
def new(servers, old):
    return holdfast.Holdfast(
        servers,
        HOLDFAST_COMPATIBILITY="minio",
        HOLDFAST_WORKERS="2",
        HOLDFAST_REPLICATION_TARGETS=f"old={old.target}",
    )


def run_scenarios(server, keys):
    def mc(*words):
        minio.mc(server.servers, "admin", *words, it=server.target)

    mc("user", "add", "it", *USER)
    mc("policy", "attach", "it", "readonly", "--user", USER[0])
    recorder = Recorder(server.url, keys)
    for scenario in (*SCENARIOS, *minio_extensions.SCENARIOS):
        scenario(recorder)
    return recorder.summaries


def test_only_the_known_differences_remain(old, new):
    theirs = run_scenarios(old, (minio.USER, minio.PASSWORD))
    ours = run_scenarios(new, (holdfast.USER, holdfast.PASSWORD))
    assert theirs.keys() == ours.keys()
    found = {
        name: pair for name in theirs if (pair := describe_difference(theirs[name], ours[name]))
    }
    assert found == {name: pair for topic in DIFFERENCES.values() for name, pair in topic.items()}


def test_the_manual_lists_exactly_the_known_differences():
    section = (
        (ROOT / "docs/minio/compatibility.md").read_text().split("## Remaining differences")[1]
    )
    topics = set(re.findall(r"^\| (.+?) \|", section, re.MULTILINE)) - {"request", "---"}
    assert topics == DIFFERENCES.keys() | SDK_DIFFERENCES.keys()


def test_a_configured_region_does_not_apply_to_admin_requests(servers):
    old = minio.Minio(servers, region="eu-west-1")
    new = holdfast.Holdfast(servers, HOLDFAST_COMPATIBILITY="minio", HOLDFAST_REGION="eu-west-1")
    theirs = Recorder(old.url, (minio.USER, minio.PASSWORD))
    ours = Recorder(new.url, (holdfast.USER, holdfast.PASSWORD))
    for recorder in (theirs, ours):
        admin_regions(recorder)
        recorder.send("an S3 request for another region", "GET /bucket/key", region="auto")
    assert ours.summaries == theirs.summaries


def test_a_bucket_named_minio_keeps_its_keys(new):
    s3, path = Recorder(new.url, (holdfast.USER, holdfast.PASSWORD)), "/minio/admin/v3/info"
    s3.send("", "PUT /minio")
    s3.send("", f"PUT {path}", body="mine")
    assert s3.send("", f"GET {path}").body == b"mine"
    assert b'"servers"' in s3.send("", f"GET {path}", region="").body
    s3.send("", f"DELETE {path}")
    assert s3.attempt(f"GET {path}").outcome == "404 NoSuchKey"
    s3.send("", "DELETE /minio")
    until("the admin API", lambda: b'"servers"' in s3.attempt(f"GET {path}").body)


def test_capacity_is_that_of_the_drives_or_the_quota(new):
    s3 = Recorder(new.url, (holdfast.USER, holdfast.PASSWORD))

    def read():
        response = s3.attempt(f"GET /backups/{SOSAPI}/capacity.xml")
        names = ("Capacity", "Available", "Used")
        return [int(response.text(name)) for name in names] if response.status == 200 else None

    s3.send("", "PUT /backups")
    s3.send("", "PUT /backups/block", body=bytes(1000))
    capacity, available, _ = until(
        "the usage", lambda: (found := read()) and found[2] == 1000 and found
    )
    # Two of the four drives hold data. Each is a folder on the same file system and has a reserve of 100 MiB.
    assert capacity == 2 * (shutil.disk_usage(new.dir).total - 100 * 2**20) // 2**20 * 2**20
    assert 0 < available <= capacity
    minio.mc(new.servers, "quota", "set", "it/backups", "--size", "1MiB", it=new.target)
    until("the quota", lambda: read() == [2**20, 2**20 - 1000, 1000])


def test_a_rule_that_keeps_newer_versions_is_accepted_from_mc_and_migrated(old, new):
    for server, bucket in ((old, "it/kept"), (new, "it/kept-here")):
        for words in (
            ("mb",),
            ("version", "enable"),
            ("ilm", "rule", "add", "--noncurrent-expire-newer", "2"),
        ):
            minio.mc(server.servers, *words, bucket, it=server.target)
    (rule,) = new.s3.get_bucket_lifecycle_configuration(Bucket="kept-here")["Rules"]
    assert rule["NoncurrentVersionExpiration"] == {"NewerNoncurrentVersions": 2}
    plan = new.command("migrate", "plan", "old", "kept")  # exits with 1 if a setting would be lost
    assert "lifecycle" in plan


def test_slashes_and_forced_deletion_work_while_reads_fall_through(old, new):
    old.s3.create_bucket(Bucket="moving")
    old.s3.put_bucket_versioning(Bucket="moving", VersioningConfiguration={"Status": "Enabled"})
    for key in ("/up/a", "/up/b", "/up/c", "/up/d", "gone/a", "gone/a", "gone/b"):
        old.s3.put_object(Bucket="moving", Key=key, Body=key.encode())
    new.command("migrate", "start", "old", "moving", "--paused")
    s3 = Recorder(new.url, (holdfast.USER, holdfast.PASSWORD))
    for path in ("/up/a", "up/a", "//up/a"):
        assert s3.send("", f"GET /moving/{path}").body == b"/up/a"
    s3.send("", "PUT /moving//up/b", body="new")
    s3.send("", "PUT /moving/copy", {"x-amz-copy-source": "/moving//up/c"})
    s3.send("", "DELETE /moving//up/d")
    assert s3.attempt("DELETE /moving", minio_extensions.FORCE).outcome == "409 OperationAborted"
    s3.send("", "DELETE /moving/gone", minio_extensions.FORCE)
    new.command("migrate", "resume", "moving")
    MigrationApi(new).run(["moving"], "copy")
    keys = [one["Key"] for one in new.s3.list_objects_v2(Bucket="moving")["Contents"]]
    found = {key: s3.send("", f"GET /moving//{key}").body for key in keys}
    assert found == {"copy": b"/up/c", "up/a": b"/up/a", "up/b": b"new", "up/c": b"/up/c"}
    assert "Versions" not in new.s3.list_object_versions(Bucket="moving", Prefix="gone")


def test_a_session_ends_when_its_user_is_disabled(new):
    def mc(*words):
        minio.mc(new.servers, "admin", *words, it=new.target)

    keys = ("leaver", "leaver-secret-key")
    mc("user", "add", "it", *keys)
    mc("policy", "attach", "it", "readwrite", "--user", keys[0])
    s3 = Recorder(new.url, keys)
    session = session_keys(assume_role(s3, ""))
    until("the policy", lambda: s3.attempt("GET /", keys=session).outcome == "200")
    mc("user", "disable", "it", keys[0])
    until("the end", lambda: s3.attempt("GET /", keys=session).outcome == "400 InvalidToken")
