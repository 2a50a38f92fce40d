"""Runs `holdfast chaos run` as a user does: it starts a cluster, injects faults, reports the result and cleans up."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from chaos.environments import ROOT
from chaos.runner import HEADER

from .dev_cluster import free_base_port

pytestmark = pytest.mark.timeout(300)

SCENARIO = """
title = "A node dies and returns"
seconds = 6
[load]
rate = 40
connections = 4
[[fault]]
kind = "kill"
nodes = [4]
at = 1
seconds = 3
[limits]
"""


@pytest.mark.full  # CI runs the command against a running cluster, below
@pytest.mark.exclusive  # the scenario lasts six seconds, however few requests a busy machine completes in them
def test_run_ends_with_a_result_a_report_and_an_exit_code(tmp_path: Path) -> None:
    """No request fails and nothing is lost, so the only reported problem is the scenario's impossible limit."""
    (tmp_path / "unfair.toml").write_text(SCENARIO + "failed = 0\nrequests = 1")
    command = [sys.executable, "-m", "node.cli", "chaos", "run", "--out", str(tmp_path / "out")]
    environ = {k: v for k, v in os.environ.items() if not k.startswith("HOLDFAST_")}
    done = subprocess.run(
        [*command, str(tmp_path / "unfair.toml")],
        cwd=ROOT, env=environ, capture_output=True, text=True, timeout=280,
    )  # fmt: skip
    assert "unfair: FAILED" in done.stdout and done.returncode == 1, done.stdout + done.stderr
    assert "kill of node 4 begins" in done.stdout and "kill of node 4 ends" in done.stdout
    seconds = re.findall(r"^ +\d+ +\d+ +\d+\.\d +\d+ +(\d+|none)", done.stdout, re.MULTILINE)
    assert HEADER in done.stdout and len(seconds) >= 5
    assert "<svg" in (tmp_path / "out" / "report.html").read_text()
    (found,) = json.loads((tmp_path / "out" / "results.json").read_text())["results"]
    assert found["figures"]["requests"] > 20 and found["figures"]["lost"] == 0, done.stdout
    assert found["failures"] == []
    (problem,) = found["problems"]
    assert problem.startswith("requests: ")


def test_running_cluster_with_allow_chaos_is_tested_and_left_running(tmp_path: Path) -> None:
    (tmp_path / "fair.toml").write_text(SCENARIO + "failed = 0")
    environ = {k: v for k, v in os.environ.items() if not k.startswith("HOLDFAST_")}
    holdfast, home = [sys.executable, "-m", "node.cli"], tmp_path / "cluster"
    options = ["--dir", str(home), "--base-port", str(free_base_port(4)), "--allow-chaos"]
    dev = subprocess.Popen(
        [*holdfast, "dev", "--drives", "1", *options],
        cwd=ROOT,
        env=environ,
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        assert dev.stdout is not None
        assert any(line == "ready\n" for line in dev.stdout)
        options = ["--dir", str(home), "--out", str(tmp_path / "out"), str(tmp_path / "fair.toml")]
        done = subprocess.run(
            [*holdfast, "chaos", "run", *options],
            cwd=ROOT, env=environ, capture_output=True, text=True, timeout=200,
        )  # fmt: skip
        assert "fair: passed" in done.stdout and done.returncode == 0, done.stdout + done.stderr
        assert "<svg" in (tmp_path / "out" / "report.html").read_text()
        assert dev.poll() is None
    finally:
        dev.terminate()
        assert dev.wait(30) == 0
    assert not (home / "chaos.json").exists()
