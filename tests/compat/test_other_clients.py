"""Common operations with SDKs, a browser, backup tools and a file system."""

from __future__ import annotations

import io
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.cluster.dev_cluster import CREDENTIALS, DevCluster
from tests.compat.cli_client import (
    MIB,
    CliClient,
    assert_same_files,
    aws_environ,
    load_scenario,
    make_data,
)
from tests.compat.cross_origin_site import check_browser_uploads
from tests.contract import encryption_scenario, object_lock_scenario, versioning_scenario
from tests.servers.process import Servers, find_program, find_system_program

pytestmark = pytest.mark.timeout(240)
KEYS = (CREDENTIALS.user, CREDENTIALS.password)
SCENARIOS = {
    "aioboto3": "aioboto3_scenario.py",
    "aws-sdk-js": "sdk_scenario.mjs",
    "minio-js": "minio_scenario.mjs",
    "minio-py": "minio_scenario.py",
    "s3fs-pandas-pyarrow": "data_scenario.py",
}


@pytest.mark.ci_cases("*-aws-sdk-js", "*-s3fs-pandas-pyarrow")  # s3fs uses aiobotocore too
@pytest.mark.parametrize("library", SCENARIOS)
def test_library(world: DevCluster, library: str, tmp_path: Path) -> None:
    load_scenario(SCENARIOS[library], tmp_path)(world.s3_url(1), *KEYS)


def test_boto3(world: DevCluster) -> None:
    """Tests versioning, encryption, Object Lock and multipart transfers, alternating between two nodes."""
    here, there = world.client(1), world.client(max(world.processes))
    for scenario, bucket in (
        (versioning_scenario, "boto-versions"),
        (encryption_scenario, "boto-secrets"),
    ):
        here.create_bucket(Bucket=bucket)
        scenario.run(here, there, bucket)
    object_lock_scenario.run(here, there, "boto-locked")
    data = make_data(23 * MIB, 1)
    here.upload_fileobj(io.BytesIO(data), "boto-secrets", "large")
    back = io.BytesIO()
    there.download_fileobj("boto-secrets", "large", back)
    assert back.getvalue() == data


def test_a_browser(world: DevCluster, tmp_path: Path) -> None:
    check_browser_uploads(world.client(signature_version="s3v4"), tmp_path / "profile")


@pytest.mark.full  # in CI: mc, which uses the same SDK
def test_restic(world: DevCluster, files: Path) -> None:
    restic = CliClient(
        [find_program("restic")],
        {
            **aws_environ(files),
            "RESTIC_REPOSITORY": f"s3:{world.s3_url(1)}/restic-bucket/backups",
            "RESTIC_PASSWORD": "a password",
            "RESTIC_CACHE_DIR": str(files / "cache"),
        },
        files,
    )
    restic("init")
    restic("backup", "from")
    (files / "from/small.txt").write_bytes(b"changed")
    restic("backup", "from")
    restic("check", "--read-data")
    restic("restore", "latest", "--target", "to")
    assert_same_files(files / "from", files / "to/from")
    restic("forget", "--keep-last", "1", "--prune")
    assert restic("list", "snapshots").count("\n") == 1
    restic("check")


@pytest.mark.full  # it uses boto3
def test_duplicity(world: DevCluster, files: Path) -> None:
    find_system_program("gpg")
    duplicity = CliClient(
        [
            find_program("duplicity"),
            f"--s3-endpoint-url={world.s3_url(1)}", "--volsize=5",
            # gpg would otherwise spend most of its time on the passphrase and on compressing random data.
            "--gpg-options=--s2k-count=65536 --compress-algo=none",
        ],
        {**aws_environ(files), "PASSPHRASE": "a passphrase"},
        files,
    )  # fmt: skip
    world.client().create_bucket(Bucket="duplicity-bucket")
    target = "boto3+s3://duplicity-bucket/backups"
    try:
        duplicity("full", "from", target)
        (files / "from/small.txt").write_bytes(b"changed")
        duplicity("incremental", "from", target)
        duplicity("verify", target, "from")
        duplicity("restore", target, "to")
        assert_same_files(files / "from", files / "to")
        duplicity("remove-all-but-n-full", "1", "--force", target)
    finally:  # gpg leaves its agent behind
        kill = ["gpgconf", "--homedir", str(files / ".gnupg"), "--kill", "gpg-agent"]
        subprocess.run(kill, capture_output=True, timeout=30)


def test_s3fs_fuse(world: DevCluster, files: Path) -> None:
    if os.geteuid() != 0 or not Path("/dev/fuse").exists():
        pytest.skip("mounting needs root and /dev/fuse")
    # s3fs uploads a smaller file in one part.
    (files / "from/sub/deep/large.bin").write_bytes(make_data(21 * MIB, 1))
    (files / "passwd").write_text(":".join(KEYS))
    (files / "passwd").chmod(0o600)
    mounted = files / "mounted"
    mounted.mkdir()
    options = f"url={world.s3_url(1)},use_path_request_style,passwd_file={files / 'passwd'}"
    world.client().create_bucket(Bucket="fuse-bucket")
    with Servers() as servers:
        s3fs = servers.start(
            "s3fs", [find_system_program("s3fs"), "fuse-bucket", mounted, "-f", "-o", options]
        )
        servers.callback(servers.run, ["umount", "--lazy", mounted], code=None)
        servers.wait("s3fs", s3fs, mounted.is_mount)
        shutil.copytree(files / "from", mounted / "tree")
        assert_same_files(files / "from", mounted / "tree")
        (mounted / "tree/small.txt").rename(mounted / "renamed")
        with open(mounted / "renamed", "ab") as file:
            file.write(b"appended")
        assert (mounted / "renamed").read_bytes() == make_data(12, 12) + b"appended"
        assert sorted(found.name for found in mounted.iterdir()) == ["renamed", "tree"]
        shutil.rmtree(mounted / "tree")
        assert [found.name for found in mounted.iterdir()] == ["renamed"]
