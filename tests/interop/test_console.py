"""The console's rewrite of objects, with keys in a real Vault and cold data in a real MinIO."""

from __future__ import annotations

import base64
import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import httpx
import pytest

from tests.interop.source_data import set_versioning
from tests.servers.holdfast import PASSWORD, USER, Holdfast
from tests.servers.minio import Minio
from tests.servers.process import Servers, until
from tests.servers.vault import Vault

pytestmark = pytest.mark.timeout(300)


@pytest.fixture(scope="module")
def minio(servers: Servers) -> Minio:
    return Minio(servers)


@pytest.fixture(scope="module")
def node(servers: Servers, minio: Minio) -> Holdfast:
    vault = Vault(servers)
    vault("transit/keys/photos")
    minio.s3.create_bucket(Bucket="archive")
    return Holdfast(
        servers,
        drives=1,
        **vault.settings,
        HOLDFAST_REPLICATION_TARGETS=f"backup={minio.target}",
        HOLDFAST_STORAGE_CLASSES="COLD=backup/archive",
        HOLDFAST_LIFECYCLE_DAY_S="2",
    )


@contextmanager
def session(node: Holdfast, access_key: str = USER, secret: str = PASSWORD) -> Iterator[Any]:
    with httpx.Client(base_url=f"{node.console}/api", timeout=60, trust_env=False) as client:
        credentials = {"access_key": access_key, "secret_key": secret}
        until("a login", lambda: client.post("/login", json=credentials).is_success)
        client.headers["X-CSRF-Token"] = client.post("/login", json=credentials).json()["csrf"]
        yield client


def test_a_vault_key_is_checked_and_kept(node: Holdfast) -> None:
    node.s3.create_bucket(Bucket="vaulted")
    context = base64.b64encode(b'{"team": "blue"}').decode()
    node.s3.put_object(
        Bucket="vaulted", Key="a b+ü", Body=b"secret", ServerSideEncryption="aws:kms",
        SSEKMSKeyId="vault/photos", SSEKMSEncryptionContext=context, Metadata={"old": "1"},
    )  # fmt: skip
    with session(node) as console:
        check = "/buckets/vaulted/check-master-key"
        assert console.post(check, params={"key": "vault/photos"}).status_code == 204
        assert console.post(check, params={"key": "vault/fotos"}).json()["code"] == "KMS.NotFoundException"  # fmt: skip
        edit = {"content_type": "text/plain", "metadata": {"New": "2"}, "removed_metadata": ["old"]}
        answer = console.post("/buckets/vaulted/rewrite", params={"key": "a b+ü"}, json=edit)
        assert answer.status_code == 204, answer.text
    found = node.s3.get_object(Bucket="vaulted", Key="a b+ü")
    assert (found["SSEKMSKeyId"], found["Body"].read()) == ("vault/photos", b"secret")
    assert (found["ContentType"], found["Metadata"]) == ("text/plain", {"new": "2"})


def test_a_cold_object_leaves_its_storage_class_only_with_consent(node: Holdfast) -> None:
    data, named = os.urandom(1 << 20), {"Bucket": "cooling", "Key": "a"}
    node.s3.create_bucket(Bucket="cooling")
    node.s3.put_object(**named, Body=data)
    rule = {"Status": "Enabled", "Filter": {}, "Transitions": [{"Days": 1, "StorageClass": "COLD"}]}
    node.s3.put_bucket_lifecycle_configuration(
        Bucket="cooling", LifecycleConfiguration={"Rules": [rule]}
    )
    until("the transition", lambda: node.s3.head_object(**named).get("StorageClass") == "COLD")
    node.s3.delete_bucket_lifecycle(Bucket="cooling")
    edit = {"metadata": {"new": "1"}}
    with session(node) as console:
        refused = console.post("/buckets/cooling/rewrite?key=a", json=edit)
        assert refused.json()["code"] == "StorageClassNotKept"
        order = {"bucket": "cooling", "key": "b", "move": True}
        refused = console.post("/buckets/cooling/copy?key=a", json=order)
        assert refused.json()["code"] == "StorageClassNotKept"
        assert node.s3.head_object(**named)["Metadata"] == {}
        console.post("/buckets/cooling/rewrite?key=a", json=edit | {"accept_standard_class": True})
    found = node.s3.get_object(**named)
    assert (found.get("StorageClass"), found["Metadata"]) == (None, {"new": "1"})
    assert found["Body"].read() == data


@pytest.mark.parametrize(
    ("action", "given"),
    [
        ("s3:PutObjectAcl", {"ACL": "public-read"}),
        ("s3:PutObjectTagging", {"Tagging": "a=b"}),
        ("s3:PutObjectLegalHold", {"ObjectLockLegalHoldStatus": "ON"}),
        ("s3:PutObjectRetention", {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": "2200-01-01"}),
    ],
)  # fmt: skip
def test_a_user_who_may_not_set_a_property_is_refused(
    node: Holdfast, action: str, given: dict[str, str]
) -> None:
    """The user's policy also demands encryption, which the rewrite of an encrypted object satisfies."""
    name = action.removeprefix("s3:").lower()
    node.s3.create_bucket(
        Bucket=name, ObjectLockEnabledForBucket=True, ObjectOwnership="ObjectWriter"
    )
    for key, more in (("plain", {}), ("special", given)):
        node.s3.put_object(Bucket=name, Key=key, Body=b"x", ServerSideEncryption="AES256", **more)
    unencrypted = {"Null": {"s3:x-amz-server-side-encryption": "true"}}
    statements = [
        {"Effect": "Allow", "Action": "s3:*", "Resource": "*"},
        {"Effect": "Deny", "Action": action, "Resource": "*"},
        {"Effect": "Deny", "Action": "s3:PutObject", "Resource": "*", "Condition": unencrypted},
    ]
    node.iam.create_user(UserName=name)
    document = json.dumps({"Version": "2012-10-17", "Statement": statements})
    node.iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=document)
    keys = node.iam.create_access_key(UserName=name)["AccessKey"]
    owner = node.s3.get_object_acl(Bucket=name, Key="plain")["Owner"]
    with session(node, keys["AccessKeyId"], keys["SecretAccessKey"]) as console:
        for key, status in (("plain", 204), ("special", 403)):
            answer = console.post(
                f"/buckets/{name}/rewrite?key={key}", json={"metadata": {"a": "1"}}
            )
            assert answer.status_code == status, answer.text
    assert len(node.s3.list_object_versions(Bucket=name, Prefix="special")["Versions"]) == 1
    assert node.s3.get_object_acl(Bucket=name, Key="plain")["Owner"] == owner


@pytest.mark.parametrize(
    "edit",
    [{"metadata": {"a b": "1"}}, {"metadata": {"a": "1\n2"}}, {"metadata": {"a": "x" * 10_000}}],
)
def test_invalid_metadata_is_refused(node: Holdfast, edit: dict[str, Any]) -> None:
    node.s3.create_bucket(Bucket="invalid")
    node.s3.put_object(Bucket="invalid", Key="a", Body=b"x", Metadata={"a": "0"})
    with session(node) as console:
        assert console.post("/buckets/invalid/rewrite?key=a", json=edit).status_code == 400
    assert node.s3.head_object(Bucket="invalid", Key="a")["Metadata"] == {"a": "0"}


def test_a_link_survives_the_browsers_normalization(node: Holdfast) -> None:
    node.s3.create_bucket(Bucket="dots")
    node.s3.put_object(Bucket="dots", Key="../a", Body=b"cat")
    with session(node) as client:
        link = client.post("/buckets/dots/links", json={"key": "../a"}).json()["url"]
    assert httpx.get(link, trust_env=False).content == b"cat"


def test_objects_that_a_migration_has_not_copied_are_protected(
    node: Holdfast, minio: Minio
) -> None:
    minio.s3.create_bucket(Bucket="uncopied")
    for key in "ae":
        minio.s3.put_object(Bucket="uncopied", Key=key, Body=b"oldest")
    set_versioning(minio.s3, "uncopied")
    minio.s3.delete_object(Bucket="uncopied", Key="e")
    for key in "abc":
        minio.s3.put_object(Bucket="uncopied", Key=key, Body=key.encode())
    set_versioning(minio.s3, "uncopied", "Suspended")
    node.command("migrate", "start", "backup", "uncopied", "--paused")
    assert "Not finished for 1 bucket (1 paused)" in node.command("status")
    assert "only at the source" in node.command("bucket", "show", "uncopied")
    with session(node) as client:
        assert "Keep the source" in client.get(f"{node.console}/buckets/uncopied/summary").text
        for old, new, reason in [
            ("a", "d", "ID null"),
            ("b", "a", "ID null"),
            ("b", "e", "ID null"),
            ("b", "c", "exists"),
        ]:
            order = {"bucket": "uncopied", "key": new, "move": True}
            answer = client.post("/buckets/uncopied/copy", params={"key": old}, json=order)
            assert reason in answer.text
    oldest = node.s3.get_object(Bucket="uncopied", Key="a", VersionId="null")
    assert oldest["Body"].read() == b"oldest"
