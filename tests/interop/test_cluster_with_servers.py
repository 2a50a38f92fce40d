"""The procedures that involve another server, on a cluster: set up through one node, and used through the others."""

from __future__ import annotations

import json
import os
from types import SimpleNamespace

import pytest
from botocore.exceptions import ClientError

from node.cli.client import default_console_endpoint
from tests.cluster.dev_cluster import DevCluster
from tests.interop.event_watchers import Webhook
from tests.interop.minio_identities import export_archive
from tests.servers.minio import Minio
from tests.servers.process import aws_client, request, until
from tests.servers.vault import PROVIDER, Vault

DATA = os.urandom(300_000)
ACCOUNT = "arn:aws:iam::000000000000"


@pytest.fixture(scope="module")
def world(servers):
    minio, vault, hook = Minio(servers), Vault(servers), Webhook(servers)
    minio.s3.create_bucket(Bucket="archive")
    cluster = DevCluster(nodes=3, drives=1, **vault.settings)
    consoles = {n: default_console_endpoint(cluster.s3_url(n)) for n in cluster.numbers}
    issuer, client, secret = vault.provider(f"{consoles[2]}/login/openid/{PROVIDER}/back")
    login = issuer.replace("://", f"://{client}:{secret}@")
    cluster.settings |= {
        "HOLDFAST_REPLICATION_TARGETS": f"minio={minio.target}",
        "HOLDFAST_STORAGE_CLASSES": "COLD=minio/archive",
        "HOLDFAST_LIFECYCLE_DAY_S": "1",
        "HOLDFAST_WEBHOOKS": f"audit={hook.url}/s3",
        "HOLDFAST_OPENID_LOGINS": f"{PROVIDER}={login}?role=staff",
    }
    with cluster:
        s3 = {n: cluster.client(n) for n in cluster.numbers}
        yield SimpleNamespace(
            cluster=cluster, s3=s3, consoles=consoles, minio=minio.s3, vault=vault, hook=hook,
            issuer=issuer, client=client, minio_server=minio,
        )  # fmt: skip


def read(s3, bucket, key):
    return s3.get_object(Bucket=bucket, Key=key)["Body"].read()


def list_objects(s3, bucket):
    return s3.list_objects_v2(Bucket=bucket).get("Contents", [])


def test_vault_key_is_rotated_and_its_old_version_withdrawn(world):
    name = world.vault.new_key()
    world.s3[1].create_bucket(Bucket="secret")
    encryption = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": f"vault/{name}"}
    world.s3[1].put_object(Bucket="secret", Key="a", Body=DATA, **encryption)
    world.vault.rotate(name)
    world.cluster.command("encryption", "rewrap", f"vault/{name}", node=2)
    world.vault(f"transit/keys/{name}/config", min_decryption_version=2)
    assert read(world.s3[3], "secret", "a") == DATA


def test_object_moves_to_cold_storage_and_is_restored(world):
    world.s3[1].create_bucket(Bucket="cold")
    world.s3[1].put_object(Bucket="cold", Key="a", Body=DATA)
    rule = {"Status": "Enabled", "Filter": {}, "Transitions": [{"Days": 1, "StorageClass": "COLD"}]}
    world.s3[2].put_bucket_lifecycle_configuration(
        Bucket="cold", LifecycleConfiguration={"Rules": [rule]}
    )
    until("the transition", lambda: list_objects(world.s3[3], "cold")[0]["StorageClass"] == "COLD")
    assert read(world.s3[3], "cold", "a") == DATA
    archived = list_objects(world.minio, "archive")
    assert DATA in [read(world.minio, "archive", each["Key"]) for each in archived]
    at = {"Bucket": "cold", "Key": "a"}
    world.s3[2].restore_object(**at, RestoreRequest={"Days": 1000})
    until("the restore", lambda: "expiry-date" in world.s3[1].head_object(**at)["Restore"])
    for each in archived:
        world.minio.delete_object(Bucket="archive", Key=each["Key"])
    assert read(world.s3[3], "cold", "a") == DATA


def test_writes_through_every_node_are_replicated_and_notified(world):
    at = {"Bucket": "copied"}
    for s3 in (world.s3[1], world.minio):
        s3.create_bucket(**at)
        s3.put_bucket_versioning(**at, VersioningConfiguration={"Status": "Enabled"})
    world.s3[1].put_object(**at, Key="older", Body=DATA)
    rule = {
        "Status": "Enabled",
        "Prefix": "",
        "Destination": {"Bucket": "arn:aws:s3:minio::copied"},
    }
    world.s3[1].put_bucket_replication(
        **at, ReplicationConfiguration={"Role": "none", "Rules": [rule]}
    )
    queue = {"QueueArn": "arn:minio:sqs::audit:webhook", "Events": ["s3:ObjectCreated:*"]}
    world.s3[1].put_bucket_notification_configuration(
        **at, NotificationConfiguration={"QueueConfigurations": [queue]}
    )
    for number, s3 in world.s3.items():
        s3.put_object(**at, Key=str(number), Body=DATA)

    def list_notified():
        records = [each for *_, body in world.hook.received for each in body.get("Records", [])]
        return {each["s3"]["object"]["key"] for each in records}

    until("the events", lambda: list_notified() == set("123"))
    until("the replicas", lambda: len(list_objects(world.minio, "copied")) == 3)
    assert [read(world.minio, "copied", key) for key in "123"] == [DATA] * 3
    world.cluster.command("replication", "resync", "copied", node=2)
    until("the resync", lambda: len(list_objects(world.minio, "copied")) == 4)
    assert read(world.minio, "copied", "older") == DATA


def test_bucket_is_migrated_from_minio_repaired_and_copied_back(world):
    world.minio.create_bucket(Bucket="photos")
    for key in "ab":
        world.minio.put_object(Bucket="photos", Key=key, Body=DATA)
    world.cluster.command("migrate", "start", "minio", "photos")
    assert read(world.s3[3], "photos", "a") == DATA
    world.cluster.command("migrate", "switch", "photos")
    world.minio.put_object(Bucket="photos", Key="a", Body=b"late")
    world.cluster.command("migrate", "verify", "photos", code=1)
    world.cluster.command("migrate", "repair", "photos")
    assert read(world.s3[3], "photos", "a") == b"late"
    world.s3[3].put_object(Bucket="photos", Key="new", Body=DATA)
    world.cluster.command("migrate", "back", "photos")
    assert read(world.minio, "photos", "new") == DATA
    for step in ("switch", "verify", "finish"):
        world.cluster.command("migrate", step, "photos", node=2)
    until("the end", lambda: "photos" not in world.cluster.command("migrate", "status"))
    world.s3[1].delete_object(Bucket="photos", Key="b")
    world.cluster.command("migrate", "verify", "photos", "--source", "minio", node=3, code=1)
    for step in ("repair", "verify", "finish"):
        world.cluster.command("migrate", step, "photos")
    world.minio.delete_object(Bucket="photos", Key="b")
    assert read(world.s3[3], "photos", "b") == DATA


def test_bucket_settings_imported_from_minio_apply_on_another_node(world, servers):
    minio = world.minio_server
    minio.mc("mb", "old/public")
    minio.mc("anonymous", "set", "download", "old/public")
    minio.mc("admin", "cluster", "bucket", "export", "old/public")
    (archive,) = servers.dir.rglob("*metadata.zip")
    world.cluster.command("bucket", "import", str(archive))
    world.s3[2].put_object(Bucket="public", Key="a", Body=DATA)
    assert request("GET", f"{world.cluster.s3_url(3)}/public/a").body == DATA


def test_user_imported_from_minio_has_the_same_rights_on_another_node(world):
    keys, minio = ("imported", "a-long-secret"), world.minio_server
    minio.mc("admin", "user", "add", "old", *keys)
    minio.mc("admin", "policy", "attach", "old", "readonly", "--user", "imported")
    world.cluster.command("iam", "import", str(export_archive(minio, "users.zip")))
    world.s3[1].create_bucket(Bucket="shared")
    world.s3[1].put_object(Bucket="shared", Key="a", Body=DATA)
    s3 = aws_client("s3", world.cluster.s3_url(3), keys)
    assert read(s3, "shared", "a") == DATA
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.delete_object(Bucket="shared", Key="a")


def test_quota_applies_on_another_node(world):
    world.s3[1].create_bucket(Bucket="small")
    world.s3[3].put_object(Bucket="small", Key="a", Body=b"fits")
    world.cluster.command("bucket", "quota", "small", "100KiB")
    with pytest.raises(ClientError, match="QuotaExceeded"):
        world.s3[3].put_object(Bucket="small", Key="b", Body=DATA)


def test_openid_login_is_valid_on_another_node(world):
    root = world.cluster.credentials
    iam = aws_client("iam", world.cluster.s3_url(1), (root.user, root.password))
    iam.create_open_id_connect_provider(Url=world.issuer, ClientIDList=[world.client])
    name = world.issuer.removeprefix("https://")
    statement = {
        "Effect": "Allow",
        "Principal": {"Federated": f"{ACCOUNT}:oidc-provider/{name}"},
        "Action": "sts:AssumeRoleWithWebIdentity",
        "Condition": {"StringEquals": {f"{name}:aud": world.client}},
    }
    trust = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    iam.create_role(RoleName="staff", AssumeRolePolicyDocument=trust)
    iam.attach_role_policy(RoleName="staff", PolicyArn="arn:aws:iam::aws:policy/readwrite")
    _, page, cookies = world.vault.log_in(world.consoles[2], world.vault.person("ann"))
    url = f"{world.consoles[3]}/buckets"
    assert request("GET", url).status == 303
    assert request("GET", url, headers={"Cookie": cookies}).status == 200, page
