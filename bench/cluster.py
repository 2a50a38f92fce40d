"""The base of every benchmarked cluster, and the cluster that `holdfast dev` runs."""

from __future__ import annotations

import abc
import contextlib
import os
import random
import secrets
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Self

from bench import procfs
from bench.loop_drives import DRIVE_BYTES, LoopDrive, create_loop_drives
from chaos.http_client import Connection, Credentials, S3Client, TransportError
from chaos.lab.linux_helpers import LabError, has_exited, list_mounts_below, signal_pids, wait_until
from node.cli.dev import find_busy_ports

ROOT = Path(__file__).resolve().parents[1]
BUCKET = "bench"
START_TIMEOUT_S = REQUEST_TIMEOUT_S = 120.0
MIN_TMPFS_FREE = 6 << 30  # bytes
NODES = 4
DRIVES = 4  # per node
DEV = [sys.executable, "-m", "node.cli", "dev"]
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


def make_scratch_dir(*, on_disk: bool = False) -> Path:
    """Creates a data directory: on tmpfs if it has enough space, so that the disk does not affect the results."""
    if on_disk:
        return Path(tempfile.mkdtemp(prefix="holdfast-bench-", dir="/var/tmp"))
    shm = Path("/dev/shm")
    with contextlib.suppress(OSError):
        if shutil.disk_usage(shm).free >= MIN_TMPFS_FREE:
            return Path(tempfile.mkdtemp(prefix="holdfast-bench-", dir=shm))
    return Path(tempfile.mkdtemp(prefix="holdfast-bench-"))


def list_drives(folder: Path, nodes: int = NODES, drives: int = DRIVES) -> list[Path]:
    """Returns the drive directories of a cluster in `folder`, node by node."""
    return [
        folder / "data" / f"node{node}" / f"disk{drive}"
        for node in range(1, nodes + 1)
        for drive in range(1, drives + 1)
    ]


def find_free_addresses(host: str, nodes: int = NODES) -> list[tuple[str, int]]:
    """Returns an S3 address for each node. The next two ports, for the console and the peers, are free too."""
    # Nothing listens on a stopped cluster's ports, so concurrent benchmarks must not prefer the same block.
    for base in random.sample(range(19000, 29000, 100), 100):
        if not find_busy_ports(base, nodes):
            return [(host, base + 10 * node) for node in range(nodes)]
    raise ClusterFailed("no free block of ports between 19000 and 29000")


class ClusterFailed(LabError):
    """The cluster failed to start or rejected a setup request."""


class Cluster(abc.ABC):
    """The processes and files of any system. Nodes are numbered from 1. `with` runs it and then removes `folder`."""

    def __init__(
        self,
        folder: Path,
        addresses: list[tuple[str, int]],
        drives: int = DRIVES,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self.folder, self.addresses, self.nodes = folder, addresses, len(addresses)
        self.drives = drives  # per node
        self.tls = tls  # for clients, if the nodes serve HTTPS
        self.scheme = "https" if tls else "http"
        self.endpoints = [f"{self.scheme}://{host}:{port}" for host, port in addresses]
        # Garage accepts only keys of this form.
        self.access_key, self.secret_key = f"GK{secrets.token_hex(12)}", secrets.token_hex(32)
        self.credentials = Credentials(access_key=self.access_key, secret_key=self.secret_key)
        self.processes: list[subprocess.Popen[bytes]] = []
        self.keep_logs_in: Path | None = None
        # The servers inherit no proxy, token or configuration from the user.
        self.env = {"PATH": os.environ["PATH"], "HOME": str(folder), "LC_ALL": "C.UTF-8"}

    @abc.abstractmethod
    def start(self) -> None: ...

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as on_failure:
            on_failure.push(self)
            self.start()
            on_failure.pop_all()
        return self

    def __exit__(self, *_error: object) -> None:
        self.stop()
        if self.keep_logs_in:
            self.keep_logs_in.mkdir(parents=True, exist_ok=True)
            for log in self.folder.glob("data/*/log"):
                shutil.copy(log, self.keep_logs_in / f"{log.parent.name}.log")
        if not list_mounts_below(self.folder):
            shutil.rmtree(self.folder, ignore_errors=True)

    @contextlib.contextmanager
    def run_on_loop_drives(
        self, file_system: str, size_bytes: int = DRIVE_BYTES
    ) -> Iterator[list[LoopDrive]]:
        """Like `with`, but each drive is a new file system. Needs root."""
        images, paths = self.folder / "images", list_drives(self.folder)
        with contextlib.ExitStack() as cleanup:
            cleanup.push(self)  # removes the folder once the drives are unmounted
            drives = cleanup.enter_context(
                create_loop_drives(images, paths, file_system, size_bytes)
            )
            cleanup.callback(self.stop)
            self.start()
            yield drives

    def node_folder(self, node: int) -> Path:
        return self.folder / "data" / f"node{node}"

    def create_drives(self) -> list[tuple[tuple[str, int], Path]]:
        """Creates any missing drive directories, and returns each with its node's S3 address."""
        drives = list_drives(self.folder, self.nodes, self.drives)
        for drive in drives:
            drive.mkdir(parents=True, exist_ok=True)
        return [(self.addresses[n // self.drives], drive) for n, drive in enumerate(drives)]

    def spawn(self, node: int, argv: Sequence[str], **env: str) -> None:
        self._spawn(argv, self.node_folder(node), self.node_folder(node) / "log", self.env | env)

    def _spawn(self, argv: Sequence[str], cwd: Path, log_path: Path, env: dict[str, str]) -> None:
        with log_path.open("ab") as log:
            process = subprocess.Popen(
                argv,
                cwd=cwd,
                env=env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
            self.processes.append(process)

    def wait_for(self, what: str, is_ready: Callable[[], object]) -> None:
        """Waits for a step of the start. A failure shows the end of each log."""

        def check() -> object:
            if not self.processes or any(each.poll() is not None for each in self.processes):
                raise LabError("a server exited")
            with contextlib.suppress(TransportError):
                return is_ready()
            return False

        try:
            wait_until(check, START_TIMEOUT_S, what, step_s=0.1)
        except LabError as error:
            logs = [*self.folder.glob("*.log"), *self.folder.glob("data/*/log")]
            ends = [log.read_text(errors="replace")[-1500:] for log in logs]
            raise ClusterFailed("\n".join([str(error), *ends])) from None

    def wait_for_page(self, host: str, port: int, path: str) -> None:
        def responds() -> bool:
            with contextlib.closing(
                Connection(host, port, timeout_s=10, tls=self.tls)
            ) as connection:
                return connection.request("GET", path).status < 400

        self.wait_for(f"{host}:{port}{path}", responds)

    def wait_for_quorum(self) -> None:
        for address in self.addresses:
            self.wait_for_page(*address, "/minio/health/cluster")

    def wait_until_writable(self, *nodes: int, probe: bytes = b"") -> None:
        """Creates BUCKET, and waits until each of `nodes`, by default all, stores `probe` with full redundancy."""

        def accepts(node: int, path: str, body: bytes = b"") -> bool:
            with self.connect(node, timeout_s=15) as s3:
                return s3.request("PUT", path, body=body).status in (200, 409)

        def stores(node: int, key: str) -> bool:
            return accepts(node, f"/{BUCKET}/{key}", probe) and self.is_fully_stored(key)

        self.wait_for("the bucket", partial(accepts, 1, f"/{BUCKET}"))
        for node in nodes or range(1, self.nodes + 1):
            self.wait_for("a complete PUT", partial(stores, node, f"probe-{secrets.token_hex(4)}"))

    def is_fully_stored(self, key: str) -> bool:
        """Returns whether an acknowledged object has all its redundancy, for systems that start without it."""
        return True

    def connect(self, node: int = 1, timeout_s: float = REQUEST_TIMEOUT_S) -> S3Client:
        return S3Client(
            self.addresses[node - 1], self.credentials, timeout_s=timeout_s, tls=self.tls
        )

    def create_bucket(self, name: str, *, versioned: bool = False) -> None:
        with self.connect() as s3:
            s3.request_expecting_status("PUT", f"/{name}")
            if versioned:
                s3.request_expecting_status("PUT", f"/{name}", [("versioning", "")], VERSIONING)

    def list_process_trees(self) -> list[int]:
        return procfs.with_descendants([each.pid for each in self.processes if each.poll() is None])

    def stop(self) -> None:
        for process in self.processes:
            process.send_signal(signal.SIGINT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            for process in self.processes:
                process.wait(20)
        self.kill()

    def kill(self) -> None:
        pids = self.list_process_trees()
        signal_pids(pids, signal.SIGKILL)
        while self.processes:
            self.processes.pop().wait(START_TIMEOUT_S)
        wait_until(lambda: all(map(has_exited, pids)), START_TIMEOUT_S, "the servers to exit")


def load_consoles(cluster: Cluster) -> None:
    """Otherwise each Holdfast node loads its console after 30 s, during a measurement."""
    for host, port in cluster.addresses:
        cluster.wait_for_page(host, port + 1, "/")


class BenchCluster(Cluster):
    """A cluster on loopback with `drives` per node, run by the `holdfast dev` of the source tree `checkout`."""

    def __init__(
        self,
        folder: Path,
        settings: dict[str, str],
        nodes: int = NODES,
        checkout: Path = ROOT,
        drives: int = DRIVES,
    ) -> None:
        super().__init__(folder, find_free_addresses("127.0.0.1", nodes), drives)
        self.settings, self.checkout = settings, checkout
        self.base_port = self.addresses[0][1]
        self.start_s = 0.0  # from the last start until the cluster accepted writes

    def start(self) -> None:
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
        argv = [
            *DEV,
            f"--nodes={self.nodes}",
            f"--drives={self.drives}",
            f"--dir={self.folder}/data",
        ]
        argv += [f"--durability={durability}", f"--base-port={self.base_port}"]
        log = self.folder / "dev.log"
        log.unlink(missing_ok=True)  # it has the "ready" of an earlier start
        begun = time.monotonic()
        self._spawn(argv, self.checkout, log, env)
        self.wait_for("holdfast dev", lambda: b"ready" in log.read_bytes().splitlines())
        self.start_s = time.monotonic() - begun
        load_consoles(self)

    def node_pids(self) -> list[list[int]]:
        """Returns the processes of each node, including its drive processes, in start order."""
        roots = procfs.child_pids(self.processes[0].pid)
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
