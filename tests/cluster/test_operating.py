"""Tests support reports, declarative configuration, scrubs, backups, websites and the logs on a real cluster."""

from __future__ import annotations

import json
import os
import socket
import stat
import tarfile
import time
import tomllib
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import pytest
from botocore.exceptions import ClientError

from iam.model import BUILT_IN_POLICIES
from tests.servers.process import find_program, request

from .dev_cluster import CREDENTIALS, DevCluster
from .snapshots import make_client

pytestmark = [pytest.mark.light, pytest.mark.timeout(300)]

HOOK_PASSWORD, HOOK_PATH, REMOTE_SECRET = "hook/pass+word", "T0KEN-of-a-hook", "remote+secret/value"


@pytest.fixture(scope="module")
def audit(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The audit log of both nodes."""
    return tmp_path_factory.mktemp("audit") / "audit.jsonl"


@pytest.fixture(scope="module")
def world(audit: Path) -> Iterator[DevCluster]:
    unused = socket.socket()  # reserves a port and never listens
    unused.bind(("127.0.0.1", 0))
    closed = f"127.0.0.1:{unused.getsockname()[1]}"
    with (
        unused,
        DevCluster(
            nodes=2,
            drives=2,
            HOLDFAST_WEBHOOKS=f"hook=http://me:{quote(HOOK_PASSWORD, safe='')}@{closed}/{HOOK_PATH}",
            HOLDFAST_WEBSITE_DOMAIN="sites.test",
            HOLDFAST_AUDIT=str(audit),
            HOLDFAST_REPLICATION_TARGETS=f"backup=http://REMOTEKEY:{REMOTE_SECRET}@{closed}",
        ) as world,
    ):
        yield world


@pytest.fixture(autouse=True)
def in_tmp_path(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)


def test_support_report_has_every_node_and_no_secret(world: DevCluster, tmp_path: Path) -> None:
    assert world.run("user", "add", "reporter").returncode == 0
    key = json.loads(world.run("key", "create", "reporter", "--json").stdout)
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

    done = world.run("support", "report.tar.gz")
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


def test_config_apply_is_idempotent_and_export_round_trips(
    world: DevCluster, tmp_path: Path
) -> None:
    (tmp_path / "zoe.secret").write_bytes(SECRET.encode("utf-16"))
    file = tmp_path / "cluster.toml"
    file.write_bytes(WANTED.replace("\n", "\r\n").encode("utf-8-sig"))

    def apply(*options: str, name: str = "cluster.toml") -> str:
        done = world.run("config", "apply", *options, name)
        assert done.returncode == 0, done.stderr
        return done.stdout

    plan = apply("--dry-run").splitlines()
    assert "create user zoe" in plan and "set lifecycle of bucket photos" in plan
    assert SECRET not in "".join(plan)
    assert apply("--dry-run").splitlines() == plan  # the dry run changed nothing
    assert apply().splitlines() == plan[:-1]
    assert apply() == "No changes are needed.\n"

    photos = make_client(world.s3_url(2), ("ZOESACCESSKEY", SECRET))
    photos.put_object(Bucket="photos", Key="k", Body=b"x")
    assert photos.get_object(Bucket="photos", Key="k")["ServerSideEncryption"] == "AES256"

    bare = world.run("config", "export").stdout
    assert "ZOESACCESSKEY" in bare and SECRET not in bare
    assert tomllib.loads(bare)["policies"].keys().isdisjoint(BUILT_IN_POLICIES)
    full = world.run("config", "export", "--with-keys").stdout
    assert SECRET in full
    for text in (bare, full):
        (tmp_path / "again.toml").write_text(text)
        assert apply(name="again.toml") == "No changes are needed.\n"

    (tmp_path / "less.toml").write_text(
        "[users.zoe]\npolicies = []\n[buckets.photos]\ncors = {}\nquota = 0"
    )
    assert apply(name="less.toml").splitlines() == [
        "detach policy readonly from zoe",
        "detach policy uploads from zoe",
        "remove cors of bucket photos",
        "set quota of bucket photos",
    ]
    assert "CORSRule" not in world.run("config", "export").stdout


def test_invalid_config_file_is_rejected_before_any_change(
    world: DevCluster, tmp_path: Path
) -> None:
    for text, message in (
        ("[users.invalid.keys]", "users.invalid"),
        ("[users.invalid]\nkeys = [{id = 'NOSECRETKEY'}]", "no secret for it"),
        ("", "is empty"),
        ("[bucket.photos]", "did you mean buckets?"),
        ("[buckets.photos]\nlifecylce = {}", "did you mean lifecycle?"),
        ("[buckets.photos]\nquota = 'much'", "not a size"),
    ):
        (tmp_path / "wrong.toml").write_text(text)
        done = world.run("config", "apply", "wrong.toml")
        assert done.returncode == 2 and message in done.stderr, done.stderr
    assert "invalid" not in world.run("user", "list").stdout


def test_audit_log_records_s3_iam_and_admin_requests(world: DevCluster, audit: Path) -> None:
    client = world.client(1)
    client.create_bucket(Bucket="audited")
    client.put_object(Bucket="audited", Key="a key/ü", Body=b"12345")
    iam = make_client(world.s3_url(2), (CREDENTIALS.user, CREDENTIALS.password), "iam")
    iam.create_user(UserName="watched")
    secret = iam.create_access_key(UserName="watched")["AccessKey"]["SecretAccessKey"]
    assert world.run("user", "remove", "watched").returncode == 0
    url = client.generate_presigned_url("get_object", {"Bucket": "audited", "Key": "a key/ü"})
    signature = url.partition("Signature=")[2].partition("&")[0]
    with urllib.request.urlopen(url) as response:
        assert response.read() == b"12345"
    with pytest.raises(urllib.error.HTTPError):
        urllib.request.urlopen(url.replace(CREDENTIALS.user, "UNKNOWNKEY"))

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
        text = audit.read_text()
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
    assert refused["claimed"] and refused["key"] == "UNKNOWNKEY" and "who" not in refused
    assert refused["error"] == "InvalidAccessKeyId"
    assert not [each for each in lines if each[1].startswith(("/health", "/metrics"))]
    for hidden in (secret, signature, CREDENTIALS.password, CREDENTIALS.cluster_secret):
        assert hidden not in text


def test_scrub_repairs_a_truncated_segment_of_another_node(world: DevCluster) -> None:
    world.client().create_bucket(Bucket="scrubbed")
    world.client().put_object(Bucket="scrubbed", Key="k", Body=bytes(range(256)) * 200)
    world.wait_repaired()
    world.command("heal", "pause")  # a write may reveal the truncation before the scrub does
    for file in world.drive(2, 1).glob("segments/*"):
        os.truncate(file, 0)
    drives = json.loads(world.run("heal", "scrub", "--json").stdout)["drives"]
    world.command("heal", "resume")
    damaged = [each["drive"] for each in drives if each["faults"]]
    assert damaged == [f"{world.name(2)}{world.drive(2, 1)}"]
    world.wait_repaired()
    world.command("heal", "scrub")


def test_backup_is_restored_to_another_topology(world: DevCluster, tmp_path: Path) -> None:
    def sync(cluster: DevCluster, source: object, target: object) -> None:
        cluster.servers.run(
            [
                find_program("aws"),
                "--endpoint-url",
                cluster.s3_url(1),
                "s3",
                "sync",
                source,
                target,
            ],
            AWS_ACCESS_KEY_ID=CREDENTIALS.user,
            AWS_SECRET_ACCESS_KEY=CREDENTIALS.password,
        )

    Path("family.toml").write_text(
        f"[users.kim]\npolicies = ['readonly']\nkeys = [{{id = 'KIMSACCESSKEY', secret = '{SECRET}'}}]\n"
        "[buckets.family]\nquota = '7GiB'"
    )
    world.command("config", "apply", "family.toml")
    world.client().put_object(Bucket="family", Key="2024/a.jpg", Body=b"photo")
    backup = world.command("config", "export", "--with-keys")
    Path("backup.toml").write_text(backup)
    sync(world, "s3://family", tmp_path / "objects")

    settings = {"HOLDFAST_WEBHOOKS": world.settings["HOLDFAST_WEBHOOKS"]}
    with DevCluster(nodes=1, drives=2, **settings) as restored:
        restored.command("config", "apply", "backup.toml")
        sync(restored, tmp_path / "objects", "s3://family")
        assert tomllib.loads(restored.command("config", "export", "--with-keys")) == tomllib.loads(
            backup
        )
        kim = make_client(restored.s3_url(1), ("KIMSACCESSKEY", SECRET))
        assert kim.get_object(Bucket="family", Key="2024/a.jpg")["Body"].read() == b"photo"


def test_another_node_serves_a_website_and_delivers_its_access_log_when_it_stops(
    world: DevCluster,
) -> None:
    s3 = world.client(1)
    for bucket in ("site", "logs"):
        s3.create_bucket(Bucket=bucket)
    logging = {"LoggingEnabled": {"TargetBucket": "logs", "TargetPrefix": "site/"}}
    s3.put_bucket_logging(Bucket="site", BucketLoggingStatus=logging)
    s3.put_object(Bucket="site", Key="index.html", Body=b"welcome")
    s3.delete_public_access_block(Bucket="site")
    public = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::site/*",
    }
    s3.put_bucket_policy(
        Bucket="site", Policy=json.dumps({"Version": "2012-10-17", "Statement": [public]})
    )
    s3.put_bucket_website(
        Bucket="site", WebsiteConfiguration={"IndexDocument": {"Suffix": "index.html"}}
    )

    host = {"Host": "site.sites.test"}
    world.until(
        lambda: request("GET", world.s3_url(2), headers=host).body == b"welcome", "the page"
    )
    read = world.client(2).head_object(Bucket="site", Key="index.html")
    assert world.stop(2) == 0
    world.start(2)
    world.wait_ready(1, 2)
    keys = [each["Key"] for each in s3.list_objects_v2(Bucket="logs")["Contents"]]
    lines = b"".join(s3.get_object(Bucket="logs", Key=key)["Body"].read() for key in keys)
    assert read["ResponseMetadata"]["RequestId"] in lines.decode()


def test_support_report_names_an_offline_node(world: DevCluster, tmp_path: Path) -> None:
    """Must run last, because it does not restart the node."""
    world.kill(2)
    done = world.run("support", "report.tar.gz")
    gone = world.name(2)
    assert done.returncode == 1 and f"{gone} is missing: " in done.stderr
    with tarfile.open(tmp_path / "report.tar.gz") as archive:
        names = {each.name.partition("/")[2] for each in archive}
    assert "problems.json" in names
    assert {name.partition("/")[0] for name in names if "/" in name} == {
        world.name(1).replace(":", "-")
    }
