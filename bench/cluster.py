"""Runs `holdfast dev` in a temporary directory as the cluster to benchmark.

Unlike tests.cluster.dev_cluster, it uses the measured checkout's own `holdfast dev` and prefers tmpfs for the data.
"""

from __future__ import annotations

import contextlib
import http.client
import os
import random
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from bench import procfs
from chaos.lab.linux_helpers import signal_pids

ROOT = Path(__file__).resolve().parents[1]
START_TIMEOUT_S = 120.0
MIN_TMPFS_FREE = 6 << 30  # bytes
NODES = 4
DRIVES = 4  # per node
DEV = [sys.executable, "-m", "node.cli", "dev"]


def make_scratch_dir(*, on_disk: bool = False) -> Path:
    """Creates a data directory: on tmpfs if it has enough space, so that the disk does not affect the results."""
    if on_disk:
        return Path(tempfile.mkdtemp(prefix="holdfast-bench-", dir="/var/tmp"))
    shm = Path("/dev/shm")
    with contextlib.suppress(OSError):
        if shutil.disk_usage(shm).free >= MIN_TMPFS_FREE:
            return Path(tempfile.mkdtemp(prefix="holdfast-bench-", dir=shm))
    return Path(tempfile.mkdtemp(prefix="holdfast-bench-"))


def list_drives(folder: Path, nodes: int = NODES) -> list[Path]:
    """Returns the drive directories of a cluster in `folder`, node by node."""
    return [
        folder / "data" / f"node{node}" / f"disk{drive}"
        for node in range(1, nodes + 1)
        for drive in range(1, DRIVES + 1)
    ]


def free_base_port(nodes: int = NODES) -> int:
    """Returns a base port for which the S3, console and peer ports of every node are free."""
    # Nothing listens on a stopped cluster's ports, so concurrent benchmarks must not prefer the same block.
    for base in random.sample(range(19000, 29000, 100), 100):
        ports = [base + 10 * node + kind for node in range(nodes) for kind in range(3)]
        try:
            for port in ports:
                socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        return base
    raise ClusterFailed("no free block of ports between 19000 and 29000")


class ClusterFailed(RuntimeError):
    """The cluster failed to start or rejected a setup request."""


class BenchCluster:
    """A `holdfast dev` cluster with `drives` per node, run from the source tree `checkout`."""

    def __init__(
        self,
        folder: Path,
        settings: dict[str, str],
        nodes: int = NODES,
        checkout: Path = ROOT,
        drives: int = DRIVES,
    ) -> None:
        self.folder, self.settings, self.nodes, self.checkout = folder, settings, nodes, checkout
        self.access_key, self.secret_key = "bench-root", secrets.token_hex(16)
        self.drives = drives
        self.base_port = free_base_port(nodes)
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def endpoints(self) -> list[str]:
        return [f"http://127.0.0.1:{self.base_port + 10 * n}" for n in range(self.nodes)]

    def start(self) -> float:
        """Starts the cluster and returns the seconds until it accepted writes."""
        self.folder.mkdir(parents=True, exist_ok=True)
        inherited = {k: v for k, v in os.environ.items() if not k.startswith("HOLDFAST_")}
        settings = dict(self.settings)
        durability = settings.pop("HOLDFAST_DURABILITY", "strict")  # `dev` takes this as an option
        env = {
            **inherited,
            "PYTHONPATH": str(self.checkout),
            "HOLDFAST_ROOT_USER": self.access_key,
            "HOLDFAST_ROOT_PASSWORD": self.secret_key,
            **settings,
        }
        options = [
            "--nodes",
            str(self.nodes),
            "--drives",
            str(self.drives),
            "--dir",
            str(self.folder / "data"),
        ]
        options += ["--durability", durability]
        begun = time.monotonic()
        log_path = self.folder / "dev.log"
        with log_path.open("wb") as log:
            self.process = subprocess.Popen(
                [*DEV, *options, "--base-port", str(self.base_port)],
                cwd=self.checkout,
                env=env,
                stdout=log,
                stderr=subprocess.STDOUT,
                stdin=subprocess.DEVNULL,
                start_new_session=True,
            )
        while "ready" not in (output := log_path.read_text(errors="replace")).splitlines():
            if self.process.poll() is not None or time.monotonic() - begun > START_TIMEOUT_S:
                self.stop()
                raise ClusterFailed(f"the cluster did not start:\n{output[-3000:]}")
            time.sleep(0.1)
        took_s = time.monotonic() - begun
        # Load each console now. Otherwise the node loads it after 30 s, during a measurement.
        for node in range(self.nodes):
            console = http.client.HTTPConnection(
                "127.0.0.1", self.base_port + 10 * node + 1, timeout=START_TIMEOUT_S
            )
            with contextlib.closing(console):
                console.request("GET", "/")
                console.getresponse().read()
        return took_s

    def stop(self) -> None:
        if self.process is None:
            return
        pids = procfs.with_descendants([self.process.pid])
        self.process.send_signal(signal.SIGINT)
        try:
            self.process.wait(20)
        except subprocess.TimeoutExpired:
            signal_pids(pids, signal.SIGKILL)
            self.process.wait()
        self.process = None

    def node_pids(self) -> list[list[int]]:
        """Returns the processes of each node, including its drive processes, in start order."""
        assert self.process is not None
        roots = procfs.child_pids(self.process.pid)
        return [procfs.with_descendants([pid]) for pid in roots]

    def pids(self) -> list[int]:
        return [pid for node in self.node_pids() for pid in node]

    @contextlib.contextmanager
    def frozen(self, node: int | None) -> Iterator[None]:
        """Pauses a node's processes for the duration of the block, so that its peers declare it offline."""
        pids = self.node_pids()[node - 1] if node else []
        signal_pids(pids, signal.SIGSTOP)
        if pids:
            time.sleep(5)  # time for the peers to detect it
        try:
            yield
        finally:
            signal_pids(pids, signal.SIGCONT)
