"""Starts a node or a cluster of any system on a private network, and removes it afterwards."""

from __future__ import annotations

import abc
import contextlib
import datetime
import os
import shutil
import ssl
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

from bench.cluster import DRIVES, NODES, START_TIMEOUT_S, Cluster, ClusterFailed
from bench.compare.network import ADDRESSES, Network, create_network
from bench.loop_drives import sync_file_system
from node.base.config.tls import TlsFiles
from tests.fakes.certificate_authority import CertAuthority

S3_PORT = 9000


class Layout(NamedTuple):
    nodes: int
    drives: int  # per node

    def __str__(self) -> str:
        return f"{self.nodes}x{self.drives}"


ONE_DRIVE, FOUR_DRIVES, FOUR_NODES = Layout(1, 1), Layout(1, DRIVES), Layout(NODES, DRIVES)


class System(abc.ABC):
    """The configuration of one of the compared systems."""

    name: str
    start_attempts = 1
    warm_up_s = 0.0  # after the first successful PUT

    @abc.abstractmethod
    def describe(self, layout: Layout) -> str:
        """Returns the version and the settings."""

    @abc.abstractmethod
    def start(self, cluster: NetworkCluster) -> None:
        """Starts the nodes, each of which serves S3 on S3_PORT."""

    def is_fully_stored(self, cluster: NetworkCluster, key: str) -> bool:
        return True


class NetworkCluster(Cluster):
    """A running system whose nodes each have a network namespace."""

    def __init__(
        self, system: System, layout: Layout, folder: Path, network: Network, *, tls: bool
    ) -> None:
        self.hosts = {node: ADDRESSES[node] for node in range(1, layout.nodes + 1)}
        addresses = [(host, S3_PORT) for host in self.hosts.values()]
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if tls else None
        super().__init__(folder, addresses, layout.drives, context)
        self.system, self.network = system, network
        for node in self.hosts:
            self.node_folder(node).mkdir(parents=True)
        self.certificates: dict[int, TlsFiles] = {}
        if context:
            authority = CertAuthority(folder)
            context.load_verify_locations(authority.ca)
            for node, host in self.hosts.items():
                lasts = datetime.timedelta(days=90)
                self.certificates[node] = authority.files(f"node{node}", lasts=lasts, address=host)

    def start(self) -> None:
        self.system.start(self)

    def spawn(self, node: int, argv: Sequence[str], **env: str) -> None:
        with self.network.enter(node):
            super().spawn(node, argv, **env)

    def is_fully_stored(self, key: str) -> bool:
        return self.system.is_fully_stored(self, key)

    def run(
        self, *argv: str, stdin: str = "", check: bool = True, env: Mapping[str, str] | None = None
    ) -> str:
        """Runs an administrative command on the client and returns its output."""
        done = subprocess.run(
            argv,
            cwd=self.folder,
            env={**self.env, **(env or {})},
            input=stdin,
            text=True,
            capture_output=True,
            timeout=START_TIMEOUT_S,
        )
        if check and done.returncode:
            raise ClusterFailed(f"{argv[0]} failed: {done.stderr[-1000:]}")
        return done.stdout


def _remove_folder(folder: Path) -> None:
    """Removes the drives in parallel, because with the `discard` mount option each file can wait for the device."""
    remove = partial(shutil.rmtree, ignore_errors=True)
    try:
        with ThreadPoolExecutor(16) as threads:
            threads.map(remove, [path for path in folder.glob("data/*/*") if path.is_dir()])
    finally:
        remove(folder)


@contextlib.contextmanager
def start_cluster(
    system: System, layout: Layout, parent: Path, *, keep: bool = False, tls: bool = False
) -> Iterator[NetworkCluster]:
    """Runs a new cluster below `parent` in which every node writes to BUCKET. `keep` leaves its data and logs."""
    with contextlib.ExitStack() as cleanup:
        # Otherwise the kernel would write back these files, or their removal, while the next system is measured.
        cleanup.callback(sync_file_system, parent)
        folder = Path(
            tempfile.mkdtemp(prefix=f"bench-{system.name.split()[0].lower()}-", dir=parent)
        )
        if not keep:
            cleanup.callback(_remove_folder, folder)
        network = cleanup.enter_context(create_network())
        cluster = NetworkCluster(system, layout, folder, network, tls=tls)
        cleanup.callback(cluster.kill)  # the data is discarded, and a shutdown takes many seconds
        cluster.start()
        cluster.wait_until_writable(probe=os.urandom(4096))
        time.sleep(system.warm_up_s)
        yield cluster
