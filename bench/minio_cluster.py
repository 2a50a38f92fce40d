"""Runs a real MinIO cluster with the layout and parity of the benchmark's Holdfast cluster, for comparison."""

from __future__ import annotations

import shutil
from pathlib import Path

from bench.cluster import BUCKET, ROOT, Cluster, find_free_addresses, list_drives
from chaos.lab.linux_helpers import CLONE_NEWNET, LabError, libc, run_command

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


def start_minio(cluster: Cluster, **settings: str) -> None:
    """Starts one erasure set with half parity, without update checks and telemetry, and waits for a write quorum."""
    settings |= {
        "MINIO_ROOT_USER": cluster.access_key,
        "MINIO_ROOT_PASSWORD": cluster.secret_key,
        "MINIO_STORAGE_CLASS_STANDARD": f"EC:{cluster.nodes * cluster.drives // 2}",
        "MINIO_UPDATE": "off",
        "MINIO_CALLHOME_ENABLE": "off",
        "MINIO_BROWSER": "off",
    }
    volumes = [
        f"{cluster.scheme}://{host}:{port}{drive}" if cluster.nodes > 1 else str(drive)
        for (host, port), drive in cluster.create_drives()
    ]
    for node, (host, port) in enumerate(cluster.addresses, 1):
        argv = [str(find_minio()), "server", "--address", f"{host}:{port}", *volumes]
        if cluster.tls:
            argv.insert(2, f"--certs-dir={cluster.node_folder(node) / 'certs'}")
        cluster.spawn(node, argv, **settings)
    cluster.wait_for_quorum()


def is_on_every_drive(cluster: Cluster, key: str) -> bool:
    """MinIO reports readiness before its nodes have connected to all drives, and writes fewer shards until then."""
    drives = list_drives(cluster.folder, cluster.nodes, cluster.drives)
    return all((drive / BUCKET / key / "xl.meta").exists() for drive in drives)


class MinioCluster(Cluster):
    """The counterpart of a `BenchCluster`, with all nodes on one address. Call `enter_private_network` first."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, find_free_addresses(ADDRESS))

    def start(self) -> None:
        start_minio(self, MINIO_FS_OSYNC="on")

    def is_fully_stored(self, key: str) -> bool:
        return is_on_every_drive(self, key)
