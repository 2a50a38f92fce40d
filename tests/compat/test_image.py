"""Checks the Docker image's contents without Docker, by building the wheel from the files that it copies."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import zipfile

import pytest

from tests.servers.process import ROOT


@pytest.mark.timeout(400)
def test_the_image_has_the_manual_and_everything_else_that_the_packages_link_to(tmp_path):
    patterns = (ROOT / ".dockerignore").read_text().splitlines()
    sent = {line[1:] for line in patterns if line.startswith("!")}
    assert [line for line in patterns if line[0] not in "#!"] == ["*", "**/__pycache__"]
    source = tmp_path / "source"
    source.mkdir()
    for line in re.findall(r"^COPY (?!--)(.*)$", (ROOT / "Dockerfile").read_text(), re.M):
        *names, target = line.split()
        assert set(names) <= sent
        if target.startswith("/"):  # not a source of the wheel
            continue
        for name in names:
            if (ROOT / name).is_dir():
                ignore = shutil.ignore_patterns("__pycache__")
                shutil.copytree(ROOT / name, source / target, symlinks=True, ignore=ignore)
            else:
                shutil.copy(ROOT / name, source / target)
    assert [path for path in source.rglob("*") if not os.path.exists(path)] == [], "dangling links"

    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "wheel", "--quiet"]
    subprocess.run([*pip, "--no-deps", "--wheel-dir", tmp_path, source], check=True, timeout=300)
    (wheel,) = tmp_path.glob("*.whl")
    with zipfile.ZipFile(wheel) as archive:
        pages = {name for name in archive.namelist() if name.startswith("node/admin_api/docs/")}
        assert pages == {f"node/admin_api/docs/{path.name}" for path in ROOT.glob("docs/*.md")}
        assert b"## WriteQuorumLost" in archive.read("node/admin_api/docs/ALERTS.md")
        assert archive.read("node/cli/static/alerts.yml") == (source / "alerts.yml").read_bytes()
