"""Tests madmin-go, the client library of `mc admin` and MinIO's Terraform provider."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.cluster.dev_cluster import CREDENTIALS, DevCluster
from tests.fakes.minio_archives import iam_archive
from tests.servers.process import find_program

# The build takes a minute. In CI, `mc admin` uses this library in tests/interop.
pytestmark = [pytest.mark.full, pytest.mark.timeout(900)]
SCENARIO = Path(__file__).with_name("madmin_scenario.go")


@pytest.fixture(scope="session")
def scenario(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("madmin")
    shutil.copy(SCENARIO, folder)
    environ = {**os.environ, "GOROOT": "", "CGO_ENABLED": "0"}
    for step in ("mod init scenario", "get github.com/minio/madmin-go/v3@v3.0.109", "build"):
        command = [find_program("go"), *step.split()]
        subprocess.run(command, cwd=folder, env=environ, check=True, timeout=600)
    return folder / "scenario"


def test_madmin_go_scenario(world: DevCluster, scenario: Path, tmp_path: Path) -> None:
    world.client(1).create_bucket(Bucket="counted")
    archive = tmp_path / "old-iam-info.zip"
    archive.write_bytes(iam_archive())
    environ = {
        **os.environ,
        "ENDPOINT": world.s3_url(1).partition("://")[2],
        "ACCESS_KEY": CREDENTIALS.user,
        "SECRET_KEY": CREDENTIALS.password,
        "ARCHIVE": str(archive),
    }
    done = subprocess.run([scenario], env=environ, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr
