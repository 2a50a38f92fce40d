"""Buckets of a real MinIO, SeaweedFS and Garage arrive exactly, whether clients switch before or after the copy.

The migration runs in a real node and is operated through its API. tests/interop/comparer.py checks the result.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

import pytest
from botocore.exceptions import ClientError

from tests.interop import comparer, source_data
from tests.interop.migration_api import MigrationApi
from tests.servers.garage import Garage
from tests.servers.holdfast import Holdfast
from tests.servers.minio import KMS_KEY, Minio
from tests.servers.process import Servers, until
from tests.servers.seaweedfs import SeaweedFS

pytestmark = pytest.mark.timeout(900)
# MinIO rewrites a key's whole history for each version, so a history of more than one page is slow to create.
HISTORY_LENGTHS = IN_CI, SEVERAL_PAGES = 120, 1001
ORDERS = ("copy-first", "switch-first")
BUCKETS = {
    "minio": ("objects", "history", "locked", "many", "excluded", "encrypted"),
    "seaweedfs": ("objects", "history", "locked"),
    "garage": ("objects",),
}
UNVERSIONED = ("objects", "encrypted")
# The long history is the slowest to copy, so it takes only the order that both reads it through and copies it.
COPIES = [
    (source, bucket, order)
    for source, buckets in BUCKETS.items()
    for bucket in buckets
    for order in ORDERS
    if (bucket, order) != ("many", "copy-first")
]
# SeaweedFS reports the numbers 1 and 3 in GetObjectAttributes, but serves these parts as 1 and 2.
KNOWN = {("seaweedfs", "objects"): ["parts/gap: part numbers: [1, 2] != [1, 3]"]}


def fill_minio(minio: Minio, versions: int) -> None:
    s3 = minio.client(request_checksum_calculation="when_required")
    for bucket in BUCKETS["minio"]:
        s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=bucket == "locked")
    expiry = source_data.put_locked_objects(s3, "locked")
    source_data.put_common_objects(s3, "objects")
    source_data.put_rich_objects(s3, "objects")
    source_data.put_minio_objects(s3, "objects")
    s3.put_bucket_tagging(Bucket="objects", Tagging={"TagSet": [{"Key": "team", "Value": "a"}]})
    rule = {"ID": "r", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 3}}
    s3.put_bucket_lifecycle_configuration(
        Bucket="objects", LifecycleConfiguration={"Rules": [rule]}
    )
    source_data.put_version_histories(s3, "history")
    source_data.set_versioning(s3, "many")
    for key, count in (("before", 2), ("key", versions), ("later", 2)):
        source_data.put_many_versions(s3, "many", key, count)
    minio.mc(
        "version", "enable", "old/excluded", "--excluded-prefixes", "tmp/", "--exclude-folders"
    )
    for key in ("kept", "tmp/scratch"):
        source_data.put_many_versions(s3, "excluded", key, 3)
    s3.put_object(Bucket="excluded", Key="folder/", Body=b"")
    minio.mc("encrypt", "set", "sse-kms", KMS_KEY, "old/encrypted")
    s3.put_object(Bucket="encrypted", Key="by-default", Body=b"secret by default")
    s3.put_object(Bucket="encrypted", Key="by-header", Body=b"secret", **source_data.SSE_S3)
    until("a retention to expire", lambda: datetime.now(UTC) > expiry)


def fill_seaweedfs(seaweedfs: SeaweedFS) -> None:
    s3 = seaweedfs.client(request_checksum_calculation="when_required")
    for bucket in BUCKETS["seaweedfs"]:
        s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=bucket == "locked")
    source_data.put_common_objects(s3, "objects")
    source_data.put_rich_objects(s3, "objects")
    source_data.put_version_histories(s3, "history")
    source_data.put_locked_objects(s3, "locked")


def fill_garage(garage: Garage) -> None:
    s3 = garage.client(request_checksum_calculation="when_required")
    s3.create_bucket(Bucket="objects")
    source_data.put_common_objects(s3, "objects")
    source_data.put_parts(
        s3, "objects", "parts/small", {1: 10, 2: 20, 3: 5}, ContentType="text/plain"
    )
    for key in ("/leading", "double//slash", "a"):
        s3.put_object(Bucket="objects", Key=key, Body=key.encode(), ContentType="text/plain")


def snapshot(s3: Any, name: str, bucket: str) -> comparer.Snapshot:
    """Lists and reads every version, but reads only both ends of a long history."""
    ends = (0, *HISTORY_LENGTHS)
    return comparer.snapshot(
        s3,
        name,
        bucket not in UNVERSIONED,
        lambda key, number: any(abs(number - end) < 20 for end in ends),
    )


@dataclass
class Migrated:
    """`seen` holds the snapshots by (source, bucket, moment)."""

    node: Holdfast
    sources: dict[str, Any]
    seen: dict[tuple[str, str, str], comparer.Snapshot]
    small_pages: dict[tuple[str, str], comparer.Snapshot]
    reports: dict[str, dict[str, Any]]


@pytest.fixture(scope="module", params=[IN_CI, pytest.param(SEVERAL_PAGES, marks=pytest.mark.full)])
def versions(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture(scope="module")
def migrated(servers: Servers, versions: int) -> Migrated:
    """Makes each of COPIES, into SOURCE-BUCKET-ORDER, and finishes the migrations."""
    sources = {"minio": Minio(servers), "garage": Garage(servers)}
    with ThreadPoolExecutor() as pool:  # SeaweedFS pauses while it starts
        fills = [
            pool.submit(fill_minio, sources["minio"], versions),
            pool.submit(fill_garage, sources["garage"]),
        ]
        sources["seaweedfs"] = SeaweedFS(servers)
        fill_seaweedfs(sources["seaweedfs"])
        for fill in fills:
            fill.result()
    targets = " ".join(f"{name}={server.target}" for name, server in sources.items())
    node = Holdfast(servers, drives=1, HOLDFAST_REPLICATION_TARGETS=targets)
    result, api = Migrated(node, sources, {}, {}, {}), MigrationApi(node)
    pairs = [(source, bucket) for source, buckets in BUCKETS.items() for bucket in buckets]
    copies = []
    for source, bucket in pairs:
        result.seen[source, bucket, "source"] = snapshot(sources[source].s3, bucket, bucket)
        accepted = tuple(api.losses(source, bucket)) if bucket == "excluded" else ()
        for order in ORDERS:
            if (source, bucket, order) in COPIES:
                copies.append(f"{source}-{bucket}-{order}")
                api.start(source, bucket, copies[-1], accepted)
        api.pause(copies[-1])
        versioned, size = bucket not in UNVERSIONED, versions * 3 // 10 if bucket == "many" else 3
        result.small_pages[source, bucket] = comparer.list_entries(
            node.s3, copies[-1], versioned, size
        )
        result.seen[source, bucket, "read through"] = snapshot(node.s3, copies[-1], bucket)
    result.reports = api.run(copies, "switch", "verify")
    api.finish(copies)
    return result


@pytest.mark.parametrize(("source", "bucket", "order"), COPIES)
def test_a_finished_bucket_equals_its_source(
    migrated: Migrated, source: str, bucket: str, order: str
) -> None:
    copy = snapshot(migrated.node.s3, f"{source}-{bucket}-{order}", bucket)
    found = comparer.diff_snapshots(migrated.seen[source, bucket, "source"], copy)
    assert len(copy) > 1
    assert found == KNOWN.get((source, bucket), []), "\n".join(found)
    for report in migrated.reports[f"{source}-{bucket}-{order}"].values():
        counts = [report[name] for name in ("failed", "different", "dropped", "etags")]
        assert (counts, report["named"]) == ([0, 0, 0, 0], [])


@pytest.mark.parametrize(
    ("source", "bucket"), [(source, bucket) for source in BUCKETS for bucket in BUCKETS[source]]
)
def test_clients_that_switch_first_see_the_source(
    migrated: Migrated, source: str, bucket: str
) -> None:
    there, here = (migrated.seen[source, bucket, moment] for moment in ("source", "read through"))
    assert comparer.diff_snapshots(there, here) == KNOWN.get((source, bucket), [])
    listed = comparer.list_entries(migrated.sources[source].s3, bucket, bucket not in UNVERSIONED)
    assert comparer.diff_snapshots(listed, migrated.small_pages[source, bucket]) == []


@pytest.mark.parametrize(("bucket", "order"), [each[1:] for each in COPIES if each[0] == "minio"])
def test_the_settings_of_minio_arrive(migrated: Migrated, bucket: str, order: str) -> None:
    there = comparer.read_settings(migrated.sources["minio"].s3, bucket)
    assert comparer.read_settings(migrated.node.s3, f"minio-{bucket}-{order}") == there


def test_the_comparer_finds_a_difference(migrated: Migrated, versions: int) -> None:
    s3, bucket = migrated.node.s3, "changed-on-purpose"
    s3.create_bucket(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="sse/s3", Body=b"not encrypted")
    found = comparer.diff_snapshots(
        migrated.seen["minio", "objects", "source"], comparer.snapshot(s3, bucket, False)
    )
    assert "sse/s3: ServerSideEncryption: 'AES256' != None" in found
    assert "empty: missing version " in found
    assert sum(key == "key" for key, _ in migrated.seen["minio", "many", "source"]) == versions


def test_no_drive_holds_the_plaintext_of_an_encrypted_object(migrated: Migrated) -> None:
    def read_catalogs() -> bytes:
        files = [path for path in migrated.node.dir.rglob("*") if path.suffix in (".log", ".sst")]
        return b"".join(path.read_bytes() for path in files)

    # A flush can move a listed file's contents to a new one, so a missing file restarts the whole read.
    stored = until("a complete read of the catalogs", read_catalogs)
    assert b"not real" in stored, "plaintext is not found this way"
    assert b"secret o" not in stored


@pytest.mark.parametrize("source", ["minio", "seaweedfs"])
def test_the_version_ids_of_the_source_work_in_every_call(migrated: Migrated, source: str) -> None:
    """It changes the copies, so it runs after the comparisons."""
    s3, bucket = migrated.node.s3, f"{source}-history-copy-first"
    there = migrated.sources[source].s3
    listed = there.list_object_versions(Bucket="history", Prefix="alternating")
    newest, *older = (one["VersionId"] for one in listed["Versions"])
    markers = [one["VersionId"] for one in listed["DeleteMarkers"]]
    name = {"Bucket": bucket, "Key": "alternating"}
    data = there.get_object(Bucket="history", Key="alternating", VersionId=older[0])["Body"].read()

    assert s3.head_object(**name, VersionId=older[0])["VersionId"] == older[0]
    tags = [{"Key": "k", "Value": "v"}]
    s3.put_object_tagging(**name, VersionId=older[0], Tagging={"TagSet": tags})
    assert s3.get_object_tagging(**name, VersionId=older[0])["TagSet"] == tags
    assert s3.get_object_tagging(**name)["TagSet"] == []
    copied = s3.copy_object(Bucket=bucket, Key="copy", CopySource={**name, "VersionId": older[0]})
    assert copied["CopySourceVersionId"] == older[0]
    assert s3.get_object(Bucket=bucket, Key="copy")["Body"].read() == data
    rest = s3.list_object_versions(
        Bucket=bucket, Prefix="alt", KeyMarker="alternating", VersionIdMarker=older[1]
    )
    assert [one["VersionId"] for one in rest["Versions"]] == older[2:]

    assert s3.delete_object(**name, VersionId=newest)["VersionId"] == newest
    doomed = [{"Key": "alternating", "VersionId": one} for one in (*markers, *older[1:])]
    assert len(s3.delete_objects(Bucket=bucket, Delete={"Objects": doomed})["Deleted"]) == len(
        doomed
    )
    left = s3.list_object_versions(Bucket=bucket, Prefix="alternating")
    assert [one["VersionId"] for one in left["Versions"]] == older[
        :1
    ] and "DeleteMarkers" not in left
    assert s3.get_object(**name)["Body"].read() == data
    with pytest.raises(ClientError, match="NoSuchVersion"):
        s3.get_object(**name, VersionId=newest)

    name = {"Bucket": f"{source}-locked-copy-first", "Key": "retained"}
    oldest = there.list_object_versions(Bucket="locked", Prefix="retained")["Versions"][-1][
        "VersionId"
    ]
    longer = {"Mode": "COMPLIANCE", "RetainUntilDate": datetime(2099, 1, 1, tzinfo=UTC)}
    s3.put_object_retention(**name, VersionId=oldest, Retention=longer)
    assert s3.get_object_retention(**name, VersionId=oldest)["Retention"] == longer
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.delete_object(**name, VersionId=oldest)
    doomed = [{"Key": "retained", "VersionId": oldest}]
    refused = s3.delete_objects(Bucket=name["Bucket"], Delete={"Objects": doomed})["Errors"]
    assert [one["Code"] for one in refused] == ["AccessDenied"]
