"""Tests support reports, declarative configuration and the audit log on a real cluster."""

from __future__ import annotations

import contextlib
import io
import json
import os
import shutil
import socket
import stat
import sys
import tarfile
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from unittest import mock
from urllib.parse import quote

import boto3
import pytest
from botocore.exceptions import ClientError

from node.cli import main

from .dev_cluster import CREDENTIALS, DevCluster

pytestmark = pytest.mark.timeout(300)

AUDIT = Path(tempfile.mkdtemp(prefix="holdfast-audit-")) / "audit.jsonl"  # of both nodes
NOBODY = socket.socket()  # reserves a port and never listens
NOBODY.bind(("127.0.0.1", 0))
HOOK_PASSWORD, HOOK_PATH, REMOTE_SECRET = "hook/pass+word", "T0KEN-of-a-hook", "remote+secret/value"


@pytest.fixture(scope="module")
def world() -> Iterator[DevCluster]:
    nobody = f"127.0.0.1:{NOBODY.getsockname()[1]}"
    world = DevCluster(
        nodes=2,
        drives=2,
        HOLDFAST_WEBHOOKS=f"hook=http://me:{quote(HOOK_PASSWORD, safe='')}@{nobody}/{HOOK_PATH}",
        HOLDFAST_AUDIT=str(AUDIT),
        HOLDFAST_REPLICATION_TARGETS=f"backup=http://REMOTEKEY:{REMOTE_SECRET}@{nobody}",
    )
    try:
        world.up()
        yield world
    finally:
        world.down()
        shutil.rmtree(AUDIT.parent)


def holdfast(world: DevCluster, *words: str, cwd: Path | None = None) -> SimpleNamespace:
    environ = {
        **{k: v for k, v in os.environ.items() if not k.startswith("HOLDFAST_")},
        "HOLDFAST_ENDPOINT": world.s3_url(1),
        "HOLDFAST_ROOT_USER": CREDENTIALS.user,
        "HOLDFAST_ROOT_PASSWORD": CREDENTIALS.password,
    }
    out, err, code = io.StringIO(), io.StringIO(), 0
    with (
        mock.patch.dict(os.environ, environ, clear=True),
        mock.patch.object(sys, "argv", ["holdfast", *words]),
        contextlib.chdir(cwd or "."),
        contextlib.redirect_stdout(out),
        contextlib.redirect_stderr(err),
    ):
        try:
            main()
        except SystemExit as end:
            code = int(end.code or 0)
    return SimpleNamespace(returncode=code, stdout=out.getvalue(), stderr=err.getvalue())


def test_a_report_has_every_node_and_no_secret(world: DevCluster, tmp_path: Path) -> None:
    assert holdfast(world, "user", "add", "reporter").returncode == 0
    key = json.loads(holdfast(world, "key", "create", "reporter", "--json").stdout)
    client = world.client(1)
    client.create_bucket(Bucket="reported")
    client.put_bucket_notification_configuration(
        Bucket="reported",
        NotificationConfiguration={
            "QueueConfigurations": [
                {"QueueArn": "arn:aws:sqs:us-east-1::hook", "Events": ["s3:ObjectCreated:*"]}
            ]
        },
    )
    client.put_object(Bucket="reported", Key="k", Body=b"x")  # the event cannot be delivered
    with pytest.raises(ClientError):
        client.get_object(Bucket="reported", Key="missing")

    done = holdfast(world, "support", "report.tar.gz", cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    path = tmp_path / "report.tar.gz"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    with tarfile.open(path) as archive:
        files = {
            each.name.partition("/")[2]: archive.extractfile(each).read().decode()  # type: ignore[union-attr]
            for each in archive
        }
    for node in world.members:
        folder = node.environment["HOLDFAST_NODE"].replace(":", "-")
        assert "holdfast_drive_state" in files[f"{folder}/metrics.txt"]
        assert json.loads(files[f"{folder}/health.json"])["ready"]["ok"]
        assert "HOLDFAST_VOLUMES" in files[f"{folder}/config.json"]
        assert json.loads(files[f"{folder}/machine.json"])["packages"]["holdfast"]
        assert all(json.loads(line)["event"] for line in files[f"{folder}/log.jsonl"].splitlines())
    traces = [text for name, text in files.items() if name.endswith("trace.jsonl")]
    assert any('"NoSuchKey"' in text for text in traces)
    assert json.loads(files["cluster.json"])["nodes"][0]["drives"]

    secrets = (
        CREDENTIALS.password, CREDENTIALS.cluster_secret, HOOK_PASSWORD, HOOK_PATH, REMOTE_SECRET, key["secret_key"],
    )  # fmt: skip
    for secret in secrets:
        for spelt in (secret, quote(secret, safe=""), json.dumps(secret)[1:-1]):
            assert not [name for name, text in files.items() if spelt in text], spelt


WANTED = """
[policies.uploads]
Version = "2012-10-17"
Statement = [{Effect = "Allow", Action = ["s3:PutObject"], Resource = ["arn:aws:s3:::photos/*"]}]

[users.zoe]
policies = ["uploads", "readonly"]
keys = [{id = "ZOESACCESSKEY", secret_file = "zoe.secret"}]

[users.former]
enabled = false

[buckets.photos]
quota = "10GiB"
max_objects = 1000
versioning = {Status = "Enabled"}
object_lock = {ObjectLockEnabled = "Enabled", Rule = {DefaultRetention = {Mode = "GOVERNANCE", Days = 1}}}
public_access = {BlockPublicAcls = true, IgnorePublicAcls = true}
encryption = {Rule = {ApplyServerSideEncryptionByDefault = {SSEAlgorithm = "AES256"}}}
cors = {CORSRule = {AllowedMethod = ["GET", "PUT"], AllowedOrigin = "https://example.com", MaxAgeSeconds = 300}}

[buckets.photos.tags.TagSet]
Tag = [{Key = "team", Value = "Bilder & Töne"}, {Key = "cost", Value = 42}]

[buckets.photos.policy]
Version = "2012-10-17"
Statement = [{Effect = "Deny", Principal = "*", Action = "s3:DeleteBucket", Resource = "arn:aws:s3:::photos"}]

[[buckets.photos.lifecycle.Rule]]
ID = "old"
Status = "Enabled"
Filter = {Prefix = "tmp/"}
Expiration = {Days = 30}
"""
SECRET = "a-secret-of-zoe-with-40-characters-in-it"


def test_a_file_makes_users_and_buckets_once_and_comes_out_again(
    world: DevCluster, tmp_path: Path
) -> None:
    (tmp_path / "zoe.secret").write_bytes(SECRET.encode("utf-16"))
    file = tmp_path / "cluster.toml"
    file.write_bytes(WANTED.replace("\n", "\r\n").encode("utf-8-sig"))

    def apply(*options: str, name: str = "cluster.toml") -> str:
        done = holdfast(world, "config", "apply", *options, name, cwd=tmp_path)
        assert done.returncode == 0, done.stderr
        return done.stdout

    plan = apply("--dry-run").splitlines()
    assert "make user zoe" in plan and "set lifecycle of bucket photos" in plan
    assert SECRET not in "".join(plan)
    assert apply("--dry-run").splitlines() == plan  # the dry run changed nothing
    assert apply().splitlines() == plan[:-1]
    assert apply() == "Everything is so already.\n"

    photos = boto3.client(
        "s3",
        endpoint_url=world.s3_url(2),
        aws_access_key_id="ZOESACCESSKEY",
        aws_secret_access_key=SECRET,
        region_name="us-east-1",
    )
    photos.put_object(Bucket="photos", Key="k", Body=b"x")
    assert photos.get_object(Bucket="photos", Key="k")["ServerSideEncryption"] == "AES256"

    bare = holdfast(world, "config", "export").stdout
    assert "ZOESACCESSKEY" in bare and SECRET not in bare and "built_in" not in bare
    full = holdfast(world, "config", "export", "--with-keys").stdout
    assert SECRET in full
    for text in (bare, full):
        (tmp_path / "again.toml").write_text(text)
        assert apply(name="again.toml") == "Everything is so already.\n"

    (tmp_path / "less.toml").write_text(
        "[users.zoe]\npolicies = []\n[buckets.photos]\ncors = {}\nquota = 0"
    )
    assert apply(name="less.toml").splitlines() == [
        "take the policy readonly from zoe",
        "take the policy uploads from zoe",
        "remove cors of bucket photos",
        "set quota of bucket photos",
    ]
    assert "CORSRule" not in holdfast(world, "config", "export").stdout


def test_what_is_wrong_with_a_file_is_said_before_anything_changes(
    world: DevCluster, tmp_path: Path
) -> None:
    for text, said in (
        ("[users.nobody.keys]", "users.nobody"),
        ("[users.nobody]\nkeys = [{id = 'NOSECRETKEY'}]", "no secret for it"),
        ("", "it is empty"),
        ("[bucket.photos]", "did you mean buckets?"),
        ("[buckets.photos]\nlifecylce = {}", "did you mean lifecycle?"),
        ("[buckets.photos]\nquota = 'much'", "is no size"),
    ):
        (tmp_path / "wrong.toml").write_text(text)
        done = holdfast(world, "config", "apply", "wrong.toml", cwd=tmp_path)
        assert done.returncode == 2 and said in done.stderr, done.stderr
    assert "nobody" not in holdfast(world, "user", "list").stdout


def test_the_audit_log_says_who_did_what_by_every_door(world: DevCluster) -> None:
    client = world.client(1)
    client.create_bucket(Bucket="audited")
    client.put_object(Bucket="audited", Key="a key/ü", Body=b"12345")
    iam = boto3.client(
        "iam",
        endpoint_url=world.s3_url(2),
        aws_access_key_id=CREDENTIALS.user,
        aws_secret_access_key=CREDENTIALS.password,
        region_name="us-east-1",
    )
    iam.create_user(UserName="watched")
    secret = iam.create_access_key(UserName="watched")["AccessKey"]["SecretAccessKey"]
    assert holdfast(world, "user", "remove", "watched").returncode == 0
    url = client.generate_presigned_url("get_object", {"Bucket": "audited", "Key": "a key/ü"})
    signature = url.partition("Signature=")[2].partition("&")[0]
    with urllib.request.urlopen(url) as answer:
        assert answer.read() == b"12345"
    with pytest.raises(urllib.error.HTTPError):
        urllib.request.urlopen(url.replace(CREDENTIALS.user, "SOMEBODYELSE"))

    wanted = {
        ("s3:CreateBucket", "/audited", 200),
        ("s3:PutObject", "/audited/a%20key/%C3%BC", 200),
        ("iam:CreateAccessKey", "/", 200),
        ("iam:DeleteUser", "/admin/v1/users/watched", 204),
        ("s3:GetObject", "/audited/a%20key/%C3%BC", 200),
        ("s3:GetObject", "/audited/a%20key/%C3%BC", 403),
    }
    end = time.monotonic() + 30
    while True:
        text = AUDIT.read_text()
        lines = {
            (each.get("action"), each["path"], each["status"]): each
            for each in map(json.loads, text.splitlines())
        }
        if wanted <= lines.keys():
            break
        assert time.monotonic() < end, lines.keys()
        time.sleep(0.1)
    put = lines["s3:PutObject", "/audited/a%20key/%C3%BC", 200]
    assert put["who"].startswith("arn:aws:iam::") and put["key"] == CREDENTIALS.user
    assert put["client"] == "127.0.0.1" and put["received_bytes"] >= 5 and put["seconds"] > 0
    assert lines["iam:CreateAccessKey", "/", 200]["on"] == {"UserName": "watched"}
    refused = lines["s3:GetObject", "/audited/a%20key/%C3%BC", 403]
    assert refused["claimed"] and refused["key"] == "SOMEBODYELSE" and "who" not in refused
    assert refused["error"] == "InvalidAccessKeyId"
    assert not [each for each in lines if each[1].startswith(("/health", "/metrics"))]
    for hidden in (secret, signature, CREDENTIALS.password, CREDENTIALS.cluster_secret):
        assert hidden not in text


def test_a_report_names_the_node_that_is_gone(world: DevCluster, tmp_path: Path) -> None:
    """Must run last, because it does not restart the node."""
    world.kill(2)
    done = holdfast(world, "support", "report.tar.gz", cwd=tmp_path)
    gone = world.members[1].environment["HOLDFAST_NODE"]
    assert done.returncode == 1 and f"{gone} is missing: " in done.stderr
    with tarfile.open(tmp_path / "report.tar.gz") as archive:
        names = {each.name.partition("/")[2] for each in archive}
    assert "problems.json" in names
    assert {name.partition("/")[0] for name in names if "/" in name} == {
        world.members[0].environment["HOLDFAST_NODE"].replace(":", "-")
    }
