"""Runs the code in docs/RECIPES.md. tests/compat/image.py runs the image as processes, in place of Docker."""

from __future__ import annotations

import argparse
import shlex
import sys
from pathlib import Path

import pytest
import yaml

from tests.compat.image import NAMED, Container, Image, image  # noqa: F401 (a fixture)
from tests.servers.holdfast import PROGRAM
from tests.servers.process import ROOT, Servers, find_program
from tests.unit import documents

pytestmark = pytest.mark.timeout(1200)  # the first test that needs the image builds it
CLIENTS = ROOT / "var/tools/clients/bin"
WRITE_READY = ("holdfast", "healthcheck", "--path", "/health/ready/write")


def read_blocks(language: str) -> list[str]:
    blocks = documents.parse_blocks(documents.read_document("docs/RECIPES.md"))
    return [block.text for block in blocks if block.language == language]


def parse_docker_run(text: str) -> argparse.Namespace:
    """Refuses any option that this test would otherwise ignore."""
    program, command, *words = shlex.split(text.replace("\\\n", " "))
    assert (program, command) == ("docker", "run")
    parser = argparse.ArgumentParser()
    parser.add_argument("--detach", action="store_true")
    parser.add_argument("--name")
    for option in ("--publish", "--volume", "--env"):
        parser.add_argument(option, action="append")
    parser.add_argument("image", choices=["holdfast"])
    parser.add_argument("command", nargs=argparse.REMAINDER)
    return parser.parse_args(words)


def check_ports_can_be_published(container: Container, mappings: list[str]) -> None:
    """Docker cannot forward a port that listens only on 127.0.0.1, so this connects to another local address."""
    for mapping in mappings:
        address = ("127.0.0.2", int(mapping.rpartition(":")[2]))
        connect = f"import socket; socket.create_connection({address}, 60)"
        container.beside(sys.executable, "-c", connect)


def test_one_container(image: Image, tmp_path: Path) -> None:  # noqa: F811
    start, create_bucket = read_blocks("sh")
    run = parse_docker_run(start)
    (volume,) = run.volume
    path = volume.partition(":")[2]
    env = dict(pair.split("=", 1) for pair in run.env)
    words = shlex.split(create_bucket)
    assert words[:3] == ["docker", "exec", run.name]

    with Container(image, run.command, env=env, volumes={path: NAMED}) as first:
        first.wait_until_healthy()
        first.wait_until_healthy(*WRITE_READY)
        check_ports_can_be_published(first, run.publish)
        first.exec(*words[3:])
        assert first.stop() == 0
        (first.dir / "volume0").rename(tmp_path / "volume")

    with Container(
        image, run.command, env=env, volumes={path: tmp_path / "volume"}, hostname="new"
    ) as second:
        second.wait_until_healthy(*WRITE_READY)
        assert "already exists" in second.exec(*words[3:], code=1).stderr


def test_service_workflow_passes_actionlint() -> None:
    (workflow,) = read_blocks("yaml")
    command = [find_program("actionlint"), "-shellcheck", find_program("shellcheck"), "-"]
    with Servers() as servers:
        assert servers.run(command, stdin=workflow).stdout == ""


def test_steps_use_the_service(image: Image) -> None:  # noqa: F811
    if not (CLIENTS / "aws").exists():
        pytest.skip("scripts/test-setup.sh could not install the AWS CLI")
    (workflow,) = read_blocks("yaml")
    (job,) = yaml.safe_load(workflow)["jobs"].values()
    (service,) = job["services"].values()
    (step,) = job["steps"]
    assert service["image"] == "holdfast"
    options = shlex.split(service["options"])
    with Container(image, env=service["env"]) as container:
        container.wait_until_healthy("sh", "-c", options[options.index("--health-cmd") + 1])
        check_ports_can_be_published(container, service["ports"])
        path = f"{CLIENTS}:/usr/bin:/bin"
        done = container.beside("bash", "-ec", step["run"], PATH=path, **job["env"])
    assert done.stdout.splitlines()[-1] == "hello"


def test_pytest_fixture() -> None:
    fixtures, example = read_blocks("python")
    with Servers() as servers:
        (servers.dir / "conftest.py").write_text(fixtures)
        (servers.dir / "test_example.py").write_text(example)
        command = [sys.executable, "-m", "pytest", "--basetemp", servers.dir / "tmp"]
        done = servers.run(command, PATH=f"{PROGRAM.parent}:/usr/bin:/bin")
    assert "1 passed" in done.stdout
