"""A real SeaweedFS: master, volume server, filer and S3 gateway in one process."""

from __future__ import annotations

import json
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from tests.servers.process import Servers, aws_client, find_program, free_port, request

USER, PASSWORD = "seaweed-root", "seaweed-root-secret"
_PARTS = ("s3", "master", "volume", "filer")
_IDENTITIES = {
    "identities": [
        {
            "name": "root",
            "credentials": [{"accessKey": USER, "secretKey": PASSWORD}],
            "actions": ["Admin", "Read", "Write", "List", "Tagging"],
        }
    ]
}


class SeaweedFS:
    """A SeaweedFS server. `s3` is the root's client, and `target` is its URL for HOLDFAST_REPLICATION_TARGETS."""

    def __init__(self, servers: Servers) -> None:
        self.port = free_port(2 * len(_PARTS))
        self.name = f"seaweedfs-{self.port}"
        self.dir = servers.dir / self.name
        self.url = f"http://127.0.0.1:{self.port}"
        self.target = self.url.replace("://", f"://{USER}:{PASSWORD}@")
        self.dir.mkdir()
        (self.dir / "s3.json").write_text(json.dumps(_IDENTITIES))
        command = [
            *(find_program("weed"), "server", f"-dir={self.dir}", "-ip=127.0.0.1"),
            *("-master.telemetry=false", "-master.peers=none", "-master.volumeSizeLimitMB=256"),
            *("-volume.max=500", "-volume.minFreeSpace=10MiB", "-volume.preStopSeconds=0"),
            *("-filer", f"-filer.localSocket={self.dir}/filer.sock"),
            *("-s3", f"-s3.config={self.dir}/s3.json", f"-s3.localSocket={self.dir}/s3.sock"),
            "-s3.port.iceberg=0",
        ]
        for number, part in enumerate(_PARTS):
            port = self.port + 2 * number
            command += [f"-{part}.port={port}", f"-{part}.port.grpc={port + 1}"]
        self.process = servers.start(self.name, command)
        servers.callback(self.process.kill)  # an orderly shutdown takes many seconds
        self.s3 = self.client()
        servers.wait(self.name, self.process, self._is_ready)
        servers.wait(self.name, self.process, self._creates_volumes)

    def client(self, **config: Any) -> Any:
        return aws_client("s3", self.url, (USER, PASSWORD), **config)

    def _is_ready(self) -> bool:
        try:
            self.s3.list_buckets()
        except BotoCoreError, ClientError:
            return False
        return True

    def _creates_volumes(self) -> bool:
        """A new master pauses for 15 s after its first volume, which can fail a bucket's first upload."""
        port = self.port + 2 * _PARTS.index("master")
        url = f"http://127.0.0.1:{port}/vol/grow?collection=warm-up&count=2"
        return request("GET", url).status == 200
