"""Folders on which real MinIO and Holdfast take turns, with the same command line and variables."""

from __future__ import annotations

import hashlib
import json
import os
from pathlib import Path
from typing import Any
from unittest import mock

from node.cli.admin_requests import AdminApi
from tests.servers.holdfast import PASSWORD, ROOT_SETTINGS, USER, Holdfast
from tests.servers.minio import mc
from tests.servers.process import (
    Servers,
    aws_client,
    find_program,
    free_port,
    request,
    resend_if_dropped,
    stop,
    until,
)

VARIABLES = {
    "MINIO_ROOT_USER": USER,
    "MINIO_ROOT_PASSWORD": PASSWORD,
    "MINIO_UPDATE": "off",
    "MINIO_CALLHOME_ENABLE": "off",
    "MINIO_BROWSER": "off",
}
COMPRESSION = {
    "MINIO_COMPRESSION_ENABLE": "on",
    "MINIO_COMPRESSION_EXTENSIONS": ".log",
    "MINIO_COMPRESSION_MIME_TYPES": "text/x-none",
}


class MinioFolders:
    """`with folders:` runs MinIO, and `s3` is its root's client. The drives are `root`/d1 and so on."""

    def __init__(self, servers: Servers, root: Path, count: int, *flags: str, **env: str) -> None:
        self.servers, self.flags, self.env = servers, flags, env
        self.drives = [root / f"d{number}" for number in range(1, count + 1)]
        self.argument = f"{root}/d{{1...{count}}}" if count > 1 else f"{root}/d1"
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.target = self.url.replace("://", f"://{USER}:{PASSWORD}@")
        self.s3 = self.client("s3")

    def client(self, service: str, keys: tuple[str, str] = (USER, PASSWORD)) -> Any:
        return resend_if_dropped(aws_client(service, self.url, keys))

    def __enter__(self) -> MinioFolders:
        name, address = f"minio-{self.port}", f"127.0.0.1:{self.port}"
        command = [find_program("minio"), "server", *self.flags, "--address", address]
        # MINIO_CI_CD lets several drives share the root file system.
        env = VARIABLES | {"MINIO_CI_CD": "1"} | self.env
        self.process = self.servers.start(name, [*command, *self.argument.split()], **env)
        health = f"{self.url}/minio/health/cluster"
        self.servers.wait(name, self.process, lambda: request("GET", health).status == 200)
        return self

    def __exit__(self, *_: object) -> None:
        stop(self.process)

    def mc(self, *words: Any) -> str:
        return mc(self.servers, *words, old=self.target)

    def hash_files(self) -> dict[Path, str]:
        """Returns everything in the folders but Holdfast's drives."""
        return {
            path: hashlib.md5(path.read_bytes()).hexdigest() if path.is_file() else "folder"
            for drive in self.drives
            for path in drive.rglob("*")
            if path.relative_to(drive).parts[0] != ".holdfast"
        }

    def list_entries(self) -> set[str]:
        return {path.name for drive in self.drives for path in drive.iterdir()}


class Successor(Holdfast):
    """`holdfast server` on MinIO's folders. It is not started yet."""

    def __init__(self, minio: MinioFolders, **env: Any) -> None:
        self.servers, self.minio, self.port = minio.servers, minio, free_port(3)
        self.name = f"holdfast-{self.port}"
        self.url = f"http://127.0.0.1:{self.port}"
        self.console = f"http://127.0.0.1:{self.port + 1}"
        self.target = self.url.replace("://", f"://{USER}:{PASSWORD}@")
        self.env = VARIABLES | {"HOLDFAST_WORKERS": "1", "HOLDFAST_DRIVE_RESERVE": "4MiB"} | env
        self.s3 = self.client("s3")

    def __enter__(self) -> Successor:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def launch(self) -> None:
        words = ("--address", f"127.0.0.1:{self.port}", *self.minio.argument.split())
        self.process = self.servers.start_node(self.name, *words, verb="server", **self.env)

    def start_refused(self) -> str:
        """Returns the message of a start that must fail."""
        before = len(self.log()) if hasattr(self, "process") else 0
        self.launch()
        assert self.process.wait(60) == 2, self.log()
        return " ".join(self.log()[before:].split())

    def call_admin(self, method: str, path: str, body: Any = None) -> Any:
        """For a task that the command would wait for."""
        with mock.patch.dict(os.environ, ROOT_SETTINGS):
            return AdminApi(self.url, self.console).request(method, path, body)

    def migrations(self) -> dict[str, dict[str, Any]]:
        listed = json.loads(self.command("migrate", "status", "--json"))["migrations"]
        return {each["bucket"]: each for each in listed}

    def wait_until_idle(self) -> dict[str, dict[str, Any]]:
        def check() -> Any:
            found = self.migrations()
            return all(each["state"] == "resting" for each in found.values()) and [found]

        return until("the end of the copy", check, 180)[0]

    def finish(self, *options: str) -> None:
        self.command("migrate", "finish", "--all", *options)
        until("the end of the takeover", lambda: not self.migrations(), 180)


def pause_before_the_copy(node: Successor) -> None:
    """A takeover copies at once, so the job is paused in an earlier start, before MinIO has any bucket."""
    with node:
        node.command("jobs", "pause", "migration")
    node.env["HOLDFAST_MINIO_CHANGES"] = "merge"
