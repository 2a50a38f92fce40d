"""The file in which a run records each test's outcome and cost, as one line of JSON for each test."""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
from pathlib import Path
from typing import NamedTuple

START = "(start and collection)"
# What builds, tests and `make run` leave in the checkout.
_OUTPUT = {"var", "data", "build", "dist", "bench-results", "test-results"}


class Result(NamedTuple):
    test: str  # pytest's node ID, or START
    outcome: str  # passed, failed or skipped
    cpu_s: float
    wall_s: float
    sources: str  # the hash of the files that were tested


def append_result(file: Path, result: Result) -> None:
    """Appends with one write, so that parallel workers can share the file."""
    with file.open("ab", buffering=0) as output:
        # The line break comes first, so that it also ends a line that a power cut left incomplete.
        output.write(b"\n" + json.dumps(result._asdict()).encode())


def read_results(file: Path) -> list[Result]:
    """Returns the results, oldest first. A damaged line is left out, so its test runs again."""
    results = []
    for line in file.read_bytes().splitlines() if file.exists() else ():
        with contextlib.suppress(ValueError, TypeError):
            results.append(Result(**json.loads(line)))
    return results


def hash_sources(root: Path, results: Path) -> str:
    """Hashes the names and contents of the project's files, committed or not. It does not need git."""
    digest = hashlib.sha256()
    for folder, folders, files in os.walk(root):
        here = Path(folder)
        folders[:] = sorted(name for name in folders if not _is_generated(name, here == root))
        for path in (here / name for name in sorted(files) if name not in (".git", ".env")):
            if path.is_file() and (here, path.suffix) != (results.parent, results.suffix):
                digest.update(bytes(path.relative_to(root)))
                digest.update(hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()[:16]


def _is_generated(name: str, is_top_level: bool) -> bool:
    if name.startswith("."):
        return name not in (".ci", ".github")
    return name == "__pycache__" or name.endswith(".egg-info") or (is_top_level and name in _OUTPUT)
