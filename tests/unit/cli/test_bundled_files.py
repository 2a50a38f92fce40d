"""Tests that `holdfast export` prints the repository's files and that every distribution includes them."""

from __future__ import annotations

import re
import tomllib

import pytest

from node.cli.local_commands import BundledFile
from tests import ROOT
from tests.unit.cli.commands import run

SOURCES = {
    BundledFile.ALERTS: "alerts.yml",
    BundledFile.DASHBOARD: "monitoring/grafana/holdfast.json",
    BundledFile.CONSTRAINTS: "constraints.txt",
}


@pytest.mark.parametrize("what", BundledFile)
def test_export_prints_the_repository_file(what: BundledFile) -> None:
    done = run("export", what.value)
    assert done.exit_code == 0
    assert done.stdout_bytes == (ROOT / SOURCES[what]).read_bytes()


def test_wheel_sdist_and_image_include_the_files() -> None:
    """The package contains symbolic links, so a build needs their targets."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    assert "static/*" in project["tool"]["setuptools"]["package-data"]["*"]
    copied = " ".join(
        re.findall(r"^COPY (.*) \S+$", (ROOT / "Dockerfile").read_text(), re.M)
    ).split()
    sent = {line.removeprefix("!") for line in (ROOT / ".dockerignore").read_text().splitlines()}
    for link in (ROOT / "node/cli/static").iterdir():
        source = link.resolve().relative_to(ROOT)
        assert source.parts[0] in copied and source.parts[0] in sent
