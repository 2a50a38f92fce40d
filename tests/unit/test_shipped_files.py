"""Files that `holdfast export` prints are the ones of the repository, and every package has them."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest

from node.cli.local_commands import BundledFile
from tests.unit.test_cli import run

ROOT = Path(__file__).resolve().parents[2]
SOURCES = {
    BundledFile.ALERTS: "alerts.yml",
    BundledFile.DASHBOARD: "monitoring/grafana/holdfast.json",
    BundledFile.CONSTRAINTS: "constraints.txt",
}


@pytest.mark.parametrize("what", BundledFile)
def test_what_is_printed_is_what_is_tested(what: BundledFile) -> None:
    done = run("export", what.value)
    assert done.exit_code == 0
    assert done.stdout_bytes == (ROOT / SOURCES[what]).read_bytes()


def test_wheel_source_distribution_and_image_have_them() -> None:
    """In the packages they are symbolic links: whatever builds a wheel needs what they point to."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    assert "static/*" in project["tool"]["setuptools"]["package-data"]["*"]
    copied = " ".join(
        re.findall(r"^COPY (.*) \S+$", (ROOT / "Dockerfile").read_text(), re.M)
    ).split()
    sent = {line.removeprefix("!") for line in (ROOT / ".dockerignore").read_text().splitlines()}
    for link in (ROOT / "node/cli/static").iterdir():
        source = link.resolve().relative_to(ROOT)
        assert source.parts[0] in copied and source.parts[0] in sent
