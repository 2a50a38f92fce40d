"""A real cluster for scale cases, with clients, direct filling and CPU accounting."""

from __future__ import annotations

import contextlib
import shutil
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from bench import procfs
from bench.cluster import DRIVES, NODES, BenchCluster, make_scratch_dir
from bench.scale.filler import CatalogFiller
from chaos.http_client import Credentials, S3Client
from node.base.config.options import Secret
from node.cli.client import AdminClient, ClientConfig, default_console_endpoint

REQUEST_TIMEOUT_S = 120.0
_VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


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

    def connect(self, node: int = 1) -> S3Client:
        """Returns an S3 client with the root credentials, for use in a `with` statement."""
        credentials = Credentials(access_key=self.access_key, secret_key=self.secret_key)
        address = ("127.0.0.1", self.base_port + 10 * (node - 1))
        return S3Client(address, credentials, timeout_s=REQUEST_TIMEOUT_S)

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

    def create_bucket(self, name: str, *, versioned: bool = False) -> None:
        with self.connect() as s3:
            s3.request_expecting_status("PUT", f"/{name}")
            if versioned:
                s3.request_expecting_status("PUT", f"/{name}", [("versioning", "")], _VERSIONING)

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
        for pids in self.node_pids():
            after = procfs.read_cpu_seconds(pids)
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
    cluster = ScaleCluster(folder, settings or {}, nodes, drives=drives)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()
        shutil.rmtree(folder, ignore_errors=True)
