"""Common operations with the AWS CLI, curl, s3cmd and rclone."""

from __future__ import annotations

import json
import os
import subprocess
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from tests.cluster.dev_cluster import CREDENTIALS, DevCluster
from tests.compat.cli_client import (
    LARGE,
    AwsCli,
    CliClient,
    assert_same_files,
    base_environ,
    make_data,
)
from tests.servers.process import find_program, find_system_program

pytestmark = pytest.mark.timeout(240)


@pytest.fixture
def aws(aws_forker: subprocess.Popen[str], world: DevCluster, files: Path) -> AwsCli:
    return AwsCli(aws_forker, world.s3_url(1), files)


def test_aws_cli_makes_a_bucket_public(world: DevCluster, aws: AwsCli) -> None:
    name = ("--bucket", "cli-open")
    aws("s3", "mb", "s3://cli-open")
    aws("s3", "cp", "from/small.txt", "s3://cli-open/one.txt")
    address = f"{world.s3_url(1)}/cli-open/one.txt"
    with pytest.raises(urllib.error.HTTPError, match="403"):
        urllib.request.urlopen(address, timeout=30)
    statement = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::cli-open/*",
        "Condition": {"StringEquals": {"s3:ExistingObjectTag/open": "yes"}},
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    aws("s3api", "put-bucket-policy", *name, "--policy", policy)
    assert aws("s3api", "get-bucket-policy", *name, "--output", "text").strip() == policy
    tags = "TagSet=[{Key=open,Value=yes}]"
    aws("s3api", "put-object-tagging", *name, "--key", "one.txt", "--tagging", tags)
    with urllib.request.urlopen(address, timeout=30) as answer:
        assert answer.read() == make_data(12, 12)


def test_the_aws_cli(aws: AwsCli, files: Path) -> None:
    aws("s3", "mb", "s3://cli-bucket")
    assert "cli-bucket" in aws("s3", "ls")
    aws("s3", "cp", "from/small.txt", "s3://cli-bucket/one.txt")
    aws("s3", "cp", "s3://cli-bucket/one.txt", "back.txt")
    assert (files / "back.txt").read_bytes() == make_data(12, 12)
    aws("s3", "sync", "from", "s3://cli-bucket/tree")
    assert aws("s3", "sync", "from", "s3://cli-bucket/tree").strip() == "", "nothing is new"
    listed = aws("s3", "ls", "--recursive", "s3://cli-bucket/")
    assert len(listed.splitlines()) == 6 and "sub/ümläut" in listed
    assert "PRE tree/" in aws("s3", "ls", "s3://cli-bucket/")
    aws("s3", "sync", "s3://cli-bucket/tree", "to")
    assert_same_files(files / "from", files / "to")
    aws("s3", "mv", "s3://cli-bucket/tree/sub/deep/large.bin", "s3://cli-bucket/moved.bin")
    aws("s3", "cp", "s3://cli-bucket/moved.bin", "moved.bin")
    assert (files / "moved.bin").read_bytes() == make_data(LARGE, LARGE)
    url = aws("s3", "presign", "s3://cli-bucket/one.txt").strip()
    with urllib.request.urlopen(url, timeout=30) as answer:
        assert answer.read() == make_data(12, 12)
    head = aws("s3api", "head-object", "--bucket", "cli-bucket", "--key", "moved.bin")
    assert f'"ContentLength": {LARGE}' in head
    put = aws(
        "s3api", "put-object", "--bucket", "cli-bucket", "--key", "summed", "--body",
        "from/small.txt", "--checksum-algorithm", "SHA256",
    )  # fmt: skip
    assert "ChecksumSHA256" in put
    assert "404" in aws(
        "s3api", "head-object", "--bucket", "cli-bucket", "--key", "none", fails=True
    )
    assert "BucketNotEmpty" in aws("s3", "rb", "s3://cli-bucket", fails=True)
    aws("s3", "rm", "--recursive", "s3://cli-bucket")
    aws("s3", "rb", "s3://cli-bucket")
    assert "NoSuchBucket" in aws("s3", "ls", "s3://cli-bucket", fails=True)


def test_the_aws_cli_on_a_versioned_bucket(aws: AwsCli, files: Path) -> None:
    """Objects that `sync --delete` removed can be restored from their versions."""
    name = ("--bucket", "cli-versions")
    aws("s3", "mb", "s3://cli-versions")
    enabled = ("--versioning-configuration", "Status=Enabled")
    aws("s3api", "put-bucket-versioning", *name, *enabled)
    aws("s3", "sync", "from", "s3://cli-versions")
    (files / "from/small.txt").write_bytes(b"changed, and longer")
    (files / "from/empty").unlink()
    changed = aws("s3", "sync", "--delete", "from", "s3://cli-versions")
    assert "upload: from/small.txt" in changed and "delete: s3://cli-versions/empty" in changed
    listed = json.loads(aws("s3api", "list-object-versions", *name, "--output", "json"))
    assert [marker["Key"] for marker in listed["DeleteMarkers"]] == ["empty"]
    small = [found for found in listed["Versions"] if found["Key"] == "small.txt"]
    assert [found["IsLatest"] for found in small] == [True, False]
    first = ("--key", "small.txt", "--version-id", small[1]["VersionId"])
    aws("s3api", "get-object", *name, *first, "first.txt")
    assert (files / "first.txt").read_bytes() == make_data(12, 12)
    marker = ("--key", "empty", "--version-id", listed["DeleteMarkers"][0]["VersionId"])
    aws("s3api", "delete-object", *name, *marker)
    aws("s3", "cp", "s3://cli-versions/empty", "undeleted")
    assert (files / "undeleted").read_bytes() == b""


def test_curl(world: DevCluster, files: Path) -> None:
    curl = CliClient(
        [
            find_system_program("curl"), "--silent", "--show-error", "--fail",
            "--aws-sigv4", "aws:amz:us-east-1:s3",
            "--user", f"{CREDENTIALS.user}:{CREDENTIALS.password}",
            "--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD",
        ],
        base_environ(files),
        files,
    )  # fmt: skip
    bucket = f"{world.s3_url(1)}/curl-bucket"
    curl("--request", "PUT", bucket)
    curl("--upload-file", "from/sub/with space+plus", f"{bucket}/a%20b%2Bc")
    curl("--output", "back", f"{bucket}/a%20b%2Bc")
    assert (files / "back").read_bytes() == make_data(70_000, 70_000)
    assert "<Key>a b+c</Key>" in curl(f"{bucket}?list-type=2")
    curl("--request", "DELETE", f"{bucket}/a%20b%2Bc")
    assert "404" in curl(f"{bucket}/a%20b%2Bc", fails=True)


@pytest.mark.full  # in CI: the AWS CLI and rclone
def test_s3cmd(world: DevCluster, files: Path) -> None:
    host = world.s3_url(1).removeprefix("http://")
    s3cmd = CliClient(
        [
            find_program("s3cmd"), "--no-ssl", f"--host={host}", f"--host-bucket={host}",
            f"--access_key={CREDENTIALS.user}", f"--secret_key={CREDENTIALS.password}",
            "--region=us-east-1", "--multipart-chunk-size-mb=5", "--no-progress",
            f"--config={files / 's3cfg'}",
        ],
        base_environ(files),
        files,
    )  # fmt: skip
    (files / "s3cfg").write_text("[default]\n")
    s3cmd("mb", "s3://cmd-bucket")
    assert "s3://cmd-bucket" in s3cmd("ls")
    s3cmd("put", "from/small.txt", "s3://cmd-bucket/one.txt")
    s3cmd("get", "s3://cmd-bucket/one.txt", "back.txt")
    assert (files / "back.txt").read_bytes() == make_data(12, 12)
    s3cmd("put", "from/sub/deep/large.bin", "s3://cmd-bucket/large.bin")
    s3cmd("get", "s3://cmd-bucket/large.bin", "large.back")
    assert (files / "large.back").read_bytes() == make_data(LARGE, LARGE)
    s3cmd("sync", "from/", "s3://cmd-bucket/tree/")
    (files / "to").mkdir()
    s3cmd("sync", "s3://cmd-bucket/tree/", "to/")
    assert_same_files(files / "from", files / "to")
    s3cmd("cp", "s3://cmd-bucket/one.txt", "s3://cmd-bucket/two.txt")
    s3cmd("mv", "s3://cmd-bucket/two.txt", "s3://cmd-bucket/three.txt")
    names = [line.split()[-1] for line in s3cmd("ls", "s3://cmd-bucket/").splitlines()]
    assert names == [
        "s3://cmd-bucket/tree/",
        "s3://cmd-bucket/large.bin",
        "s3://cmd-bucket/one.txt",
        "s3://cmd-bucket/three.txt",
    ]
    s3cmd("get", "s3://cmd-bucket/none", "none", fails=True)
    s3cmd("rb", "s3://cmd-bucket", fails=True)
    s3cmd("del", "--recursive", "--force", "s3://cmd-bucket/")
    s3cmd("rb", "s3://cmd-bucket")


def test_rclone(world: DevCluster, files: Path) -> None:
    rclone = CliClient(
        [
            find_program("rclone"),
            "--config",
            os.devnull,
            "--retries",
            "1",
            "--low-level-retries",
            "1",
        ],
        {
            **base_environ(files),
            "RCLONE_CONFIG_H_TYPE": "s3",
            "RCLONE_CONFIG_H_PROVIDER": "Other",
            "RCLONE_CONFIG_H_ENDPOINT": world.s3_url(1),
            "RCLONE_CONFIG_H_ACCESS_KEY_ID": CREDENTIALS.user,
            "RCLONE_CONFIG_H_SECRET_ACCESS_KEY": CREDENTIALS.password,
            "RCLONE_CONFIG_H_REGION": "us-east-1",
            "RCLONE_CONFIG_H_CHUNK_SIZE": "5M",
            "RCLONE_CONFIG_H_UPLOAD_CUTOFF": "5M",
        },
        files,
    )
    many = files / "from" / "many"
    many.mkdir()
    for number in range(100):
        (many / f"{number} +ü").write_bytes(make_data(number * 100, number))
    rclone("mkdir", "h:rclone-bucket")
    rclone("sync", "from", "h:rclone-bucket/tree")
    rclone("check", "from", "h:rclone-bucket/tree")
    rclone("copy", "h:rclone-bucket/tree", "to")
    assert_same_files(files / "from", files / "to")
    large = "h:rclone-bucket/tree/sub/deep/large.bin"
    rclone("copyto", large, "h:rclone-bucket/copied")
    rclone("moveto", "h:rclone-bucket/copied", "h:rclone-bucket/moved")
    rclone("copyto", "h:rclone-bucket/moved", "moved.bin")
    assert (files / "moved.bin").read_bytes() == make_data(LARGE, LARGE)
    listed = rclone("lsf", "-R", "--files-only", "h:rclone-bucket").splitlines()
    assert len(listed) == 106 and "moved" in listed
    url = rclone("link", "h:rclone-bucket/tree/small.txt").split()[-1]
    with urllib.request.urlopen(url, timeout=30) as answer:
        assert answer.read() == make_data(12, 12)
    rclone("purge", "h:rclone-bucket")
    assert "rclone-bucket" not in rclone("lsd", "h:")
