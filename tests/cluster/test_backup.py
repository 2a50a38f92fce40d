"""Follows docs/operate/backup.md: a mirror is lost, and two nodes with other secrets replace it."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex

import pytest

from tests.cluster import growing_data as data
from tests.cluster.dev_cluster import Credentials, DevCluster
from tests.cluster.snapshots import result_or_code
from tests.interop.remote_targets import create_limited_target, make_policy, read_backup_actions
from tests.servers.holdfast import Holdfast
from tests.servers.process import ROOT, Servers, aws_client, until

pytestmark = pytest.mark.timeout(400)
PAGE = (ROOT / "docs/operate/backup.md").read_text()


def read_commands(begin: str, end: str) -> list[list[str]]:
    """Returns the commands of the page's transcripts between two texts."""
    section = PAGE[PAGE.index(begin) : PAGE.index(end)]
    commands = re.findall(r"^ *\$ (.*)", section, re.MULTILINE)
    assert commands, begin
    return [shlex.split(command) for command in commands]


REPLICATE = read_commands("## Back up objects", "**Check the result:**")
CREATE = read_commands("## Back up identities", "## Restore")
RESTORE = read_commands("## Restore", "Let the applications connect")
FINISH = read_commands("Let the applications connect", "### What comes back")
NEW_ROOT = Credentials(
    user="new-root", password="another-password", cluster_secret="another-cluster-secret"
)
AT = {"Bucket": "photos"}


def start_target(servers):
    target = Holdfast(servers, drives=1)
    for bucket in ("cold-old", "cold-new", "rented"):
        target.s3.create_bucket(Bucket=bucket)
    target.s3.put_object(Bucket="rented", Key="k", Body=b"copied by a client")
    return target


def fill_bucket(node, s3):
    node.command("encryption", "create", "audit")
    data.create_archive(s3, "photos")
    kms = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "audit"}
    upload = {**AT, "Key": "kms-parts"}
    upload["UploadId"] = s3.create_multipart_upload(**upload, **kms)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"p")["ETag"]}
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    s3.put_object(**AT, Key="cold", Body=os.urandom(300_000), **kms)
    rules = [
        {"Filter": {"Prefix": "cold"}, "Transitions": [{"Days": 0, "StorageClass": "COLD"}]},
        {"Filter": {}, "Expiration": {"ExpiredObjectDeleteMarker": True}},
    ]
    s3.put_bucket_lifecycle_configuration(
        **AT, LifecycleConfiguration={"Rules": [{"Status": "Enabled", **each} for each in rules]}
    )
    until("the transition", lambda: is_cold(s3))


def replicate_unversioned_bucket(node):
    s3, at = node.s3, {"Bucket": "early"}
    s3.create_bucket(**at)
    s3.put_object(
        **at,
        Key="k",
        Body=b"before",
        ServerSideEncryption="AES256",
        StorageClass="REDUCED_REDUNDANCY",
    )
    node.command("replication", "add", "early", "--to", "backup/renamed", "--yes")


def is_cold(s3):
    return s3.head_object(**AT, Key="cold").get("StorageClass") == "COLD"


def is_replicated(cluster):
    status = json.loads(cluster.command("replication", "status", "photos", "--json"))
    return status["resync"]["finished_s"] and not status["destinations"][0]["waiting"]


def list_versions(s3):
    page = s3.list_object_versions(**AT)
    return [(each["Key"], each["VersionId"]) for each in page["Versions"] + page["DeleteMarkers"]]


def wait_for_lifecycle_scan(s3):
    """Waits until an object expires in a bucket that is scanned after the others."""
    at, rule = {"Bucket": "zzz"}, {"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 3}}
    s3.create_bucket(**at)
    s3.put_bucket_lifecycle_configuration(**at, LifecycleConfiguration={"Rules": [rule]})
    s3.put_object(**at, Key="k")
    until("a lifecycle scan", lambda: not s3.list_objects_v2(**at)["KeyCount"], step_s=0.5)


def run_commands(cluster, commands):
    for program, *words in commands:
        {"holdfast": cluster.command, "mv": os.rename}[program](*words)


def test_documented_steps_restore_a_lost_cluster():
    with Servers() as servers, contextlib.chdir(servers.dir):
        (servers.dir / "passphrase.txt").write_text("correct horse\n")
        target = start_target(servers)
        policy = make_policy(read_backup_actions(), "photos", "docs", "renamed", "rented")
        limited = create_limited_target(target, policy)
        settings = data.choose_settings() | {
            "HOLDFAST_REPLICATION_TARGETS": f"backup={limited} cold={target.target}",
            "HOLDFAST_STORAGE_CLASSES": "COLD=cold/cold-old",
            "HOLDFAST_LIFECYCLE_DAY_S": "1",
            "HOLDFAST_WORKERS": "1",
        }
        old = Holdfast(servers, drives=2, HOLDFAST_AUDIT=servers.dir / "audit", **settings)
        app_keys, role = data.create_identities(old.iam)
        app = old.client(keys=app_keys)
        fill_bucket(old, app)
        account = json.loads(old.command("account", "add", "tenant", "--json"))
        tenant_keys = account["access_key"], account["secret_key"]
        old.client(keys=tenant_keys).create_bucket(Bucket="rented")
        old.command("bucket", "quota", "rented", "1B")
        replicate_unversioned_bucket(old)
        for bucket in ("docs", "forgotten"):
            old.s3.create_bucket(Bucket=bucket)
        run_commands(old, [[*command, "--yes"] for command in REPLICATE])
        until("replication", lambda: is_replicated(old), step_s=0.5)
        until("the early object", lambda: target.s3.list_objects_v2(Bucket="renamed")["KeyCount"])
        assert "not replicated: forgotten, rented\n" in old.command(*CREATE[0][1:])
        identities, bucket = data.describe_identities(old.iam), data.describe_bucket(app, "photos")
        old.stop()
        assert "admin:CreateBackup" in (servers.dir / "audit").read_text()

        settings["HOLDFAST_STORAGE_CLASSES"] = "COLD=cold/cold-new"
        new = servers.enter_context(DevCluster(nodes=2, drives=1, credentials=NEW_ROOT, **settings))
        run_commands(new, RESTORE)
        for _, *words in RESTORE:
            again = new.run(*words)
            assert again.returncode == 0 and "forgotten" in again.stderr, again
        app, tenant = (aws_client("s3", new.s3_url(2), keys) for keys in (app_keys, tenant_keys))
        assert tenant.get_object(Bucket="rented", Key="k")["Body"].read() == b"copied by a client"
        assert result_or_code(lambda: app.get_object(Bucket="rented", Key="k")) == "AccessDenied"
        assert (
            result_or_code(lambda: tenant.put_object(Bucket="rented", Key="n", Body=b"12"))
            == "QuotaExceeded"
        )
        aws_client("sts", new.s3_url(2), app_keys).assume_role(RoleArn=role, RoleSessionName="test")
        # A new version is replicated to the bucket that is being copied back.
        app.put_object(**AT, Key="new", Body=b"new")
        until("the new replica", lambda: target.s3.list_objects_v2(**AT, Prefix="new")["KeyCount"])
        app.get_object(**AT, Key="cold")["Body"].read()
        wait_for_lifecycle_scan(app)
        assert not is_cold(app)

        assert "rename" in new.run(*CREATE[0][1:]).stderr  # the restore may still need the file
        run_commands(new, FINISH)
        until("the resync", lambda: is_replicated(new), step_s=0.5)
        until("lifecycle rules to apply again", lambda: is_cold(app), step_s=0.5)
        iam = aws_client("iam", new.s3_url(2), (NEW_ROOT.user, NEW_ROOT.password))
        assert data.describe_identities(iam) == identities
        restored = data.describe_bucket(app, "photos")
        restored = {name: each for name, each in restored.items() if not name.startswith("new")}
        assert restored == data.with_default_encryption(bucket)
        early = app.get_object(Bucket="early", Key="k")
        assert (early["Body"].read(), early["ServerSideEncryption"]) == (b"before", "AES256")
        assert early.get("StorageClass", "STANDARD") == "STANDARD"
        assert list_versions(target.s3) == list_versions(app)
        app.put_object_tagging(**AT, Key="kms", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
        until("the tag's replica", lambda: target.s3.get_object_tagging(**AT, Key="kms")["TagSet"])
        # A second copy would bring back what clients have deleted since.
        assert "BucketNotEmpty" in new.run(*RESTORE[1][1:]).stderr

        new.kill(2)
        until("the loss of the write quorum", lambda: not new.ready(1))
        run_commands(new, CREATE)
        assert "6 buckets" in new.command(*RESTORE[0][1:], "--dry-run")
