"""scripts/setup.sh shows brief progress, logs pip's output and shows the cause of a failure."""

from __future__ import annotations

import re
import shutil
import subprocess
import tomllib
from pathlib import Path

from tests.unit.project.documents import ROOT

VERSION = (ROOT / ".python-version").read_text().strip()
DOWNLOADS = 'for n in $(seq 90); do echo "Collecting p$n"; echo "  Downloading p$n.whl"; done\n'


def run_setup(
    folder: Path, pip: str, version: str = VERSION, **variables: str
) -> subprocess.CompletedProcess[str]:
    """Runs a copy of the script in an environment whose pip is the given shell script."""
    (folder / "scripts").mkdir()
    for name in ("scripts/setup.sh", "pyproject.toml", "constraints.txt", ".python-version"):
        shutil.copy(ROOT / name, folder / name)
    (folder / ".venv/bin").mkdir(parents=True)
    for name, text in (("pip", pip), ("python", f'[ "$1" != -c ] || echo {version}')):
        (folder / ".venv/bin" / name).write_text(f"#!/bin/sh\n{text}\n")
        (folder / ".venv/bin" / name).chmod(0o755)
    return subprocess.run(
        [folder / "scripts/setup.sh"],
        env={"PATH": "/usr/bin:/bin", **variables},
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


def test_an_environment_of_an_older_python_is_replaced(tmp_path: Path) -> None:
    chosen = tmp_path / "chosen"
    chosen.write_text(f'#!/bin/sh\necho {VERSION}\necho "$@" >>{tmp_path}/calls\n')
    chosen.chmod(0o755)
    assert run_setup(tmp_path, "", "3.11", PYTHON=str(chosen)).returncode == 0
    assert "-m venv --clear .venv" in (tmp_path / "calls").read_text()


def test_an_unsuitable_interpreter_is_refused(tmp_path: Path) -> None:
    done = run_setup(tmp_path, "", "3.11", PYTHON=".venv/bin/python")
    assert done.returncode == 1 and f"is not Python {VERSION}" in done.stderr


def test_all_files_name_the_same_python() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert project["requires-python"].startswith(f">={VERSION},")
    for name in ("Dockerfile", "scripts/test-engine.sh", "README.md", "docs/start/install.md"):
        named = re.findall(r"[Pp]ython[: ]?(3\.\d+)", (ROOT / name).read_text())
        assert set(named) == {VERSION}, name
