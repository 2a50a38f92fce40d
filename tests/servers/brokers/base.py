"""What the real message brokers of the tests have in common."""

from __future__ import annotations

import abc
import asyncio
import os
import signal
import socket
from collections.abc import Awaitable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import quote

from tests.servers.process import START_S, Servers, stop

USER, PASSWORD = "holdfast", "p@ss:w/rd#%&+1"  # a URL must encode most of these characters


class Message(NamedTuple):
    """A message as a consumer gets it. `properties` has the headers and whatever else the protocol carries."""

    body: bytes
    properties: Mapping[str, Any] = {}


class Broker(abc.ABC):
    """A broker that the constructor starts. It has a plain and a TLS port, and requires USER and PASSWORD on both.

    A destination is a topic, queue, stream or list. It survives `stop` and `start`.
    """

    kind: str
    name: str
    process: Any

    def __init__(self, servers: Servers) -> None:
        self.servers = servers

    @abc.abstractmethod
    def start(self) -> None:
        """Starts the broker with its previous ports and data, and waits until it takes messages."""

    def stop(self) -> None:
        """Stops the broker cleanly."""
        stop(self.process)

    @abc.abstractmethod
    def create(self, destination: str) -> None:
        """Creates a destination, which keeps all messages from now on. Its name has letters, digits and `-`."""

    @abc.abstractmethod
    def read(self, destination: str) -> list[Message]:
        """Returns all messages that the destination has ever received, in order for each object."""

    @abc.abstractmethod
    def url(self, destination: str, *, tls: bool = False, password: str = PASSWORD) -> str:
        """Returns the URL for HOLDFAST_EVENT_BROKERS. It ends in its query, and does not name the CA."""

    @abc.abstractmethod
    def minio_variables(self, name: str, destination: str, *, tls: bool = False) -> dict[str, str]:
        """Returns the MINIO_NOTIFY_ variables of the target NAME, which MinIO accepts too."""

    def freeze(self) -> None:
        """Makes the broker hang, with its connections open."""
        os.kill(self.process.pid, signal.SIGSTOP)

    def thaw(self) -> None:
        os.kill(self.process.pid, signal.SIGCONT)

    def _wait_for_ports(self, *ports: int) -> None:
        for port in ports:
            self.servers.wait(self.name, self.process, partial(is_listening, port))

    def _name_variables(self, name: str, values: Mapping[str, str]) -> dict[str, str]:
        """Returns the variables that enable MinIO's target NAME with these settings."""
        prefix = f"MINIO_NOTIFY_{self.kind.upper()}"
        return {f"{prefix}_{key}_{name}": text for key, text in {"ENABLE": "on", **values}.items()}


def format_address(scheme: str, port: int, password: str) -> str:
    return f"{scheme}://{USER}:{quote(password, safe='')}@127.0.0.1:{port}"


def is_listening(port: int) -> bool:
    with socket.create_connection(("127.0.0.1", port)):
        return True


def run_in_thread(work: Awaitable[Any]) -> Any:
    """Uses an event loop of its own, because the caller may be in another."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(asyncio.run, asyncio.wait_for(work, START_S)).result()
