"""Runs command line clients, and generates and compares their files."""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

from tests import ROOT
from tests.cluster.dev_cluster import CREDENTIALS
from tests.servers.process import find_program, report_missing

MIB = 1024 * 1024
LARGE = 11 * MIB  # more than one part for each client
TIMEOUT_S = 120


def make_data(size: int, seed: int) -> bytes:
    return hashlib.shake_128(seed.to_bytes(8, "big")).digest(size)


class CliClient:
    """A command line client with its settings."""

    def __init__(self, argv: list[str | Path], environ: dict[str, str], directory: Path) -> None:
        self.argv, self.environ, self.directory = argv, environ, directory

    def __call__(self, *arguments: str, fails: bool = False) -> str:
        code, out, err = self.run(arguments)
        assert (code != 0) == fails, f"{arguments}: {out}\n{err}"
        return out + (err if fails else "")

    def run(self, arguments: Sequence[str]) -> tuple[int, str, str]:
        done = subprocess.run(
            [*self.argv, *arguments],
            env=self.environ,
            cwd=self.directory,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
        )
        return done.returncode, done.stdout, done.stderr


class AwsCli(CliClient):
    """The AWS CLI without retries. `forker` is the process of the fixture `aws_forker`."""

    def __init__(self, forker: subprocess.Popen[str], url: str, home: Path, **environ: str) -> None:
        environ = {**aws_environ(home), "AWS_MAX_ATTEMPTS": "1", **environ}
        super().__init__(["--endpoint-url", url], environ, home)
        self.forker = forker

    def run(self, arguments: Sequence[str]) -> tuple[int, str, str]:
        command = [*self.argv, *arguments], self.environ, str(self.directory), TIMEOUT_S
        print(json.dumps(command), file=self.forker.stdin, flush=True)
        return tuple(json.loads(self.forker.stdout.readline()))


def assert_same_files(one: Path, two: Path) -> None:
    names = sorted(p.relative_to(one) for p in one.rglob("*") if p.is_file())
    assert names == sorted(p.relative_to(two) for p in two.rglob("*") if p.is_file())
    for name in names:
        assert (one / name).read_bytes() == (two / name).read_bytes(), name


def base_environ(home: Path) -> dict[str, str]:
    return {
        "PATH": os.environ["PATH"],
        "HOME": str(home),
        "LC_ALL": "C.UTF-8",
        "AWS_EC2_METADATA_DISABLED": "true",
    }


def aws_environ(home: Path) -> dict[str, str]:
    return {
        **base_environ(home),
        "AWS_ACCESS_KEY_ID": CREDENTIALS.user,
        "AWS_SECRET_ACCESS_KEY": CREDENTIALS.password,
        "AWS_DEFAULT_REGION": "us-east-1",
    }


def find_node_modules() -> Path:
    """Returns the folder whose `node_modules` has the packages of javascript/package.json."""
    folder = ROOT / "var/tools/javascript"
    return folder if (folder / "installed-for").exists() else report_missing("node_modules")


def load_scenario(name: str, home: Path) -> CliClient:
    """Returns a Python or JavaScript program of this folder, with an interpreter that has its client library."""
    script = Path(__file__).parent / name
    if script.suffix == ".mjs":
        return CliClient([find_program("node"), script], base_environ(home), find_node_modules())
    return CliClient([find_program("aws").with_name("python"), script], base_environ(home), home)
