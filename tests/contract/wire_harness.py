"""Test harness that runs only the peer layer of several nodes, over real gRPC on loopback."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field

from node.cluster.rpc.auth import ClusterKeys, IncarnationTable
from node.cluster.rpc.client import PeerClient
from node.cluster.rpc.link import NodeCredentials
from node.cluster.rpc.methods import LINK_LANES, RpcMethod
from node.cluster.rpc.server import CallContext, Handler, HandlerResult, PeerServer
from node.cluster.rpc.transport.grpc_transport import GrpcServer, GrpcTransport
from node.runtime.guard.guard import Guard
from node.runtime.interfaces import PeerTransport
from node.runtime.system.system_resources import SystemClock, SystemRng
from tests.fakes.waiting import until

SECRET = b"a secret of the whole cluster"
CLOCK = SystemClock()
RNG = SystemRng()


@dataclass(slots=True, kw_only=True)
class ListeningPeer:
    """A listening node, named after the port that it binds."""

    handlers: dict[RpcMethod, Handler] = field(default_factory=dict)
    upload: Callable[[CallContext, bytes, AsyncIterator[bytes]], object] | None = None
    download: Callable[[CallContext, bytes], AsyncIterator[bytes]] | None = None
    secret: bytes = SECRET
    incarnation: int = 100
    callers: tuple[str, ...] = ("caller:1",)
    incarnations: IncarnationTable = field(default_factory=IncarnationTable)
    name: str = ""
    inbound: PeerServer | None = None
    server: GrpcServer | None = None

    async def start(self, port: int = 0) -> None:
        async def accept(kind: str, stream: object) -> None:
            assert self.inbound is not None
            await self.inbound.accept(kind, stream)  # type: ignore[arg-type]

        self.server = GrpcServer(accept, lambda _heartbeat: b"")
        bound = await self.server.start("127.0.0.1", port)
        self.name = f"127.0.0.1:{bound}"
        self.inbound = PeerServer(
            me=NodeCredentials(
                node=self.name, incarnation=self.incarnation, keys=ClusterKeys(self.secret)
            ),
            peers=self.callers,
            handlers=self.handlers,
            upload=self.upload,  # type: ignore[arg-type]
            download=self.download,  # type: ignore[arg-type]
            incarnations=self.incarnations,
            clock=CLOCK,
            rng=RNG,
        )

    async def stop(self) -> None:
        if self.server is not None:
            await self.server.stop(0)

    @property
    def port(self) -> int:
        return int(self.name.rpartition(":")[2])


def make_peers(
    *names: str,
    me: str = "caller:1",
    secret: bytes = SECRET,
    incarnation: int = 7,
    guard: Guard | None = None,
    wire: PeerTransport | None = None,
    clock: SystemClock = CLOCK,
    request_id: Callable[[], str] = str,
    worker: tuple[int, int] = (0, 1),
) -> PeerClient:
    return PeerClient(
        me=NodeCredentials(node=me, incarnation=incarnation, keys=ClusterKeys(secret)),
        peers=names,
        wire=wire or GrpcTransport(),
        guard=guard or Guard(CLOCK, RNG),
        clock=clock,
        rng=RNG,
        incarnations=IncarnationTable(),
        request_id=request_id,
        worker=worker,
    )


def echo(_context: CallContext, payload: bytes) -> HandlerResult:
    return payload


def deadline_in(seconds: float) -> float:
    return CLOCK.monotonic() + seconds


@contextlib.asynccontextmanager
async def open_client(
    *names: str, linked: bool = True, **options: object
) -> AsyncIterator[PeerClient]:
    peers = make_peers(*names, **options)  # type: ignore[arg-type]
    peers.start()
    try:
        if linked:
            await until(
                lambda: all(peers.is_connected(n, lane) for n in names for lane in LINK_LANES)
            )
        yield peers
    finally:
        await peers.stop()


async def use_direct_streams(peers: PeerClient, callee: ListeningPeer) -> None:
    """Sets up direct TCP streams now, so that even the first transfer uses them."""
    peers.set_data_ports(callee.name, [callee.server.data_port])
    await until(lambda: all(link.is_usable for link in peers.data_links.values()))


@contextlib.asynccontextmanager
async def serve_peer(callee: ListeningPeer) -> AsyncIterator[ListeningPeer]:
    await callee.start()
    try:
        yield callee
    finally:
        await callee.stop()
