"""A real node with worker processes and master keys in a real Vault, seen as clients and operators see it."""

from __future__ import annotations

import json
import os
import secrets
import tarfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection

import pytest
from botocore.exceptions import ClientError

from tests.servers.holdfast import Holdfast
from tests.servers.minio import Minio
from tests.servers.process import until
from tests.servers.prometheus import Prometheus
from tests.servers.vault import Vault

pytestmark = pytest.mark.timeout(600)

LARGE = os.urandom(300_000)  # has shard files; smaller objects are stored in their records


@pytest.fixture(scope="module")
def vault(servers):
    return Vault(servers)


@pytest.fixture(scope="module")
def archive(servers):
    minio = Minio(servers)
    minio.s3.create_bucket(Bucket="archive")
    return minio


@pytest.fixture(scope="module")
def node(servers, vault, archive):
    return Holdfast(
        servers,
        drives=1,
        HOLDFAST_WORKERS="2",
        HOLDFAST_REPLICATION_TARGETS=f"minio={archive.target}",
        HOLDFAST_STORAGE_CLASSES="COLD=minio/archive",
        HOLDFAST_LIFECYCLE_DAY_S="1",
        **vault.settings,
    )


def new_bucket(node, **options):
    name = f"bucket-{secrets.token_hex(4)}"
    node.s3.create_bucket(Bucket=name, **options)
    return name


def under(name):
    return {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": f"vault/{name}"}


def set_default(node, bucket, name):
    default = {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": f"vault/{name}"}
    rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": default}]}
    node.s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=rules)


def read(node, bucket, key, **options):
    return node.s3.get_object(Bucket=bucket, Key=key, **options)["Body"].read()


def refusal(call, *arguments, **options):
    with pytest.raises(ClientError) as caught:
        call(*arguments, **options)
    response = caught.value.response
    status, error = response["ResponseMetadata"]["HTTPStatusCode"], response["Error"]
    return f"{status} {error['Code']}: {error['Message']}"


class Upload:
    """A multipart upload that has its first part."""

    def __init__(self, node, bucket, key, **options):
        self.s3, self.names = node.s3, {"Bucket": bucket, "Key": key}
        self.names["UploadId"] = self.s3.create_multipart_upload(**self.names, **options)[
            "UploadId"
        ]
        self.send_part()

    def send_part(self):
        self.etag = self.s3.upload_part(**self.names, PartNumber=1, Body=LARGE)["ETag"]

    def complete(self):
        parts = {"Parts": [{"PartNumber": 1, "ETag": self.etag}]}
        self.s3.complete_multipart_upload(**self.names, MultipartUpload=parts)


def test_write_acknowledged_after_key_withdrawal_is_readable_after_restart(node, vault):
    node.restart(HOLDFAST_WORKERS="1")  # so that every request meets the same cache
    name, bucket, s3 = vault.new_key(), new_bucket(node), node.s3
    set_default(node, bucket, name)
    for key in ("copied", "source"):
        s3.put_object(Bucket=bucket, Key=key, Body=LARGE)
    completed, stranded = Upload(node, bucket, "completed"), Upload(node, bucket, "stranded")
    link = s3.generate_presigned_url("put_object", {"Bucket": bucket, "Key": "slow"})
    with closing(HTTPConnection("127.0.0.1", node.port, timeout=60)) as slow:
        slow.putrequest("PUT", link.removeprefix(node.url))
        slow.putheader("Content-Length", str(len(LARGE)))
        slow.endheaders(LARGE[:-1])

        vault.rotate(name)
        source = {"Bucket": bucket, "CopySource": f"{bucket}/copied"}
        s3.copy_object(**source, Key="copied", MetadataDirective="REPLACE")
        vault(f"transit/keys/{name}/config", min_decryption_version=2)

        slow.send(LARGE[-1:])
        assert slow.getresponse().status == 200
    s3.put_object(Bucket=bucket, Key="put", Body=LARGE)
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/source")
    completed.complete()
    assert refusal(stranded.send_part).startswith("400 KMS.DisabledException")

    node.restart(HOLDFAST_WORKERS="2")
    assert refusal(stranded.complete).startswith("400 KMS.DisabledException")
    assert "min_decryption_version" in refusal(read, node, bucket, "source")
    for key in ("copied", "slow", "put", "copy", "completed"):
        assert read(node, bucket, key) == LARGE, key

    # The operator learns what was left behind, and recovers it as the manual describes.
    output = node.command("encryption", "rewrap", f"vault/{name}", code=1)
    assert f"'{bucket}/source', version null" in output and f"'{bucket}/stranded', upload" in output
    assert "min_decryption_version must not exceed 1" in output
    vault(f"transit/keys/{name}/config", min_decryption_version=1)
    assert "rewrapped 2, failed 0" in node.command("encryption", "rewrap", f"vault/{name}")
    vault(f"transit/keys/{name}/config", min_decryption_version=2)
    stranded.send_part()
    stranded.complete()
    assert read(node, bucket, "source") == read(node, bucket, "stranded") == LARGE


def snapshot(node, bucket):
    """Returns what a client can see of every version."""
    pages = node.s3.get_paginator("list_object_versions").paginate(Bucket=bucket)
    listed = [each for page in pages for each in page.get("Versions", [])]

    def described(version):
        names = {"Bucket": bucket, "Key": version["Key"], "VersionId": version["VersionId"]}
        if version["Key"].startswith("many/"):
            return version
        head = node.s3.head_object(**names)
        del head["ResponseMetadata"]
        return version, head, node.s3.get_object_tagging(**names)["TagSet"]

    return [described(version) for version in listed]


# The larger count is more than one page, which ends among a key's versions.
@pytest.mark.parametrize("count", [21, pytest.param(1050, marks=pytest.mark.full)])
def test_after_a_rewrap_the_old_version_can_be_destroyed(node, vault, archive, count):
    name, other, s3 = vault.new_key(), vault.new_key(), node.s3
    plain, cold = new_bucket(node), new_bucket(node)
    locked = new_bucket(node, ObjectLockEnabledForBucket=True)
    stored = []

    def put(bucket, key, body, **options):
        version = s3.put_object(Bucket=bucket, Key=key, Body=body, **under(name), **options)
        stored.append((bucket, key, version.get("VersionId", "null"), body))

    put(cold, "cold", LARGE)
    rule = {"Status": "Enabled", "Filter": {}, "Transitions": [{"Days": 1, "StorageClass": "COLD"}]}
    s3.put_bucket_lifecycle_configuration(Bucket=cold, LifecycleConfiguration={"Rules": [rule]})
    put(plain, "empty", b"")
    put(plain, "described", LARGE, Metadata={"a": "b"}, Tagging="c=d", ContentType="text/x-test")
    put(plain, "context", b"context", SSEKMSEncryptionContext="eyJhIjoiYiJ9")
    s3.put_bucket_versioning(Bucket=plain, VersioningConfiguration={"Status": "Enabled"})
    put(plain, "described", b"above the null version")
    s3.delete_object(Bucket=plain, Key="described")
    retained = {
        "ObjectLockMode": "COMPLIANCE",
        "ObjectLockRetainUntilDate": datetime.now(UTC) + timedelta(days=1),
        "ObjectLockLegalHoldStatus": "ON",
    }
    for body in (LARGE, b"second", b"third"):
        put(locked, "locked", body, **retained)
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda n: put(locked, f"many/{n // 7}", b"%d" % n), range(count)))
    Upload(node, plain, "parts", **under(name)).complete()
    open_upload = Upload(node, locked, "open", **under(name))
    s3.put_object(Bucket=plain, Key="other key", Body=b"x", **under(other))
    s3.put_object(Bucket=plain, Key="own key", Body=b"x", ServerSideEncryption="AES256")
    until(
        "the transition",
        lambda: s3.head_object(Bucket=cold, Key="cold").get("StorageClass") == "COLD",
    )
    assert archive.s3.list_objects_v2(Bucket="archive")["KeyCount"]
    before, total = [snapshot(node, each) for each in (plain, locked, cold)], len(stored) + 2

    def run(command):
        return json.loads(node.command("encryption", command, f"vault/{name}", "--json"))

    vault.rotate(name)
    found = run("usage")
    assert (found["in_use"], found["safe_min_decryption_version"]) == ({"1": total}, 1)
    done = run("rewrap")
    assert (done["in_use"], done["safe_min_decryption_version"]) == ({"2": total}, 2)
    assert (done["rewrapped"], run("rewrap")["rewrapped"]) == (total, 0)

    vault(f"transit/keys/{name}/config", min_decryption_version=2, min_encryption_version=2)
    vault(f"transit/keys/{name}/trim", min_available_version=2)
    node.restart()
    assert [snapshot(node, each) for each in (plain, locked, cold)] == before
    with ThreadPoolExecutor(8) as pool:
        bodies = pool.map(lambda each: read(node, *each[:2], VersionId=each[2]), stored)
        assert list(bodies) == [each[3] for each in stored]
    open_upload.complete()
    assert read(node, plain, "parts") == read(node, locked, "open") == LARGE
    assert read(node, plain, "other key") == read(node, plain, "own key") == b"x"


def test_rewrap_refuses_non_vault_keys(node):
    assert "does not exist" in node.command("encryption", "rewrap", "vault/missing", code=1)
    assert "vault/NAME" in node.command("encryption", "usage", "holdfast", code=1)


def test_a_sealed_vault_is_named_in_a_retryable_error(node, vault):
    name, bucket = vault.new_key(), new_bucket(node)
    put = {"Bucket": bucket, "Key": "k", "Body": LARGE}
    node.s3.put_object(**put, **under(name))
    vault.seal()
    try:
        output = refusal(node.s3.put_object, **put | {"Body": b"lost"}, **under(name))
        assert output.startswith("503 ServiceUnavailable") and "Vault is sealed" in output
        node.s3.put_object(**put | {"Key": "own key"}, ServerSideEncryption="AES256")
    finally:
        vault.unseal()
    assert read(node, bucket, "k") == LARGE


def test_the_node_keeps_its_token_alive(node, vault):
    token = vault.new_token(period="30s")

    def is_renewed():
        return "last_renewal_time" in vault("auth/token/lookup-self", "GET", token)["data"]

    try:
        until("the renewal", is_renewed)
        assert "Vault" not in node.command("status")
    finally:
        vault.new_token()


def test_operators_are_warned_before_and_after_the_token_ends(servers, node, vault):
    prometheus = Prometheus(servers, {"holdfast": [f"127.0.0.1:{node.port}"]})
    put = {"Bucket": new_bucket(node), "Key": "k", "Body": b"x", **under(vault.new_key())}

    def firing():
        return {each["alertname"] for each in prometheus.firing()}

    token = vault.new_token(ttl="9m", renewable=False)
    until("the first alert", lambda: "VaultTokenExpiring" in firing())
    assert "the Vault token expires in" in node.command("status")
    node.s3.put_object(**put)

    vault(
        "auth/token/revoke-accessor",
        accessor=vault("auth/token/lookup-self", "GET", token)["data"]["accessor"],
    )
    for _ in range(6):  # new connections reach both processes
        output = refusal(node.client().put_object, **put)
        assert output.startswith("503 ServiceUnavailable") and "expired or was revoked" in output
    counted = 'holdfast_vault_failures_total{reason="unavailable"}'
    until("the failures of all processes", lambda: prometheus.query(f"{counted} >= 6"))
    until("the second alert", lambda: "VaultUnavailable" in firing())
    assert "Vault rejects the node's token" in node.command("status")
    assert "vault token expiring" in node.log() and "vault unavailable" in node.log()

    current = vault.new_token()
    node.s3.put_object(**put)
    until("the alerts to end", lambda: not {"VaultUnavailable", "VaultTokenExpiring"} & firing())
    assert "Vault" not in node.command("status")

    node.command("support", "report.tar.gz")
    with tarfile.open(servers.dir / "report.tar.gz") as report:
        texts = [report.extractfile(each).read().decode() for each in report]
    assert texts and not [t for t in (*texts, node.log()) if token in t or current in t]


def test_vault_keys_need_feature_level_3(node, vault):
    name, bucket, encrypted, s3 = vault.new_key(), new_bucket(node), new_bucket(node), node.s3
    set_default(node, encrypted, name)
    s3.put_object(Bucket=encrypted, Key="k", Body=b"x")
    node.restart(HOLDFAST_FEATURE_LEVEL="2")
    try:
        new = {"Bucket": bucket, "Key": "k", **under(name)}
        for output in (
            refusal(s3.put_object, **new, Body=b"x"),
            refusal(s3.copy_object, **new, CopySource=f"{encrypted}/k"),
            refusal(s3.create_multipart_upload, **new),
            refusal(s3.put_object, Bucket=encrypted, Key="by default", Body=b"x"),
            refusal(set_default, node, bucket, name),
        ):
            assert output.startswith("400 InvalidRequest") and "feature level 3" in output
        assert read(node, encrypted, "k") == b"x"
        s3.put_bucket_tagging(Bucket=encrypted, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
        s3.delete_bucket_encryption(Bucket=encrypted)
    finally:
        node.restart(HOLDFAST_FEATURE_LEVEL=None)
