"""Extracts released commits from the repository's history, to run them with the installed packages."""

from __future__ import annotations

import compileall
import io
import subprocess
import sys
import tarfile
import tempfile
import tomllib
from pathlib import Path

import pytest

from .dev_cluster import ROOT

OLDEST_PEER = "148acab1"  # 0.3.0, the oldest release that runs beside this version
RELEASE_0_2 = "4c66aa2b"
BUILDS_OF_0_1 = ("76d3550", "ebd8a24")
LEVELS = {"76d3550": "2", "ebd8a24": "3", RELEASE_0_2: "6"}  # the feature levels of those releases
# The builds of 0.1 call a function that conda-forge's Python lacks.
_ADD_MEMFD_CREATE = """
import ctypes, os

if not hasattr(os, "memfd_create"):
    os.MFD_CLOEXEC = 1
    os.memfd_create = lambda name, flags=1: ctypes.CDLL(None).memfd_create(name.encode(), flags)
"""


def unpack_release(commit: str) -> Path:
    """Returns the folder of a released commit, for DevCluster.programs. All tests share it, so none may change it."""
    folder = ROOT / "var/tools/releases" / commit
    if not folder.exists():
        folder.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=folder.parent) as scratch:
            extracted = _extract(Path(scratch, commit), commit)
            try:
                extracted.rename(folder)
            except OSError:
                if not folder.exists():  # otherwise another worker was faster
                    raise
    return folder


def _extract(folder: Path, commit: str) -> Path:
    # In CI the checkout may belong to another user.
    command = ("git", "-c", "safe.directory=*", "archive", "--format=tar", commit)
    try:
        packed = subprocess.run(command, cwd=ROOT, capture_output=True, check=True).stdout
    except FileNotFoundError:
        pytest.skip("git is missing (Debian: apt-get install git)")
    except subprocess.CalledProcessError as error:
        if (ROOT / ".git").exists():
            raise AssertionError(f"{commit} is not in this clone: {error.stderr!r}") from None
        pytest.skip("this is not a git clone, so it has no released commits")
    with tarfile.open(fileobj=io.BytesIO(packed)) as archive:
        archive.extractall(folder)
    if commit in BUILDS_OF_0_1:
        with (folder / "node/__init__.py").open("a") as package:
            package.write(_ADD_MEMFD_CREATE)
    # Otherwise the release would report the installed version as its own.
    version = tomllib.loads((folder / "pyproject.toml").read_text())["project"]["version"]
    metadata = folder / f"holdfast-{version}.dist-info/METADATA"
    metadata.parent.mkdir(exist_ok=True)
    metadata.write_text(f"Metadata-Version: 2.1\nName: holdfast\nVersion: {version}\n")
    # Without cached bytecode, each node would compile these at every start.
    for package in ("node", "iam", "locks", "erasure"):
        compileall.compile_dir(folder / package, quiet=1)
    found = subprocess.run(
        (sys.executable, "-P", "-c", "import node; print(node.__file__)"),
        cwd=folder,
        env={"PYTHONPATH": str(folder)},
        capture_output=True,
        text=True,
        check=True,
    ).stdout
    assert Path(found.strip()).is_relative_to(folder), found  # not the installed version
    return folder
