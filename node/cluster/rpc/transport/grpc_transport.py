"""The gRPC transport between nodes: client connections and the server.

Messages are raw bytes that node.cluster.rpc interprets. Each stream kind is a bidirectional method of
`holdfast.v1.Peer` (proto/holdfast/peer.proto), and each lane to each peer has its own connection. A broken channel is
replaced rather than awaited, because a new one uses the peer's current addresses and has no backoff.

Heartbeats detect a failed peer, and its connections are then closed. Keepalive only ends a connection that broke on its
own, which gRPC's defaults never do. Its timeout is long, because pings queue behind data and wait for a starved CPU.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from typing import Any, ClassVar, NoReturn
from urllib.parse import quote

import grpc
from grpc import aio

from node.base import limits
from node.base.errors import HoldfastError, TargetFailed
from node.cluster.rpc.transport.grpc_relay import GrpcRelay
from node.cluster.rpc.transport.grpc_tls import ServerCredentials, client_credentials
from node.cluster.rpc.transport.tcp_streams import (
    InboundTcpStream,
    TcpDataConnection,
    TcpStreamListener,
)
from node.runtime.network.name_resolver import RESOLVER, Addresses, split_host_port
from node.runtime.network.tls import CertificateStore

SERVICE = "/holdfast.v1.Peer/"
BEAT = SERVICE + "beat"
STREAM_KINDS = ("frames", "upload", "download", "join")

# Typed aliases for untyped grpc functions.
_unary_handler: Callable[[Any], Any] = grpc.unary_unary_rpc_method_handler
_streams_handler: Callable[[Any], Any] = grpc.stream_stream_rpc_method_handler

STOP_S = 1.0
_RESOLVE_S = 1.5  # less than a link waits for its handshake, so that its error names the cause

_CALL_ERRORS = (grpc.RpcError, asyncio.InvalidStateError, aio.UsageError)
_CLIENT_ERRORS = (*_CALL_ERRORS, asyncio.CancelledError)
_SERVER_ERRORS = (*_CALL_ERRORS, aio.InternalError)

Options = list[tuple[str, int | str]]

_MESSAGE_OPTIONS: Options = [
    ("grpc.max_send_message_length", limits.PEER_MAX_MESSAGE_BYTES),
    ("grpc.max_receive_message_length", limits.PEER_MAX_MESSAGE_BYTES),
    # Use a fixed window. Otherwise each of hundreds of streams grows its window with the link speed.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", limits.PEER_STREAM_AHEAD_BYTES),
]

_SLOWEST_PEER_MS = int(1000 * limits.SLOWEST_PEER_S)

# Any received byte resets the keepalive timeout, so a late ping cannot cut a busy stream.
_KEEPALIVE_OPTIONS: Options = [
    ("grpc.keepalive_time_ms", int(1000 * limits.GRPC_KEEPALIVE_INTERVAL_S)),
    ("grpc.keepalive_timeout_ms", _SLOWEST_PEER_MS),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
]

CLIENT_OPTIONS: Options = [
    *_MESSAGE_OPTIONS,
    *_KEEPALIVE_OPTIONS,
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", _SLOWEST_PEER_MS),  # despite its name, the connect timeout
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.use_local_subchannel_pool", 1),  # otherwise channels to one peer share a connection
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_retries", 0),  # retries belong to a higher layer
]

_SERVER_OPTIONS: Options = [
    *_MESSAGE_OPTIONS,
    *_KEEPALIVE_OPTIONS,
    # Otherwise frequent pings get GOAWAY.
    ("grpc.http2.min_recv_ping_interval_without_data_ms", 500),
    ("grpc.http2.max_ping_strikes", 0),
    # Peers never compress, and a stranger's few bytes could expand a thousandfold. Left compressed, they are
    # refused as malformed. Disabling the algorithms instead would log an error for each call.
    ("grpc.per_message_decompression", 0),
]


def _raise_stream_error(error: BaseException) -> NoReturn:
    """Raises TargetFailed for an error of a gRPC call, unless the current task itself is being cancelled."""
    if isinstance(error, asyncio.CancelledError):
        task = asyncio.current_task()
        if task is not None and task.cancelling():
            raise error
        raise TargetFailed("stream aborted") from None
    if isinstance(error, grpc.RpcError) and isinstance(error, aio.AioRpcError):
        # Keep only the root cause, such as "connect: Connection refused (111)".
        cause = (error.details() or "").rpartition("Failed to connect to remote host: ")[2]
        raise TargetFailed(f"{error.code().name}: {cause}") from error
    raise TargetFailed(str(error) or type(error).__name__) from error


# ---- the dialling side ------------------------------------------------------------------------------
def build_channel_target(peer: str, addresses: Addresses) -> tuple[str, Options]:
    """Returns a target for which gRPC looks nothing up, and the option with which TLS still verifies the name."""
    port = split_host_port(peer)[1]
    scheme, hosts = "ipv4", list(addresses)
    if any(":" in each for each in addresses):  # a target has a single address family
        scheme = "ipv6"
        hosts = [f"[{quote(a, safe=':')}]" if ":" in a else f"[::ffff:{a}]" for a in addresses]
    target = f"{scheme}:" + ",".join(f"{host}:{port}" for host in hosts)
    return target, [("grpc.default_authority", peer)]


class GrpcStream:
    """A PeerStream over an outgoing gRPC call. The call starts on first use, because `find_method` may need DNS."""

    __slots__ = ("_aborted", "_call", "_connected", "_connecting", "_find_method")

    def __init__(self, find_method: Callable[[], Awaitable[Any]]) -> None:
        self._find_method = find_method
        self._call: Any = None
        self._aborted = False
        self._connected = False
        self._connecting: asyncio.Timeout | None = None

    async def send(self, message: bytes | memoryview) -> None:
        try:
            if self._connected:
                await self._call.write(bytes(message))
            else:
                await self._send_first_message(bytes(message))
        except _CLIENT_ERRORS as error:
            _raise_stream_error(error)

    async def _send_first_message(self, message: bytes) -> None:
        """Sends the first message. It waits for the connection, and would hang in gRPC if the call were cancelled."""
        try:
            async with asyncio.timeout(None) as self._connecting:
                await (await self._start_call()).write(message)
        except TimeoutError:
            raise TargetFailed("stream aborted") from None
        finally:
            self._connecting = None
        self._connected = True

    async def receive(self) -> bytes | None:
        try:
            message = await (self._call or await self._start_call()).read()
            if message is not aio.EOF:
                return bytes(message)
            code = await self._call.code()
            if code is grpc.StatusCode.OK:
                return None
            raise TargetFailed(f"{code.name}: {await self._call.details()}")
        except _CLIENT_ERRORS as error:
            _raise_stream_error(error)

    async def half_close(self) -> None:
        try:
            await (await self._start_call()).done_writing()
        except _CLIENT_ERRORS as error:
            _raise_stream_error(error)

    def abort(self) -> None:
        self._aborted = True
        if self._call is not None:
            self._call.cancel()
        if self._connecting is not None:
            self._connecting.reschedule(0)
            self._connecting = None

    async def _start_call(self) -> Any:
        if self._call is None:
            method = await self._find_method()
            if self._aborted:
                raise TargetFailed("stream aborted")
            self._call = self._call or method()
        return self._call


class GrpcConnection:
    """A PeerConnection over one gRPC channel."""

    _tasks: ClassVar[set[asyncio.Task[None]]] = set()  # keeps tasks from being garbage-collected

    def __init__(self, peer: str, certificates: CertificateStore | None = None) -> None:
        self._peer = peer
        self._host = split_host_port(peer)[0]
        self._certificates = certificates
        self._channel: Any = None
        self._calls: dict[str, Any] = {}
        self._open = True

    def open(self, kind: str) -> GrpcStream:
        return GrpcStream(partial(self._find_method, kind))

    async def call_heartbeat_handler(self, message: bytes) -> bytes:
        try:
            return bytes(await (await self._open_channel()).unary_unary(BEAT)(message))
        except _CLIENT_ERRORS as error:
            _raise_stream_error(error)

    async def _find_method(self, kind: str) -> Any:
        channel = await self._open_channel()
        method = self._calls.get(kind)
        if method is None:
            method = self._calls[kind] = channel.stream_stream(SERVICE + kind)
        return method

    async def _open_channel(self) -> Any:
        """Returns the channel. The first call creates it, once the peer's addresses are known."""
        if self._channel is None:
            try:
                addresses = await RESOLVER.resolve_peer(self._host, _RESOLVE_S)
            except OSError as error:
                raise TargetFailed(error.strerror) from error
            if self._open:
                self._channel = self._channel or self._create_channel(addresses)
        if not self._open:
            raise TargetFailed("the connection was closed")
        return self._channel

    def _create_channel(self, addresses: Addresses) -> Any:
        target, options = build_channel_target(self._peer, addresses)
        options += CLIENT_OPTIONS
        if self._certificates is None:
            return aio.insecure_channel(target, options=options)
        return aio.secure_channel(target, client_credentials(self._certificates), options=options)

    def close(self) -> None:
        if self._open:
            self._open = False
            if self._channel is not None:
                task = asyncio.get_running_loop().create_task(self._channel.close(None))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)


class GrpcTransport:
    """Opens gRPC connections to peers, and TCP connections to their data ports."""

    def __init__(self, certificates: CertificateStore | None = None) -> None:
        self._certificates = certificates

    def dial(self, address: str, lane: str) -> GrpcConnection:
        return GrpcConnection(address, self._certificates)

    def dial_data_port(self, address: str, port: int) -> TcpDataConnection:
        return TcpDataConnection(split_host_port(address)[0], port, self._certificates)

    async def probe(self, address: str, message: bytes) -> bytes:
        with closing(GrpcConnection(address, self._certificates)) as connection:
            return await connection.call_heartbeat_handler(message)


# ---- the listening side -----------------------------------------------------------------------------
class GrpcServerStream:
    """A PeerStream over an incoming gRPC call."""

    __slots__ = ("_context", "_relay", "_task", "aborted")

    def __init__(self, context: Any, relay: GrpcRelay) -> None:
        self._context = context
        self._relay = relay
        self._task = asyncio.current_task()
        self.aborted = False

    def mark_authenticated(self) -> None:
        self._relay.mark_authenticated(self._context.peer())

    def record_caller_address(self, peer: str) -> None:
        if address := self._relay.caller_addresses.get(self._context.peer()):
            RESOLVER.record_caller(split_host_port(peer)[0], address)

    async def send(self, message: bytes | memoryview) -> None:
        try:
            await self._context.write(bytes(message))
        except _SERVER_ERRORS as error:
            _raise_stream_error(error)

    async def receive(self) -> bytes | None:
        try:
            message = await self._context.read()
        except _SERVER_ERRORS as error:
            _raise_stream_error(error)
        return None if message is aio.EOF else bytes(message)

    async def half_close(self) -> None:
        """Does nothing: the stream ends when its handler returns."""

    def abort(self) -> None:
        self.aborted = True
        if self._task is not None and not self._task.done():
            self._task.cancel()


Accept = Callable[[str, GrpcServerStream | InboundTcpStream], Awaitable[None]]


class _GrpcMethodTable(grpc.GenericRpcHandler):
    def __init__(self, accept: Accept, beat: Callable[[bytes], bytes], relay: GrpcRelay) -> None:
        self.streams: set[GrpcServerStream] = set()  # open streams

        async def on_beat(request: bytes, context: Any) -> bytes:
            try:
                response = beat(request)
            except HoldfastError as error:
                await context.abort(grpc.StatusCode.PERMISSION_DENIED, str(error))
                raise AssertionError("abort must not return") from error
            relay.mark_authenticated(context.peer())
            return response

        self._methods = {BEAT: _unary_handler(on_beat)}
        for kind in STREAM_KINDS:
            self._methods[SERVICE + kind] = _streams_handler(
                _make_stream_handler(kind, accept, self.streams, relay)
            )

    def service(self, handler_call_details: Any) -> Any:
        return self._methods.get(handler_call_details.method)


def _make_stream_handler(
    kind: str, accept: Accept, streams: set[GrpcServerStream], relay: GrpcRelay
) -> Callable[[Any, Any], Awaitable[None]]:
    async def handle(_requests: Any, context: Any) -> None:
        stream = GrpcServerStream(context, relay)
        streams.add(stream)
        try:
            await accept(kind, stream)
        except HoldfastError as error:
            await context.abort(grpc.StatusCode.ABORTED, f"{type(error).__name__}: {error}")
        except asyncio.CancelledError:
            if not stream.aborted:
                raise
            await context.abort(grpc.StatusCode.ABORTED, "closed by the other side")
        finally:
            streams.discard(stream)

    return handle


class GrpcServer:
    """The gRPC server for peers. Runs `accept(kind, stream)` for each stream and `beat(bytes)` for heartbeats."""

    def __init__(
        self,
        accept: Accept,
        beat: Callable[[bytes], bytes],
        certificates: CertificateStore | None = None,
    ) -> None:
        """With `certificates`, clients need a certificate from the same CA."""
        self._proof = None if certificates is None else ServerCredentials(certificates)
        self.listener = TcpStreamListener(accept, certificates)
        self._relay = GrpcRelay(has_tls=certificates is not None)
        self._handlers = _GrpcMethodTable(accept, beat, self._relay)
        self._server: Any = None
        self.data_port = 0

    async def start(self, host: str, port: int, data_port: int | None = 0) -> int:
        """Starts listening and returns the bound port. Raises RuntimeError or OSError if a port is unavailable."""
        self._server = aio.server(options=_SERVER_OPTIONS)
        self._server.add_generic_rpc_handlers((self._handlers,))
        address = self._relay.grpc_address
        if self._proof is None:
            self._server.add_insecure_port(address)
        else:
            self._server.add_secure_port(address, self._proof.build_grpc_credentials())
        await self._server.start()
        bound = await self._relay.acceptor.start(host, port)
        if data_port is not None:
            self.data_port = await self.listener.start(host, data_port)
        return bound

    async def move(self, host: str, port: int) -> None:
        """Listens at another address. The data port keeps its number. Raises OSError."""
        self._relay.acceptor.close_port()
        await self._relay.acceptor.start(host, port)
        if self.data_port:
            await self.listener.stop()
            await self.listener.start(host, self.data_port)

    async def reload_certificate(self) -> None:
        """Switches to renewed certificates, if any. Raises OSError if it should be retried."""
        await self.listener.reload_certificate()
        if self._proof is not None:
            await self._proof.activate_renewed_certificate(self._relay.socket_path)

    async def stop(self, grace_s: float = 0.0) -> None:
        """Stops the server. Peer links never end, so they are aborted; other calls get `grace_s`.

        Also waits for gRPC's own tasks, each of which would print a traceback if the loop cancelled it.
        """
        if self._server is None:
            return
        self._relay.acceptor.close_port()
        await self.listener.stop()
        stopping = asyncio.ensure_future(self._server.stop(grace_s))
        await asyncio.sleep(0)  # lets the server stop accepting
        for stream in list(self._handlers.streams):
            stream.abort()
        await stopping
        await self._relay.acceptor.stop()
        if calls := [task for task in asyncio.all_tasks() if _is_grpc_handler_task(task)]:
            await asyncio.wait(calls, timeout=STOP_S)


def _is_grpc_handler_task(task: asyncio.Task[Any]) -> bool:
    return getattr(task.get_coro(), "__name__", "") == "_schedule_rpc_coro"
