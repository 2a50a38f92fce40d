"""Installs clients into var/tools on first use. A test is skipped if its client cannot be installed."""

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
    """Runs one installation step, and skips the test with its error if it fails."""
    try:
        subprocess.run(
            argv, cwd=directory, capture_output=True, text=True, timeout=INSTALL_S, check=True
        )
    except FileNotFoundError:
        pytest.skip(f"{argv[0]} is not installed")
    except subprocess.TimeoutExpired:
        pytest.skip(f"{' '.join(argv)}: timed out after {INSTALL_S:.0f} s")
    except subprocess.CalledProcessError as error:
        output = (error.stderr or error.stdout).strip().splitlines() or ["no message"]
        reason = next((line for line in output if "error" in line.lower()), output[-1])
        pytest.skip(f"{' '.join(argv)}: {reason}")


def _fresh(name: str) -> tuple[Path, bool]:
    """Returns a client's directory and whether its installation is complete. Removes a partial one."""
    directory = TOOLS / name
    if (directory / "complete").exists():
        return directory, True
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    return directory, False


def install_pypi(name: str, *requirements: str, bare: str = "") -> Path:
    """Returns the `bin` of an environment with these packages. `bare` is installed without dependencies."""
    directory, complete = _fresh(name)
    if not complete:
        _run([sys.executable, "-m", "venv", str(directory)], directory)
        pip = [str(directory / "bin/pip"), "--disable-pip-version-check", "install", "--quiet"]
        _run([*pip, "--only-binary=:all:", *requirements], directory)
        if bare:
            _run([*pip, "--only-binary=:all:", "--no-deps", bare], directory)
        (directory / "complete").touch()
    return directory / "bin"


def install_npm(name: str, *requirements: str) -> Path:
    """Returns a directory whose `node_modules` holds these packages."""
    if shutil.which("node") is None:
        pytest.skip("node is not installed")
    directory, complete = _fresh(name)
    if not complete:
        (directory / "package.json").write_text('{"private": true}')
        _run(["npm", "install", "--no-audit", "--no-fund", *requirements], directory)
        (directory / "complete").touch()
    return directory


def build_go(name: str, source: Path, *modules: str) -> Path:
    """Builds a Go file with these modules and returns the program. Only the tests use the modules."""
    if shutil.which("go") is None:
        pytest.skip("go is not installed")
    directory, complete = _fresh(name)
    shutil.copy(source, directory / "main.go")
    if not complete:
        _run(["go", "mod", "init", "scenario"], directory)
        _run(["go", "get", *modules], directory)
        (directory / "complete").touch()
    _run(["go", "build", "-o", "scenario", "main.go"], directory)
    return directory / "scenario"


def unpack_debian(name: str, *packages: str) -> Path:
    """Returns a directory with these packages unpacked; nothing is installed on the machine."""
    directory, complete = _fresh(name)
    if not complete:
        _run(["apt-get", "download", "-qq", *packages], directory)
        for package in sorted(directory.glob("*.deb")):
            _run(["dpkg-deb", "-x", package.name, "."], directory)
            package.unlink()
        (directory / "complete").touch()
    return directory
