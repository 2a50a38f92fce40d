"""`holdfast bucket`, `user`, `group`, `policy` and `key` against a real node, checked with boto3."""

from __future__ import annotations

import json
import os
import pty
import subprocess

import pytest
from botocore.exceptions import ClientError

from iam.model import BUILT_IN_POLICIES
from node.cli.bucket_emptying import BATCH_VERSIONS
from node.cli.policies import BUILT_IN
from tests.cluster.dev_cluster import wait_for_console
from tests.servers.holdfast import PASSWORD, PROGRAM, USER, Holdfast
from tests.servers.process import free_port


@pytest.fixture(scope="module")
def node(servers):
    return Holdfast(servers, drives=1)


def bucket_names(node):
    return {bucket["Name"] for bucket in node.s3.list_buckets()["Buckets"]}


def versions(node, bucket):
    listed = node.s3.list_object_versions(Bucket=bucket)
    return [each["Key"] for kind in ("Versions", "DeleteMarkers") for each in listed.get(kind, ())]


def quota(node, bucket):
    rows = json.loads(node.command("bucket", "list", "--json"))["buckets"]
    (row,) = (row for row in rows if row["name"] == bucket)
    return row["quota_bytes"], row["quota_objects"]


def delete_by_force(node, bucket, answer=None):
    """Runs `bucket delete --force` on a terminal, or without one if `answer` is None."""
    keyboard, device = pty.openpty()
    os.write(keyboard, f"{answer}\n".encode())
    settings = {"HOLDFAST_ROOT_USER": USER, "HOLDFAST_ROOT_PASSWORD": PASSWORD}
    try:
        return subprocess.run(
            [PROGRAM, "bucket", "delete", bucket, "--force", "--endpoint", node.url],
            stdin=subprocess.DEVNULL if answer is None else device,
            env=node.servers.env | settings, capture_output=True, text=True, timeout=100,
        )  # fmt: skip
    finally:
        os.close(keyboard)
        os.close(device)


# ---- buckets -------------------------------------------------------------------------------------------
def test_create_and_delete_a_bucket(node):
    node.command("bucket", "create", "plain")
    assert "Status" not in node.s3.get_bucket_versioning(Bucket="plain")
    node.command("bucket", "delete", "plain")
    assert "plain" not in bucket_names(node)
    assert "NoSuchBucket" in node.command("bucket", "delete", "plain", code=1)


def test_create_applies_its_options(node):
    node.command("bucket", "create", "photos", "--versioning", "--quota", "1MiB", "--objects", 7)
    assert node.s3.get_bucket_versioning(Bucket="photos")["Status"] == "Enabled"
    assert quota(node, "photos") == (1 << 20, 7)


def test_create_leaves_an_existing_bucket_unchanged(node):
    node.s3.create_bucket(Bucket="taken")
    assert "already exists" in node.command("bucket", "create", "taken", "--versioning", code=1)
    assert "Status" not in node.s3.get_bucket_versioning(Bucket="taken")


@pytest.mark.parametrize(
    "words",
    [("Capitals",), ("",), ("refused", "--quota", "much"), ("refused", "--objects", 1 << 63)],
)
def test_bad_input_creates_nothing(node, words):
    before = bucket_names(node)
    node.command("bucket", "create", *words, code=2)
    assert bucket_names(node) == before


def test_a_setting_that_fails_after_the_creation_is_reported(node):
    options = ("--quota", "1GiB", "--console", f"http://127.0.0.1:{free_port()}")
    output = node.command("bucket", "create", "partial", *options, code=1)
    assert "a setting is missing" in output and "partial" in bucket_names(node)


def test_contents_are_deleted_only_with_force_and_confirmation(node):
    node.s3.create_bucket(Bucket="full")
    node.s3.put_object(Bucket="full", Key="file", Body=b"data")
    assert "--force" in node.command("bucket", "delete", "full", "--yes", code=1)
    node.command("bucket", "delete", "full/file", "--force", "--yes", code=2)
    unattended = delete_by_force(node, "full")
    assert unattended.returncode == 1 and "--yes" in unattended.stderr
    assert delete_by_force(node, "full", answer="y").returncode == 1
    assert versions(node, "full") == ["file"]

    assert delete_by_force(node, "full", answer="full").returncode == 0
    assert "full" not in bucket_names(node)


def test_force_deletes_every_version_of_any_key(node):
    node.s3.create_bucket(Bucket="history")
    node.s3.put_object(Bucket="history", Key="a+b c", Body=b"from before versioning")
    node.s3.put_bucket_versioning(Bucket="history", VersioningConfiguration={"Status": "Enabled"})
    odd = ["<&>\"'", " ü%41 ", "dir/", "true", "x/../\x01 +", "line\r\nbreak"]
    for _ in range(BATCH_VERSIONS):  # so that a page ends within this key
        node.s3.put_object(Bucket="history", Key="a+b c", Body=b"")
    for key in odd:
        node.s3.put_object(Bucket="history", Key=key, Body=b"data")
        node.s3.delete_object(Bucket="history", Key=key)
    node.s3.create_multipart_upload(Bucket="history", Key="unfinished")

    output = node.command("bucket", "delete", "history", "--force", "--yes")
    assert f": {1 + BATCH_VERSIONS + 2 * len(odd)}\n" in output
    assert "history" not in bucket_names(node)


def test_force_does_not_bypass_object_lock(node):
    node.command("bucket", "create", "invoices", "--object-lock")
    assert node.s3.get_bucket_versioning(Bucket="invoices")["Status"] == "Enabled"
    retention = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": "2100-01-01"}
    node.s3.put_object(Bucket="invoices", Key="retained", Body=b"", **retention)
    node.s3.put_object(Bucket="invoices", Key="held\t", Body=b"", ObjectLockLegalHoldStatus="ON")
    node.s3.put_object(Bucket="invoices", Key="unlocked", Body=b"")
    output = node.command("bucket", "delete", "invoices", "--force", "--yes", code=1)
    assert "2 of its versions" in output and "AccessDenied" in output
    assert versions(node, "invoices") == ["held\t", "retained"]


# ---- old versions --------------------------------------------------------------------------------------
def rules(node, bucket):
    found = node.s3.get_bucket_lifecycle_configuration(Bucket=bucket)
    return {rule["ID"]: rule for rule in found["Rules"]}, found[
        "TransitionDefaultMinimumObjectSize"
    ]


def test_versioning_is_switched_on_and_off(node):
    node.command("bucket", "create", "switched")
    for state, status in (
        ("off", None),
        ("on", "Enabled"),
        ("on", "Enabled"),
        ("off", "Suspended"),
    ):
        node.command("bucket", "versioning", "switched", state)
        assert node.s3.get_bucket_versioning(Bucket="switched").get("Status") == status
        assert f" is {state}" in node.command("bucket", "versioning", "switched")


def test_expire_sets_one_rule_and_keeps_the_others(node):
    node.command("bucket", "create", "expiring")
    narrow = {"And": {"Prefix": "007", "Tags": [{"Key": "true", "Value": "<a> & b"}]}}
    others = [
        {"ID": "1", "Status": "Disabled", "Filter": narrow, "Expiration": {"Days": 3}},
        {
            "ID": "soon",
            "Status": "Enabled",
            "Filter": {"Prefix": "a\rb"},
            "NoncurrentVersionExpiration": {"NoncurrentDays": 1},
        },
    ]
    node.s3.put_bucket_lifecycle_configuration(
        Bucket="expiring",
        LifecycleConfiguration={"Rules": others},
        TransitionDefaultMinimumObjectSize="varies_by_storage_class",
    )
    before = rules(node, "expiring")
    for path, age in (("expiring", "9d"), ("expiring", "48h"), ("expiring/logs", "30d")):
        assert "versioning is off" in node.command("bucket", "expire", path, "--old-versions", age)
    added = {
        rule["Filter"]["Prefix"]: (rule["NoncurrentVersionExpiration"], rule["Expiration"])
        for name, rule in rules(node, "expiring")[0].items()
        if name not in before[0]
    }
    markers = {"ExpiredObjectDeleteMarker": True}
    assert added == {
        "": ({"NoncurrentDays": 2}, markers),
        "logs/": ({"NoncurrentDays": 30}, markers),
    }
    assert "old versions in expiring/logs/ after 30 days" in node.command(
        "bucket", "show", "expiring"
    )
    for path, age in (
        ("expiring", "36h"),
        ("expiring", "0d"),
        ("expiring", "30"),
        ("expiring/ a", "1d"),
    ):
        node.command("bucket", "expire", path, "--old-versions", age, code=2)
    node.command("bucket", "expire", "expiring/logs", "--old-versions", "never")
    assert "rule soon" in node.command("bucket", "expire", "expiring", "--old-versions", "never")
    assert rules(node, "expiring") == before


def test_expire_needs_confirmation_if_it_endangers_versions(node):
    node.command("bucket", "create", "edited", "--versioning")
    for _ in range(2):
        node.s3.put_object(Bucket="edited", Key="a", Body=b"1")
    expire = ("bucket", "expire", "edited", "--old-versions")
    assert "1 old version " in node.command(*expire, "30d", code=1)
    with pytest.raises(ClientError):
        rules(node, "edited")
    node.command(*expire, "30d", "--yes")
    node.command(*expire, "31d")
    node.command(*expire, "30d", code=1)
    node.command(*expire, "never")
    with pytest.raises(ClientError):
        rules(node, "edited")


# ---- users, groups and keys ----------------------------------------------------------------------------
def may_write(client):
    try:
        client.put_object(Bucket="shared", Key="file", Body=b"")
    except ClientError as error:
        assert error.response["Error"]["Code"] == "AccessDenied"
        return False
    return True


def test_members_get_the_policies_of_their_group(node):
    node.command("bucket", "create", "shared")
    node.command("user", "add", "alice")
    key = json.loads(node.command("key", "create", "alice", "--json"))
    alice = node.client(keys=(key["access_key"], key["secret_key"]))
    node.command("group", "add", "developers")
    node.command("policy", "attach", "readwrite", "--group", "developers")
    assert not may_write(alice)

    node.command("group", "add-member", "developers", "alice")
    assert may_write(alice)
    assert node.command("group", "members", "developers") == "alice\n"
    assert node.command("group", "list").split()[3:] == ["developers", "readwrite", "alice"]
    node.command("group", "remove", "developers", code=1)  # it has a member

    node.command("policy", "detach", "readwrite", "alice", "--group", "developers", code=2)
    node.command("policy", "detach", "readwrite", "--group", "developers")
    assert not may_write(alice)
    node.command("group", "remove-member", "developers", "alice")
    assert json.loads(node.command("group", "members", "developers", "--json")) == {"members": []}
    node.command("group", "remove", "developers")
    assert node.iam.list_groups()["Groups"] == []


@pytest.mark.parametrize(
    "words",
    [
        ("user", "show", "nobody"),
        ("user", "disable", "nobody"),
        ("policy", "show", "nobody"),
        ("key", "create", "nobody"),
        ("group", "members", "nobody"),
        ("group", "remove", "nobody"),
        ("group", "add-member", "nobody", "nobody"),
        ("policy", "attach", "readonly", "--group", "nobody"),
    ],
)
def test_an_unknown_name_is_reported(node, words):
    assert "nobody" in node.command(*words, code=1)


def test_a_disabled_user_is_refused_until_enabled(node):
    node.command("user", "create", "c")
    node.command("policy", "attach", "readonly", "c")
    key = json.loads(node.command("key", "create", "c", "--json"))
    client = node.client(keys=(key["access_key"], key["secret_key"]))
    node.command("user", "disable", "c")
    with pytest.raises(ClientError):
        client.list_buckets()
    shown = node.command("user", "show", "c")
    assert all(word in shown for word in ("disabled", "readonly", key["access_key"]))
    node.command("user", "enable", "c")
    client.list_buckets()


def test_a_policy_is_replaced_only_on_request(node):
    for name in ("readonly", "writeonly"):
        (node.servers.dir / name).write_text(node.command("policy", "show", name))
    node.command("policy", "create", "own", "readonly")
    assert "--replace" in node.command("policy", "create", "own", "writeonly", code=1)
    assert node.command("policy", "show", "own") == node.command("policy", "show", "readonly")
    node.command("policy", "create", "own", "writeonly", "--replace")
    assert "s3:PutObject" in node.command("policy", "list").splitlines()[len(BUILT_IN) + 1]
    assert BUILT_IN.keys() == BUILT_IN_POLICIES.keys()


def test_a_key_has_a_name_and_an_expiry(node):
    node.command("user", "add", "bob")
    node.command("key", "create", "bob", "--name", "[red] backups", "--expires", "2100-01-31")
    (key,) = json.loads(node.command("key", "list", "bob", "--json"))["keys"]
    assert (key["name"], key["expires_s"]) == ("[red] backups", 4_105_036_800)
    listed = node.command("key", "list", "bob")
    assert "2100-01-31 00:00 UTC" in listed and "[red] backups" in listed

    node.command("key", "create", "bob", "--expires", "2001-01-31", code=2)
    node.command("key", "create", "bob", "--name", "x" * 1000, code=1)
    assert len(node.iam.list_access_keys(UserName="bob")["AccessKeyMetadata"]) == 1


# ---- holdfast dev --------------------------------------------------------------------------------------
def test_the_lines_that_dev_prints_run_a_command(servers):
    port = free_port(3)
    options = ["--nodes", 1, "--drives", 1, "--dir", servers.dir / "dev", "--base-port", port]
    settings = {"HOLDFAST_ROOT_PASSWORD": "it's $not plain", "HOLDFAST_DRIVE_RESERVE": "100MiB"}
    process = servers.start(
        "dev", [PROGRAM, "dev", *options], HOLDFAST_ROOT_USER="admin", **settings
    )
    servers.wait("dev", process, lambda: "\nready\n" in servers.log("dev"))
    wait_for_console(f"http://127.0.0.1:{port + 1}")
    lines = servers.log("dev").partition("With the holdfast command:")[2].split("\n\n")[1]
    assert f"127.0.0.1:{port + 2}" in servers.run(["sh", "-ec", lines], PATH="/usr/bin:/bin").stdout
