"""Starts a four-node cluster of any system on a private network, and removes it afterwards."""

from __future__ import annotations

import abc
import contextlib
import os
import secrets
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from bench import procfs
from bench.cluster import ClusterFailed
from bench.compare.network import ADDRESSES, Network, create_network
from chaos.http_client import Credentials, S3Client, TransportError
from chaos.lab.linux_helpers import LabError, has_exited, libc, signal_pids, wait_until

BUCKET = "bench"
S3_PORT = 9000
SETUP_TIMEOUT_S = 60.0


class System(abc.ABC):
    """The configuration of one of the compared systems."""

    name: str
    start_attempts = 1

    @abc.abstractmethod
    def describe(self) -> str:
        """Returns the version and the settings."""

    @abc.abstractmethod
    def start(self, cluster: Cluster) -> None:
        """Starts the nodes, each of which serves S3 on S3_PORT."""

    def is_fully_stored(self, cluster: Cluster, key: str) -> bool:
        """Returns whether an acknowledged object has all its redundancy, for systems that start without it."""
        return True


class Cluster:
    """The processes, files and network of a running system."""

    def __init__(self, folder: Path, network: Network) -> None:
        self.folder, self.network = folder, network
        # Garage accepts only keys of this form.
        self.credentials = Credentials(
            access_key=f"GK{secrets.token_hex(12)}", secret_key=secrets.token_hex(32)
        )
        self.addresses = [(address, S3_PORT) for address in ADDRESSES.values()]
        self.processes: list[subprocess.Popen[bytes]] = []
        # The servers inherit no proxy, token or configuration from the user.
        self._env = {"PATH": os.environ["PATH"], "HOME": str(folder), "LC_ALL": "C.UTF-8"}
        for node in ADDRESSES:
            self.node_folder(node).mkdir(parents=True)

    def node_folder(self, node: int) -> Path:
        return self.folder / "data" / f"node{node}"

    def spawn(self, node: int, argv: Sequence[str], **env: str) -> None:
        with self.network.enter(node), (self.node_folder(node) / "log").open("ab") as log:
            process = subprocess.Popen(
                argv,
                cwd=self.node_folder(node),
                env=self._env | env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
            self.processes.append(process)

    def run(self, *argv: str, stdin: str = "", check: bool = True) -> str:
        """Runs an administrative command on the client and returns its output."""
        done = subprocess.run(
            argv,
            cwd=self.folder,
            env=self._env,
            input=stdin,
            text=True,
            capture_output=True,
            timeout=SETUP_TIMEOUT_S,
        )
        if check and done.returncode:
            raise ClusterFailed(f"{argv[0]} failed: {done.stderr[-1000:]}")
        return done.stdout

    def wait_for(self, what: str, is_ready: Callable[[], object]) -> None:
        """Waits for a step of the start. A failure shows the end of each node's log."""

        def check() -> object:
            if any(process.poll() is not None for process in self.processes):
                raise LabError("a server exited")
            with contextlib.suppress(TransportError):
                return is_ready()
            return False

        try:
            wait_until(check, SETUP_TIMEOUT_S, what, step_s=0.2)
        except LabError as error:
            logs = [
                log.read_text(errors="replace")[-800:] for log in self.folder.glob("data/*/log")
            ]
            raise ClusterFailed("\n".join([str(error), *logs])) from None

    def list_pids(self) -> list[int]:
        return procfs.with_descendants([each.pid for each in self.processes if each.poll() is None])

    def kill(self) -> None:
        """Kills the servers, because their data is discarded and an orderly shutdown takes many seconds."""
        pids = self.list_pids()
        signal_pids(pids, signal.SIGKILL)
        for process in self.processes:
            process.wait(SETUP_TIMEOUT_S)
        wait_until(lambda: all(map(has_exited, pids)), SETUP_TIMEOUT_S, "the servers to exit")


def sync_file_system(folder: Path) -> None:
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        libc.syncfs(descriptor)
    finally:
        os.close(descriptor)


def _remove_folder(folder: Path) -> None:
    """Removes the drives in parallel, because with the `discard` mount option each file can wait for the device."""
    remove = partial(shutil.rmtree, ignore_errors=True)
    try:
        with ThreadPoolExecutor(16) as threads:
            threads.map(remove, [path for path in folder.glob("data/*/*") if path.is_dir()])
    finally:
        remove(folder)


def _create_bucket(system: System, cluster: Cluster) -> None:
    def accepts(address: tuple[str, int], path: str, body: bytes = b"") -> bool:
        with S3Client(address, cluster.credentials) as s3:
            return s3.request("PUT", path, body=body).status in (200, 409)

    def stores(address: tuple[str, int]) -> bool:
        key = f"probe-{secrets.token_hex(4)}"
        return accepts(address, f"/{BUCKET}/{key}", os.urandom(4096)) and system.is_fully_stored(
            cluster, key
        )

    cluster.wait_for("the bucket", partial(accepts, cluster.addresses[0], f"/{BUCKET}"))
    for address in cluster.addresses:
        cluster.wait_for("a complete PUT", partial(stores, address))


@contextlib.contextmanager
def start_cluster(system: System, parent: Path, *, keep: bool = False) -> Iterator[Cluster]:
    """Runs a new cluster below `parent` in which every node writes to BUCKET. `keep` leaves its data and logs."""
    with contextlib.ExitStack() as cleanup:
        # Otherwise the kernel would write back these files, or their removal, while the next system is measured.
        cleanup.callback(sync_file_system, parent)
        folder = Path(
            tempfile.mkdtemp(prefix=f"bench-{system.name.split()[0].lower()}-", dir=parent)
        )
        if not keep:
            cleanup.callback(_remove_folder, folder)
        cluster = Cluster(folder, cleanup.enter_context(create_network()))
        cleanup.callback(cluster.kill)
        system.start(cluster)
        _create_bucket(system, cluster)
        yield cluster
