"""A real Redis. A destination is a list in the `access` format."""

from __future__ import annotations

import json
from typing import Any

from tests.servers.brokers.base import (
    PASSWORD,
    USER,
    Broker,
    Message,
    format_address,
)
from tests.servers.process import Servers, find_program, free_port


class Redis(Broker):
    """USER and the default user both have PASSWORD and all permissions."""

    kind = "redis"

    def __init__(self, servers: Servers) -> None:
        super().__init__(servers)
        self.port, self.tls_port = free_port(), free_port()
        self.name = f"redis-{self.port}"
        self.dir = servers.dir / self.name
        self.dir.mkdir()
        (self.dir / "redis.conf").write_text(f"""
            bind 127.0.0.1
            port {self.port}
            tls-port {self.tls_port}
            tls-cert-file {servers.tls.crt}
            tls-key-file {servers.tls.key}
            tls-ca-cert-file {servers.tls.ca}
            tls-auth-clients no
            dir {self.dir}
            save ""
            appendonly yes
            requirepass "{PASSWORD}"
            user {USER} on ">{PASSWORD}" ~* &* +@all
        """)
        self.start()

    def start(self) -> None:
        command = [find_program("redis-server"), self.dir / "redis.conf"]
        self.process = self.servers.start(self.name, command)
        self.servers.wait(self.name, self.process, lambda: "PONG" in self.run("PING", code=None))

    def create(self, destination: str) -> None:
        """Does nothing, because Redis creates a list with its first item."""

    def read(self, destination: str) -> list[Message]:
        # The items are JSON, and therefore have no line breaks.
        lines = self.run("--raw", "LRANGE", destination, 0, -1).encode().splitlines()
        return [Message(line) for line in lines if line]

    def url(self, destination: str, *, tls: bool = False, password: str = PASSWORD) -> str:
        scheme, port = ("rediss", self.tls_port) if tls else ("redis", self.port)
        return f"{format_address(scheme, port, password)}?key={destination}&format=access"

    def minio_variables(self, name: str, destination: str, *, tls: bool = False) -> dict[str, str]:
        assert not tls, "MinIO cannot use TLS with Redis"
        values = {
            "ADDRESS": f"127.0.0.1:{self.port}",
            "KEY": destination,
            "FORMAT": "access",
            "USER": USER,
            "PASSWORD": PASSWORD,
        }
        return self._name_variables(name, values)

    def cli(self, *words: Any) -> Any:
        """Runs one command with redis-cli, and returns its decoded reply."""
        return json.loads(self.run("--json", *words))

    def run(self, *words: Any, code: int | None = 0) -> str:
        command = [find_program("redis-cli"), "-e", "-h", "127.0.0.1", "-p", self.port, *words]
        return self.servers.run(command, code=code, REDISCLI_AUTH=PASSWORD).stdout
