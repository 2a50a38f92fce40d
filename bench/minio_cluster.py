"""Runs a real MinIO cluster with the layout and parity of the benchmark's Holdfast cluster, for comparison."""

from __future__ import annotations

import contextlib
import os
import secrets
import shutil
import subprocess
from pathlib import Path

from bench.cluster import (
    DRIVES,
    NODES,
    ROOT,
    START_TIMEOUT_S,
    ClusterFailed,
    free_base_port,
    list_drives,
)
from chaos.http_client import Connection, TransportError
from chaos.lab.linux_helpers import CLONE_NEWNET, LabError, libc, run_command, wait_until

ADDRESS = "10.99.0.1"  # in a container, MinIO does not form a cluster on loopback addresses


def enter_private_network() -> None:
    """Moves the calling thread, and all that it starts, to a new network namespace in which ADDRESS is local."""
    if libc.unshare(CLONE_NEWNET):
        raise LabError("cannot create a network namespace")
    run_command("ip", "link", "set", "lo", "up")
    run_command("ip", "address", "add", f"{ADDRESS}/32", "dev", "lo")


def find_server(program: str) -> str | None:
    """Returns the program that scripts/test-setup.sh installed, or else the one on the PATH."""
    return shutil.which(program, path=ROOT / "var/tools/servers/bin") or shutil.which(program)


def find_minio() -> str | None:
    return find_server("minio")


def build_minio_settings(access_key: str, secret_key: str) -> dict[str, str]:
    """Returns the variables for 8+8, without update checks and telemetry."""
    return {
        "MINIO_ROOT_USER": access_key,
        "MINIO_ROOT_PASSWORD": secret_key,
        "MINIO_STORAGE_CLASS_STANDARD": f"EC:{NODES * DRIVES // 2}",
        "MINIO_UPDATE": "off",
        "MINIO_CALLHOME_ENABLE": "off",
        "MINIO_BROWSER": "off",
    }


class MinioCluster:
    """Four MinIO nodes with one erasure set of 8+8, on the same directories as a `BenchCluster` in `folder`.

    Call `enter_private_network` first.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.access_key, self.secret_key = "bench-root", secrets.token_hex(16)
        base_port = free_base_port()
        self.ports = [base_port + 10 * node for node in range(NODES)]
        self.endpoints = [f"http://{ADDRESS}:{port}" for port in self.ports]
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self) -> None:
        """Starts the nodes and waits until each has a write quorum."""
        drives = list_drives(self.folder)
        per_node = len(drives) // NODES
        volumes = [f"{self.endpoints[n // per_node]}{path}" for n, path in enumerate(drives)]
        env = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.folder),
            "MINIO_FS_OSYNC": "on",
            **build_minio_settings(self.access_key, self.secret_key),
        }
        for node, port in enumerate(self.ports, 1):
            with (self.folder / "data" / f"node{node}" / "log").open("ab") as log:
                process = subprocess.Popen(
                    [str(find_minio()), "server", "--address", f"{ADDRESS}:{port}", *volumes],
                    env=env,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=subprocess.STDOUT,
                    start_new_session=True,
                )
            self.processes.append(process)
        try:
            wait_until(self._is_ready, START_TIMEOUT_S, "MinIO to start", step_s=0.2)
        except LabError as error:
            output = (self.folder / "data" / "node1" / "log").read_text(errors="replace")
            raise ClusterFailed(f"{error}:\n{output[-3000:]}") from None

    def _is_ready(self) -> bool:
        if any(process.poll() is not None for process in self.processes):
            raise LabError("a MinIO node exited")
        for port in self.ports:
            with contextlib.closing(Connection(ADDRESS, port, timeout_s=5)) as connection:
                try:
                    if connection.request("GET", "/minio/health/cluster").status != 200:
                        return False
                except TransportError:
                    return False
        return True

    def is_on_every_drive(self, path: str) -> bool:
        """Returns whether every drive has a shard of the object "bucket/key"."""
        return all((drive / path / "xl.meta").exists() for drive in list_drives(self.folder))

    def stop(self) -> None:
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            try:
                process.wait(10)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait(START_TIMEOUT_S)
        self.processes = []
