"""A real Garage with one node. It has a region of its own, and neither versioning nor tags."""

from __future__ import annotations

import secrets
from typing import Any

from tests.servers.process import Servers, aws_client, find_program, free_port

USER, PASSWORD = "GK" + "0123456789ab" * 2, "0123456789abcdef" * 4
REGION = "garage"


class Garage:
    """A Garage server. `s3` may create buckets, and `target` is its URL for HOLDFAST_REPLICATION_TARGETS."""

    def __init__(self, servers: Servers) -> None:
        self.servers, self.port = servers, free_port(2)
        self.name = f"garage-{self.port}"
        self.dir = servers.dir / self.name
        self.url = f"http://127.0.0.1:{self.port}"
        self.target = self.url.replace("://", f"://{USER}:{PASSWORD}@") + f"?region={REGION}"
        self.dir.mkdir()
        (self.dir / "garage.toml").write_text(
            f'metadata_dir = "{self.dir}/meta"\n'
            f'data_dir = "{self.dir}/data"\n'
            'db_engine = "sqlite"\n'
            "replication_factor = 1\n"
            f'rpc_bind_addr = "127.0.0.1:{self.port + 1}"\n'
            f'rpc_public_addr = "127.0.0.1:{self.port + 1}"\n'
            f'rpc_secret = "{secrets.token_hex(32)}"\n'
            "[s3_api]\n"
            f's3_region = "{REGION}"\n'
            f'api_bind_addr = "127.0.0.1:{self.port}"\n'
        )
        self._program = [find_program("garage"), "-c", self.dir / "garage.toml"]
        self.process = servers.start(self.name, [*self._program, "server"])
        servers.callback(self.process.kill)  # an orderly shutdown takes many seconds
        servers.wait(
            self.name, self.process, lambda: "HEALTHY NODES" in self.command("status", code=None)
        )
        node = self.command("node", "id", "--quiet").partition("@")[0]
        self.command("layout", "assign", "--zone", "test", "--capacity", "1G", node)
        self.command("layout", "apply", "--version", "1")
        self.command("key", "import", "--yes", "-n", "root", USER, PASSWORD)
        self.command("key", "allow", "--create-bucket", USER)
        self.s3 = self.client()

    def client(self, **config: Any) -> Any:
        return aws_client("s3", self.url, (USER, PASSWORD), REGION, **config)

    def command(self, *words: Any, code: int | None = 0) -> str:
        """Runs `garage WORDS` against this server and returns its standard output."""
        return self.servers.run([*self._program, *words], code=code).stdout
