"""Validates the alert rules, the dashboard and the systemd unit with third-party tools."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from collections import Counter
from pathlib import Path

import pytest
import yaml

from tests.servers.process import find_program
from tests.unit.project.alert_rules import CASES, ROOT, read_cases
from tests.unit.project.deployment_files import expressions, unit


def promtool(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    environ = {**os.environ, "GOGC": "400"}  # trades memory for CPU time
    return subprocess.run(
        [find_program("promtool"), *arguments],
        env=environ,
        capture_output=True,
        text=True,
        timeout=300,
    )


def test_promtool_accepts_the_rules() -> None:
    done = promtool("check", "rules", ROOT / "alerts.yml")
    assert done.returncode == 0, done.stdout + done.stderr


def test_promtool_accepts_the_scrape_configuration() -> None:
    done = promtool(
        "check", "config", "--syntax-only", ROOT / "monitoring/prometheus/prometheus.yml"
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.full  # in CI, test_alert_evaluator runs these cases
def test_promtool_passes_every_rule_test() -> None:
    done = promtool("test", "rules", CASES)
    assert done.returncode == 0, done.stdout + done.stderr


def run_with_expression(tmp_path: Path, expr: str) -> str:
    """Returns promtool's output when every rule has this expression and no `for` duration."""
    rules = yaml.safe_load((ROOT / "alerts.yml").read_text())
    for group in rules["groups"]:
        for rule in group["rules"]:
            rule["expr"] = expr
            rule.pop("for", None)
    (tmp_path / "alerts.yml").write_text(yaml.safe_dump(rules))
    cases = CASES.read_text().replace("../alerts.yml", "alerts.yml")
    (tmp_path / "cases.yml").write_text(cases)
    done = promtool("test", "rules", tmp_path / "cases.yml")
    assert done.returncode != 0
    return done.stdout + done.stderr


@pytest.mark.full  # half a minute of promtool
@pytest.mark.parametrize(("expr", "fires"), [("vector(0) > 1", True), ("vector(1)", False)])
def test_rule_tests_detect_rules_that_never_or_always_fire(
    tmp_path: Path, expr: str, fires: bool
) -> None:
    output = run_with_expression(tmp_path, expr)
    expected = Counter(
        case["name"].split()[0]
        for case in read_cases()
        for test in case["promql_expr_test"]
        if bool(test["exp_samples"]) is fires
    )
    found = Counter(re.findall(r'alertname=\\*"(\w+)', output))
    assert found >= expected, expected - found


def test_promtool_parses_every_dashboard_expression(tmp_path: Path) -> None:
    rules = [
        {"record": f"dashboard:{n}", "expr": expr.replace("$__rate_interval", "5m")}
        for n, expr in enumerate(expressions())
    ]
    file = tmp_path / "rules.yml"
    file.write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    done = promtool("check", "rules", file)
    assert done.returncode == 0, done.stdout + done.stderr


def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    if shutil.which("systemd-analyze") is None:
        pytest.skip("no systemd here")
    file = tmp_path / "holdfast.service"
    # Neither the program nor the user is on this machine.
    text = (
        unit()
        .replace("/opt/holdfast/bin/holdfast", "/bin/true")
        .replace("User=holdfast", "User=root")
    )
    file.write_text(text + "\n")
    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", str(file)],
        capture_output=True,
        text=True,
        timeout=60,
    )
    about_us = [line for line in done.stderr.splitlines() if "holdfast.service" in line]
    assert (done.returncode, about_us) == (0, []), done.stderr
