"""`holdfast server` on folders that real MinIO wrote. Plain boto3 compares the two servers."""

from __future__ import annotations

import json
import os
import random
import shutil
from collections.abc import Iterator
from typing import Any

import pytest
from botocore.exceptions import ClientError

from node.cli.client import RequestFailed
from tests.interop import comparer, source_data
from tests.interop.source_data import MIB
from tests.servers.holdfast import PASSWORD, USER
from tests.servers.minio import mc
from tests.servers.process import Servers, request, until
from tests.servers.takeover import COMPRESSION, MinioFolders, Successor, pause_before_the_copy

BUCKETS = {"plain": False, "versions": True, "locked": True}  # whether each is versioned
UNUSUAL_USERS = ("root", "Writer", "ä+b@example.com", "root-access-keys")
GET_ONLY = {
    "Version": "2012-10-17",
    "Statement": [{"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::plain/*"]}],
}  # fmt: skip


@pytest.fixture
def servers() -> Iterator[Servers]:
    with Servers() as started:
        yield started


def error_of(call: Any, **parameters: Any) -> str:
    try:
        call(**parameters)
    except ClientError as error:
        return str(error.response["Error"]["Code"])
    return "succeeds"


def read(s3: Any, bucket: str, key: str, **options: Any) -> bytes:
    return s3.get_object(Bucket=bucket, Key=key, **options)["Body"].read()


def make_text(size: int) -> bytes:
    """Some lines repeat at once, some far apart and some never, which uses each kind of copy in S2."""
    rng, pieces, total = random.Random(size), [], 0
    lines = [b"%x line\n" % rng.getrandbits(rng.randrange(8, 800)) for _ in range(3000)]
    while total < size:
        noise = rng.randbytes(rng.choice((0, 0, 70, 3000)))
        pieces += [rng.choice(lines) * rng.choice((1, 1, 3, 40, 900)), noise]
        total += len(pieces[-2]) + len(noise)
    return b"".join(pieces)[:size]


def fill(s3: Any) -> None:
    for bucket in BUCKETS:
        s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=bucket == "locked")
    source_data.put_common_objects(s3, "plain")
    source_data.put_version_histories(s3, "versions")
    source_data.put_locked_objects(s3, "locked")
    at, two = {"Bucket": "plain", "ContentType": "text/plain"}, {1: 5 * MIB, 2: 9}
    s3.put_object(**at, Key="tagged", Body=b"t", Tagging="a=1&b+c=d%2Fe&empty=")
    s3.put_object(**at, Key="reduced", Body=os.urandom(MIB + 1), StorageClass="REDUCED_REDUNDANCY")
    raw = {"x-amz-meta-city": "Zürich 東京", "Content-Type": "text/plain"}
    source_data.put_raw_headers(s3, "plain", "utf-8", raw)
    source_data.put_parts(s3, "plain", "parts/empty-last", {1: 5 * MIB, 2: 0})
    source_data.put_parts(s3, "plain", "sums/composite", two, ChecksumAlgorithm="SHA256")
    full = {"ChecksumAlgorithm": "CRC32", "ChecksumType": "FULL_OBJECT"}
    source_data.put_parts(s3, "plain", "sums/full", two, **full)
    for size in (9000, 2 * MIB, 11 * MIB):  # inline, without an index, and with one
        s3.put_object(**at, Key=f"{size}.log", Body=make_text(size))
    source_data.put_parts(s3, "plain", "parts.log", two)
    source_data.put_many_versions(s3, "locked", "many", 130)
    for number, size in enumerate((9, 9, 9, 600_000, 600_000, 600_000, 600_000)):
        name = {"Bucket": "plain", "Key": f"self-copied/{number}"}
        s3.put_object(**name, Body=os.urandom(size))
        s3.copy_object(**name, CopySource=name, MetadataDirective="REPLACE", ContentType="a/b")
    # This copy shares its files with its source.
    shared = {"Bucket": "locked", "Key": "shared"}
    first = s3.put_object(**shared, Body=os.urandom(17 * MIB))["VersionId"]
    replaced = {"MetadataDirective": "REPLACE", "Metadata": {"a": "b"}}
    s3.copy_object(**shared, CopySource=shared | {"VersionId": first}, **replaced)


def observe(s3: Any) -> dict[str, Any]:
    found = {"buckets": [each["Name"] for each in s3.list_buckets()["Buckets"]]}
    for bucket, versioned in BUCKETS.items():
        found[bucket] = (
            comparer.snapshot(s3, bucket, versioned, lambda _, n: n < 9),
            comparer.read_settings(s3, bucket),
        )
    for prefix, delimiter in (("", "/"), ("a", "/"), ("a/", "/"), ("a/b", ""), ("s", "/")):
        pages = s3.get_paginator("list_objects_v2").paginate(
            Bucket="plain", Prefix=prefix, Delimiter=delimiter, PaginationConfig={"PageSize": 2}
        )
        found[prefix, delimiter] = sorted(
            pages.search("[Contents[].Key, CommonPrefixes[].Prefix][]")
        )
    for first in (0, MIB - 1, 9 * MIB + 5):
        for key in (f"{11 * MIB}.log", "parts/uneven"):
            found[key, first] = read(s3, "plain", key, Range=f"bytes={first}-{first + 70_000}")
    return found


def assert_same(expected: dict[str, Any], actual: dict[str, Any]) -> None:
    for name in expected:
        if name in BUCKETS:
            assert comparer.diff_snapshots(expected[name][0], actual[name][0]) == []
            assert expected[name][1] == actual[name][1]
        else:
            assert expected[name] == actual[name], name


@pytest.mark.parametrize("count", [4, pytest.param(1, marks=pytest.mark.full)])
def test_clients_see_what_minio_served_before_during_and_after_the_copy(servers, count):
    minio = MinioFolders(servers, servers.dir, count, **COMPRESSION)
    node = Successor(minio, HOLDFAST_WORKERS="2")
    with minio:
        pass
    pause_before_the_copy(node)
    with minio:
        fill(minio.s3)
        minio.mc("tag", "set", "old/plain", "team=storage")
        minio.mc("ilm", "rule", "add", "--expire-days", "300", "old/plain")
        expected = observe(minio.s3)
    assert sum(file.stat().st_size for file in minio.drives[0].glob("plain/*.log/*/*")) < 9 * MIB
    files = minio.hash_files()

    with node:
        assert_same(expected, observe(node.s3))
        assert [each["versions"] for each in node.migrations().values()] == [0, 0, 0]
        assert "jobs resume migration" in node.migrations()["plain"]["waits"]
        held = next(version for key, version in expected["locked"][0] if key == "held")
        at = {"Bucket": "locked", "Key": "held", "VersionId": held}
        assert error_of(node.s3.delete_object, **at) == "AccessDenied"

        node.command("jobs", "resume", "migration")
        assert [each["unproven"] for each in node.wait_until_idle().values()] == ["", "", ""]
        assert minio.hash_files() == files
        node.finish()
        assert minio.list_entries() == {".holdfast", ".minio.sys"}
    for drive in minio.drives:
        shutil.rmtree(drive / ".minio.sys")
    with node:
        assert_same(expected, observe(node.s3))


def test_identities_and_settings_are_taken_over_once(servers):
    minio = MinioFolders(servers, servers.dir, 1)
    (servers.dir / "get.json").write_text(json.dumps(GET_ONLY))
    with minio:
        minio.mc("mb", "old/plain", "old/public", "old/empty")
        for bucket in ("plain", "public"):
            minio.s3.put_object(Bucket=bucket, Key="k", Body=b"data")
        for command in (
            "anonymous set download old/public",
            "quota set old/public --size 1GiB",
            "admin policy create old get get.json",
            *(f"admin user add old {name} {name}-secret" for name in ("writer", "member", "off")),
            "admin policy attach old readwrite --user writer",
            "admin policy attach old readwrite --user off",
            "admin user disable old off",
            "admin group add old staff member",
            "admin policy attach old readonly --group staff",
            "admin user svcacct add old writer --access-key narrow --secret-key narrow-secret --policy get.json",
            "admin user svcacct add old writer --access-key wide --secret-key wide-secret",
            f"admin user svcacct add old {USER} --access-key roots --secret-key roots-secret",
            *(f"admin user add old {name} {name}-secret" for name in UNUSUAL_USERS),
        ):  # fmt: skip
            minio.mc(*command.split())
        minio.mc("admin", "group", "add", "old", "Dev Team", *UNUSUAL_USERS[2:])
        minio.mc("admin", "policy", "attach", "old", "readwrite", "--group", "Dev Team")
        created = minio.s3.list_buckets()["Buckets"][0]["CreationDate"]
        expected = probe_rights(minio)
    assert {"succeeds", "AccessDenied", "InvalidAccessKeyId"} == {*expected.values()}

    with Successor(minio) as node:
        assert probe_rights(node) == expected
        assert request("GET", f"{node.url}/public/k").body == b"data"
        assert request("GET", f"{node.url}/plain/k").status == 403
        assert "1.0 GiB" in mc(servers, "quota", "info", "new/public", new=node.target)
        assert node.s3.list_buckets()["Buckets"][0]["CreationDate"] == created.replace(
            microsecond=0
        )
        assert "not taken over" not in node.command("status", code=None)
        mc(
            servers,
            "admin",
            "policy",
            "detach",
            "new",
            "readonly",
            "--group",
            "staff",
            new=node.target,
        )
        mc(servers, "admin", "user", "rm", "new", "writer", new=node.target)
        assert node.client("iam").get_group(GroupName="Dev Team")["Users"]
        node.s3.delete_object(Bucket="plain", Key="k")
        node.restart()
        rights = probe_rights(node)
        assert rights["writer", "get"] == "InvalidAccessKeyId"
        assert rights["member", "get"] == "AccessDenied"
        assert rights["roots", "get"] == "NoSuchKey"


def probe_rights(server: MinioFolders | Successor) -> dict[tuple[str, str], str]:
    found = {}
    for key in ("writer", "member", "off", "narrow", "wide", "roots", *UNUSUAL_USERS):
        s3 = server.client("s3", (key, f"{key}-secret"))
        found[key, "get"] = error_of(s3.get_object, Bucket="plain", Key="k")
        found[key, "list"] = error_of(s3.list_objects_v2, Bucket="plain")
        found[key, "put"] = error_of(s3.put_object, Bucket="plain", Key="new")
    return found


def test_what_cannot_be_read_is_named_and_kept_and_comes_by_live_migration(servers):
    cold = MinioFolders(servers, servers.dir / "cold", 1)
    minio = MinioFolders(servers, servers.dir, 1, MINIO_KMS_SECRET_KEY=f"key:{'A' * 43}=")
    node = Successor(minio, HOLDFAST_REPLICATION_TARGETS=f"old={minio.target} cold={cold.target}")
    data = os.urandom(300_000)
    with cold:
        with minio:
            cold.s3.create_bucket(Bucket="tier")
            minio.mc("mb", "old/mixed", "old/first")
            minio.s3.put_object(Bucket="first", Key="k", Body=b"data")
            tier = ("--endpoint", cold.url, "--access-key", USER, "--secret-key", PASSWORD)
            minio.mc("ilm", "tier", "add", "minio", "old", "COLD", *tier, "--bucket", "tier")
            rule = ("--transition-days", "0", "--transition-tier", "COLD", "--prefix", "tiered")
            minio.mc("ilm", "rule", "add", "old/mixed", *rule)
            for key in ("tiered", "plain", "damaged", "overwritten"):
                minio.s3.put_object(Bucket="mixed", Key=key, Body=data)
            minio.s3.put_object(Bucket="mixed", Key="encrypted", Body=data, **source_data.SSE_S3)
            until("the transition", lambda: not any(minio.drives[0].glob("mixed/tiered/*/part.1")))
            assert "MinIO is running" in node.start_refused()
        (shard,) = minio.drives[0].glob("mixed/damaged/*/part.1")
        intact = shard.read_bytes()
        shard.write_bytes(intact[:-1] + bytes([intact[-1] ^ 1]))

        with node:
            listed = node.s3.list_objects_v2(Bucket="mixed")["Contents"]
            assert [each["Size"] for each in listed] == [len(data)] * 5
            named = " ".join(node.wait_until_idle()["mixed"]["reports"]["copy"]["named"])
            reasons = {
                "tiered": "remote tier",
                "encrypted": "is encrypted",
                "damaged": "is damaged",
            }
            for key, reason in reasons.items():
                with pytest.raises(
                    ClientError, match=f"InvalidObjectState.*{reason}.*live migration"
                ):
                    read(node.s3, "mixed", key)
                assert f"{key}: MinIO's original" in named
            assert "rule" in node.command("status", code=None)
            files, settings = minio.hash_files(), ("--accept-loss", "server-settings")
            refusal = node.command("migrate", "finish", "--all", *settings, code=1)
            assert "mixed has not passed verification" in refusal
            refusal = node.command("migrate", "reclaim", "--all", "--yes", *settings, code=1)
            assert "mixed/encrypted" in refusal and "--accept-loss objects,lifecycle" in refusal
            with pytest.raises(RequestFailed, match="NotAllCarried"):
                node.call_admin("POST", "/migrations/first/tasks/reclaim")
            assert minio.hash_files() == files
            node.command("migrate", "finish", "first", *settings)
            node.s3.put_object(Bucket="mixed", Key="overwritten", Body=b"newer")
            node.s3.delete_object(Bucket="mixed", Key="plain")
            assert "migrate live" in node.command("migrate", "back", "mixed", code=1)

            shard.write_bytes(intact)
            with minio:
                with pytest.raises(ClientError, match="ServiceUnavailable"):
                    read(node.s3, "mixed", "damaged")
                assert "not the MinIO of these" in node.command("migrate", "live", "cold", code=1)
                node.command("migrate", "live", "old")
                node.restart()
                for key in ("tiered", "encrypted", "damaged"):
                    assert read(node.s3, "mixed", key) == data
                node.command("migrate", "back", "mixed", "--accept-loss", "lifecycle")
                assert read(minio.s3, "mixed", "overwritten") == b"newer"
                assert error_of(minio.s3.head_object, Bucket="mixed", Key="plain") == "404"
                minio.s3.put_object(Bucket="mixed", Key="overwritten", Body=b"newest")
    assert "continue the live migration" in node.start_refused()
    node.env["HOLDFAST_MINIO_CHANGES"] = "merge"
    with node:
        node.wait_until_idle()
        assert read(node.s3, "mixed", "overwritten") == b"newest"
        assert read(node.s3, "mixed", "encrypted") == data
        assert read(node.s3, "first", "k") == b"data"


def test_a_minio_that_has_run_since_is_detected_and_its_changes_can_be_merged(servers):
    minio = MinioFolders(servers, servers.dir, 2)
    with minio:
        minio.mc("mb", "old/data")
        for key in ("kept", "changed", "removed", "tagged"):
            minio.s3.put_object(Bucket="data", Key=key, Body=b"first")
    with Successor(minio) as node:
        node.wait_until_idle()
        node.s3.put_object(Bucket="data", Key="ours", Body=b"holdfast")
    with minio:
        assert read(minio.s3, "data", "kept") == b"first"
        assert [each["Name"] for each in minio.s3.list_buckets()["Buckets"]] == ["data"]
        minio.s3.put_object(Bucket="data", Key="changed", Body=b"second")
        minio.s3.put_object(Bucket="data", Key="added", Body=b"second")
        minio.s3.delete_object(Bucket="data", Key="removed")
        minio.mc("tag", "set", "old/data/tagged", "a=b")

    assert "HOLDFAST_MINIO_CHANGES=merge" in node.start_refused()
    node.env["HOLDFAST_MINIO_CHANGES"] = "merge"
    with node:
        assert node.wait_until_idle()["data"]["unproven"] == ""
        keys = [each["Key"] for each in node.s3.list_objects_v2(Bucket="data")["Contents"]]
        assert {key: read(node.s3, "data", key) for key in keys} == {
            **dict.fromkeys(("added", "changed"), b"second"),
            **dict.fromkeys(("kept", "tagged"), b"first"),
            "ours": b"holdfast",
        }
        assert node.s3.get_object_tagging(Bucket="data", Key="tagged")["TagSet"]
        node.restart(HOLDFAST_MINIO_CHANGES=None)


@pytest.mark.ci_cases("False")
@pytest.mark.parametrize("is_cleaned", [False, True])
def test_what_minio_writes_after_the_end_is_reported_until_it_is_copied(servers, is_cleaned):
    minio = MinioFolders(servers, servers.dir, 1)
    (folder,) = minio.drives

    def is_reported():
        return "MinIO has run on" in " ".join(node.command("status", code=None).split())

    with minio:
        minio.mc("mb", "old/data")
        for key in ("first", "both"):
            minio.s3.put_object(Bucket="data", Key=key, Body=b"first")
    with Successor(minio) as node:
        node.wait_until_idle()
        node.command("migrate", "finish", "--all")
        node.restart()
        assert not is_reported()
    if is_cleaned:
        shutil.rmtree(folder / ".minio.sys")
    with minio:
        minio.mc("mb", "old/data")
        for key in ("late", "both"):
            minio.s3.put_object(Bucket="data", Key=key, Body=b"late")
    with node:
        assert is_reported()
        with minio:
            buckets, aliases = ("old/data", "new/data"), {"old": minio.target, "new": node.target}
            mc(servers, "mirror", *buckets, code=None, **aliases)
            assert read(node.s3, "data", "both") == b"first"
            assert "data/both" in mc(servers, "diff", *buckets, code=None, **aliases)
            mc(servers, "mirror", "--overwrite", *buckets, **aliases)
            assert read(node.s3, "data", "both") == b"late"
        for name in ("data", ".minio.sys"):
            shutil.rmtree(folder / name)
        node.restart()
        assert not is_reported()
        assert [read(node.s3, "data", key) for key in ("first", "late")] == [b"first", b"late"]


def test_drives_that_cannot_be_taken_over_are_refused_and_left_untouched(servers):
    minio = MinioFolders(servers, servers.dir, 4, MINIO_KMS_SECRET_KEY=f"key:{'A' * 43}=")
    with minio:
        minio.mc("admin", "user", "add", "old", "user", "user-secret")
    files, node = minio.hash_files(), Successor(minio)
    assert "identity.json is encrypted" in node.start_refused()
    minio.argument = f"{servers.dir}/d{{1...2}}"
    assert "has 4 drives, and the command names 2" in node.start_refused()
    assert minio.hash_files() == files
    assert minio.list_entries() == {".minio.sys"}
    (minio.drives[0] / ".minio.sys/format.json").write_text(
        '{"version":"1","format":"fs","id":"1"}'
    )
    minio.argument = str(minio.drives[0])
    refusal = node.start_refused()
    assert "older format 'fs'" in refusal
    assert "holdfast migrate" in refusal


def test_an_original_is_deleted_only_if_its_copy_can_be_read(servers):
    """Also: a download outlives its original, and a half-done deletion is completed."""
    minio, data = MinioFolders(servers, servers.dir, 4), os.urandom(60 * MIB)
    node = Successor(minio, HOLDFAST_FEATURE_LEVEL="7")  # at which tagging copies one version
    with minio:
        pass
    pause_before_the_copy(node)
    with minio:
        minio.mc("mb", "old/large", "old/data")
        minio.s3.put_object(Bucket="large", Key="download", Body=data)
        for key in ("half", "corrupt"):
            minio.s3.put_object(
                Bucket="data", Key=key, Body=data[: 3 * MIB], StorageClass="REDUCED_REDUNDANCY"
            )
    with node:
        body = node.s3.get_object(Bucket="large", Key="download")["Body"]
        start = body.read(MIB)
        node.command("migrate", "pause", "data")
        node.command("jobs", "resume", "migration")
        node.command("migrate", "reclaim", "large", "--yes")
        assert not any(minio.drives[0].glob("large/*"))
        assert start + body.read() == data

        def list_shards() -> set[Any]:
            return {file for drive in minio.drives for file in drive.glob(".holdfast/shards/*/*")}

        before = list_shards()
        tags = {"TagSet": [{"Key": "copied", "Value": "now"}]}
        node.s3.put_object_tagging(Bucket="data", Key="corrupt", Tagging=tags)
        copy = list_shards() - before
        assert len(copy) == 4
        for file in copy:
            file.write_bytes(bytes(file.stat().st_size))
        node.s3.put_object_tagging(Bucket="data", Key="half", Tagging=tags)
        for drive in minio.drives[:2]:
            shutil.rmtree(drive / "data/half")
        assert "corrupt: " in node.command("migrate", "reclaim", "data", "--yes", code=1)
        assert [path.name for drive in minio.drives for path in drive.glob("data/*")] == [
            "corrupt"
        ] * 4
        assert read(node.s3, "data", "half") == data[: 3 * MIB]


def test_doubtful_data_is_neither_served_nor_deleted(servers):
    minio, data = MinioFolders(servers, servers.dir, 4, "--no-compat"), os.urandom(5 * MIB)
    minio.argument = f"{servers.dir}/d{{1...2}} {servers.dir}/d{{3...4}}"
    with minio:
        minio.mc("mb", "old/etags", "old/lost", "old/xn--name")
        for size in (9, len(data)):
            minio.s3.put_object(Bucket="etags", Key=str(size), Body=data[:size])
        source_data.set_versioning(minio.s3, "lost")
        minio.s3.put_object(Bucket="lost", Key="deleted", Body=b"")
        minio.s3.delete_object(Bucket="lost", Key="deleted")
        for setting in ("api cors_allow_origin=https://a.example", "scanner speed=slow"):
            minio.mc("admin", "config", "set", "old", *setting.split())
        minio.mc("admin", "config", "set", "old", "site", "region=us-east-1")
    for drive in minio.drives:
        shutil.rmtree(drive / ".minio.sys/buckets/lost", ignore_errors=True)
    variables = {
        "MINIO_API_CORS_ALLOW_ORIGIN": "https://a.example",
        "MINIO_SITE_REGION": "us-east-1",
    }
    node, both = Successor(minio), minio.argument
    for minio.argument in both.split():
        assert "Name all of these pools" in node.start_refused()
    minio.argument = both
    with node:
        assert node.wait_until_idle()["etags"]["reports"]["copy"]["failed"] == 2
        assert error_of(node.s3.get_object, Bucket="etags", Key="9") == "InvalidObjectState"
        assert error_of(node.s3.get_object, Bucket="lost", Key="deleted") == "NoSuchKey"
        status = " ".join(node.command("status", code=None).split())
        assert "'xn--name'" in status and "scanner speed" in status
        assert all(f"{name}={value}" in status for name, value in variables.items())
    minio.argument += " --no-compat"
    node.env |= variables
    with node:
        assert read(node.s3, "etags", "9") == data[:9]
        node.command("migrate", "verify", "etags", "--accept-loss", "attributes")
        assert "lost has not passed" in node.command("migrate", "finish", "--all", code=1)
        refusal = node.command("migrate", "finish", "etags", code=1)
        assert "scanner speed" in refusal and "MINIO_" not in refusal
        node.command("migrate", "finish", "etags", "--accept-loss", "server-settings,buckets")
        assert list(node.migrations()) == ["lost"]
        assert read(node.s3, "etags", str(len(data))) == data
