"""Common operations with more SDKs and backup tools, each installed on first use."""

from __future__ import annotations

import io
import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.dev_cluster import CREDENTIALS, DevCluster
from tests.compat.cli_client import MIB, CliClient, assert_same_files, base_environ, make_data
from tests.compat.client_installer import install_npm, install_pypi, unpack_debian
from tests.compat.cluster import HEALTHY, ONE_OFFLINE, run_cluster
from tests.compat.cross_origin_site import check_browser_uploads
from tests.contract import encryption_scenario, object_lock_scenario, versioning_scenario

pytestmark = [pytest.mark.timeout(900), pytest.mark.full]
HERE = Path(__file__).parent
KEYS = (CREDENTIALS.user, CREDENTIALS.password)


@pytest.fixture(scope="module", params=[HEALTHY, ONE_OFFLINE])
def world(request: pytest.FixtureRequest) -> Iterator[DevCluster]:
    with run_cluster(request.param) as world:
        yield world


def aws_environ(home: Path) -> dict[str, str]:
    return {
        **base_environ(home),
        "AWS_ACCESS_KEY_ID": CREDENTIALS.user,
        "AWS_SECRET_ACCESS_KEY": CREDENTIALS.password,
        "AWS_DEFAULT_REGION": "us-east-1",
    }


def test_s3fs_pandas_and_pyarrow(world: DevCluster, tmp_path: Path) -> None:
    python = install_pypi("data", "s3fs", "pandas", "pyarrow") / "python"
    scenario = CliClient(
        [str(python), str(HERE / "data_scenario.py")], base_environ(tmp_path), tmp_path
    )
    scenario(world.s3_url(1), *KEYS)


def test_boto3(world: DevCluster) -> None:
    """Tests versioning, encryption, Object Lock and multipart transfers, alternating between two nodes."""
    here, there = world.client(1), world.client(3)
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


def test_aioboto3(world: DevCluster, tmp_path: Path) -> None:
    python = install_pypi("aioboto3", "aioboto3") / "python"
    scenario = CliClient(
        [str(python), str(HERE / "aioboto3_scenario.py")], base_environ(tmp_path), tmp_path
    )
    scenario(world.s3_url(1), *KEYS)


def test_the_javascript_sdk(world: DevCluster, tmp_path: Path) -> None:
    packages = ("client-s3", "lib-storage", "s3-request-presigner")
    modules = install_npm("aws-sdk-js", *(f"@aws-sdk/{name}" for name in packages))
    scenario = CliClient(["node", str(HERE / "sdk_scenario.mjs")], base_environ(tmp_path), modules)
    scenario(world.s3_url(1), *KEYS)


def test_minio_js(world: DevCluster, tmp_path: Path) -> None:
    modules = install_npm("minio-js", "minio")
    scenario = CliClient(
        ["node", str(HERE / "minio_scenario.mjs")], base_environ(tmp_path), modules
    )
    scenario(world.s3_url(1), *KEYS)


def test_a_browser(world: DevCluster, tmp_path: Path) -> None:
    check_browser_uploads(world.client(signature_version="s3v4"), tmp_path / "profile")


def test_restic(world: DevCluster, files: Path) -> None:
    restic = CliClient(
        [str(unpack_debian("restic", "restic") / "usr/bin/restic")],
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


def test_duplicity(world: DevCluster, files: Path) -> None:
    if shutil.which("gpg") is None:
        pytest.skip("gpg is not installed")
    duplicity = CliClient(
        [
            str(install_pypi("duplicity", "boto3", "fasteners", bare="duplicity") / "duplicity"),
            f"--s3-endpoint-url={world.s3_url(1)}", "--volsize=5",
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
    tree = unpack_debian("s3fs-fuse", "s3fs", "fuse3", "libfuse2")
    (files / "passwd").write_text(":".join(KEYS))
    (files / "passwd").chmod(0o600)
    mounted = files / "mounted"
    mounted.mkdir()
    environ = {**base_environ(files), "LD_LIBRARY_PATH": str(next(tree.glob("lib/*-linux-gnu")))}
    options = f"url={world.s3_url(1)},use_path_request_style,passwd_file={files / 'passwd'}"
    world.client().create_bucket(Bucket="fuse-bucket")
    s3fs = subprocess.Popen(
        [str(tree / "usr/bin/s3fs"), "fuse-bucket", str(mounted), "-f", "-o", options],
        env=environ,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    try:
        for _ in range(100):
            if mounted.is_mount() or s3fs.poll() is not None:
                break
            time.sleep(0.1)
        if s3fs.poll() is not None:
            assert s3fs.stdout is not None
            pytest.skip(f"s3fs cannot mount here: {s3fs.stdout.read().strip()[-300:]}")
        shutil.copytree(files / "from", mounted / "tree")
        assert_same_files(files / "from", mounted / "tree")
        (mounted / "tree/small.txt").rename(mounted / "renamed")
        with open(mounted / "renamed", "ab") as file:
            file.write(b"appended")
        assert (mounted / "renamed").read_bytes() == make_data(12, 12) + b"appended"
        assert sorted(found.name for found in mounted.iterdir()) == ["renamed", "tree"]
        shutil.rmtree(mounted / "tree")
        assert [found.name for found in mounted.iterdir()] == ["renamed"]
    finally:
        subprocess.run(["umount", "--lazy", str(mounted)], capture_output=True, timeout=30)
        s3fs.terminate()
        s3fs.wait(30)
