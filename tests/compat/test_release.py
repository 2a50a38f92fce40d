"""Checks the workflows with actionlint, and runs the release's steps in a copy of the source tree."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tomllib
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.servers.process import ROOT, Servers, find_program

WORKFLOWS = {path.stem: path for path in ROOT.glob(".github/workflows/*")}
VERSION = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
CHART = "deploy/helm/holdfast"
CHANGELOG = (
    f"# Changelog\n\n## {VERSION} (2026-01-31)\n\n### Added\n\n- New.\n\n## 0.0.1\n\n- Old.\n"
)


@pytest.fixture
def tree() -> Iterator[Servers]:
    """A folder with the files that scripts/release.sh reads, in the state of a release."""
    with Servers() as servers:
        for name in ("scripts", CHART):
            shutil.copytree(ROOT / name, servers.dir / name)
        shutil.copy(ROOT / "pyproject.toml", servers.dir)
        (servers.dir / "CHANGELOG.md").write_text(CHANGELOG)
        yield servers


def release(tree: Servers, *words: str, code: int = 0, tools: Path | None = None) -> str:
    path = f"{tools}:{tree.env['PATH']}" if tools else None
    done = tree.run([tree.dir / "scripts/release.sh", *words], code=code, PATH=path)
    return done.stdout + done.stderr


def test_workflows_pass_actionlint(tree: Servers) -> None:
    actionlint = [find_program("actionlint"), "-shellcheck", find_program("shellcheck")]
    tree.run([*actionlint, *WORKFLOWS.values()])
    # This control proves that actionlint passes the steps to shellcheck.
    unquoted = WORKFLOWS["release"].read_text().replace('"$IMAGE"', "$IMAGE")
    assert "SC2086" in tree.run([*actionlint, "-"], stdin=unquoted, code=1).stdout


def test_scripts_pass_shellcheck(tree: Servers) -> None:
    scripts = [*ROOT.glob("scripts/*.sh"), *ROOT.glob("deploy/packages/*.sh"), ROOT / ".ci/run"]
    tree.run([find_program("shellcheck"), f"--source-path={ROOT}", *scripts])


def read_workflow(name: str) -> Any:
    """Keeps scalars as text, because YAML 1.1 reads the key `on` as true."""
    return yaml.load(WORKFLOWS[name].read_text(), yaml.BaseLoader)


@pytest.mark.parametrize("file", sorted(WORKFLOWS))
def test_jobs_have_a_timeout_and_only_the_access_that_they_need(file: str) -> None:
    workflow = read_workflow(file)
    writable = {
        (name, scope)
        for name, job in workflow["jobs"].items()
        for scope, access in job["permissions"].items()
        if access == "write"
    }
    publishing = {("images", "packages"), ("draft", "contents")}
    assert workflow["permissions"] == {}
    assert writable == (publishing if file == "release" else set())
    assert "secrets" not in str(workflow)
    assert all("timeout-minutes" in job or "uses" in job for job in workflow["jobs"].values())


def test_pull_requests_and_releases_run_every_stage(tree: Servers) -> None:
    refused = tree.run([tree.dir / "scripts/test-full.sh", "core", "typo"], code=2)
    stages = refused.stderr.rpartition(":")[2].split()
    assert "'typo'" in refused.stderr and "core" in stages
    tests, jobs = read_workflow("test"), read_workflow("release")["jobs"]
    assert set(tests["on"]) == {"push", "pull_request", "workflow_call"}
    assert tests["jobs"]["stage"]["strategy"]["matrix"]["stage"] == stages
    assert ROOT / jobs["tests"]["uses"] == WORKFLOWS["test"]
    assert "tests" in jobs["images"]["needs"]


def test_package_and_chart_have_the_same_version(tree: Servers) -> None:
    assert VERSION in release(tree, "check", f"v{VERSION}")


@pytest.mark.parametrize(
    ("file", "old", "new"),
    [
        ("pyproject.toml", f'version = "{VERSION}"', 'version = "9.9.9"'),
        (f"{CHART}/Chart.yaml", f"\nversion: {VERSION}", "\nversion: 9.9.9"),
        (f"{CHART}/Chart.yaml", f"appVersion: {VERSION}", "appVersion: 9.9.9"),
        ("CHANGELOG.md", VERSION, "9.9.9"),
        ("CHANGELOG.md", "2026-01-31", "unreleased"),
    ],
)
def test_a_version_that_differs_is_named(tree: Servers, file: str, old: str, new: str) -> None:
    path = tree.dir / file
    path.write_text(path.read_text().replace(old, new))
    (problem,) = release(tree, "check", f"v{VERSION}", code=1).splitlines()
    assert path.name in problem


@pytest.mark.parametrize("tag", [VERSION, f"v{VERSION}-rc1", "v1", ""])
def test_a_malformed_tag_is_refused(tree: Servers, tag: str) -> None:
    assert "v1.2.3" in release(tree, "check", tag, code=1)


def test_notes_are_the_section_of_this_version(tree: Servers) -> None:
    assert release(tree, "notes").strip() == "### Added\n\n- New."


def test_chart_uses_the_released_image_and_has_a_checksum(tree: Servers) -> None:
    helm = find_program("helm")
    release(tree, "chart", "dist", "registry.example/Team/Holdfast", tools=helm.parent)
    archive = f"holdfast-{VERSION}.tgz"
    rendered = tree.run([helm, "template", "storage", f"dist/{archive}"]).stdout
    images = set(re.findall(r'image: "?([^"\s]+)', rendered))
    assert images == {f"registry.example/team/holdfast:{VERSION}"}

    for _ in range(2):  # a repeated run must not list SHA256SUMS itself
        release(tree, "checksums", "dist")
    checked = tree.run(["sh", "-c", "cd dist && sha256sum --check --strict SHA256SUMS"])
    assert checked.stdout == f"{archive}: OK\n"


def test_bad_arguments_are_refused(tree: Servers) -> None:
    assert "without a tag" in release(tree, "images", "holdfast:1.0", code=1)
    assert "no release files" in release(tree, "checksums", "scripts", code=1)
    assert "usage:" in release(tree, "chart", "dist", code=2)


@pytest.mark.parametrize(("other_tag", "is_latest"), [("v0.0.1", True), ("v100.0.0", False)])
def test_both_images_are_built_for_both_architectures(
    tree: Servers, other_tag: str, is_latest: bool
) -> None:
    """The build needs a registry and an emulator, so this checks only its command lines."""
    docker = tree.dir / "docker"
    docker.write_text('#!/bin/sh\necho "$@"\n')
    docker.chmod(0o755)
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com"]
    tree.run([*git, "init"])
    tree.run([*git, "commit", "--allow-empty", "--message=Release"])
    for tag in (other_tag, f"v{VERSION}", "v200.0.0-rc1"):
        tree.run([*git, "tag", tag])

    default, compat = release(tree, "images", "example/holdfast", tools=tree.dir).splitlines()
    tags = [VERSION, "latest"] if is_latest else [VERSION]
    for line, suffix in ((default, ""), (compat, "-compat")):
        assert "--platform linux/amd64,linux/arm64" in line
        assert re.findall(r"--tag (\S+)", line) == [f"example/holdfast:{t}{suffix}" for t in tags]
    assert "--target" not in default and "--target compat" in compat
    assert re.search(r"^FROM \S+ AS compat$", (ROOT / "Dockerfile").read_text(), re.MULTILINE)


@pytest.mark.full
@pytest.mark.timeout(600)
def test_wheel_built_from_the_source_distribution_is_complete(tmp_path: Path) -> None:
    source = tmp_path / "source"
    ignored = shutil.ignore_patterns(".*", "var", "build", "*-results", "*.egg-info", "__pycache__")
    shutil.copytree(ROOT, source, symlinks=True, ignore=ignored)
    command = [source / "scripts/release.sh", "python", tmp_path]
    subprocess.run(["env", f"PYTHON={sys.executable}", *command], check=True, timeout=500)
    assert (tmp_path / f"holdfast-{VERSION}.tar.gz").exists()
    with zipfile.ZipFile(tmp_path / f"holdfast-{VERSION}-py3-none-any.whl") as wheel:
        assert wheel.read("node/cli/static/alerts.yml") == (ROOT / "alerts.yml").read_bytes()
        names = set(wheel.namelist())
    assert {str(path.relative_to(source)) for path in source.glob("node/**/*.py")} <= names
    manual = (*source.glob("docs/**/*.md"), *source.glob("docs/images/*"))
    pages = {f"node/api/admin/{path.relative_to(source)}" for path in manual}
    assert pages and pages <= names
