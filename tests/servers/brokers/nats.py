"""A real NATS server. A destination is a JetStream stream with one subject of the same name."""

from __future__ import annotations

import base64
import contextlib
import json
import socket
from collections.abc import Callable, Iterator
from typing import Any

from tests.servers.brokers.base import (
    PASSWORD,
    USER,
    Broker,
    Message,
    format_address,
)
from tests.servers.process import Servers, find_program, free_port


class Nats(Broker):
    """One port serves clients with and without TLS. `settings` replace those of the configuration; None removes one."""

    kind = "nats"

    def __init__(self, servers: Servers, **settings: Any) -> None:
        super().__init__(servers)
        self.port = self.tls_port = free_port()
        self.name = f"nats-{self.port}"
        self._messages: dict[str, list[Message]] = {}
        defaults = {
            "listen": f"127.0.0.1:{self.port}",
            "jetstream": {"store_dir": str(servers.dir / self.name)},
            "tls": {"cert_file": servers.tls.crt, "key_file": servers.tls.key, "timeout": 60},
            "allow_non_tls": True,
            "authorization": {"users": [{"user": USER, "password": PASSWORD}], "timeout": 60},
        }
        config = {key: value for key, value in (defaults | settings).items() if value is not None}
        self.config = servers.dir / f"{self.name}.conf"
        self.config.write_text(json.dumps(config, indent=1))
        self._starts = 0
        self.start()

    def start(self) -> None:
        self._starts += 1
        command = [find_program("nats-server"), "--config", self.config]
        self.process = self.servers.start(self.name, command)
        self.servers.wait(
            self.name,
            self.process,
            lambda: self.servers.log(self.name).count("Server is ready") == self._starts,
        )

    def create(self, destination: str, **limits: Any) -> None:
        stream = {"name": destination, "subjects": [destination], "storage": "file", **limits}
        with self._connect() as call:
            reply = call(f"STREAM.CREATE.{destination}", stream)
        assert "error" not in reply, reply

    def read(self, destination: str) -> list[Message]:
        messages = self._messages.setdefault(destination, [])
        with self._connect() as call:
            while found := call(f"STREAM.MSG.GET.{destination}", {"seq": len(messages) + 1}).get(
                "message"
            ):
                lines = base64.b64decode(found.get("hdrs", "")).decode().splitlines()[1:]
                headers = dict(line.split(": ", 1) for line in lines if line)
                messages.append(Message(base64.b64decode(found["data"]), headers))
        return list(messages)

    def url(self, destination: str, *, tls: bool = False, password: str = PASSWORD) -> str:
        address = format_address("nats+tls" if tls else "nats", self.port, password)
        return f"{address}?subject={destination}"

    def minio_variables(self, name: str, destination: str, *, tls: bool = False) -> dict[str, str]:
        values = {
            "ADDRESS": f"127.0.0.1:{self.port}",
            "SUBJECT": destination,
            "USERNAME": USER,
            "PASSWORD": PASSWORD,
            "JETSTREAM": "on",
        }
        if tls:
            values |= {"TLS": "on", "CERT_AUTHORITY": self.servers.tls.ca}
        return self._name_variables(name, values)

    @contextlib.contextmanager
    def _connect(self) -> Iterator[Callable[[str, Any], Any]]:
        """Yields a function that calls the JetStream API. Debian has no command-line client for it."""
        with (
            socket.create_connection(("127.0.0.1", self.port), 60) as link,
            link.makefile("rb") as lines,
        ):

            def call(api: str, request: Any) -> Any:
                body = json.dumps(request)
                link.sendall(f"PUB $JS.API.{api} {inbox} {len(body)}\r\n{body}\r\n".encode())
                while not (line := lines.readline()).startswith(b"MSG "):
                    if not line or line.startswith(b"-ERR"):
                        raise ConnectionError(line)
                return json.loads(lines.read(int(line.split()[-1]) + 2))

            inbox = f"_INBOX.{link.getsockname()[1]}"
            login = json.dumps({"user": USER, "pass": PASSWORD, "verbose": False})
            link.sendall(f"CONNECT {login}\r\nSUB {inbox} 1\r\n".encode())
            yield call
