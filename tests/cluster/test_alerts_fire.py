"""Checks with a real Prometheus that alerts fire when nodes lose power and clear afterwards, and runs the runbooks.

The short variant divides the `for` durations of alerts.yml by 60 and the windows by 12. `make test-full` also uses
the unchanged rules.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import yaml

from chaos.cluster import ClusterHarness, wait_for_client_result
from chaos.cluster_probe import wait_for
from chaos.environments import NODES, create_root_s3_client, find_free_port
from chaos.http_client import Connection, TransportError
from tests.servers.prometheus import scale_rule_durations
from tests.unit.project import documents

from .dev_cluster import run_cli
from .poweroff_report import REPORT

pytestmark = [pytest.mark.lab, pytest.mark.timeout(1500)]

ONE_OFFLINE = {"NodeUnreachableExtended", "LockHealthDegraded"}
TWO_OFFLINE = {
    "MultipleNodesUnreachable",
    "WriteQuorumLost",
    "StripeMarginSpent",
    "LockHealthUnhealthy",
}


class Prometheus:
    """A Prometheus server on the clients' network."""

    def __init__(self, cluster: ClusterHarness, folder: Path, speedup: int) -> None:
        self.cluster = cluster
        targets = ["{}:{}".format(*cluster.world.s3_address(node)) for node in NODES]
        (folder / "alerts.yml").write_text(yaml.safe_dump(scale_rule_durations(speedup)))
        interval = "1s" if speedup > 1 else "5s"
        config = {
            "global": {"scrape_interval": interval, "evaluation_interval": interval},
            "rule_files": ["alerts.yml"],
            "scrape_configs": [{"job_name": "holdfast", "static_configs": [{"targets": targets}]}],
        }
        (folder / "prometheus.yml").write_text(yaml.safe_dump(config))
        self.port = find_free_port()
        options = [f"--config.file={folder}/prometheus.yml", f"--storage.tsdb.path={folder}/data"]
        options.append(f"--web.listen-address=127.0.0.1:{self.port}")
        with open(folder / "log", "wb") as log:
            self.process = cluster.world.start_client(
                ["prometheus", *options], stdout=log, stderr=subprocess.STDOUT
            )

    def query(self, path: str) -> Any:
        network = self.cluster.world.client_network
        connection = Connection("127.0.0.1", self.port, timeout_s=5, network=network)
        try:
            response = connection.request("GET", f"/api/v1/{path}")
            return (
                json.loads(response.body)["data"] if response.status == 200 else {}
            )  # 503: starting
        except TransportError:
            return {}
        finally:
            connection.close()

    def scrapes_all(self) -> bool:
        up = [target["health"] for target in self.query("targets").get("activeTargets", [])]
        return up == ["up"] * len(NODES)

    def firing(self) -> set[str]:
        rows = self.query("alerts").get("alerts", [])
        return {row["labels"]["alertname"] for row in rows if row["state"] == "firing"}


@pytest.fixture(params=[60, pytest.param(1, marks=pytest.mark.full)], ids=["short", "real"])
def prometheus(
    request: pytest.FixtureRequest, cluster: ClusterHarness, tmp_path: Path
) -> Iterator[Prometheus]:
    if shutil.which("prometheus") is None:
        pytest.skip("no prometheus: scripts/test-setup.sh unpacks Debian's")
    made = Prometheus(cluster, tmp_path, request.param)
    try:
        wait_for("Prometheus sees every node", made.scrapes_all, 60)
        yield made
    finally:
        made.process.terminate()
        made.process.wait(30)


def test_alerts_fire_on_power_loss_and_clear_on_return(
    cluster: ClusterHarness, prometheus: Prometheus, request: pytest.FixtureRequest
) -> None:
    limit_s = 60 if "short" in request.node.name else 600
    wait_for("no alert at first", lambda: not prometheus.firing(), limit_s)
    load = ["--seconds", str(limit_s * 3), "--rate", "15", "--conns", "4", "--timeout", "10"]
    writer = cluster.start_verifying_client("write", [1, 2], "alerts", *load)

    def raised(wanted: set[str]) -> float:
        began = time.monotonic()
        try:
            return wait_for(
                f"{wanted}", lambda: wanted <= prometheus.firing(), limit_s, since=began
            )
        except TimeoutError as error:
            raise AssertionError(f"{error}; firing: {prometheus.firing()}") from None

    cluster.world.poweroff(4)
    REPORT.figure("8 alerts", "one node off: all its alerts fire after", raised(ONE_OFFLINE))
    cluster.world.poweroff(3)
    REPORT.figure("8 alerts", "two nodes off: all their alerts fire after", raised(TWO_OFFLINE))
    REPORT.details["alerts with two nodes off"] = sorted(prometheus.firing())
    for node in (3, 4):
        cluster.world.poweron(node)
    wait_for_client_result(writer, stop_line="stop")
    # The nodes themselves report a cascade for one minute, independently of the rules.
    remembered = {"CascadingFailureDetected"} if limit_s == 60 else set()
    took_s = wait_for("all clear", lambda: prometheus.firing() <= remembered, limit_s * 2)
    REPORT.figure("8 alerts", "all clear after the return", took_s)


def test_every_runbook_command_runs(cluster: ClusterHarness, tmp_path, monkeypatch) -> None:
    """Commands that do not apply to a healthy cluster of one pool without other stores or Vault must be refused."""
    monkeypatch.chdir(tmp_path)  # `holdfast support` writes a file
    world, ran = cluster.world, set()
    with create_root_s3_client(world, 1) as s3:
        s3.request_expecting_status("PUT", "/photos")
        enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
        s3.request_expecting_status("PUT", "/photos", [("versioning", "")], enabled)
        s3.request_expecting_status("PUT", "/photos/2025/photo", [], b"to rewind")
    assert cluster.put_object(1, "runbook", 1) == 200
    settings = {
        "HOLDFAST_ENDPOINT": "http://{}:{}".format(*world.s3_address(1)),
        "HOLDFAST_ROOT_USER": world.credentials.access_key,
        "HOLDFAST_ROOT_PASSWORD": world.credentials.secret_key,
    }
    drive = f"{world.peer_name(2)}{world.drive_path(2, 3)}"
    with world.client_network():  # the writes above may not have reached every drive yet
        wait_for("healthy objects", lambda: not run_cli(settings, "heal", "--scan").returncode, 120)
    pages = ("troubleshooting", "repair", "lost-objects", "replace", "restart", "pools", "jobs")
    tasks = [
        documents.fenced_text(documents.read_document(f"docs/{name}.md"))
        for name in (*(f"operate/{p}" for p in pages), "buckets/README", "buckets/replication")
    ]
    manual = "\n".join([documents.read_document("docs/ALERTS.md"), *tasks])
    for words in documents.find_commands(manual.replace("$ holdfast", "holdfast")):
        command = " ".join(words).replace("BUCKET", "photos")
        command = command.replace("jobs resume NAME", "jobs resume scrub")
        command = command.replace("address URL", f"address {settings['HOLDFAST_ENDPOINT']}")
        command = re.sub(r"NODE:PATH|node2:9002/data/disk3|/mnt/disk2", drive, command)
        command = re.sub(r"--to \d\S+", f"--to {datetime.now(UTC).isoformat()}", command)
        # These stop a node or need a stopped one. See test_node_commands.py, test_salvage_mid_rebuild.py and
        # tests/contract/recovery.
        if command in ran or command.startswith(("node ", "drive salvage", "recover")):
            continue
        with world.client_network():
            done = run_cli(settings, *command.split())
        text = done.stdout + done.stderr
        ran.add(command)
        refused = command.startswith(
            (
                "drive add",
                "drive remove",
                "drive rebuild",
                "layout set",
                "replication",
                "standby --wait",
                "standby address",
                "standby promote",
                "standby verify",
                "locks release",
                "pool add",
                "pool drain",
                "pool remove",
                "encryption usage",
                "alerts test",
            )
        )
        refused &= command != "replication status"  # the overview needs no rules
        if command == "status --check":  # the faults of earlier tests stay listed for a while
            refused = "Remedy:" in text
        assert done.returncode == int(refused), f"holdfast {command}: {text}"
        # These may have nothing to print.
        assert text.strip() or command.startswith(("logs", "trace")), command
        assert "Traceback" not in text and "Usage:" not in text, text
    assert {"status", "heal --pause", "heal --resume", f"drive rebuild {drive}"} <= ran
    with world.client_network():  # later tests share the cluster
        assert "JobPaused" not in run_cli(settings, "status").stdout
    REPORT.details["runbook commands"] = sorted(ran)
