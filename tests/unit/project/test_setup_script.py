"""scripts/setup.sh shows brief progress, logs pip's output and shows the cause of a failure."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

from tests.unit.project.documents import ROOT

DOWNLOADS = 'for n in $(seq 90); do echo "Collecting p$n"; echo "  Downloading p$n.whl"; done\n'


def run_setup(folder: Path, pip: str) -> subprocess.CompletedProcess[str]:
    """Runs a copy of the script in an environment whose pip is the given shell script."""
    (folder / "scripts").mkdir()
    for name in ("scripts/setup.sh", "pyproject.toml", "constraints.txt"):
        shutil.copy(ROOT / name, folder / name)
    (folder / ".venv/bin").mkdir(parents=True)
    for name, text in (("pip", pip), ("python", "")):
        (folder / ".venv/bin" / name).write_text(f"#!/bin/sh\n{text}\n")
        (folder / ".venv/bin" / name).chmod(0o755)
    return subprocess.run(
        [folder / "scripts/setup.sh"],
        env={"PATH": "/usr/bin:/bin", "PYTHON": sys.executable},
        capture_output=True,
        text=True,
        timeout=100,
    )


def test_success_prints_a_few_lines_and_logs_all(tmp_path: Path) -> None:
    done = run_setup(tmp_path, DOWNLOADS + "echo 'Installing collected packages: p1'")
    assert (done.returncode, done.stderr) == (0, "")
    assert len(done.stdout.splitlines()) == 4 and "\r" not in done.stdout
    assert len((tmp_path / "var/setup.log").read_text().splitlines()) == 181
    assert (tmp_path / ".venv/.installed-for").exists()


def test_failure_prints_the_error_without_the_downloads(tmp_path: Path) -> None:
    done = run_setup(tmp_path, DOWNLOADS + "echo 'ERROR: No space left on device' >&2; exit 1")
    assert done.returncode == 1
    assert done.stderr.splitlines()[1:] == ["ERROR: No space left on device"]
    assert "var/setup.log" in done.stderr
    assert not (tmp_path / ".venv/.installed-for").exists()
