"""What a node runs on: every seam to the machine in one value, so that a simulation can give others.

node.app.compose builds a node from its settings and a Machine and from nothing else; `system_machine` is
the one that production uses.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Protocol, TypeVar

from node.config.tls import TlsFiles
from node.drives.gate import DriveService
from node.http.asgi import Receive, Scope, Send
from node.http.server import HttpServer
from node.runtime.arena import Arena
from node.runtime.drive_client import DriveProcess, DriveSettings
from node.runtime.grpc_wire import GrpcHeartbeatSender, GrpcServer, GrpcWire
from node.runtime.http import HttpClient, HttpResponse, fetch, post
from node.runtime.memory import used_bytes
from node.runtime.mounts import may_be_taken
from node.runtime.ports import Clock, HeartbeatSender, Rng, Wire, WireStream
from node.runtime.smart import expects_to_fail
from node.runtime.system import SystemClock, SystemRng, ThreadCpu
from node.runtime.tls import Certificates
from node.s3.errors import refusal

T = TypeVar("T")


class OwnedCpu(Protocol):
    """The Cpu port, with its end."""

    async def run(self, work: Callable[..., T], *arguments: object) -> T: ...

    def close(self) -> None: ...


class PeerServer(Protocol):
    """Listens for peers; `start` raises OSError or RuntimeError when the address cannot be had.

    `renew`: renewed certificates are shown to them; OSError: not yet.
    """

    async def start(self, host: str, port: int) -> int: ...

    async def renew(self) -> None: ...

    async def stop(self, grace_s: float = 0.0) -> None: ...


class WebServer(Protocol):
    """Serves one ASGI application on one port; `start` raises ConfigError."""

    async def start(self) -> None: ...

    async def stop(self, grace_s: float) -> None: ...


# `accept(kind, stream)` runs for each stream, `beat(bytes)` answers a heartbeat.
Accept = Callable[[str, WireStream], Awaitable[None]]
HeartbeatHandler = Callable[[bytes], bytes]
App = Callable[[Scope, Receive, Send], Awaitable[None]]  # an ASGI application


async def no_smart_data(_path: str) -> bool | None:
    """For machines whose drives say nothing of themselves."""
    return None


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    """The ports of one node, and how it makes what it owns several of."""

    clock: Clock
    rng: Rng
    cpu: OwnedCpu
    wire: Wire
    heartbeats: HeartbeatSender
    drive: Callable[[str, Arena, DriveSettings], DriveService]
    peer_server: Callable[[Accept, HeartbeatHandler], PeerServer]
    web_server: Callable[[App, str, int], WebServer]
    arena: Callable[[int], Arena] = Arena  # of so many bytes
    may_be_taken: Callable[
        [str], bool
    ]  # an empty drive at this path, without being asked for by name
    fetch: Callable[..., Awaitable[bytes]] = fetch
    post: Callable[[str, bytes], Awaitable[int]] = post
    request: Callable[..., Awaitable[HttpResponse]] = field(
        default_factory=lambda: HttpClient().send
    )
    # Its own connections: a write needs Vault while migration or replication may hold all the others.
    vault_request: Callable[..., Awaitable[HttpResponse]] = field(
        default_factory=lambda: HttpClient().send
    )
    certificates: Certificates | None = None
    smart: Callable[[str], Awaitable[bool | None]] = no_smart_data  # a path -> it expects to fail
    memory: Callable[[], int] = int  # bytes that the node takes with its drives' processes


def system_machine(files: TlsFiles | None = None) -> Machine:
    """The real thing: system clock and randomness, threads, gRPC, drive processes, sockets.

    ConfigError where the certificate in `files` cannot be used.
    """
    certificates = Certificates(files) if files is not None else None
    for_peers = certificates if certificates is not None and certificates.for_peers else None
    for_clients = certificates.context if certificates is not None else None
    return Machine(
        clock=SystemClock(),
        rng=SystemRng(),
        cpu=ThreadCpu(),
        wire=GrpcWire(for_peers),
        heartbeats=GrpcHeartbeatSender(for_peers),
        drive=DriveProcess,
        peer_server=partial(GrpcServer, certificates=for_peers),
        web_server=partial(HttpServer, refusal=refusal, tls=for_clients),
        may_be_taken=may_be_taken,
        certificates=certificates,
        smart=expects_to_fail,
        memory=used_bytes,
    )
