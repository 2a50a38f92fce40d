"""Checks with a real Prometheus that alerts fire when nodes lose power and clear afterwards, and runs the runbooks.

The short variant divides the `for` durations of alerts.yml by 60 and the windows by 12. `make test-full` also uses
the unchanged rules.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from chaos.cluster import Cluster, finish
from chaos.observer import wait_for
from chaos.wire import Connection, WireError
from chaos.world import NODES, ROOT, free_port, root_s3
from tests.servers.prometheus import shortened_rules
from tests.unit import documents

from .report import REPORT

pytestmark = [pytest.mark.lab, pytest.mark.timeout(1500)]

ONE_AWAY = {"NodeUnreachableExtended", "LockHealthDegraded"}
TWO_AWAY = {
    "MultipleNodesUnreachable",
    "WriteQuorumLost",
    "StripeMarginSpent",
    "LockHealthUnhealthy",
}


class Prometheus:
    """A Prometheus server on the clients' network."""

    def __init__(self, cluster: Cluster, folder: Path, fold: int) -> None:
        self.cluster = cluster
        targets = ["{}:{}".format(*cluster.world.s3(node)) for node in NODES]
        (folder / "alerts.yml").write_text(yaml.safe_dump(shortened_rules(fold)))
        pace = "1s" if fold > 1 else "5s"
        config = {
            "global": {"scrape_interval": pace, "evaluation_interval": pace},
            "rule_files": ["alerts.yml"],
            "scrape_configs": [{"job_name": "holdfast", "static_configs": [{"targets": targets}]}],
        }
        (folder / "prometheus.yml").write_text(yaml.safe_dump(config))
        self.port = free_port()
        options = [f"--config.file={folder}/prometheus.yml", f"--storage.tsdb.path={folder}/data"]
        options.append(f"--web.listen-address=127.0.0.1:{self.port}")
        with open(folder / "log", "wb") as log:
            self.process = cluster.world.client(
                ["prometheus", *options], stdout=log, stderr=subprocess.STDOUT
            )

    def ask(self, what: str) -> Any:
        network = self.cluster.world.network
        connection = Connection("127.0.0.1", self.port, timeout_s=5, network=network)
        try:
            answer = connection.request("GET", f"/api/v1/{what}")
            return json.loads(answer.body)["data"] if answer.status == 200 else {}  # 503: starting
        except WireError:
            return {}
        finally:
            connection.close()

    def scrapes_all(self) -> bool:
        up = [target["health"] for target in self.ask("targets").get("activeTargets", [])]
        return up == ["up"] * len(NODES)

    def firing(self) -> set[str]:
        rows = self.ask("alerts").get("alerts", [])
        return {row["labels"]["alertname"] for row in rows if row["state"] == "firing"}


@pytest.fixture(params=[60, pytest.param(1, marks=pytest.mark.full)], ids=["short", "real"])
def prometheus(
    request: pytest.FixtureRequest, whole: Cluster, tmp_path: Path
) -> Iterator[Prometheus]:
    if shutil.which("prometheus") is None:
        pytest.skip("no prometheus: scripts/test-setup.sh unpacks Debian's")
    made = Prometheus(whole, tmp_path, request.param)
    try:
        wait_for("Prometheus sees every node", made.scrapes_all, 60)
        yield made
    finally:
        made.process.terminate()
        made.process.wait(30)


def test_nodes_without_power_raise_their_alerts_which_clear_after_their_return(
    whole: Cluster, prometheus: Prometheus, request: pytest.FixtureRequest
) -> None:
    limit_s = 60 if "short" in request.node.name else 600
    wait_for("no alert at first", lambda: not prometheus.firing(), limit_s)
    load = ["--seconds", str(limit_s * 3), "--rate", "15", "--conns", "4", "--timeout", "10"]
    writer = whole.start_ledger("write", [1, 2], "alerts", *load)

    def raised(wanted: set[str]) -> float:
        began = time.monotonic()
        try:
            return wait_for(
                f"{wanted}", lambda: wanted <= prometheus.firing(), limit_s, since=began
            )
        except TimeoutError as error:
            raise AssertionError(f"{error}; firing: {prometheus.firing()}") from None

    whole.world.poweroff(4)
    REPORT.figure("8 alerts", "one node off: all its alerts fire after", raised(ONE_AWAY))
    whole.world.poweroff(3)
    REPORT.figure("8 alerts", "two nodes off: all their alerts fire after", raised(TWO_AWAY))
    REPORT.details["alerts with two nodes off"] = sorted(prometheus.firing())
    for node in (3, 4):
        whole.world.poweron(node)
    finish(writer, stop_line="stop")
    # The nodes themselves report a cascade for one minute, independently of the rules.
    remembered = {"CascadingFailureDetected"} if limit_s == 60 else set()
    took_s = wait_for("all clear", lambda: prometheus.firing() <= remembered, limit_s * 2)
    REPORT.figure("8 alerts", "all clear after the return", took_s)


def test_every_command_of_the_runbooks_runs_on_a_cluster(whole: Cluster) -> None:
    """Commands that do not apply to a healthy cluster of one pool without replication or Vault must be refused."""
    world, said = whole.world, {}
    with root_s3(world, 1) as s3:
        s3.expect("PUT", "/photos")
    assert whole.put(1, "runbook", 1) == 200
    environ = {k: v for k, v in os.environ.items() if not k.startswith("HOLDFAST_")} | {
        "HOLDFAST_ENDPOINT": "http://{}:{}".format(*world.s3(1)),
        "HOLDFAST_ROOT_USER": world.credentials.access_key,
        "HOLDFAST_ROOT_PASSWORD": world.credentials.secret_key,
    }
    drive = f"{world.peer(2)}{world.drive(2, 3)}"
    tasks = [
        documents.fenced(documents.read(f"docs/{name}.md")) for name in ("OPERATIONS", "BUCKETS")
    ]
    for words in documents.commands("\n".join([documents.read("docs/ALERTS.md"), *tasks])):
        command = " ".join(words).replace("BUCKET", "photos")
        command = re.sub(r"NODE:PATH|node2:9002/data/disk3", drive, command)
        if command in said or command.startswith("node "):  # see test_node_commands.py
            continue
        argv = [sys.executable, "-m", "node.cli", *command.split()]
        process = world.client(
            argv, cwd=ROOT, env=environ, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )
        text, _ = process.communicate(timeout=60)
        said[command] = text
        refused = command.startswith(
            (
                "drive rebuild",
                "replication",
                "locks release",
                "pool add",
                "pool drain",
                "pool remove",
                "encryption usage",
            )
        )
        assert process.returncode == int(refused), f"holdfast {command}: {text}"
        # These may have nothing to print.
        assert text.strip() or command.startswith(("logs", "trace")), command
        assert "Traceback" not in text and "Usage:" not in text, text
    assert {"status", "heal --pause", "heal --resume", f"drive rebuild {drive}"} <= set(said)
    REPORT.details["runbook commands"] = sorted(said)
