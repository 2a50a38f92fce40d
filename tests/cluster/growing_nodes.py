"""Nodes that are started with nothing but a folder, as in docs/operate/growing.md."""

from __future__ import annotations

import json
from typing import Any

from node.app.launch.folders import read_drive_format
from node.base.config.env_files import read_env_file
from node.cluster.drives.format_file import ClusterLayout
from tests.cluster.dev_cluster import run_cli, wait_for_console
from tests.servers.process import Servers, aws_client, free_port, request, stop, until


class PlainNode:
    """`holdfast serve FOLDER` on loopback. Its commands get no credentials, and must find them."""

    def __init__(self, servers: Servers, name: str, **env: Any) -> None:
        self.servers, self.name, port = servers, name, free_port(3)
        self.path = servers.dir / name / "data"
        self.ca = env.get("HOLDFAST_TLS_CA")
        host = f"{'https' if self.ca else 'http'}://127.0.0.1"
        self.url, self.console = f"{host}:{port}", f"{host}:{port + 1}"
        self.address = f"127.0.0.1:{port + 2}"
        self.env = {
            "HOLDFAST_S3_LISTEN": f"127.0.0.1:{port}",
            "HOLDFAST_WORKERS": "1",
            "HOLDFAST_DRIVE_RESERVE": "100MiB",
            **env,
        }

    def launch(self, *words: str, **env: Any) -> None:
        self.process = self.servers.start_node(self.name, self.path, *words, **self.env | env)

    def start(self, *words: str, **env: Any) -> PlainNode:
        self.launch(*words, **env)
        self.wait_until_ready()
        return self

    def wait_until_ready(self) -> None:
        health = f"{self.url}/health/ready/write"
        self.servers.wait(
            self.name, self.process, lambda: request("GET", health, ca=self.ca).status == 200
        )

    def stop(self) -> None:
        stop(self.process)

    def command(self, *words: Any, code: int | None = 0, **env: str) -> str:
        wait_for_console(self.console, self.ca)
        settings = {"HOLDFAST_ENDPOINT": self.url, "HOLDFAST_TLS_CA": self.ca or "", **env}
        done = run_cli(settings | {"COLUMNS": "200"}, *map(str, words))
        assert code in (None, done.returncode), f"{words}\n{done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def invite(self, *words: str, **env: str) -> str:
        return json.loads(self.command("node", "invite", "--json", *words, **env))["token"]

    def read_layout(self) -> ClusterLayout:
        return until("format.json", lambda: read_drive_format(str(self.path)))

    def client(self, service: str = "s3", keys: tuple[str, ...] = ()) -> Any:
        if not keys:
            stored = read_env_file(self.path / "holdfast.env")
            keys = stored["HOLDFAST_ROOT_USER"], stored["HOLDFAST_ROOT_PASSWORD"]
        return aws_client(service, self.url, keys, ca=self.ca)
