"""Tests madmin-go, the client library of `mc admin` and MinIO's Terraform provider."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from tests.cluster.dev_cluster import CREDENTIALS, DevCluster
from tests.compat.client_installer import build_go
from tests.fakes.minio_archives import iam_archive

pytestmark = [pytest.mark.full, pytest.mark.timeout(900)]
SCENARIO = Path(__file__).with_name("madmin_scenario.go")


def test_madmin_go_scenario(world: DevCluster, tmp_path: Path) -> None:
    scenario = build_go("madmin", SCENARIO, "github.com/minio/madmin-go/v3@v3.0.109")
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
