"""A real cluster for scale cases, with clients, direct filling and CPU accounting."""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from bench import procfs
from bench.cluster import DRIVES, NODES, BenchCluster, find_free_addresses, make_scratch_dir
from bench.scale.filler import CatalogFiller
from node.base.config.options import Secret
from node.cli.client import AdminClient, ClientConfig, default_console_endpoint


@dataclass(slots=True)
class Cost:
    """The time that a measured block took. It is set when the block ends."""

    elapsed_s: float = 0.0
    cpu_s_by_node: list[float] = field(default_factory=list)

    @property
    def cpu_s(self) -> float:
        return sum(self.cpu_s_by_node)


class ScaleCluster(BenchCluster):
    """Adds what scale cases need to a `BenchCluster`. Nodes are numbered from 1."""

    def call_admin(self, method: str, path: str, body: object = None, *, node: int = 1) -> Any:
        """Sends a request to the admin API, such as GET /admin/v1/heal, and returns the decoded response."""
        endpoint = self.endpoints[node - 1]
        config = ClientConfig(
            s3=endpoint,
            console=default_console_endpoint(endpoint),
            user=self.access_key,
            password=Secret(self.secret_key),
            region="us-east-1",
        )
        return AdminClient(config).request(method, path, body=body)

    def join_node(self) -> None:
        """Invites and starts one more node. It gets no client requests, and `start` does not restart it."""
        number = self.nodes + len(self.processes)
        drives = [self.node_folder(number) / f"disk{n + 1}" for n in range(self.drives)]
        for drive in drives:
            drive.mkdir(parents=True, exist_ok=True)
        ((host, port),) = find_free_addresses("127.0.0.1", 1)
        self.spawn(
            number,
            [sys.executable, "-m", "node.cli", "serve", *map(str, drives)],
            PYTHONPATH=str(self.checkout),
            HOLDFAST_JOIN=self.call_admin("POST", "/admin/v1/nodes/invite", {})["token"],
            HOLDFAST_S3_LISTEN=f"{host}:{port}",
            HOLDFAST_CONSOLE_LISTEN=f"{host}:{port + 1}",
            HOLDFAST_PEER_LISTEN=f"{host}:{port + 2}",
            HOLDFAST_WORKERS="1",
        )
        self.wait_for_page(host, port + 1, "/")

    def node_pids(self) -> list[list[int]]:
        joined = [procfs.with_descendants([process.pid]) for process in self.processes[1:]]
        return super().node_pids() + joined

    @contextlib.contextmanager
    def fill(self) -> Iterator[CatalogFiller]:
        """Stops the cluster, yields a filler for its drives, and starts the cluster again."""
        self.stop()
        with CatalogFiller(self.folder) as filler:
            yield filler
        self.start()

    @contextlib.contextmanager
    def measure(self) -> Iterator[Cost]:
        """Measures the block's duration and the CPU time of every node, including its drive processes."""
        cost = Cost()
        before = procfs.read_cpu_seconds(self.pids())
        began = time.monotonic()
        yield cost
        cost.elapsed_s = time.monotonic() - began
        # Finding new processes takes milliseconds, in which the known ones must not be charged.
        known = procfs.read_cpu_seconds(list(before))
        for pids in self.node_pids():
            after = {pid: known.get(pid, s) for pid, s in procfs.read_cpu_seconds(pids).items()}
            cost.cpu_s_by_node.append(sum(s - before.get(pid, 0.0) for pid, s in after.items()))


@contextlib.contextmanager
def start_cluster(
    *,
    nodes: int = NODES,
    drives: int = DRIVES,
    settings: dict[str, str] | None = None,
    on_disk: bool = False,
) -> Iterator[ScaleCluster]:
    """Starts a new cluster with `drives` per node and HOLDFAST_* `settings`, and removes it afterwards."""
    folder = make_scratch_dir(on_disk=on_disk)
    with ScaleCluster(folder, settings or {}, nodes, drives=drives) as cluster:
        yield cluster
