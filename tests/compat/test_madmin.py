"""`mc admin` and MinIO's Terraform provider stand on one client library: it finds here what they need."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from tests.cluster.dev_cluster import CREDENTIALS, DevCluster
from tests.compat.installing import from_go
from tests.fakes.minio_archives import iam_archive

pytestmark = [pytest.mark.full, pytest.mark.timeout(900)]
STORY = Path(__file__).with_name("madmin_story.go")


def test_the_client_library_finds_what_it_asks_for(world: DevCluster, tmp_path: Path) -> None:
    story = from_go("madmin", STORY, "github.com/minio/madmin-go/v3@v3.0.109")
    archive = tmp_path / "old-iam-info.zip"
    archive.write_bytes(iam_archive())
    environ = {
        **os.environ,
        "ENDPOINT": world.s3_url(1).partition("://")[2],
        "ACCESS_KEY": CREDENTIALS.user,
        "SECRET_KEY": CREDENTIALS.password,
        "ARCHIVE": str(archive),
    }
    done = subprocess.run([story], env=environ, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr
