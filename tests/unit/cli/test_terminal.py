"""Tests CLI output on pipes and on narrow or ASCII terminals, and the CLI's import path."""

from __future__ import annotations

import os
import pty
import subprocess
import sys
from pathlib import Path

import pytest

from chaos import environments
from node.cli import dev
from tests.unit.cli.commands import CLUSTER, DRIVE, ROOT, USER, Node, holdfast, node, run

assert node  # a fixture

ASCII = {"PYTHONIOENCODING": "ascii"}
LONG = "/srv/" + "a-directory-of-some-depth/" * 5 + "disk1"


def cluster_with(**drive: object) -> dict[str, object]:
    one = {
        "name": "node4:9002",
        "state": "up",
        "drives": [{**DRIVE, "path": LONG, "set": 0, **drive}],
    }
    return {**CLUSTER, "nodes": [one]}


def test_a_pipe_gets_one_line_for_each_row(node: str) -> None:
    Node.answers = {"/admin/v1/cluster": (200, cluster_with(state="online", free_bytes=1 << 30))}
    done = holdfast("status", "--console", node, **ROOT)
    assert done.returncode == 0, done.stderr
    row = next(line for line in done.stdout.splitlines() if LONG in line)
    assert row.split() == [f"node4:9002{LONG}", "0", "online", "1", "GiB", "unknown", "unknown"]


def test_status_names_the_command_for_an_unformatted_drive(node: str) -> None:
    Node.answers = {"/admin/v1/cluster": (200, cluster_with(state="unformatted"))}
    shown = run("status", "--console", node, **ROOT).stdout
    assert f"`holdfast drive accept node4:9002{LONG}`" in shown
    Node.answers = {"/admin/v1/cluster": (200, cluster_with(state="online"))}
    assert "drive accept" not in run("status", "--console", node, **ROOT).stdout


def test_names_are_not_interpreted_as_markup_or_emoji(node: str) -> None:
    names = ["[bold]anna[/]", "arn:key:x", "jörg"]
    rows = [{"name": name, **USER} for name in names]
    Node.answers = {"/admin/v1/users": (200, {"users": rows})}
    shown = run("user", "list", "--console", node, **ROOT).stdout
    assert [line.split()[0] for line in shown.splitlines()[1:]] == names


def test_ascii_terminal_gets_escaped_characters(node: str) -> None:
    rows = [{"name": "jörg…", **USER}]
    Node.answers = {"/admin/v1/users": (200, {"users": rows})}
    done = holdfast("user", "list", "--console", node, **ROOT, **ASCII)
    assert (done.returncode, done.stderr) == (0, "")
    assert "j\\xf6rg\\u2026" in done.stdout


def test_narrow_terminal_wraps_without_truncating(node: str) -> None:
    Node.answers = {"/admin/v1/cluster": (200, cluster_with(state="online"))}
    ours, theirs = pty.openpty()
    clean = {n: v for n, v in os.environ.items() if not n.startswith("HOLDFAST_")}
    command = [sys.executable, "-m", "node.cli", "status", "--console", node]
    environment = {**clean, **ROOT, **ASCII, "COLUMNS": "60", "TERM": "dumb"}
    process = subprocess.Popen(command, stdout=theirs, stderr=theirs, env=environment)
    os.close(theirs)
    output = b""
    try:
        while data := os.read(ours, 4096):
            output += data
    except OSError:
        pass  # the other end was closed
    os.close(ours)
    assert process.wait(60) == 0, output
    assert (
        LONG in b"".join(line.split()[0] for line in output.splitlines() if line.split()).decode()
    )


@pytest.mark.parametrize("command", [dev.NODE_COMMAND, environments.SERVE])
def test_nothing_is_imported_from_the_current_folder(tmp_path: Path, command: list[str]) -> None:
    for name in ("rich", "typer", "uvicorn", "json"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('a file of the user was run')")
    clean = {n: v for n, v in os.environ.items() if not n.startswith("HOLDFAST_")}
    done = subprocess.run(
        command, cwd=tmp_path, env=clean, capture_output=True, text=True, timeout=60
    )
    assert "HOLDFAST_VOLUMES is not set" in done.stderr
    assert done.returncode == 2


def test_version_flag_matches_version_command() -> None:
    result = run("--version")
    assert result.exit_code == 0
    assert result.stdout == run("version").stdout
    assert result.stdout.startswith("holdfast 0.")
