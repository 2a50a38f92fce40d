"""Single copies from a real MinIO: read-through, named losses, and the repair of copies by commit ebd8a24.

The receiving node runs in this process and copies only when a test lets it, so each test knows what has arrived.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

import pytest
from botocore.exceptions import ClientError

from node.base.config.options import RemoteTargetConfig, Secret
from node.base.errors import CodedError
from node.base.model.objects import NewObjectMetadata
from node.base.model.replication import ReplicaOrigin, replica_origin_to_metadata
from node.cluster.shards.upload_bodies import BytesBody
from node.migration.job import TaskKind
from node.runtime.network.http_client import HttpResponse
from tests.conformance.one_node import run_one_node
from tests.contract.migration.harness import ClusterWithTargets, Operator, no_poll_delay  # noqa: F401
from tests.interop import comparer
from tests.interop.source_data import MIB, SSE_KMS, SSE_S3, put_parts, set_versioning
from tests.servers.minio import KMS_KEY, PASSWORD, USER, Minio
from tests.servers.process import Servers

pytestmark = pytest.mark.timeout(600)


class Relaying(ClusterWithTargets):
    """A cluster that lets a test edit the source's responses."""

    edit: Callable[[str, HttpResponse], HttpResponse] | None = None

    async def request(self, method: str, url: str, *what: Any, **how: Any) -> HttpResponse:
        answer = await super().request(method, url, *what, **how)
        return self.edit(url, answer) if self.edit else answer


@pytest.fixture(scope="module")
def minio(servers: Servers) -> Minio:
    return Minio(servers)


@pytest.fixture(scope="module")
def operator(minio: Minio) -> Iterator[Operator]:
    old = RemoteTargetConfig(
        endpoint=minio.url, region="us-east-1", access_key=USER, secret=Secret(PASSWORD)
    )
    Relaying.replication_targets = {"old": old}
    with run_one_node(Relaying) as one:
        yield Operator(one)


@contextmanager
def editing(
    operator: Operator, edit: Callable[[str, HttpResponse], HttpResponse]
) -> Iterator[None]:
    operator.node.cluster.edit = edit
    try:
        yield
    finally:
        operator.node.cluster.edit = None


def with_headers(by_key: dict[str, dict[str, str]]) -> Callable[[str, HttpResponse], HttpResponse]:
    def edit(url: str, answer: HttpResponse) -> HttpResponse:
        return replace(answer, headers={**answer.headers, **by_key.get(url.rpartition("/")[2], {})})

    return edit


def test_read_through_keeps_the_encryption(minio: Minio, operator: Operator) -> None:
    there, here = minio.s3, operator.node.owner
    there.create_bucket(Bucket="secret")
    there.put_object(Bucket="secret", Key="s3", Body=b"1", **SSE_S3)
    there.put_object(Bucket="secret", Key="kms", Body=b"2", **SSE_KMS)
    there.put_object(Bucket="secret", Key="large", Body=bytes(17 * MIB), **SSE_KMS)
    operator.begin("secret")
    assert here.head_object(Bucket="secret", Key="large")["SSEKMSKeyId"] == KMS_KEY
    expected = comparer.snapshot(there, "secret", False)
    assert comparer.diff_snapshots(expected, comparer.snapshot(here, "secret", False)) == []
    assert not operator.round("secret").failed
    assert comparer.diff_snapshots(expected, comparer.snapshot(here, "secret", False)) == []


def test_an_object_whose_key_cannot_be_created_is_not_stored(
    minio: Minio, operator: Operator
) -> None:
    minio.s3.create_bucket(Bucket="keyless")
    minio.s3.put_object(Bucket="keyless", Key="k", Body=b"secret", **SSE_KMS)
    operator.begin("keyless")
    odd = {"x-amz-server-side-encryption-aws-kms-key-id": "not a name!"}
    with editing(operator, with_headers({"k": odd})):
        report = operator.round("keyless")
        with pytest.raises(ClientError, match="KMS"):
            operator.node.owner.get_object(Bucket="keyless", Key="k")
    assert (report.copied, report.failed) == (0, 1)
    assert "its master key cannot be created" in report.named[0]


def test_lost_properties_are_reported_per_object(minio: Minio, operator: Operator) -> None:
    there, here = minio.client(request_checksum_calculation="when_required"), operator.node.owner
    there.create_bucket(Bucket="lossy")
    for key in ("tiered", "summed", "read-first", "corrupt"):
        there.put_object(Bucket="lossy", Key=key, Body=b"data")
    put_parts(there, "lossy", "parts", {1: 5 * MIB, 2: 1})
    operator.begin("lossy")
    tiered = {"x-amz-storage-class": "WARM"}
    headers = with_headers(
        {"tiered": tiered, "read-first": tiered, "summed": {"x-amz-checksum-crc32": "AAAAAA=="}}
    )

    def edit(url: str, answer: HttpResponse) -> HttpResponse:
        if "attributes" in url or "partNumber" in url:
            return HttpResponse(501, {}, b"")
        return replace(answer, body=b"dada") if url.endswith("/corrupt") else headers(url, answer)

    with editing(operator, edit):
        assert here.get_object(Bucket="lossy", Key="read-first")["Body"].read() == b"data"
        copied = "\n".join(operator.round("lossy").named)
        verified = "\n".join(operator.round("lossy", TaskKind.VERIFY).named)
    assert "tiered: the storage class WARM became STANDARD" in copied
    assert "summed: the CRC32 checksum does not match the data" in copied
    assert "parts: the source does not reveal its parts" in copied
    assert "corrupt: the ETag" in copied
    assert "read-first: " in verified
    etags = [s3.head_object(Bucket="lossy", Key="parts")["ETag"] for s3 in (there, here)]
    assert etags[0] == etags[1]


def test_deleting_by_the_id_of_the_source_before_anything_is_copied(
    minio: Minio, operator: Operator
) -> None:
    there, here, name = minio.s3, operator.node.owner, {"Bucket": "early", "Key": "k"}
    there.create_bucket(Bucket="early")
    set_versioning(there, "early")
    ids = [there.put_object(**name, Body=b"%d" % number)["VersionId"] for number in range(4)]
    operator.begin("early")
    assert here.get_object(**name, VersionId=ids[0])["Body"].read() == b"0"
    here.delete_object(**name, VersionId=ids[3])
    assert here.get_object(**name)["Body"].read() == b"2"
    here.delete_objects(Bucket="early", Delete={"Objects": [{"Key": "k", "VersionId": ids[1]}]})
    assert not operator.round("early").failed
    listed = here.list_object_versions(Bucket="early")["Versions"]
    assert [one["VersionId"] for one in listed] == [ids[2], ids[0]]


def test_an_unknown_version_id_deletes_nothing(minio: Minio, operator: Operator) -> None:
    here, name = operator.node.owner, {"Bucket": "unversioned", "Key": "k"}
    minio.s3.create_bucket(Bucket="unversioned")
    minio.s3.put_object(**name, Body=b"stays")
    operator.begin("unversioned")
    here.delete_object(**name, VersionId="0" * 48)
    assert here.get_object(**name)["Body"].read() == b"stays"


def test_a_denied_version_listing_is_reported_before_anything_starts(
    minio: Minio, operator: Operator
) -> None:
    minio.s3.create_bucket(Bucket="closed")
    set_versioning(minio.s3, "closed")
    denied = HttpResponse(403, {}, b"<Error><Code>AccessDenied</Code></Error>")
    with (
        editing(operator, lambda url, answer: denied if "versions=" in url else answer),
        pytest.raises(CodedError, match="needs s3:ListBucketVersions"),
    ):
        operator.begin("closed")


def test_copies_by_ebd8a24_keep_their_old_ids_and_are_repaired_in_place(
    minio: Minio, operator: Operator
) -> None:
    there, here, name = minio.s3, operator.node.owner, {"Bucket": "earlier", "Key": "k"}
    there.create_bucket(Bucket="earlier", ObjectLockEnabledForBucket=True)
    there.put_object(**name, Body=b"small", ChecksumAlgorithm="SHA1", **SSE_KMS)
    put_parts(there, "earlier", "k", {1: 5 * MIB, 3: 2}, ChecksumAlgorithm="SHA256", **SSE_S3)
    there.put_object(**name, Body=b"newest", StorageClass="REDUCED_REDUNDANCY", **SSE_S3)
    operator.begin("earlier")
    migration = operator.engine.migration
    versions = operator.do(
        migration.sources.for_target("old", "earlier", versioned=True).lister.list_key_versions("k")
    )
    data = {}
    for one in versions:
        data[one] = there.get_object(**name, VersionId=one.version)["Body"].read()
        system = replica_origin_to_metadata(
            ReplicaOrigin(one.sort_key, one.mtime_ns, exact=True)
        ) | {"origin": one.etag}
        body, new = BytesBody(data[one]), NewObjectMetadata(system=system)
        operator.do(migration.importer.put("earlier", "k", body, new, deadline=operator.by()))
    retention = {"Mode": "COMPLIANCE", "RetainUntilDate": datetime(2099, 1, 1, tzinfo=UTC)}
    for one in versions:
        assert here.get_object(**name, VersionId=one.version)["Body"].read() == data[one]
        here.put_object_retention(**name, VersionId=one.version, Retention=retention)

    report = operator.round("earlier", TaskKind.REPAIR)
    assert (report.copied, report.failed) == (3, 0), report.named
    for one in versions:
        expected = comparer.describe_version(there, "earlier", "k", one.version) | {
            "version id": one.sort_key,  # clients may have stored this one since
            "ObjectLockMode": "COMPLIANCE",
            "ObjectLockRetainUntilDate": retention["RetainUntilDate"],
        }
        assert comparer.describe_version(here, "earlier", "k", one.version) == expected
    assert len(here.list_object_versions(Bucket="earlier")["Versions"]) == 3


def test_a_bucket_without_versioning_keeps_the_newest_version(
    minio: Minio, operator: Operator
) -> None:
    """Commit ebd8a24 created such a bucket for a source that excludes prefixes from versioning."""
    here, name = operator.node.owner, {"Bucket": "flat", "Key": "k"}
    for s3 in (minio.s3, here):
        s3.create_bucket(Bucket="flat")
    set_versioning(minio.s3, "flat")
    for data in (b"old", b"new"):
        minio.s3.put_object(**name, Body=data)
    operator.do(
        operator.engine.objects.configure_bucket(
            "flat", lambda settings: settings.update(migration="old/flat"), deadline=operator.by()
        )
    )
    migration = operator.engine.migration
    new, old = operator.do(
        migration.sources.for_target("old", "flat", versioned=True).lister.list_key_versions("k")
    )

    def store(one: Any, data: bytes) -> None:
        system = replica_origin_to_metadata(ReplicaOrigin(one.sort_key, one.mtime_ns, exact=True))
        described = NewObjectMetadata(
            system=system | migration.importer.build_copy_origin_metadata(one)
        )
        body = BytesBody(data)
        operator.do(migration.importer.put("flat", "k", body, described, deadline=operator.by()))

    store(new, b"new")
    with pytest.raises(CodedError, match="no versioning"):
        store(old, b"old")
    assert here.get_object(**name)["Body"].read() == b"new"


def test_copies_use_ids_and_etags_that_older_nodes_understand(
    minio: Minio, operator: Operator, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = {"Bucket": "rolling", "Key": "k"}
    minio.s3.create_bucket(Bucket="rolling")
    set_versioning(minio.s3, "rolling")
    source_id = minio.s3.put_object(**name, Body=b"data", **SSE_KMS)["VersionId"]
    operator.begin("rolling")
    monkeypatch.setattr(
        type(operator.engine.cluster), "supports_feature_level", lambda _, level: level <= 3
    )
    got = operator.node.owner.get_object(**name, VersionId=source_id)
    assert len(got["VersionId"]) == 48
    assert got["ETag"] == f'"{hashlib.md5(b"data", usedforsecurity=False).hexdigest()}"'
    assert got["ServerSideEncryption"] == "aws:kms"
