"""Controls a test cluster: starts the clients that verify its data, and waits until it is healthy."""

from __future__ import annotations

import json
import subprocess
import sys
import threading
import time
from functools import partial
from pathlib import Path
from typing import Any

from chaos.cluster_probe import CLOSED, ClusterProbe, parse_metric_samples, wait_for
from chaos.environments import ROOT, ClusterEnvironment, create_root_s3_client
from chaos.http_client import TransportError
from chaos.lab import LabError
from chaos.ledger import expected_body

START_S = 90.0  # allows for a busy machine
REPAIR_S = 180.0
BUCKET = "ledger"


class ClusterHarness:
    """A cluster under test, with its health checks and the client programs that write and verify data."""

    def __init__(self, world: ClusterEnvironment, tmp: Path) -> None:
        self.world, self.observer, self.tmp = world, ClusterProbe(world), tmp
        self.missing_since: dict[int, float] = {}

    def powered_nodes(self) -> list[int]:
        return [n for n in self.world.nodes if self.world.is_powered(n)]

    def format_endpoints(self, nodes: list[int]) -> str:
        return ",".join("{}:{}".format(*self.world.s3_address(n)) for n in nodes)

    def start_client_program(self, module: str, *argv: str) -> subprocess.Popen[str]:
        return self.world.start_client(
            [sys.executable, "-P", "-m", f"chaos.{module}", *argv],
            cwd=ROOT,
            env=self.world.credentials.to_environment(),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def run_verifying_client(self, command: str, nodes: list[int], journal: str, *argv: str) -> Any:
        return wait_for_client_result(self.start_verifying_client(command, nodes, journal, *argv))

    def start_verifying_client(
        self, command: str, nodes: list[int], journal: str, *argv: str
    ) -> subprocess.Popen[str]:
        common = ["--endpoints", self.format_endpoints(nodes), "--journal", str(self.tmp / journal)]
        return self.start_client_program(
            "ledger", command, *common, "--prefix", f"{journal}/", *argv
        )

    def wait_for_writes(self, nodes: list[int], writes: int = 50) -> None:

        def written() -> float:
            counts = (
                parse_metric_samples(self.observer.fetch_metrics(node), "holdfast_requests_total")
                for node in nodes
            )
            good = {"operation": "PutObject", "status": "200"}
            return sum(value for each in counts for labels, value in each if labels == good)

        wanted = written() + writes
        wait_for(f"{writes} more writes", lambda: written() >= wanted, START_S, 0.3)

    def verify_acknowledged_writes(self, nodes: list[int], journal: str) -> None:
        """Asserts that every acknowledged write in the journal reads back unchanged through `nodes`."""
        result = self.run_verifying_client(
            "verify", nodes, journal, "--conns", "6", "--timeout", "30"
        )
        assert result["keys"] > 0
        assert result["wrong"] == [] and result["failures"] == [], result

    def put_object(self, node: int, key: str, version: int, size: int = 4096) -> int:
        """Writes one value and returns the HTTP status, or 0 if there was no response."""
        with create_root_s3_client(self.world, node) as s3:
            try:
                path = f"/{BUCKET}/{key}"
                return s3.request("PUT", path, body=expected_body(key, version, size)).status
            except TransportError:
                return 0

    def get_object(self, node: int, key: str, timeout_s: float = 15.0) -> tuple[int, bytes]:
        with create_root_s3_client(self.world, node, timeout_s) as s3:
            try:
                response = s3.request("GET", f"/{BUCKET}/{key}")
            except TransportError as error:
                return 0, str(error).encode()
            return response.status, response.body

    def all_nodes_accept_writes(self) -> bool:
        now = time.monotonic()
        missing = [n for n in self.powered_nodes() if not self.world.is_running(n)]
        self.missing_since = {n: self.missing_since.get(n, now) for n in missing}
        for node, since in self.missing_since.items():
            if now - since > 5.0:  # a process that was just started may not be visible yet
                output = self.world.log_path(node).read_text(errors="replace")[-3000:]
                raise LabError(f"the server of node {node} exited; its log ends with:\n{output}")
        return all(self.observer.passes_health_check(n) for n in self.world.nodes)

    def all_lock_servers_ready(self) -> bool:
        """Returns whether all lock servers are in service. A restarted node accepts writes a few seconds earlier."""
        try:
            output = [
                self.observer.get_from_s3_port(n, "/health/cluster?maintenance=true")
                for n in self.powered_nodes()
            ]
        except TransportError:
            return False
        return not any(b"lock servers are missing" in response.body for response in output)

    def is_repair_queue_empty(self) -> bool:
        depths = [
            self.observer.fetch_gauge(n, "holdfast_repair_queue_depth")
            for n in self.powered_nodes()
        ]
        return all(depth == 0 for depth in depths)

    def is_repair_finished(self) -> bool:
        """Returns whether no shard is missing. Repair queues may hold finished items for a few more seconds."""
        try:
            return self.is_repair_queue_empty() or self.is_fully_redundant()
        except OSError:  # no response, or an unexpected one
            return False

    def all_breakers_in_state(self, peer: int, state: int) -> bool:
        others = [n for n in self.powered_nodes() if n != peer]
        return all(self.observer.all_breakers_in_state(n, peer, state) for n in others)

    def wait_until_healthy(self) -> None:
        """Powers on every node and waits until all accept writes, all breakers are closed and repair has finished."""
        for node in self.world.nodes:
            if not self.world.is_powered(node):
                self.world.poweron(node)
        wait_for("all nodes accept writes", self.all_nodes_accept_writes, START_S)
        wait_for("all lock servers are in service", self.all_lock_servers_ready, START_S)
        for peer in self.world.nodes:
            closed = partial(self.all_breakers_in_state, peer, CLOSED)
            wait_for(f"breakers of node {peer} are closed", closed, 30)
        wait_for("repair has finished", self.is_repair_finished, REPAIR_S, step_s=0.5)

    def is_fully_redundant(self) -> bool:
        count = self.observer.run_redundancy_scan(self.powered_nodes()[0])
        return bool(count["complete"] and count["whole"]) and count["objects"] > 0


def wait_for_client_result(
    process: subprocess.Popen[str], timeout_s: float = 120.0, stop_line: str = ""
) -> Any:
    """Waits for a client program and returns its last line as JSON. `stop_line` stops a running ledger."""
    assert process.stdout is not None and process.stdin is not None
    if stop_line:
        process.stdin.write(f"{stop_line}\n")
        process.stdin.flush()
    timer = threading.Timer(timeout_s, process.kill)
    timer.start()
    try:
        lines = process.stdout.read().splitlines()
    finally:
        timer.cancel()
    assert process.wait() == 0 and lines, f"the client exited with code {process.returncode}"
    return json.loads(lines[-1])
