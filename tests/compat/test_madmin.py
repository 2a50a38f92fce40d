"""Tests madmin-go, the client library of `mc admin` and MinIO's Terraform provider."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from tests.cluster.dev_cluster import CREDENTIALS, DevCluster
from tests.fakes.minio_archives import iam_archive
from tests.servers.process import find_system_program

# The build takes a minute. In CI, `mc admin` uses this library in tests/interop.
pytestmark = [pytest.mark.full, pytest.mark.timeout(900)]
MODULE = Path(__file__).with_name("madmin")


@pytest.fixture(scope="session")
def scenario(tmp_path_factory: pytest.TempPathFactory) -> Path:
    program = tmp_path_factory.mktemp("madmin") / "scenario"
    command = [find_system_program("go"), "build", "-buildvcs=false", "-o", program]
    environ = {**os.environ, "CGO_ENABLED": "0"}
    subprocess.run(command, cwd=MODULE, env=environ, check=True, timeout=600)
    return program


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
