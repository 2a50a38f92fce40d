"""The engine, and the images that the Dockerfile builds in it."""

from __future__ import annotations

import contextlib
import os
import shutil

import pytest
import yaml

from tests.cluster.poweroff_report import REPORT
from tests.containers.engine import Project, docker, run, unique_name
from tests.servers.process import ROOT


def pytest_terminal_summary(terminalreporter):
    if REPORT.figures and not REPORT.world:  # otherwise tests/cluster prints them
        terminalreporter.section("power-off figures under Docker Compose")
        terminalreporter.write_line("\n".join(REPORT.lines()[1:]))


@pytest.fixture(scope="package")
def engine():
    """Also hides the user's variables, which could select their own Compose project or change the nodes' settings."""
    if not shutil.which("docker") or run("docker", "info", code=None).returncode:
        stop = pytest.fail if os.environ.get("REQUIRE_SERVERS") else pytest.skip
        stop("no Docker engine responds: run pytest through scripts/test-engine.sh")
    with pytest.MonkeyPatch.context() as patch:
        for name in list(os.environ):
            if name.startswith(("COMPOSE_", "HOLDFAST_", "ALLOW_CHAOS", "MAKE")):
                patch.delenv(name)
        yield


@pytest.fixture(scope="package")
def checkout(tmp_path_factory):
    """A copy of the repository, without the user's .env and override file."""
    folder = tmp_path_factory.mktemp("checkout")
    sent = [line[1:] for line in (ROOT / ".dockerignore").read_text().split() if line[0] == "!"]
    ignore = shutil.ignore_patterns("__pycache__")
    for name in (*sent, ".dockerignore", "Dockerfile", "docker-compose.yml", "Makefile", "scripts"):
        if (ROOT / name).is_dir():
            shutil.copytree(ROOT / name, folder / name, symlinks=True, ignore=ignore)
        else:
            shutil.copy(ROOT / name, folder)
    # With identical sources, removing the tests' images would also remove the user's cached build stage.
    with (folder / "constraints.txt").open("a") as file:
        file.write(f"# {unique_name()}\n")
    return folder


@pytest.fixture(scope="package")
def images(engine, checkout, tmp_path_factory):
    """The tag of each target. The build stage gets one only so that its layers can be removed.

    Compose builds them, because `make up` does not reuse the layers of `docker build` in an engine without BuildKit.
    """
    project, tags = Project(tmp_path_factory.mktemp("images")), {}
    with contextlib.ExitStack() as stack:
        for target in ("build", "compat", "default"):
            tags[target] = f"{project.name}:{target}"
            build = {"context": str(checkout)} | ({} if target == "default" else {"target": target})
            content = {"services": {target: {"image": tags[target], "build": build}}}
            (project.folder / "docker-compose.yml").write_text(yaml.safe_dump(content))
            project.compose("build")
            stack.callback(docker, "rmi", tags[target])
        yield tags
