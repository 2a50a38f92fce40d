"""The cluster that `holdfast dev` plans, on loopback, with nodes that tests start and stop individually.

Unlike bench.cluster, it does not run `holdfast dev` itself, which cannot restart a node with other settings.
"""

from __future__ import annotations

import contextlib
import io
import os
import signal
import socket
import sys
from collections.abc import Callable, Mapping
from http.client import HTTPException
from pathlib import Path
from typing import Any, NamedTuple, Self
from unittest import mock

from node.cli import main
from node.cli.client import default_console_endpoint
from node.cli.dev import Credentials, build_local_nodes, find_busy_ports
from tests.servers.process import ROOT, Process, Servers, aws_client, request, until

CREDENTIALS = Credentials(
    user="dev-root", password="development-secret", cluster_secret="a-secret-of-this-test-cluster"
)
_reservations = contextlib.ExitStack()


def free_base_port(nodes: int) -> int:
    """Returns a base port for `nodes` nodes, reserved against other test processes until this one exits."""
    for base in range(21_000, 32_000, 10):
        with contextlib.ExitStack() as held, contextlib.suppress(OSError):
            # A node's own ports are unbound while it is down, so the reservation is the unused last one of its ten.
            for node in range(nodes):
                held.enter_context(socket.socket()).bind(("127.0.0.1", base + 10 * node + 9))
            if not find_busy_ports(base, nodes):
                _reservations.push(held.pop_all())
                return base
    raise AssertionError("no free ports")


class CommandResult(NamedTuple):
    returncode: int
    stdout: str
    stderr: str


def run_cli(settings: Mapping[str, str], *words: str) -> CommandResult:
    """Runs `holdfast WORDS` in this process, because starting Python takes longer than most commands."""
    environ = {k: v for k, v in os.environ.items() if not k.startswith("HOLDFAST_")}
    out, err, code = io.StringIO(), io.StringIO(), 0
    with (
        mock.patch.dict(os.environ, {**environ, **settings}, clear=True),
        mock.patch.object(sys, "argv", ["holdfast", *words]),
        contextlib.redirect_stdout(out),
        contextlib.redirect_stderr(err),
    ):
        try:
            main()
        except SystemExit as end:
            code = int(end.code or 0)
    return CommandResult(code, out.getvalue(), err.getvalue())


def wait_for_console(url: str, ca: str | None = None) -> None:
    """Waits for a node to load its console. On a busy machine that takes longer than a command waits for a response."""
    with contextlib.suppress(OSError, HTTPException):  # the command reports an offline node
        request("GET", f"{url}/static/console.css", ca=ca)


class DevCluster:
    """A local cluster with `pools` pools of `nodes` nodes, numbered from 1. `with` runs the first pool."""

    def __init__(
        self,
        *,
        nodes: int = 4,
        drives: int = 4,
        pools: int = 1,
        credentials: Credentials = CREDENTIALS,
        program: Path = ROOT,
        **settings: str,
    ) -> None:
        self.servers = Servers()
        self.dir, self.credentials, self.settings = self.servers.dir, credentials, settings
        self.members = build_local_nodes(
            nodes=nodes * pools, drives=drives, directory=self.dir, base_port=free_base_port(nodes * pools),
            credentials=credentials, parity=None, durability="strict", environ={},
        )  # fmt: skip
        self.numbers, self.pool_size = range(1, nodes * pools + 1), nodes
        self.ca = settings.get("HOLDFAST_TLS_CA")
        # Changes to these two, and to `settings`, apply to the nodes that start afterwards.
        self.programs = dict.fromkeys(self.numbers, program)  # each node's source tree
        self.listed_pools = 1
        self.processes: dict[int, Process] = {}
        for node in self.numbers:
            for drive in range(1, drives + 1):
                self.drive(node, drive).mkdir(parents=True)

    def __enter__(self) -> Self:
        try:
            self.up()
        except BaseException:
            self.down()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.down()

    def name(self, node: int) -> str:
        return self.members[node - 1].environment["HOLDFAST_NODE"]

    def drive(self, node: int, drive: int) -> Path:
        return self.members[node - 1].directory / f"disk{drive}"

    def pool(self, number: int) -> range:
        return range(self.pool_size * (number - 1) + 1, self.pool_size * number + 1)

    def volumes(self) -> str:
        entries = self.members[0].environment["HOLDFAST_VOLUMES"].split()
        size = len(entries) // len(self.members) * self.pool_size
        pools = [entries[at : at + size] for at in range(0, len(entries), size)]
        return " + ".join(" ".join(pool) for pool in pools[: self.listed_pools])

    def up(self) -> None:
        for node in self.pool(1):
            self.start(node)
        self.wait_ready(*self.pool(1))
        if self.pool_size > 2:
            self.wait_redundant()

    def down(self) -> None:
        for node in list(self.processes):
            self.kill(node)
        self.servers.close()

    def start(self, node: int, **settings: str) -> None:
        member = self.members[node - 1]
        env = {
            **member.environment,
            "HOLDFAST_VOLUMES": self.volumes(),
            **self.settings,
            **settings,
        }
        self.processes[node] = self.servers.start_node(
            member.name, PYTHONPATH=self.programs[node], **env
        )

    def signal(self, node: int, number: signal.Signals) -> None:
        self.processes[node].send_signal(number)

    def kill(self, node: int) -> None:
        """Sends SIGKILL. The drive processes exit with their node."""
        self.signal(node, signal.SIGKILL)
        self.processes.pop(node).wait(30)

    def stop(self, node: int) -> int:
        """Sends SIGTERM and returns the exit code."""
        self.signal(node, signal.SIGTERM)
        return self.processes.pop(node).wait(60)

    def ready(self, node: int, what: str = "ready/write") -> bool:
        try:
            return request("GET", f"{self.s3_url(node)}/health/{what}", ca=self.ca).status == 200
        except OSError:
            return False

    def metrics(self, node: int) -> str:
        return request("GET", f"{self.s3_url(node)}/metrics", ca=self.ca).body.decode()

    def wait_ready(self, *nodes: int, what: str = "ready/write") -> None:
        def are_ready() -> bool:
            for node in nodes:  # all of them, because the first may be waiting for one that exited
                code = self.processes[node].poll()
                assert code is None, f"node {node} exited with {code}\n{self.log(node)[-3000:]}"
            return all(self.ready(node, what) for node in nodes)

        self.until(are_ready, f"/health/{what} of nodes {nodes}")

    def wait_redundant(self) -> None:
        """Waits until any node may fail. A new node accepts writes some seconds before its lock server counts."""
        self.wait_ready(*self.processes, what="cluster?maintenance=true")

    def wait_repaired(self, timeout_s: float = 180) -> None:
        self.until(self.scan_is_healthy, "all objects to be healthy", timeout_s, step_s=0.5)

    def scan_is_healthy(self) -> bool:
        return self.run("heal", "--census").returncode == 0

    def until(
        self, condition: Callable[[], Any], what: str, timeout_s: float = 90, step_s: float = 0.1
    ) -> Any:
        try:
            return until(what, condition, timeout_s, step_s)
        except AssertionError as error:
            error.add_note(self.logs())
            raise

    def log(self, node: int) -> str:
        return self.servers.log(self.members[node - 1].name)

    def logs(self) -> str:
        """Returns the end of each node's log."""
        return "\n".join(
            "\n".join([f"--- {file.name}", *file.read_text(errors="replace").splitlines()[-15:]])
            for file in sorted(self.dir.glob("node*.log"))
        )

    def run(self, *words: str, node: int = 1) -> CommandResult:
        """Runs `holdfast WORDS` as the root user against a node."""
        wait_for_console(default_console_endpoint(self.s3_url(node)), self.ca)
        endpoint = {"HOLDFAST_ENDPOINT": self.s3_url(node)}
        return run_cli({**self.members[node - 1].environment, **self.settings, **endpoint}, *words)

    def command(self, *words: str, node: int = 1, code: int = 0) -> str:
        """Like `run`, but checks the exit code and returns the output."""
        done = self.run(*words, node=node)
        assert done.returncode == code, f"{words}: {done.stdout}{done.stderr}\n{self.logs()}"
        return done.stdout + (done.stderr if code else "")

    def s3_url(self, node: int) -> str:
        url = self.members[node - 1].s3
        return url.replace("http:", "https:") if self.ca else url

    def client(self, node: int = 1, **config: Any) -> Any:
        """Returns an S3 client of the root user that does not retry."""
        root = (self.credentials.user, self.credentials.password)
        return aws_client("s3", self.s3_url(node), root, ca=self.ca, **config)
