"""Runs command line clients, and generates and compares their files."""

from __future__ import annotations

import hashlib
import os
import subprocess
from pathlib import Path

from tests.cluster.dev_cluster import ROOT

CLIENTS = ROOT / "var/tools/clients/bin"
MIB = 1024 * 1024


def make_data(size: int, seed: int) -> bytes:
    return hashlib.shake_128(seed.to_bytes(8, "big")).digest(size)


class CliClient:
    """A command line client with its settings."""

    def __init__(self, argv: list[str], environ: dict[str, str], directory: Path) -> None:
        self.argv, self.environ, self.directory = argv, environ, directory

    def __call__(self, *arguments: str, fails: bool = False) -> str:
        done = subprocess.run(
            [*self.argv, *arguments],
            env=self.environ,
            cwd=self.directory,
            capture_output=True,
            text=True,
            timeout=120,
        )
        assert (done.returncode != 0) == fails, f"{arguments}: {done.stdout}\n{done.stderr}"
        return done.stdout + (done.stderr if fails else "")


def assert_same_files(one: Path, two: Path) -> None:
    names = sorted(p.relative_to(one) for p in one.rglob("*") if p.is_file())
    assert names == sorted(p.relative_to(two) for p in two.rglob("*") if p.is_file())
    for name in names:
        assert (one / name).read_bytes() == (two / name).read_bytes(), name


def base_environ(home: Path) -> dict[str, str]:
    return {
        "PATH": f"{CLIENTS}:{os.environ['PATH']}",
        "HOME": str(home),
        "LC_ALL": "C.UTF-8",
    }
