"""Authenticates incoming peer connections and dispatches their calls to handlers.

A caller opens one link per lane (node.cluster.rpc.link) and proves that it knows the cluster secret
(node.cluster.rpc.auth). Each link has a reader that dispatches calls and a writer that batches replies. A handler
returns bytes, a future or a coroutine; only the last costs a task. Its exceptions are sent back by class name and never
break the link.

A restarted node has a higher incarnation. Once a link or heartbeat shows it, the older incarnation's links are
closed and its calls are rejected.

A byte stream refers to the session of the caller's bulk link, so it needs no handshake.
"""

from __future__ import annotations

import asyncio
import inspect
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from functools import partial
from typing import Protocol, runtime_checkable

import msgspec
from google.protobuf.message import DecodeError

from node.base import limits
from node.base.errors import Shed, TargetFailed
from node.cluster.rpc import auth
from node.cluster.rpc.batches import LARGE_PAYLOAD_BYTES, drain_with_payload
from node.cluster.rpc.errors import (
    BAD_MESSAGE,
    STALE_INCARNATION,
    UNKNOWN_NODE,
    UNKNOWN_SESSION,
    WRONG_PROTOCOL,
    WRONG_TARGET,
    PeerRefused,
    encode_error,
    old_shard_format_error,
    too_old_error,
    wrong_address_error,
)
from node.cluster.rpc.link import NodeCredentials
from node.cluster.rpc.methods import POLLS, RpcMethod
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb
from node.runtime.interfaces import Clock, InboundPeerStream, Rng
from node.runtime.system.idle_pacer import IdlePacer
from node.runtime.system.scheduling import call_after_pending_io, resolve_if_pending

STANDSTILL_S = 1.0
# A handler should honour its deadline. One that overruns by this much is cancelled.
OVERTIME_S = 1.0
# 10 % less than the caller's timeout, so that a handler's own error arrives first.
_DEADLINE_S_PER_MS = 0.0009


class CallContext(msgspec.Struct, frozen=True, kw_only=True):
    """The calling peer and its deadline, as a value of this node's Clock.monotonic()."""

    peer: str
    incarnation: int
    request_id: str
    deadline: float


@runtime_checkable
class _AddressedStream(Protocol):
    """A stream that knows its caller's IP address, with which a node that started without DNS can call back."""

    def record_caller_address(self, peer: str) -> None: ...


HandlerResult = bytes | Awaitable[bytes]
Handler = Callable[[CallContext, bytes], HandlerResult]
UploadHandler = Callable[[CallContext, bytes, AsyncIterator[bytes]], Awaitable[bytes]]
DownloadHandler = Callable[[CallContext, bytes], AsyncIterator[bytes | memoryview]]


class PeerServer:
    """Serves incoming peer streams. Pass `accept` to the transport's listener."""

    def __init__(
        self,
        *,
        me: NodeCredentials,
        peers: tuple[str, ...],
        handlers: Mapping[RpcMethod, Handler],
        upload: UploadHandler,
        download: DownloadHandler,
        incarnations: auth.IncarnationTable,
        clock: Clock,
        rng: Rng,
        set_request_id: Callable[[str], object] = lambda _request_id: None,
        on_life: Callable[[str], None] = lambda _peer: None,
        pacer: IdlePacer | None = None,
    ) -> None:
        """`on_life(peer)` is called for every batch of calls."""
        self.me = me
        self.clock = clock
        self.rng = rng
        self.incarnations = incarnations
        self.handlers: dict[RpcMethod, Handler] = {RpcMethod.HELLO: lambda *_: b"", **handlers}
        self.set_request_id = set_request_id
        self.on_peer_activity = on_life
        self.pacer = pacer or IdlePacer(clock)
        self.refused: dict[str, int] = {}  # rejected callers, by reason
        self.requires_piece_checksums = False  # of callers (node.cluster.state.upgrade)
        self._peers = {peer: peer for peer in peers}  # addresses by id
        self._upload = upload
        self._download = download
        self._sessions: dict[bytes, _InboundSession] = {}

    async def accept(self, kind: str, stream: InboundPeerStream) -> None:
        """Serves one stream until it ends. Raises TargetFailed or PeerRefused to end it with a message."""
        try:
            if kind == "frames":
                await self._serve_rpc_connection(stream)
            elif kind == "upload":
                await self._serve_upload(stream)
            elif kind == "download":
                await self._serve_download(stream)
            else:
                raise PeerRefused(BAD_MESSAGE, f"unknown stream kind: {kind}")
        except DecodeError as error:
            raise self.record_rejected_caller(
                PeerRefused(BAD_MESSAGE, "malformed peer message")
            ) from error

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        """Admits these callers from now on, and closes the links of all others."""
        self._peers = dict(addresses)
        for session in list(self._sessions.values()):
            if session.peer not in addresses:
                session.close()

    def disconnect_peer(self, peer: str) -> None:
        """Closes the links and stalled transfers of a peer that was declared offline."""
        for session in list(self._sessions.values()):
            if session.peer == peer:
                session.close()

    def count_transfers(self) -> int:
        return sum(len(session.transfers) for session in self._sessions.values())

    def count_running_calls(self) -> int:
        return sum(session.running for session in self._sessions.values())

    def close_stale_sessions(self, peer: str) -> None:
        current = self.incarnations.highest_seen(peer)
        for session in list(self._sessions.values()):
            if session.peer == peer and session.incarnation < current:
                session.close()

    # ---- links --------------------------------------------------------------------------------------
    async def _serve_rpc_connection(self, stream: InboundPeerStream) -> None:
        try:
            async with asyncio.timeout(limits.SLOWEST_PEER_S):
                session = await self._authenticate_caller(stream)
        except TimeoutError:
            raise TargetFailed("handshake timed out") from None
        if session.peer not in self._peers:
            return  # it was removed during the handshake
        self._sessions[session.name] = session
        try:
            await session.serve()
        finally:
            self._sessions.pop(session.name, None)
            session.mark_closed()

    async def _authenticate_caller(self, stream: InboundPeerStream) -> _InboundSession:
        hello = pb.Hello.FromString(await _receive_handshake_message(stream))
        challenge = pb.Challenge(
            node=self.me.node,
            incarnation=self.me.incarnation,
            nonce=self.rng.bytes(auth.NONCE_BYTES),
            session=self.rng.bytes(auth.SESSION_BYTES),
            proves_first=True,
        )
        try:
            self._validate_hello_message(hello)
        except PeerRefused as error:
            challenge.error, challenge.detail = encode_error(error)
            await stream.send(challenge.SerializeToString())
            raise self.record_rejected_caller(error) from None
        # Without proofs, the caller reports that the secrets differ.
        if auth.verify_hello(self.me.keys, hello):
            challenge.proofs.extend(auth.build_callee_proofs(self.me.keys, hello, challenge))
        await stream.send(challenge.SerializeToString())
        proof = pb.Proof.FromString(await _receive_handshake_message(stream))
        try:
            key = auth.verify_caller(self.me.keys, hello, challenge, proof.proof)
            if not self.incarnations.record_if_current(hello.node, hello.incarnation):
                raise self._stale_incarnation_error(hello.node)
        except PeerRefused as error:
            name, detail = encode_error(error)
            verdict = pb.Verdict(accepted=False, error=name, detail=detail)
            await stream.send(verdict.SerializeToString())
            raise self.record_rejected_caller(error) from None
        stream.mark_authenticated()
        if isinstance(stream, _AddressedStream):
            stream.record_caller_address(hello.address or hello.node)
        self.close_stale_sessions(hello.node)
        await stream.send(pb.Verdict(accepted=True).SerializeToString())
        return _InboundSession(self, stream, hello.node, hello.incarnation, challenge.session, key)

    def _validate_hello_message(self, hello: pb.Hello) -> None:
        if hello.protocol != auth.PROTOCOL:
            raise PeerRefused(
                WRONG_PROTOCOL,
                f"{self.me.node} uses peer protocol {auth.PROTOCOL}, but {hello.node} uses {hello.protocol}",
            )
        if hello.target != self.me.node:
            raise PeerRefused(
                WRONG_TARGET,
                f"this is {self.me.node}, not {hello.target}: check HOLDFAST_NODE and HOLDFAST_VOLUMES",
            )
        if hello.node not in self._peers:
            raise PeerRefused(
                UNKNOWN_NODE,
                f"{hello.node} is not in the volume list of {self.me.node}, or has left the cluster",
            )
        if hello.incarnation < self.incarnations.highest_seen(hello.node):
            raise self._stale_incarnation_error(hello.node)
        # Only a heartbeat can announce a new address.
        if (claimed := hello.address or hello.node) != self._peers[hello.node]:
            raise wrong_address_error(hello.node, claimed, self._peers[hello.node])
        if not hello.proofs:
            raise too_old_error(hello.node)
        if self.requires_piece_checksums and not hello.reads_piece_checksums:
            raise old_shard_format_error(hello.node)

    def _stale_incarnation_error(self, node: str) -> PeerRefused:
        current = self.incarnations.highest_seen(node)
        return PeerRefused(
            STALE_INCARNATION, f"{node} connected with a stale incarnation", current=current
        )

    def record_rejected_caller(self, error: PeerRefused) -> PeerRefused:
        self.refused[error.reason] = self.refused.get(error.reason, 0) + 1
        return error

    # ---- byte streams -----------------------------------------------------------------------------------
    async def _read_stream_header(
        self, stream: InboundPeerStream
    ) -> tuple[_InboundSession, CallContext, bytes]:
        try:
            async with asyncio.timeout(limits.SLOWEST_PEER_S):
                opening = pb.Opening.FromString(await _receive_handshake_message(stream))
        except TimeoutError:
            raise TargetFailed("timed out waiting for the stream header") from None
        except DecodeError:
            refusal = PeerRefused(BAD_MESSAGE, "malformed stream header")
            raise self.record_rejected_caller(refusal) from None
        session = self._sessions.get(opening.session)
        try:
            if session is None:
                raise PeerRefused(UNKNOWN_SESSION, "unknown or closed session")
            session.reject_if_peer_restarted()
            session.openings.verify(opening)
        except PeerRefused as error:
            raise self.record_rejected_caller(error) from None
        stream.mark_authenticated()
        context = CallContext(
            peer=session.peer,
            incarnation=session.incarnation,
            request_id=opening.request_id,
            deadline=self.clock.monotonic() + opening.bound_ms * _DEADLINE_S_PER_MS,
        )
        self.set_request_id(opening.request_id)
        return session, context, opening.header

    async def _serve_upload(self, stream: InboundPeerStream) -> None:
        ending = pb.Ending()
        try:
            session, context, header = await self._read_stream_header(stream)
            transfer = _InboundTransfer(session, stream)
            try:
                ending.payload = await self._upload(context, header, transfer.receive_chunks())
            finally:
                transfer.unregister()
        except TransferBroken:
            raise
        except Exception as error:  # every handler error is returned to the caller
            ending.error, ending.detail = encode_error(error)
        await stream.send(ending.SerializeToString())

    async def _serve_download(self, stream: InboundPeerStream) -> None:
        try:
            session, context, header = await self._read_stream_header(stream)
            source = self._download(context, header)
            first = await anext(source, None)
        except Exception as error:  # every handler error is returned to the caller
            name, detail = encode_error(error)
            await stream.send(pb.Ending(error=name, detail=detail).SerializeToString())
            return
        transfer = _InboundTransfer(session, stream)
        try:
            await stream.send(pb.Ending().SerializeToString())
            if first is not None:
                await transfer.send(first)
                async for data in source:
                    await transfer.send(data)
        finally:
            transfer.unregister()
            if isinstance(source, AsyncGenerator):
                await source.aclose()


class TransferBroken(TargetFailed):
    """A transfer's stream failed or stalled, so the error cannot be sent to the peer."""


class _InboundTransfer:
    """Applies the progress timeout to one byte stream, and aborts it if it stalls when its peer goes offline."""

    __slots__ = ("_clock", "_moved_at", "_session", "_stream")

    def __init__(self, session: _InboundSession, stream: InboundPeerStream) -> None:
        self._session = session
        self._stream = stream
        self._clock = session.inbound.clock
        self._moved_at = self._clock.monotonic()
        session.transfers[self] = None

    def unregister(self) -> None:
        self._session.transfers.pop(self, None)

    def abort_if_stalled(self) -> None:
        if self._clock.monotonic() - self._moved_at >= STANDSTILL_S:
            self._stream.abort()

    async def receive_chunks(self) -> AsyncIterator[bytes]:
        while True:
            data = await self._await_with_timeout(self._stream.receive(), limits.PEER_UPLOAD_IDLE_S)
            if data is None:
                raise TransferBroken("the upload ended before its end marker")
            if not data:
                return
            yield data

    async def send(self, data: bytes | memoryview) -> None:
        await self._await_with_timeout(self._stream.send(data), limits.PEER_DOWNLOAD_IDLE_S)

    async def _await_with_timeout[T](self, step: Awaitable[T], idle_s: float) -> T:
        try:
            async with asyncio.timeout(idle_s):
                result = await step
        except TimeoutError:
            raise TransferBroken(f"no progress for {idle_s:.3g} s") from None
        except TargetFailed as error:
            raise TransferBroken(str(error)) from error
        self._moved_at = self._clock.monotonic()
        self._session.inbound.on_peer_activity(self._session.peer)
        return result


class _InboundSession:
    """The server side of one authenticated RPC connection from a peer."""

    def __init__(
        self,
        inbound: PeerServer,
        stream: InboundPeerStream,
        peer: str,
        incarnation: int,
        name: bytes,
        key: bytes,
    ) -> None:
        self.inbound = inbound
        self.peer = peer
        self.incarnation = incarnation
        self.name = name
        self.openings = auth.StreamHeaderAuthenticator(key)
        self.transfers: dict[_InboundTransfer, None] = {}
        self._stream = stream
        self._incoming = auth.MessageAuthenticator(key, auth.TO_CALLEE)
        self._outgoing = auth.MessageAuthenticator(key, auth.TO_CALLER)
        self._replies: deque[tuple[int, bytes, str, str]] = deque()  # the fields of a Reply
        self._writer_wakeup: asyncio.Future[None] | None = None
        self.running = 0
        self._tasks: set[asyncio.Task[bytes]] = set()
        self._open = True

    def reject_if_peer_restarted(self) -> None:
        if self.incarnation < self.inbound.incarnations.highest_seen(self.peer):
            raise PeerRefused(STALE_INCARNATION, f"{self.peer} connected with a stale incarnation")

    def close(self) -> None:
        self._stream.abort()

    def mark_closed(self) -> None:
        """Marks the stream as closed. Replies of calls that are still running are discarded."""
        self._open = False
        for transfer in list(self.transfers):
            transfer.abort_if_stalled()

    async def serve(self) -> None:
        writer = asyncio.get_running_loop().create_task(
            self._write_replies(), name=f"replies to {self.peer}"
        )
        try:
            await self._read_and_dispatch_calls()
        finally:
            writer.cancel()
            await asyncio.gather(writer, return_exceptions=True)

    # ---- in -----------------------------------------------------------------------------------------
    async def _read_and_dispatch_calls(self) -> None:
        inbound = self.inbound
        while (message := await self._stream.receive()) is not None:
            try:
                body = self._incoming.verify(message)
                batch = pb.Batch.FromString(body)  # type: ignore[arg-type]  # as in node.cluster.rpc.link
                self.reject_if_peer_restarted()
            except PeerRefused as error:
                raise inbound.record_rejected_caller(error) from None
            inbound.on_peer_activity(self.peer)
            received_at = inbound.clock.monotonic()
            for call in batch.calls:
                self._dispatch(call, received_at)

    def _dispatch(self, call: pb.Call, received_at: float) -> None:
        inbound = self.inbound
        call_id, request_id = call.id, call.request_id
        inbound.set_request_id(request_id)
        if inbound.pacer.is_quiet and call.method not in POLLS:
            inbound.pacer.wake()
        context = CallContext(
            peer=self.peer,
            incarnation=self.incarnation,
            request_id=request_id,
            deadline=received_at + call.bound_ms * _DEADLINE_S_PER_MS,
        )
        try:
            handler = inbound.handlers.get(call.method)  # type: ignore[call-overload]
            if handler is None:
                raise TargetFailed(f"no handler for method {call.method}")
            if self.running >= limits.PEER_QUEUE_FRAMES:
                raise Shed(f"too many calls from {self.peer}: {self.running} running")
            response = handler(context, call.payload)
            if isinstance(response, bytes):
                if call_id:
                    self._queue_reply(call_id, response)
                return
            pending = (
                response
                if isinstance(response, asyncio.Future)
                else self._start_handler_task(response, call.bound_ms)
            )
        except Exception as error:  # every handler error is returned to the caller
            self._queue_error_reply(call_id, error)
            return
        self.running += 1
        pending.add_done_callback(partial(self._on_handler_done, call_id))

    def _start_handler_task(
        self, response: Awaitable[bytes], timeout_ms: int
    ) -> asyncio.Future[bytes]:
        loop = asyncio.get_running_loop()
        coroutine = response if inspect.iscoroutine(response) else _as_coroutine(response)
        task = loop.create_task(coroutine)
        self._tasks.add(task)
        timer = loop.call_later(timeout_ms * 0.001 + OVERTIME_S, task.cancel)

        def ended(done: asyncio.Task[bytes]) -> None:
            timer.cancel()
            self._tasks.discard(done)

        task.add_done_callback(ended)
        return task

    def _on_handler_done(self, call_id: int, done: asyncio.Future[bytes]) -> None:
        self.running -= 1
        if done.cancelled():
            self._queue_error_reply(call_id, TargetFailed("the call was cancelled by the receiver"))
            return
        error = done.exception()
        if error is None and isinstance(done.result(), bytes):
            self._queue_reply(call_id, done.result())
        else:
            self._queue_error_reply(call_id, error or TypeError("the handler did not return bytes"))

    # ---- out ----------------------------------------------------------------------------------------
    def _queue_reply(self, call_id: int, payload: bytes, error: str = "", detail: str = "") -> None:
        if call_id and self._open:
            self._replies.append((call_id, payload, error, detail))
            if self._writer_wakeup is not None:
                call_after_pending_io(
                    self._writer_wakeup.get_loop(), resolve_if_pending, self._writer_wakeup
                )
                self._writer_wakeup = None

    def _queue_error_reply(self, call_id: int, error: BaseException) -> None:
        self._queue_reply(call_id, b"", *encode_error(error))

    async def _write_replies(self) -> None:
        loop = asyncio.get_running_loop()
        try:
            while True:
                if not self._replies:
                    self._writer_wakeup = loop.create_future()
                    await self._writer_wakeup
                await self._stream.send(self._outgoing.sign(*self._encode_reply_batch()))
        except Exception:  # a session must not outlive its writer
            self._stream.abort()  # wakes the reader, which ends the session
            raise

    def _encode_reply_batch(self) -> list[bytes]:
        batch, size = pb.Batch(), 0
        parts: list[bytes] = []
        while self._replies and size < limits.PEER_FRAME_BYTES:
            call_id, payload, error, detail = self._replies.popleft()
            if len(payload) < LARGE_PAYLOAD_BYTES:
                batch.replies.add(id=call_id, payload=payload, error=error, detail=detail)
            else:
                reply = pb.Reply(id=call_id, error=error, detail=detail)
                parts += drain_with_payload(batch, reply, payload)
            size += len(payload)
        return [*parts, batch.SerializeToString()]


async def _as_coroutine(response: Awaitable[bytes]) -> bytes:
    return await response


async def _receive_handshake_message(stream: InboundPeerStream) -> bytes:
    message = await stream.receive()
    if message is None:
        raise TargetFailed("the caller closed the connection during the handshake")
    return message
