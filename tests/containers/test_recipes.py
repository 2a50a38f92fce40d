"""Runs the code in docs/deploy/recipes.md. Names and published ports are replaced, because the user's may be in use."""

from __future__ import annotations

import re
import shlex
import sys

import pytest
import yaml

from tests.containers.engine import (
    WRITE_READY,
    Container,
    docker,
    run,
    run_with_aws_cli,
    unique_name,
)
from tests.servers.holdfast import PROGRAM
from tests.servers.process import Servers, find_program
from tests.servers.process import request as fetch
from tests.unit.project import documents

pytestmark = pytest.mark.timeout(1800)  # the first test that needs the image builds it


def read_blocks(language: str) -> list[str]:
    blocks = documents.parse_blocks(documents.read_document("docs/deploy/recipes.md"))
    return [block.text for block in blocks if block.language == language]


def replace(text: str, replacements: dict[str, str]) -> str:
    for pattern, new in replacements.items():
        text, count = re.subn(pattern, new, text)
        assert count, f"the recipe no longer contains {pattern}"
    return text


def test_one_container(images, request: pytest.FixtureRequest) -> None:
    name = unique_name()
    start, create_bucket = read_blocks("sh")
    own_names = {
        "--name holdfast ": f"--name {name} ",
        "holdfast-data:": f"{name}:",
        r"127\.0\.0\.1:\d+:": "127.0.0.1::",
        r" holdfast\s*$": f" {images['default']}",
    }
    start = replace(start, own_names)
    create_bucket = replace(create_bucket, {"exec holdfast ": f"exec {name} "})
    request.addfinalizer(lambda: docker("volume", "rm", "--force", name))

    with Container(name) as first:
        run("sh", "-ec", start)
        first.wait_until_passes(*WRITE_READY)
        assert fetch("GET", f"http://{first.address(9000)}/health/ready/write").status == 200
        assert fetch("GET", f"http://{first.address(9001)}/login").status == 200
        run("sh", "-ec", create_bucket)
        assert first.stop() == 0

    with Container(name) as second:
        run("sh", "-ec", f"{start} serve /data")  # the same drive, named explicitly
        second.wait_until_passes(*WRITE_READY)
        assert "already exists" in run("sh", "-ec", create_bucket, code=1).stderr


def test_service_workflow_passes_actionlint() -> None:
    (workflow,) = read_blocks("yaml")
    command = [find_program("actionlint"), "-shellcheck", find_program("shellcheck"), "-"]
    with Servers() as servers:
        assert servers.run(command, stdin=workflow).stdout == ""


def test_steps_use_the_service(images, tmp_path) -> None:
    (workflow,) = read_blocks("yaml")
    (job,) = yaml.safe_load(workflow)["jobs"].values()
    (service,) = job["services"].values()
    (step,) = job["steps"]
    assert service["image"] == "holdfast"
    options = shlex.split(service["options"])
    options += [f"--env={name}={value}" for name, value in service["env"].items()]
    ((outer, inner),) = (mapping.split(":") for mapping in service["ports"])
    with Container.start(*options, f"--publish=127.0.0.1::{inner}", images["default"]) as container:
        container.wait_until_healthy()
        env, published = job["env"], {f"127.0.0.1:{outer}": container.address(inner)}
        env["AWS_ENDPOINT_URL"] = replace(env["AWS_ENDPOINT_URL"], published)
        assert run_with_aws_cli(step["run"], tmp_path, **env).splitlines()[-1] == "hello"


def test_pytest_fixture() -> None:
    fixtures = documents.read_document("deploy/examples/conftest.py")
    (example,) = read_blocks("python")
    with Servers() as servers:
        (servers.dir / "conftest.py").write_text(fixtures)
        (servers.dir / "test_example.py").write_text(example)
        command = [sys.executable, "-m", "pytest", "--basetemp", servers.dir / "tmp"]
        done = servers.run(command, PATH=f"{PROGRAM.parent}:/usr/bin:/bin")
    assert "1 passed" in done.stdout
