"""Runs chaos.ledger, the client that records and verifies acknowledged writes, against a DevCluster."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

from chaos.cluster_probe import parse_metric_samples

from .dev_cluster import ROOT, DevCluster


class LedgerClient:
    """A verifying client of the bucket "ledger" at `nodes`. Keys start with the name of the journal."""

    def __init__(self, world: DevCluster, journal: Path, *nodes: int) -> None:
        self.world, self.journal, self.nodes = world, journal, nodes

    def start(self, *options: str) -> None:
        """Writes and reads in the background until `stop`. `options` override the defaults."""
        defaults = ("--rate", "20", "--seconds", "800", "--large", "300000")
        self._writer = self._run("write", self.nodes, *defaults, *options)

    def wait_for_writes(self, count: int) -> None:
        """Waits until the nodes have acknowledged `count` more PUTs."""

        def written() -> float:
            return sum(
                value
                for node in set(self.nodes)
                for labels, value in parse_metric_samples(
                    self.world.metrics(node), "holdfast_requests_total"
                )
                if labels == {"operation": "PutObject", "status": "200"}
            )

        wanted = written() + count
        self.world.until(lambda: written() >= wanted, f"{count} more writes", step_s=0.3)

    def stop(self) -> dict[str, Any]:
        """Returns the statistics of the run, in which no read may have returned wrong data."""
        result = dict(json.loads(self._writer.communicate("stop\n", timeout=120)[0]))
        assert result["wrong"] == [], result["wrong"]
        return result

    def verify(self, *nodes: int) -> None:
        """Checks that every acknowledged write can be read through `nodes`, or through the ledger's own."""
        process = self._run("verify", nodes or self.nodes, "--timeout", "30")
        found = json.loads(process.communicate(timeout=240)[0])
        assert found["wrong"] == [] and found["failed"] == 0 and found["keys"] > 10, found

    def _run(self, action: str, nodes: tuple[int, ...], *options: str) -> subprocess.Popen[str]:
        endpoints = ",".join(self.world.s3_url(node).removeprefix("http://") for node in nodes)
        root = self.world.credentials
        process = subprocess.Popen(
            [sys.executable, "-m", "chaos.ledger", action, "--endpoints", endpoints, "--conns", "4",
             "--journal", self.journal, "--prefix", f"{self.journal.name}/", *options],
            env={"AWS_ACCESS_KEY_ID": root.user, "AWS_SECRET_ACCESS_KEY": root.password},
            cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
        )  # fmt: skip
        self.world.servers.callback(process.kill)
        return process
