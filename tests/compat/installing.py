"""Gets clients from their registries into var/tools; a test whose client cannot be got skips and says why."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.dev_cluster import ROOT

TOOLS = ROOT / "var/tools"
INSTALL_S = 400.0


def _run(argv: list[str], directory: Path) -> None:
    """Run one step of an installation, or skip the test with what it said."""
    try:
        subprocess.run(
            argv, cwd=directory, capture_output=True, text=True, timeout=INSTALL_S, check=True
        )
    except FileNotFoundError:
        pytest.skip(f"{argv[0]} is not there")
    except subprocess.TimeoutExpired:
        pytest.skip(f"{' '.join(argv)}: no end after {INSTALL_S:.0f} s")
    except subprocess.CalledProcessError as error:
        said = (error.stderr or error.stdout).strip().splitlines() or ["no message"]
        reason = next((line for line in said if "error" in line.lower()), said[-1])
        pytest.skip(f"{' '.join(argv)}: {reason}")


def _fresh(name: str) -> tuple[Path, bool]:
    """The directory of a client, and whether it is complete; a half installed one is removed."""
    directory = TOOLS / name
    if (directory / "complete").exists():
        return directory, True
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    return directory, False


def from_pypi(name: str, *requirements: str, bare: str = "") -> Path:
    """The `bin` of an environment with these packages, and with `bare` without what that asks for."""
    directory, complete = _fresh(name)
    if not complete:
        _run([sys.executable, "-m", "venv", str(directory)], directory)
        pip = [str(directory / "bin/pip"), "--disable-pip-version-check", "install", "--quiet"]
        _run([*pip, "--only-binary=:all:", *requirements], directory)
        if bare:
            _run([*pip, "--only-binary=:all:", "--no-deps", bare], directory)
        (directory / "complete").touch()
    return directory / "bin"


def from_npm(name: str, *requirements: str) -> Path:
    """A directory whose `node_modules` holds these packages."""
    if shutil.which("node") is None:
        pytest.skip("node is not there")
    directory, complete = _fresh(name)
    if not complete:
        (directory / "package.json").write_text('{"private": true}')
        _run(["npm", "install", "--no-audit", "--no-fund", *requirements], directory)
        (directory / "complete").touch()
    return directory


def from_go(name: str, source: Path, *modules: str) -> Path:
    """The program that a Go file with these modules is. They are got for the test alone, and nothing ships them."""
    if shutil.which("go") is None:
        pytest.skip("go is not there")
    directory, complete = _fresh(name)
    shutil.copy(source, directory / "main.go")
    if not complete:
        _run(["go", "mod", "init", "story"], directory)
        _run(["go", "get", *modules], directory)
        (directory / "complete").touch()
    _run(["go", "build", "-o", "story", "main.go"], directory)
    return directory / "story"


def from_debian(name: str, *packages: str) -> Path:
    """The root of a tree with these packages unpacked; nothing is installed on the machine."""
    directory, complete = _fresh(name)
    if not complete:
        _run(["apt-get", "download", "-qq", *packages], directory)
        for package in sorted(directory.glob("*.deb")):
            _run(["dpkg-deb", "-x", package.name, "."], directory)
            package.unlink()
        (directory / "complete").touch()
    return directory
