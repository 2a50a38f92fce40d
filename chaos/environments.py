"""Starts a test cluster of four nodes with four drives each, in network namespaces or (without root) on loopback.

Both environments can power nodes off and on. Reports print each one's `description`, which states its limitations.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import zlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Protocol

from chaos.http_client import Credentials, S3Client
from chaos.lab import Lab, LabError, wait_until
from chaos.lab.linux_helpers import process_start_time, signal_pids
from chaos.proxy import FaultProxy

ROOT = Path(__file__).resolve().parents[1]  # contains the `chaos` and `node` packages
SERVE = [sys.executable, "-P", "-m", "node.cli", "serve"]
NODES = range(1, 5)
DRIVES = range(1, 5)
S3_PORT, CONSOLE_PORT, PEER_PORT = 9000, 9001, 9002
DRIVE_MB = 2048  # sparse
# One name per checkout, because starting a laboratory removes any other with the same name.
LAB_NAME = f"spec{zlib.crc32(bytes(ROOT)) & 0xFFFF:x}"
ROOT_USER = Credentials(access_key="lab-root", secret_key="laboratory-secret")
SETTINGS = {
    "HOLDFAST_ROOT_USER": ROOT_USER.access_key,
    "HOLDFAST_ROOT_PASSWORD": ROOT_USER.secret_key,
    "HOLDFAST_DURABILITY": "strict",
    "HOLDFAST_WORKERS": "1",  # four nodes share the cores of one machine
}


class ClusterEnvironment(Protocol):
    """A cluster whose nodes and drives, both numbered from 1, can be powered off and on."""

    description: str
    nodes: Sequence[int] = NODES
    credentials: Credentials = ROOT_USER

    def set_up(self) -> None: ...
    def tear_down(self) -> None: ...
    def s3_address(self, node: int) -> tuple[str, int]: ...
    def console_address(self, node: int) -> tuple[str, int]: ...
    def drive_path(self, node: int, drive: int) -> Path: ...
    def log_path(self, node: int) -> Path: ...
    def is_powered(self, node: int) -> bool: ...
    def poweron(self, node: int) -> None: ...

    def poweroff(self, *nodes: int) -> float:
        """Cuts the power of all `nodes` together and returns the monotonic time of the cut."""

    def peer_name(self, node: int) -> str:
        """Returns the node's name in HOLDFAST_VOLUMES and in metrics."""

    def pids(self, node: int) -> list[int]:
        """Returns all processes of the node, including its drive processes."""

    def is_running(self, node: int) -> bool:
        return bool(self.pids(node))

    def send_signal(self, node: int, number: int) -> None:
        signal_pids(self.pids(node), number)

    def client_network(self) -> contextlib.AbstractContextManager[None]:
        return contextlib.nullcontext()

    def start_client(self, argv: list[str], **kwargs: Any) -> subprocess.Popen[Any]:
        """Starts a program on the clients' network."""
        return subprocess.Popen(argv, **kwargs)


class LabEnvironment(ClusterEnvironment):
    """A cluster in the laboratory, with network namespaces and ext4 drives that lose their page cache at power-off."""

    description = "laboratory: a power-off sends no FIN or RST and loses the page cache and uncommitted journal"

    def __init__(
        self,
        name: str = LAB_NAME,
        extra_env: dict[str, str] | None = None,
        sites: dict[int, str] | None = None,
    ) -> None:
        """`sites` maps each node to its site name, for a cluster with several sites."""
        self.lab = Lab(SERVE, drive_mb=DRIVE_MB, name=name, cwd=str(ROOT))
        path = self.lab.drives.mount_point
        at = {node: f"{site}=" for node, site in (sites or {}).items()}
        volumes = [f"{at.get(n, '')}node{n}:{PEER_PORT}{path(n, d)}" for n in NODES for d in DRIVES]
        self.lab.context.state.env = {
            **SETTINGS,
            "HOLDFAST_VOLUMES": " ".join(volumes),
            "HOLDFAST_NODE": f"{{name}}:{PEER_PORT}",
            "HOLDFAST_S3_LISTEN": f"0.0.0.0:{S3_PORT}",
            "HOLDFAST_CONSOLE_LISTEN": f"0.0.0.0:{CONSOLE_PORT}",
            "HOLDFAST_PEER_LISTEN": f"0.0.0.0:{PEER_PORT}",
            **(extra_env or {}),
        }

    def set_up(self) -> None:
        self.lab.up()

    def tear_down(self) -> None:
        self.lab.down()

    def client_network(self) -> contextlib.AbstractContextManager[None]:
        return self.lab.enter_netns("client")

    def s3_address(self, node: int) -> tuple[str, int]:
        return self.lab.ip(node), S3_PORT

    def console_address(self, node: int) -> tuple[str, int]:
        return self.lab.ip(node), CONSOLE_PORT

    def peer_name(self, node: int) -> str:
        return f"node{node}:{PEER_PORT}"

    def is_powered(self, node: int) -> bool:
        return self.lab.context.is_powered(node)

    def poweroff(self, *nodes: int) -> float:
        return self.lab.poweroff(*nodes)

    def poweron(self, node: int) -> None:
        self.lab.poweron(node)

    def start_client(self, argv: list[str], **kwargs: Any) -> subprocess.Popen[Any]:
        return self.lab.popen("client", argv, **kwargs)

    def pids(self, node: int) -> list[int]:
        return self.lab.pids(node)

    def drive_path(self, node: int, drive: int) -> Path:
        return self.lab.drives.mount_point(node, drive)

    def log_path(self, node: int) -> Path:
        return self.lab.log_path(node)


def list_process_tree(pid: int) -> list[int]:
    parents: dict[int, list[int]] = {}
    for entry in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            rest = Path(f"/proc/{entry}/stat").read_text().rpartition(")")[2].split()
            parents.setdefault(int(rest[1]), []).append(int(entry))
    found = [pid]
    for each in found:
        found += parents.get(each, [])
    return found


def find_drive_process(pids: list[int], drive: Path) -> int:
    """Returns the process among `pids` that serves a drive. Raises ProcessLookupError if there is none."""
    path = f"{drive}\0".encode()
    for pid in pids:
        with contextlib.suppress(OSError):
            line = Path(f"/proc/{pid}/cmdline").read_bytes()
            if b"drive_process" in line and path in line:
                return pid
    raise ProcessLookupError(f"no process serves {drive}")


def find_worker_processes(pids: list[int]) -> list[int]:
    found = []
    for pid in pids:
        with contextlib.suppress(OSError):
            if Path(f"/proc/{pid}/comm").read_text().strip() == "holdfast-worker":
                found.append(pid)
    return found


def list_tcp_ports(pids: list[int]) -> set[int]:
    inodes = set()
    for pid in pids:
        with contextlib.suppress(OSError):
            for fd in os.scandir(f"/proc/{pid}/fd"):
                with contextlib.suppress(OSError):
                    target = os.readlink(fd.path)
                    if target.startswith("socket:["):
                        inodes.add(target[8:-1])
    ports = set()
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        with contextlib.suppress(OSError):
            for row in Path(table).read_text().splitlines()[1:]:
                fields = row.split()
                if fields[9] in inodes:
                    ports.add(int(fields[1].rpartition(":")[2], 16))
    return ports


_PORTS = itertools.count(12_000 + os.getpid() % 800 * 10)


def find_free_port() -> int:
    """Returns a free port below the ephemeral range, so that no outgoing connection takes it."""
    for port in itertools.islice(_PORTS, 1000):
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise LabError("no free ports on loopback")


class LoopbackEnvironment(ClusterEnvironment):
    """A cluster on plain directories with a fault proxy in front of every port. It does not need root.

    HOLDFAST_VOLUMES names each node by the proxy of its peer port, so traffic between nodes also uses the proxy.
    """

    description = "loopback proxy: a power-off sends no FIN or RST, but keeps the page cache and reboots no host"

    def __init__(
        self, command: list[str] | None = None, extra_env: dict[str, str] | None = None
    ) -> None:
        self.dir = Path(tempfile.mkdtemp(prefix="holdfast-loopback-"))
        self.command, self.extra_env = command or SERVE, extra_env or {}
        self.proxy = FaultProxy()
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.clients: list[subprocess.Popen[Any]] = []
        self.node_ports: dict[int, dict[int, int]] = {}
        self.proxy_ports: dict[int, dict[int, int]] = {}
        for node in NODES:
            ports = {port: find_free_port() for port in (S3_PORT, CONSOLE_PORT, PEER_PORT)}
            self.node_ports[node] = ports
            self.proxy_ports[node] = {
                port: self.proxy.add_route(node, ("127.0.0.1", real))
                for port, real in ports.items()
            }
            for drive in DRIVES:
                self.drive_path(node, drive).mkdir(parents=True)

    def drive_path(self, node: int, drive: int) -> Path:
        return self.dir / f"node{node}" / f"disk{drive}"

    def s3_address(self, node: int) -> tuple[str, int]:
        return "127.0.0.1", self.proxy_ports[node][S3_PORT]

    def console_address(self, node: int) -> tuple[str, int]:
        return "127.0.0.1", self.proxy_ports[node][CONSOLE_PORT]

    def peer_name(self, node: int) -> str:
        return f"127.0.0.1:{self.proxy_ports[node][PEER_PORT]}"

    def is_running(self, node: int) -> bool:
        return node in self.processes and self.processes[node].poll() is None

    def log_path(self, node: int) -> Path:
        return self.dir / f"node{node}.log"

    def set_up(self) -> None:
        for node in NODES:
            self._start_node(node)

    def tear_down(self) -> None:
        for node in list(self.processes):
            self.kill_and_wait(node)
        for client in self.clients:
            if client.poll() is None:
                client.kill()
                client.wait()
        self.proxy.close()
        shutil.rmtree(self.dir, ignore_errors=True)

    def _start_node(self, node: int) -> None:
        volumes = [f"{self.peer_name(n)}{self.drive_path(n, d)}" for n in NODES for d in DRIVES]
        listen = {port: f"127.0.0.1:{real}" for port, real in self.node_ports[node].items()}
        inherited = {k: v for k, v in os.environ.items() if not k.startswith("HOLDFAST_")}
        env = {
            **inherited,
            **SETTINGS,
            "HOLDFAST_VOLUMES": " ".join(volumes),
            "HOLDFAST_NODE": self.peer_name(node),
            "HOLDFAST_S3_LISTEN": listen[S3_PORT],
            "HOLDFAST_CONSOLE_LISTEN": listen[CONSOLE_PORT],
            "HOLDFAST_PEER_LISTEN": listen[PEER_PORT],
            "HOLDFAST_DATA_PORTS": "off",  # they would bypass the proxy
            **self.extra_env,
        }
        with open(self.log_path(node), "ab") as log:
            self.processes[node] = subprocess.Popen(
                self.command,
                env=env,
                cwd=ROOT,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )

    def is_powered(self, node: int) -> bool:
        return node in self.processes

    def pids(self, node: int) -> list[int]:
        return list_process_tree(self.processes[node].pid) if node in self.processes else []

    def poweroff(self, *nodes: int) -> float:
        if off := [node for node in nodes if node not in self.processes]:
            raise LabError(f"nodes {off} are powered off")
        for node in nodes:  # so that they send nothing while their sockets are listed
            self.send_signal(node, signal.SIGSTOP)
        for node in nodes:
            self.proxy.freeze_node(node, list_tcp_ports(self.pids(node)))
        cut = time.monotonic()
        for node in nodes:
            self.kill_and_wait(node)
        return cut

    def kill_and_wait(self, node: int) -> None:
        process = self.processes.pop(node)
        pids = list_process_tree(process.pid)
        signal_pids(pids, signal.SIGKILL)
        process.wait()
        wait_until(lambda: not any(process_start_time(p) for p in pids), 10, f"node {node} to exit")

    def poweron(self, node: int) -> None:
        if node in self.processes:
            raise LabError(f"node {node} is powered on")
        self.proxy.restore_node(node)
        self._start_node(node)

    def start_client(self, argv: list[str], **kwargs: Any) -> subprocess.Popen[Any]:
        child = subprocess.Popen(argv, **kwargs)
        self.clients.append(child)
        return child


def create_root_s3_client(
    world: ClusterEnvironment, node: int, timeout_s: float = 15.0
) -> S3Client:
    return S3Client(
        world.s3_address(node), world.credentials, timeout_s=timeout_s, network=world.client_network
    )
