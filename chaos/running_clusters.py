"""Injects faults into an already running `holdfast dev` or Docker Compose cluster that allows fault injection."""

from __future__ import annotations

import contextlib
import json
import signal
import subprocess
import time
from pathlib import Path
from urllib.parse import urlsplit

from chaos.environments import CONSOLE_PORT, S3_PORT, ClusterEnvironment, list_process_tree
from chaos.http_client import Credentials
from chaos.lab import LabError

PERMIT_FILE = "chaos.json"  # written by `holdfast dev --allow-chaos` into its directory
HOLD_FILE = "held"  # `holdfast dev` does not restart a node whose directory contains this file
LABEL = "holdfast.allow-chaos"
DOCKER_TIMEOUT_S = 60.0


class RunningDevCluster(ClusterEnvironment):
    """The nodes of a running `holdfast dev`, which restarts them when they exit."""

    description = "running `holdfast dev` cluster: processes are killed or paused"

    def __init__(self, directory: Path) -> None:
        self.directory = directory.absolute()
        self._members: list[dict[str, str]] = []

    def set_up(self) -> None:
        """Reads the permit file. Raises LabError if there is none."""
        try:
            permit = json.loads((self.directory / PERMIT_FILE).read_text())
        except OSError, ValueError:
            raise LabError(
                f"no cluster in {self.directory} allows fault injection: start it with "
                "`holdfast dev --allow-chaos`"
            ) from None
        self._members = permit["nodes"]
        if len(self._members) != len(self.nodes):
            raise LabError(
                f"scenarios need {len(self.nodes)} nodes, but the cluster has {len(self._members)}"
            )
        self.credentials = Credentials(access_key=permit["user"], secret_key=permit["password"])

    def tear_down(self) -> None:
        """Leaves every node running."""
        for node in self.nodes:
            self.send_signal(node, signal.SIGCONT)
            self.poweron(node)

    def _endpoint_address(self, node: int, what: str) -> tuple[str, int]:
        parts = urlsplit(self._members[node - 1][what])
        return parts.hostname or "", parts.port or 0

    def s3_address(self, node: int) -> tuple[str, int]:
        return self._endpoint_address(node, "s3")

    def console_address(self, node: int) -> tuple[str, int]:
        return self._endpoint_address(node, "console")

    def peer_name(self, node: int) -> str:
        return self._members[node - 1]["peer"]

    def _node_dir(self, node: int) -> Path:
        return self.directory / f"node{node}"

    def log_path(self, node: int) -> Path:
        return self._node_dir(node) / "log"

    def drive_path(self, node: int, drive: int) -> Path:
        return self._node_dir(node) / f"disk{drive}"

    def pids(self, node: int) -> list[int]:
        """Returns the node's processes. Checks the server's environment because its PID may have been reused."""
        with contextlib.suppress(OSError, ValueError):
            pid = int((self._node_dir(node) / "pid").read_text())
            environ = Path(f"/proc/{pid}/environ").read_bytes()
            if f"HOLDFAST_NODE={self.peer_name(node)}\0".encode() in environ:
                return list_process_tree(pid)
        return []

    def is_powered(self, node: int) -> bool:
        return not (self._node_dir(node) / HOLD_FILE).exists()

    def poweroff(self, *nodes: int) -> float:
        """Kills the nodes and prevents their restart until `poweron()`."""
        for node in nodes:
            (self._node_dir(node) / HOLD_FILE).touch()
        begun = time.monotonic()
        for node in nodes:
            self.send_signal(node, signal.SIGKILL)
        return begun

    def poweron(self, node: int) -> None:
        (self._node_dir(node) / HOLD_FILE).unlink(missing_ok=True)


class ComposeCluster(ClusterEnvironment):
    """The containers of docker-compose.yml, controlled through the `docker` command."""

    description = "Docker Compose: containers are killed or paused"

    def __init__(self) -> None:
        self.off: set[int] = set()
        self._addresses: dict[tuple[int, int], tuple[str, int]] = {}

    def _run_docker(self, *argv: str) -> str:
        try:
            done = subprocess.run(
                ["docker", *argv], capture_output=True, text=True, timeout=DOCKER_TIMEOUT_S
            )
        except FileNotFoundError:
            raise LabError("the `docker` command was not found") from None
        except subprocess.TimeoutExpired:
            raise LabError(f"docker {argv[0]} timed out after {DOCKER_TIMEOUT_S:.0f} s") from None
        if done.returncode:
            raise LabError(f"docker {' '.join(argv)}: {done.stderr.strip()}")
        return done.stdout

    def _find_container(self, node: int) -> str:
        found = self._run_docker("compose", "ps", "--all", "--quiet", f"node{node}").split()
        if not found:
            raise LabError(
                f"container node{node} was not found: start the cluster with `ALLOW_CHAOS=yes make up`"
            )
        return found[0]

    def set_up(self) -> None:
        """Reads the root credentials and ports. Raises LabError unless every container has the opt-in label."""
        for node in self.nodes:
            seen = json.loads(self._run_docker("inspect", self._find_container(node)))[0]["Config"]
            if seen["Labels"].get(LABEL) != "yes":
                raise LabError(
                    f"node{node} does not allow fault injection: start it with `ALLOW_CHAOS=yes make up`"
                )
            environ = dict(row.split("=", 1) for row in seen["Env"] if "=" in row)
            for port in (S3_PORT, CONSOLE_PORT):
                self._addresses[node, port] = self._published_address(node, port)
        self.credentials = Credentials(
            access_key=environ["HOLDFAST_ROOT_USER"], secret_key=environ["HOLDFAST_ROOT_PASSWORD"]
        )

    def tear_down(self) -> None:
        """Leaves every node running."""
        for node in list(self.off):
            self.poweron(node)

    def _published_address(self, node: int, port: int) -> tuple[str, int]:
        """Asks the engine, because another cluster may have the ports that docker-compose.yml names."""
        printed = self._run_docker("compose", "port", f"node{node}", str(port))
        host, _, number = printed.partition("\n")[0].rpartition(":")
        if not number.isdigit() or not int(number):
            raise LabError(f"node{node} does not publish port {port}: add it to its `ports`")
        return "127.0.0.1" if host == "0.0.0.0" else host.strip("[]"), int(number)

    def s3_address(self, node: int) -> tuple[str, int]:
        return self._addresses[node, S3_PORT]

    def console_address(self, node: int) -> tuple[str, int]:
        return self._addresses[node, CONSOLE_PORT]

    def peer_name(self, node: int) -> str:
        return f"node{node}:9002"

    def log_path(self, node: int) -> Path:
        return Path("/dev/null")  # use `docker compose logs`

    def drive_path(self, node: int, drive: int) -> Path:
        return Path(f"/data/disk{drive}")

    def pids(self, node: int) -> list[int]:
        return []  # the container engine owns the processes

    def is_running(self, node: int) -> bool:
        return node not in self.off

    def is_powered(self, node: int) -> bool:
        return node not in self.off

    def poweroff(self, *nodes: int) -> float:
        begun = time.monotonic()
        self.off |= set(nodes)
        self._run_docker("compose", "kill", *(f"node{node}" for node in nodes))
        return begun

    def poweron(self, node: int) -> None:
        self._run_docker("compose", "start", f"node{node}")
        self.off.discard(node)

    def pause(self, node: int) -> None:
        self._run_docker("compose", "pause", f"node{node}")

    def unpause(self, node: int) -> None:
        self._run_docker("compose", "unpause", f"node{node}")
