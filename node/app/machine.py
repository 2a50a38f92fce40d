"""Groups a node's access to the operating system (clock, network, drives), so that a simulation can replace it."""

from __future__ import annotations

import socket
import time
from collections.abc import Awaitable, Callable, Container, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Protocol

from node.api.http.asgi import Receive, Scope, Send
from node.api.http.input_budget import InputBudget
from node.api.http.server import HttpServer
from node.api.http.shared_server import SharedHttpServer
from node.api.s3.errors import bad_request_response
from node.base.config.tls import TlsFiles
from node.base.limits import IDLE_TLS_BYTES
from node.cluster.drives.monitored_drive import DriveProcessClient
from node.cluster.rpc.transport.grpc_heartbeats import GrpcHeartbeatSender
from node.cluster.rpc.transport.grpc_transport import GrpcServer, GrpcTransport
from node.cluster.rpc.transport.tcp_streams import TcpStreamListener
from node.runtime.drive_client import DriveProcess, DriveProcessOptions
from node.runtime.interfaces import (
    Clock,
    CpuExecutor,
    HeartbeatSender,
    InboundPeerStream,
    PeerTransport,
    Rng,
)
from node.runtime.network.http_client import HttpClient
from node.runtime.network.tls import CertificateStore
from node.runtime.system.arena import Arena
from node.runtime.system.drive_locations import DriveLocation, locate_drives
from node.runtime.system.file_systems import list_folders_in_memory
from node.runtime.system.file_threads import FileThreads
from node.runtime.system.folder_inspection import DriveInspection, inspect_folder
from node.runtime.system.memory_usage import process_tree_memory_bytes
from node.runtime.system.mounts import may_auto_format_drive
from node.runtime.system.smart_health import smart_predicts_failure
from node.runtime.system.system_resources import CpuThreadPool, SystemClock, SystemRng
from node.runtime.system.utilization import UtilizationMeter


class ClosableCpuPool(CpuExecutor, Protocol):
    """A thread pool for CPU-bound work that can be closed."""

    def close(self) -> None: ...


class PeerListener(Protocol):
    """The server for peer connections. `start` raises OSError or RuntimeError if the address is unavailable.

    `reload_certificate` switches to a reloaded certificate, or raises OSError if that is not possible yet.
    """

    data_port: int  # once started; 0 if it has none

    async def start(self, host: str, port: int, data_port: int | None) -> int: ...

    async def move(self, host: str, port: int) -> None: ...

    async def reload_certificate(self) -> None: ...

    async def stop(self, grace_s: float = 0.0) -> None: ...


class DataListener(Protocol):
    """The server on a worker's data port. `start` returns the bound port, or raises OSError."""

    async def start(self, host: str, port: int) -> int: ...

    async def reload_certificate(self) -> None: ...

    async def stop(self) -> None: ...


class AsgiServer(Protocol):
    """Serves one ASGI application on one port; `start` raises ConfigError."""

    async def start(self) -> None: ...

    async def stop(self, grace_s: float) -> None: ...


class SharedServer(AsgiServer, Protocol):
    """Serves listening sockets in turns with other processes. It starts with all of them."""

    def accept_from(self, positions: Container[int]) -> None:
        """Leaves the new connections of all other sockets to the other processes."""
        ...

    def set_keep_alive(self, keeps_alive: bool) -> None:
        """Without keep-alive, each client is told with its next response to connect again."""
        ...

    def count_connections(self) -> int: ...


# `Accept` is called with the kind of each incoming stream. `HeartbeatHandler` responds to a heartbeat.
Accept = Callable[[str, InboundPeerStream], Awaitable[None]]
HeartbeatHandler = Callable[[bytes], bytes]
App = Callable[[Scope, Receive, Send], Awaitable[None]]  # an ASGI application


async def read_smart_health_stub(_path: str) -> bool | None:
    return None


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    """The operating system interfaces of one node, and factories for its drives and servers."""

    clock: Clock
    rng: Rng
    cpu: ClosableCpuPool
    file_threads: FileThreads | None = None
    wire: PeerTransport
    heartbeats: Callable[[], HeartbeatSender]
    drive: Callable[[str, Arena, DriveProcessOptions], DriveProcessClient]
    peer_server: Callable[[Accept, HeartbeatHandler], PeerListener]
    data_server: Callable[[Accept], DataListener]
    web_server: Callable[[App, str, int], AsgiServer]
    # The last argument says whether the server may accept another connection now.
    shared_web_server: Callable[[App, Sequence[socket.socket], Callable[[], bool]], SharedServer]
    arena: Callable[[int], Arena] = Arena  # takes the size in bytes
    may_be_taken: Callable[[str], bool]  # whether an empty drive may be adopted automatically
    list_folders_in_memory: Callable[[tuple[str, ...]], list[str]] = lambda _paths: []
    locate_drives: Callable[[tuple[str, ...]], dict[str, DriveLocation]] = lambda _paths: {}
    inspect_folder: Callable[[str, tuple[str, ...]], DriveInspection] = inspect_folder
    http: HttpClient = field(default_factory=HttpClient)
    certificates: CertificateStore | None = None
    smart: Callable[[str], Awaitable[bool | None]] = (
        read_smart_health_stub  # whether failure is predicted
    )
    memory: Callable[[], int] = int  # bytes in use, including the drive processes
    utilization: Callable[[], float] = lambda: 1.0  # of the busiest resource since the last call
    loop_cpu_s: Callable[[], float] = float  # the CPU time of the event loop's thread

    @property
    def files(self) -> CpuExecutor:
        """Runs the file system calls that may hang. A simulated machine has no such calls."""
        return self.file_threads or self.cpu


def build_real_machine(
    files: TlsFiles | None = None,
    process_memory_bytes: int = 0,
    listener: socket.socket | None = None,
) -> Machine:
    """Returns the production machine. Raises ConfigError if the certificate in `files` is unusable.

    `listener` is the S3 socket that a worker has inherited.
    """
    certificates = CertificateStore(files) if files is not None else None
    for_peers = certificates if certificates is not None and certificates.has_peer_tls else None
    for_clients = certificates.context if certificates is not None else None
    tls_budget = InputBudget(max(IDLE_TLS_BYTES, process_memory_bytes // 6))
    return Machine(
        clock=SystemClock(),
        rng=SystemRng(),
        cpu=CpuThreadPool(),
        file_threads=FileThreads(),
        wire=GrpcTransport(for_peers),
        heartbeats=partial(GrpcHeartbeatSender, for_peers),
        drive=DriveProcess,
        peer_server=partial(GrpcServer, certificates=for_peers),
        data_server=partial(TcpStreamListener, certificates=for_peers),
        web_server=partial(
            HttpServer,
            refusal=bad_request_response,
            tls=for_clients,
            listener=listener,
            tls_budget=tls_budget,
        ),
        shared_web_server=partial(
            SharedHttpServer, refusal=bad_request_response, tls=for_clients, tls_budget=tls_budget
        ),
        may_be_taken=may_auto_format_drive,
        certificates=certificates,
        locate_drives=locate_drives,
        list_folders_in_memory=list_folders_in_memory,
        smart=smart_predicts_failure,
        memory=process_tree_memory_bytes,
        utilization=UtilizationMeter().measure,
        loop_cpu_s=time.thread_time,
    )
