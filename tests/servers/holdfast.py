"""A real Holdfast node, started and operated through its command line.

Unlike tests.cluster.dev_cluster, it uses the command's defaults and shares its `Servers` with other programs.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Any

from tests.cluster.dev_cluster import CREDENTIALS, run_cli, wait_for_console
from tests.servers.process import PROGRAM, Servers, aws_client, free_port, request, stop

USER, PASSWORD = CREDENTIALS.user, CREDENTIALS.password
ROOT_SETTINGS = {"HOLDFAST_ROOT_USER": USER, "HOLDFAST_ROOT_PASSWORD": PASSWORD}


class Holdfast:
    """A Holdfast node. `s3` and `iam` are the root's clients, and `target` is its URL with the root's keys."""

    ca: str | None = None
    may_fork = True

    def __init__(self, servers: Servers, path: str = "", *, drives: int = 4, **env: Any) -> None:
        """Runs `holdfast serve PATH` below the servers' folder, or without a path, a volume list of `drives`."""
        self.servers, self.port = servers, free_port(3)
        self.name = f"holdfast-{self.port}"
        self.dir = servers.dir / self.name
        self.url = f"http://127.0.0.1:{self.port}"
        self.console = f"http://127.0.0.1:{self.port + 1}"
        self.target = self.url.replace("://", f"://{USER}:{PASSWORD}@")
        self.path = servers.dir / path if path else None
        self.env = {
            **({} if path else self._create_volumes(drives)),
            "HOLDFAST_S3_LISTEN": f"127.0.0.1:{self.port}",
            "HOLDFAST_CONSOLE_LISTEN": f"127.0.0.1:{self.port + 1}",
            **ROOT_SETTINGS,
            "HOLDFAST_WORKERS": "1",
            "HOLDFAST_DRIVE_RESERVE": "100MiB",
            **env,
        }
        self.start()
        self.s3, self.iam = self.client("s3"), self.client("iam")

    def _create_volumes(self, drives: int) -> dict[str, str]:
        for number in range(1, drives + 1):
            (self.dir / f"disk{number}").mkdir(parents=True)
        peer = f"127.0.0.1:{self.port + 2}"
        return {
            "HOLDFAST_VOLUMES": f"{peer}{self.dir}/disk{{1...{drives}}}",
            "HOLDFAST_NODE": peer,
            "HOLDFAST_PEER_LISTEN": peer,
        }

    def launch(self) -> None:
        """Starts the node without waiting for it."""
        arguments = [self.path] if self.path else []
        if self.may_fork:
            self.process = self.servers.start_node(self.name, *arguments, **self.env)
        else:
            self.process = self.servers.start(self.name, [PROGRAM, "serve", *arguments], **self.env)

    def start(self) -> None:
        self.launch()
        self.wait_ready()

    def wait_ready(self) -> None:
        health = f"{self.url}/health/ready/write"
        self.servers.wait(
            self.name, self.process, lambda: request("GET", health, ca=self.ca).status == 200
        )

    def stop(self) -> None:
        stop(self.process)

    def restart(self, **env: Any) -> None:
        """Restarts the node with changed settings. A value of None removes the variable."""
        self.stop()
        self.env |= env
        self.start()

    def client(
        self, service: str = "s3", keys: Sequence[str] = (USER, PASSWORD), **config: Any
    ) -> Any:
        return aws_client(service, self.url, keys, **config)

    def command(self, *words: Any, code: int | None = 0) -> str:
        """Runs `holdfast WORDS` as the root in `servers.dir`, checks its exit code and returns its output."""
        settings = {
            "HOLDFAST_ENDPOINT": self.url,
            **ROOT_SETTINGS,
            "COLUMNS": "200",
        }
        wait_for_console(self.console)
        with contextlib.chdir(self.servers.dir):
            done = run_cli(settings, *map(str, words))
        assert code in (None, done.returncode), f"{words}\n{done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def metrics(self) -> str:
        return request("GET", f"{self.url}/metrics").body.decode()

    def log(self) -> str:
        return self.servers.log(self.name)
