"""Containers and Compose projects under unique names, so that the engine's other users are left alone."""

from __future__ import annotations

import contextlib
import json
import os
import secrets
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.servers.process import ROOT, until

CLIENTS = ROOT / "var/tools/clients/bin"
WRITE_READY = ("holdfast", "healthcheck", "--path", "/health/ready/write")


def unique_name() -> str:
    return f"holdfast-test-{secrets.token_hex(4)}"


def run(*command, code=0, cwd=None, env=None, timeout_s=300) -> subprocess.CompletedProcess[str]:
    """Runs a command to its end, and checks its exit code unless `code` is None."""
    done = subprocess.run(
        list(map(str, command)), stdin=subprocess.DEVNULL, capture_output=True, text=True,
        cwd=cwd, env=env, timeout=timeout_s,
    )  # fmt: skip
    assert code in (None, done.returncode), f"{command}\n{done.stdout[-4000:]}{done.stderr[-4000:]}"
    return done


def docker(*arguments, **options) -> str:
    return run("docker", *arguments, **options).stdout.strip()


def run_with_aws_cli(script: str, folder: Path, **variables) -> str:
    if not (CLIENTS / "aws").exists():
        stop = pytest.fail if os.environ.get("REQUIRE_SERVERS") else pytest.skip
        stop("scripts/test-setup.sh could not install the AWS CLI")
    env = {
        "PATH": f"{CLIENTS}:{os.environ['PATH']}",
        "HOME": str(folder),
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    return run("bash", "-ec", script, cwd=folder, env=env | variables).stdout


class Container:
    """A container by its name or ID. Leaving a `with` block removes it and its anonymous volumes."""

    def __init__(self, name: str) -> None:
        self.name = name

    @classmethod
    def start(cls, *arguments) -> Container:
        """Takes the arguments of `docker run`."""
        with contextlib.ExitStack() as on_failure:
            container = on_failure.enter_context(cls(unique_name()))
            docker("run", "--detach", "--name", container.name, *arguments)
            on_failure.pop_all()
        return container

    def __enter__(self) -> Container:
        return self

    def __exit__(self, *_) -> None:
        print(self.log()[-4000:])  # pytest shows it if the test fails
        docker("rm", "--force", "--volumes", self.name, code=None)

    def inspect(self) -> dict:
        return json.loads(docker("inspect", self.name))[0]

    def ip(self) -> str:
        (network,) = self.inspect()["NetworkSettings"]["Networks"].values()
        return network["IPAddress"]

    def address(self, port: int = 9000) -> str:
        """Returns the host:port at which a port is published."""
        return docker("port", self.name, port).splitlines()[0]

    def exec(self, *command, code=0) -> subprocess.CompletedProcess[str]:
        return run("docker", "exec", self.name, *command, code=code)

    def wait_until_passes(self, *command) -> None:
        def passes():
            assert self.inspect()["State"]["Running"], self.log()[-4000:]
            return self.exec(*command, code=None).returncode == 0

        until(" ".join(command), passes)

    def wait_until_healthy(self) -> None:
        """Waits for the engine's own verdict."""

        def is_healthy():
            state = self.inspect()["State"]
            assert state["Running"], self.log()[-4000:]
            return state["Health"]["Status"] == "healthy"

        until("the health check", is_healthy)

    def wait_for_exit(self) -> int:
        return int(docker("wait", self.name, timeout_s=120))

    def stop(self) -> int:
        docker("stop", "-t", 60, self.name)
        return self.wait_for_exit()

    def log(self) -> str:
        done = run("docker", "logs", self.name, code=None)
        return done.stdout + done.stderr


class Replacement(list):
    """A list in an override file that replaces the original instead of extending it."""


class _Dumper(yaml.SafeDumper):
    pass


_Dumper.add_representer(Replacement, lambda out, items: out.represent_sequence("!override", items))


class Project:
    """The docker-compose.yml in a folder. Leaving a `with` block removes its containers, network and volumes."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.name = folder, unique_name()
        self.env = os.environ | {"COMPOSE_PROJECT_NAME": self.name}

    def __enter__(self):
        return self

    def __exit__(self, *_) -> None:
        print(self.compose("logs", "--tail", 60, code=None))
        # `down` leaves an anonymous volume that a recreated container has inherited.
        containers = map(Container, self.compose("ps", "--all", "--quiet").split())
        mounts = [mount for each in containers for mount in each.inspect()["Mounts"]]
        self.compose("down", "--volumes", "--timeout", 0)
        if volumes := [mount["Name"] for mount in mounts if mount["Type"] == "volume"]:
            docker("volume", "rm", "--force", *volumes)

    def override(self, services: dict) -> None:
        text = yaml.dump({"services": services}, Dumper=_Dumper)
        (self.folder / "docker-compose.override.yml").write_text(text)

    def run(self, *command, code=0, **variables) -> subprocess.CompletedProcess[str]:
        return run(*command, code=code, cwd=self.folder, env=self.env | variables, timeout_s=900)

    def compose(self, *arguments, code=0) -> str:
        return self.run("docker", "compose", *arguments, code=code).stdout.strip()

    def container(self, service: str) -> Container:
        return Container(self.compose("ps", "--all", "--quiet", service))
