"""A node that is started with plain paths, as `holdfast serve /data` does."""

from __future__ import annotations

from typing import Any

from tests.cluster.dev_cluster import CREDENTIALS, run_cli, wait_for_console
from tests.servers.holdfast import PROGRAM
from tests.servers.process import Servers, aws_client, free_port, request, stop


class SingleNode:
    """A node on `path` below the servers' folder, with the root credentials of `DevCluster`."""

    def __init__(self, servers: Servers, path: str, **env: Any) -> None:
        self.servers, port = servers, free_port(2)
        self.path, self.name = servers.dir / path, f"single-{port}"
        self.url, self.console = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"
        self.root = {
            "HOLDFAST_ROOT_USER": CREDENTIALS.user,
            "HOLDFAST_ROOT_PASSWORD": CREDENTIALS.password,
        }
        self.env = {
            "HOLDFAST_S3_LISTEN": f"127.0.0.1:{port}",
            "HOLDFAST_CONSOLE_LISTEN": f"127.0.0.1:{port + 1}",
            "HOLDFAST_WORKERS": "1",
            "HOLDFAST_DRIVE_RESERVE": "100MiB",
            **self.root,
            **env,
        }
        self.start()
        self.s3 = self.client("s3")

    def start(self) -> None:
        self.process = self.servers.start(self.name, [PROGRAM, "serve", self.path], **self.env)
        health = f"{self.url}/health/ready/write"
        self.servers.wait(self.name, self.process, lambda: request("GET", health).status == 200)

    def stop(self) -> None:
        stop(self.process)

    def client(self, service: str) -> Any:
        return aws_client(service, self.url, (CREDENTIALS.user, CREDENTIALS.password))

    def command(self, *words: str, code: int | None = 0) -> str:
        wait_for_console(self.console)
        done = run_cli({"HOLDFAST_ENDPOINT": self.url, "COLUMNS": "200", **self.root}, *words)
        assert code in (None, done.returncode), f"{words}\n{done.stdout}{done.stderr}"
        return done.stdout + done.stderr
