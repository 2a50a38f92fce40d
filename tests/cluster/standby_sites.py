"""Two independent stores in one power-off laboratory. A geometry such as "3x1" is nodes by drives."""

from __future__ import annotations

import contextlib
import os
import subprocess
from collections.abc import Iterator, Sequence
from http.client import HTTPConnection
from typing import Any

import pytest

from chaos.environments import DRIVE_MB, PEER_PORT, ROOT, S3_PORT, SERVE
from chaos.lab import Lab, find_missing_requirement
from tests.servers.process import aws_client, until

from .dev_cluster import run_cli


class Site:
    """A store on some of the laboratory's hosts, with a root password of its own."""

    def __init__(self, lab: Lab, name: str, nodes: range, drives: int) -> None:
        self.lab, self.nodes = lab, nodes
        self.urls = [f"http://{lab.ip(node)}:{S3_PORT}" for node in nodes]
        self._root = (f"{name}-root", f"the-password-of-{name}")
        self._settings = {
            "HOLDFAST_ROOT_USER": self._root[0],
            "HOLDFAST_ROOT_PASSWORD": self._root[1],
        }
        self._volumes = " ".join(
            f"node{node}:{PEER_PORT}{lab.drives.mount_point(node, drive)}"
            for node in nodes
            for drive in range(1, drives + 1)
        )
        self._clients: list[Any] = []
        self.s3, self.iam = self.client("s3", self._root), self.client("iam", self._root)

    def client(self, service: str, keys: Sequence[str], url: str = "", **config: Any) -> Any:
        self._clients.append(aws_client(service, url or self.urls[0], keys, **config))
        return self._clients[-1]

    def clients(self, keys: Sequence[str], **config: Any) -> list[Any]:
        return [self.client("s3", keys, url, **config) for url in self.urls]

    def command(self, *words: Any, code: int | None = 0) -> str:
        settings = self._settings | {"HOLDFAST_ENDPOINT": self.urls[-1], "COLUMNS": "200"}
        done = run_cli(settings, *map(str, words))
        assert code in (None, done.returncode), f"{words}\n{done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def launch(self) -> None:
        for node in self.nodes:
            env = self._settings | {
                "PATH": os.environ["PATH"],
                "HOLDFAST_VOLUMES": self._volumes,
                "HOLDFAST_NODE": f"node{node}:{PEER_PORT}",
                "HOLDFAST_S3_LISTEN": f"0.0.0.0:{S3_PORT}",
                "HOLDFAST_CONSOLE_LISTEN": f"0.0.0.0:{S3_PORT + 1}",
                "HOLDFAST_PEER_LISTEN": f"0.0.0.0:{PEER_PORT}",
                "HOLDFAST_WORKERS": "1",
                "HOLDFAST_DRIVE_RESERVE": "100MiB",
            }
            with self.lab.log_path(node).open("a") as log:
                streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
                self.lab.popen(node, SERVE, env=env, cwd=ROOT, start_new_session=True, **streams)

    def wait_ready(self) -> None:
        def responds(node: int, port: int, path: str) -> bool:
            with contextlib.closing(HTTPConnection(self.lab.ip(node), port, timeout=30)) as client:
                client.request("GET", path)
                return client.getresponse().status == 200

        for node in self.nodes:
            until(f"node {node}", lambda n=node: responds(n, S3_PORT, "/health/ready/write"))
        until("the console", lambda: responds(self.nodes[-1], S3_PORT + 1, "/static/console.css"))

    def power_off(self) -> None:
        self.lab.poweroff(*self.nodes)

    def power_on(self) -> None:
        for client in self._clients:
            client.close()  # its idle connections did not notice the power-off
        for node in self.nodes:
            self.lab.poweron(node)
        self.launch()
        self.wait_ready()

    def cut_off_from(self, other: Site) -> None:
        self.lab.fabric.partition("|".join(",".join(map(str, s.nodes)) for s in (self, other)))


@contextlib.contextmanager
def start_sites(first: str, second: str) -> Iterator[tuple[Site, Site]]:
    """Meanwhile this thread, and each that it starts, is on the clients' network."""
    if reason := find_missing_requirement():
        pytest.skip(reason)
    (nodes, drives), (more_nodes, more_drives) = (map(int, it.split("x")) for it in (first, second))
    last = nodes + more_nodes
    lab = Lab(
        nodes=last, drives=max(drives, more_drives), drive_mb=DRIVE_MB, name=f"sb{os.getpid()}"
    )
    with lab, lab.enter_netns("client"):
        sites = (
            Site(lab, "first", range(1, nodes + 1), drives),
            Site(lab, "second", range(nodes + 1, last + 1), more_drives),
        )
        for site in sites:
            site.launch()
        for site in sites:
            site.wait_ready()
        yield sites
