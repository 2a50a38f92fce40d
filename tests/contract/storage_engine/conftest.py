"""Fixtures for the tests of a nearly full drive."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.contract.storage_engine.catalog_drive import Drive


@pytest.fixture
def small_path(tmp_path: Path) -> Iterator[Path]:
    """Mounts a file system of 96 MiB."""
    mount = ["mount", "-t", "tmpfs", "-o", "size=96m", "tmpfs", str(tmp_path)]
    if os.geteuid() != 0 or subprocess.run(mount, capture_output=True, timeout=30).returncode:
        pytest.skip("a mount needs root")
    yield tmp_path
    subprocess.run(["umount", "-l", str(tmp_path)], check=False, timeout=30)


@pytest.fixture
def small_drive(small_path: Path) -> Iterator[Drive]:
    opened = Drive(small_path)
    yield opened
    opened.engine.close()
