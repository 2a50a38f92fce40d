"""Maintains a connection to one peer for one traffic class (lane), with call batching and automatic reconnects.

After the handshake, a reader task and a writer task share one bidirectional stream. The writer sends everything
queued while its last batch was in flight, so batches grow with load and a single call is not delayed. A call has no
task or timer of its own: it is an entry in `_waiting`, and the guard applies its timeout.

When the stream breaks, waiting calls fail with TargetFailed. The link reconnects immediately after a working
session, and otherwise backs off from 100 ms to 1 s; a heartbeat (`end_reconnect_backoff`) ends the backoff. Calls queue
while the link is connecting and fail immediately during a backoff.

One-way messages release locks, and a lost release blocks its key for a lease. The link therefore keeps each one
until the peer has replied to a later call, and sends what is left again in its next session.
"""

from __future__ import annotations

import asyncio
import collections
import enum
from collections.abc import Callable
from dataclasses import dataclass

import msgspec
from google.protobuf.message import DecodeError

from node.base import limits
from node.base.errors import HoldfastError, Shed, TargetFailed
from node.cluster.rpc import auth
from node.cluster.rpc.batches import LARGE_PAYLOAD_BYTES, drain_with_payload
from node.cluster.rpc.errors import (
    BAD_MESSAGE,
    STALE_INCARNATION,
    WRONG_TARGET,
    PeerRefused,
    decode_error,
    too_old_error,
)
from node.cluster.rpc.methods import Lane, RpcMethod
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb
from node.runtime.interfaces import Clock, PeerConnection, PeerStream, PeerTransport, Rng
from node.runtime.system.scheduling import call_after_pending_io, resolve_if_pending

NOTIFY_DELAY_S = 0.005  # how long a one-way message waits to share a batch with a call

CONNECT_S: dict[Lane, float] = {
    Lane.HEARTBEAT: 1.0,
    Lane.FAST: 2.0,
    Lane.LOCK: 2.0,
    Lane.BULK: 3.0,
    Lane.CONTROL: 2.0,
}
BACKOFF_FIRST_S = 0.1
BACKOFF_CAP_S = 1.0
CALL_OVERHEAD_BYTES = 64


class LinkState(enum.StrEnum):
    DIALLING = "dialling"
    READY = "ready"
    PAUSING = "pausing"
    STOPPED = "stopped"


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeCredentials:
    """The name, incarnation and keys with which this process authenticates to peers."""

    node: str
    incarnation: int
    keys: auth.ClusterKeys


@dataclass(slots=True, kw_only=True)
class LinkSession:
    """The session ID, connection and authenticator with which shard transfers are opened on a link."""

    name: bytes
    connection: PeerConnection
    openings: auth.StreamHeaderAuthenticator


class _QueuedCall(msgspec.Struct):
    method: int
    payload: bytes
    expires_at: float
    request_id: str
    future: asyncio.Future[bytes] | None


class _UnconfirmedOneWayMessage(msgspec.Struct):
    message: _QueuedCall
    queued_at: float
    confirmed_by: int  # a reply to the call with this id, or to a later one


class PeerLink:
    """A persistent, authenticated connection to one peer for one traffic class."""

    backoff_cap_s = BACKOFF_CAP_S

    def __init__(
        self,
        peer: str,
        lane: Lane,
        *,
        me: NodeCredentials,
        wire: PeerTransport,
        incarnations: auth.IncarnationTable,
        clock: Clock,
        rng: Rng,
        on_ready: Callable[[PeerLink], None],
        on_lost: Callable[[PeerLink, HoldfastError], None],
    ) -> None:
        self.peer = peer
        self.address = peer
        self.own_address = me.node
        self.lane = lane
        self.state = LinkState.DIALLING
        self.session: LinkSession | None = None
        self.failures = 0  # consecutive connection attempts
        self._me = me
        self._wire = wire
        self._incarnations = incarnations
        self._clock = clock
        self._rng = rng
        self._on_ready = on_ready
        self._on_lost = on_lost
        self.on_peer_activity: Callable[[str], None] = lambda _peer: None
        self.get_timeout_extension_s: Callable[[], float] = float
        self._queue: collections.deque[_QueuedCall] = collections.deque()
        self._waiting: dict[int, asyncio.Future[bytes]] = {}
        self._next_id = 1
        # At most half a queue, so that resending leaves space for calls.
        self._unconfirmed: collections.deque[_UnconfirmedOneWayMessage] = collections.deque(
            maxlen=limits.PEER_QUEUE_FRAMES // 2
        )
        self._writer_wakeup: asyncio.Future[None] | None = None  # wakes the writer
        self._notify_timer: asyncio.TimerHandle | None = None  # flushes one-way messages
        self._pause: asyncio.Future[None] | None = None
        self._readiness: list[asyncio.Future[LinkSession]] = []
        self._stream: PeerStream | None = None
        self._skip_backoff = False  # reconnect without a backoff
        self._worked = False  # this session completed its handshake
        self._task: asyncio.Task[None] | None = None
        self._last_error: HoldfastError = TargetFailed(f"{peer}: not connected yet")

    @property
    def connect_timeout_s(self) -> float:
        """The time for a new session. It takes up to five round trips, so the extension counts twice."""
        return CONNECT_S[self.lane] + 2 * self.get_timeout_extension_s()

    # ---- calls --------------------------------------------------------------------------------------
    def submit_call(
        self, method: RpcMethod, payload: bytes, expires_at: float, request_id: str
    ) -> asyncio.Future[bytes]:
        """Queues a call. The future completes with the reply, or fails when the link breaks."""
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        if self.state is LinkState.PAUSING or self.state is LinkState.STOPPED:
            future.set_exception(TargetFailed(str(self._last_error)))
            return future
        if len(self._queue) + len(self._waiting) >= limits.PEER_QUEUE_FRAMES:
            self._drop_finished_calls()
            if len(self._queue) + len(self._waiting) >= limits.PEER_QUEUE_FRAMES:
                future.set_exception(Shed(f"{self.peer} ({self.lane}): too many queued calls"))
                return future
        self._queue.append(_QueuedCall(method, payload, expires_at, request_id, future))
        if self._writer_wakeup is not None or self._notify_timer is not None:
            self._wake_writer()
        return future

    def send_one_way(
        self, method: RpcMethod, payload: bytes, expires_at: float, request_id: str
    ) -> None:
        """Queues a one-way message. It may arrive twice, or never if the peer stays offline.

        It is sent with the next call, or alone after NOTIFY_DELAY_S.
        """
        message = _QueuedCall(method, payload, expires_at, request_id, None)
        self._queue_one_way(message, self._clock.monotonic())

    def _queue_one_way(self, message: _QueuedCall, queued_at: float) -> None:
        # Calls get their ids as they leave the queue, so no earlier call has this one.
        later_call = self._next_id + len(self._queue)
        self._unconfirmed.append(_UnconfirmedOneWayMessage(message, queued_at, later_call))
        if self.state is LinkState.READY and len(self._queue) < limits.PEER_QUEUE_FRAMES:
            self._queue.append(message)
            if self._notify_timer is None:
                loop = asyncio.get_running_loop()
                self._notify_timer = loop.call_later(NOTIFY_DELAY_S, self._wake_writer)

    def hand_over_unconfirmed(self, other: PeerLink) -> None:
        """Sends the one-way messages that the last session may have lost on another link to the same peer."""
        for kept, message in self._renew_unconfirmed():
            other._queue_one_way(message, kept.queued_at)
        self._unconfirmed.clear()

    def _resend_unconfirmed(self) -> None:
        """Requeues the one-way messages that the last session may have lost, ahead of queued calls."""
        for kept, message in reversed(self._renew_unconfirmed()):
            kept.confirmed_by = self._next_id
            self._queue.appendleft(message)

    def _renew_unconfirmed(self) -> list[tuple[_UnconfirmedOneWayMessage, _QueuedCall]]:
        """Drops the one-way messages that are too old to matter, and returns the others with new timeouts."""
        now = self._clock.monotonic()
        while self._unconfirmed and now - self._unconfirmed[0].queued_at > limits.LOCK_LEASE_S:
            self._unconfirmed.popleft()
        replace = msgspec.structs.replace
        return [
            (kept, replace(kept.message, expires_at=kept.message.expires_at + now - kept.queued_at))
            for kept in self._unconfirmed
        ]

    def _wake_writer(self) -> None:
        if self._notify_timer is not None:
            self._notify_timer.cancel()
            self._notify_timer = None
        if self._writer_wakeup is not None:
            call_after_pending_io(
                self._writer_wakeup.get_loop(), resolve_if_pending, self._writer_wakeup
            )
            self._writer_wakeup = None

    def _drop_finished_calls(self) -> None:
        """Removes calls that timed out or were cancelled, since the peer may never reply to them."""
        self._waiting = {key: f for key, f in self._waiting.items() if not f.done()}
        self._queue = collections.deque(
            each for each in self._queue if each.future is None or not each.future.done()
        )

    # ---- lifecycle ----
    def start(self) -> None:
        self._task = asyncio.get_running_loop().create_task(
            self._reconnect_loop(), name=f"link {self.peer} {self.lane}"
        )

    async def stop(self) -> None:
        self.close("this node is stopping")
        if self._task is not None:
            await asyncio.gather(self._task, return_exceptions=True)

    def close(self, reason: str) -> None:
        """Ends the link for good, without waiting for its task."""
        self.state, self._last_error = LinkState.STOPPED, TargetFailed(reason)
        if self._task is not None:
            self._task.cancel()
        self._fail_pending_calls(self._last_error)

    def set_addresses(self, address: str, own_address: str) -> None:
        """Sets the addresses for the next session. A working one is authenticated, so it continues."""
        if (address, own_address) != (self.address, self.own_address):
            self.address, self.own_address = address, own_address
            self.restart_connection_attempt()

    def end_reconnect_backoff(self) -> None:
        if self._pause is not None and not self._pause.done():
            self._pause.set_result(None)
            if self.state is LinkState.PAUSING:
                self.state = LinkState.DIALLING  # calls now queue instead of failing

    def restart_connection_attempt(self) -> None:
        """Restarts a connection attempt that began while the peer was offline and may be waiting for lost packets.

        Queued calls are kept, so the peer is usable as soon as it is reported online.
        """
        if self.state is LinkState.DIALLING and self._stream is not None:
            self._skip_backoff = True
            self._stream.abort()
        self.end_reconnect_backoff()

    def disconnect(self) -> None:
        """Drops the connection to a peer that was declared offline, so that the next one is new."""
        if self._stream is not None:
            self._last_error = TargetFailed(f"{self.peer} was declared offline")
            self.session = None
            if self.state is LinkState.READY:
                self.state = LinkState.PAUSING
            self._stream.abort()

    def wait_for_session(self) -> asyncio.Future[LinkSession]:
        """Returns a future for the session, which fails if the current connection attempt does."""
        future: asyncio.Future[LinkSession] = asyncio.get_running_loop().create_future()
        if self.session is not None:
            future.set_result(self.session)
        elif self.state is LinkState.DIALLING:
            self._readiness = [each for each in self._readiness if not each.done()]
            self._readiness.append(future)
        else:
            future.set_exception(TargetFailed(str(self._last_error)))
        return future

    async def _reconnect_loop(self) -> None:
        while True:
            self.state = LinkState.DIALLING
            self._worked = False
            try:
                await self._run_session()
            except HoldfastError as error:
                self._last_error = error
            except DecodeError:
                self._last_error = PeerRefused(BAD_MESSAGE, f"{self.peer}: malformed peer message")
            except Exception as error:  # no error may stop the link permanently
                self._last_error = TargetFailed(f"{self.peer}: {type(error).__name__}: {error}")
            finally:
                self.session = None
                self._stream = None
                stopped = self.state is LinkState.STOPPED
                self.state = LinkState.STOPPED if stopped else LinkState.PAUSING
                # An attempt aborted by `restart_connection_attempt` sent nothing, so its calls stay queued.
                if self._worked or not self._skip_backoff:
                    self._fail_pending_calls(self._last_error)
            if stopped:
                return
            failures = self.failures = 0 if self._worked else self.failures + 1
            self._on_lost(self, self._last_error)
            if self._skip_backoff:
                self._skip_backoff = False
            elif failures:
                await self._back_off(
                    min(self.backoff_cap_s, BACKOFF_FIRST_S * 2 ** min(failures - 1, 10))
                )

    async def _back_off(self, seconds: float) -> None:
        loop = asyncio.get_running_loop()
        pause = self._pause = loop.create_future()
        timer = loop.call_later(seconds * self._rng.uniform(0.8, 1.0), resolve_if_pending, pause)
        try:
            await pause
        finally:
            timer.cancel()
            self._pause = None

    def _fail_pending_calls(self, error: HoldfastError) -> None:
        broken = TargetFailed(f"{self.peer} ({self.lane}): {error}")
        waiting, self._waiting = self._waiting, {}
        queue, self._queue = self._queue, collections.deque()
        readiness, self._readiness = self._readiness, []
        for future in (*waiting.values(), *(each.future for each in queue), *readiness):
            if future is not None and not future.done():
                future.set_exception(broken)

    # ---- one session -----------------------------------------------------------------------------------
    def _dial(self) -> PeerConnection:
        return self._wire.dial(self.address, self.lane)

    async def _run_session(self) -> None:
        connection = self._dial()
        try:
            stream = self._stream = connection.open("frames")
            timeout_s = self.connect_timeout_s
            try:
                async with asyncio.timeout(timeout_s):
                    name, key = await self._authenticate(stream)
            except TimeoutError:
                raise TargetFailed(
                    f"{self.peer}: handshake timed out after {timeout_s:.3g} s"
                ) from None
            self.session = LinkSession(
                name=name, connection=connection, openings=auth.StreamHeaderAuthenticator(key)
            )
            self.state = LinkState.READY
            self._worked = True
            self._resend_unconfirmed()
            for ready in self._readiness:
                if not ready.done():
                    ready.set_result(self.session)
            self._readiness = []
            self._on_ready(self)
            await self._exchange_messages(stream, key)
            raise TargetFailed(f"{self.peer} closed the connection")
        finally:
            connection.close()

    async def _authenticate(self, stream: PeerStream) -> tuple[bytes, bytes]:
        hello = pb.Hello(
            protocol=auth.PROTOCOL,
            node=self._me.node,
            target=self.peer,
            incarnation=self._me.incarnation,
            lane=self.lane,
            address="" if self.own_address == self._me.node else self.own_address,
            nonce=self._rng.bytes(auth.NONCE_BYTES),
            reads_piece_checksums=True,
        )
        hello.proofs.extend(auth.build_hello_proofs(self._me.keys, hello))
        await stream.send(hello.SerializeToString())
        challenge = pb.Challenge.FromString(await self._receive_handshake_message(stream))
        if challenge.error:
            raise decode_error(self.peer, challenge.error, challenge.detail)
        try:
            proof, key = auth.answer_challenge(self._me.keys, hello, challenge)
        except PeerRefused:
            # Send an empty proof first, so that the peer also counts and reports the mismatch.
            await stream.send(pb.Proof().SerializeToString())
            await stream.receive()
            raise
        if challenge.node != self.peer:
            raise PeerRefused(
                WRONG_TARGET,
                f"{self.peer} identifies itself as {challenge.node}: check HOLDFAST_VOLUMES",
            )
        if not self._incarnations.record_if_current(self.peer, challenge.incarnation):
            raise PeerRefused(STALE_INCARNATION, f"{self.peer} responded with a stale incarnation")
        if not challenge.proves_first:
            raise too_old_error(self.peer)
        await stream.send(pb.Proof(proof=proof).SerializeToString())
        verdict = pb.Verdict.FromString(await self._receive_handshake_message(stream))
        if not verdict.accepted:
            raise decode_error(self.peer, verdict.error, verdict.detail)
        return challenge.session, key

    async def _receive_handshake_message(self, stream: PeerStream) -> bytes:
        message = await stream.receive()
        if message is None:
            raise TargetFailed(f"{self.peer} closed the connection during the handshake")
        return message

    async def _exchange_messages(self, stream: PeerStream, key: bytes) -> None:
        writer = asyncio.get_running_loop().create_task(
            self._write_calls(stream, auth.MessageAuthenticator(key, auth.TO_CALLEE)),
            name=f"link writer {self.peer} {self.lane}",
        )
        try:
            authenticator = auth.MessageAuthenticator(key, auth.TO_CALLER)
            while (message := await stream.receive()) is not None:
                self._deliver_replies(authenticator.verify(message))
        finally:
            writer.cancel()
            await asyncio.gather(writer, return_exceptions=True)

    def _deliver_replies(self, body: memoryview) -> None:
        """Delivers a batch of replies. Batch objects are not reused, because they free memory only when dropped."""
        batch = pb.Batch.FromString(body)  # type: ignore[arg-type]  # it takes any buffer
        self.on_peer_activity(self.peer)
        unconfirmed = self._unconfirmed
        for reply in batch.replies:
            while unconfirmed and unconfirmed[0].confirmed_by <= reply.id:
                unconfirmed.popleft()
            future = self._waiting.pop(reply.id, None)
            if future is None or future.done():
                continue  # timed out or cancelled
            if reply.error:
                future.set_exception(decode_error(self.peer, reply.error, reply.detail))
            else:
                future.set_result(reply.payload)

    async def _write_calls(
        self, stream: PeerStream, authenticator: auth.MessageAuthenticator
    ) -> None:
        loop = asyncio.get_running_loop()
        try:
            while True:
                if not self._queue:
                    self._writer_wakeup = loop.create_future()
                    await self._writer_wakeup
                if parts := self._encode_call_batch():
                    await stream.send(authenticator.sign(*parts))
        except Exception as error:  # a session must not outlive its writer
            if isinstance(error, TargetFailed):
                self._last_error = error
            stream.abort()  # wakes the reader, which ends the session
            raise

    def _encode_call_batch(self) -> list[bytes]:
        """Encodes queued calls, up to one frame, and skips those that have already completed."""
        now = self._clock.monotonic()
        batch = pb.Batch()
        parts: list[bytes] = []
        size = 0
        queue = self._queue
        while queue and size < limits.PEER_FRAME_BYTES:
            outgoing = queue.popleft()
            future = outgoing.future
            call_id = 0
            if future is not None:
                if future.done():
                    continue
                call_id = self._next_id
                self._next_id = call_id + 1
                self._waiting[call_id] = future
            method, payload, request_id = outgoing.method, outgoing.payload, outgoing.request_id
            bound_ms = max(1, int((outgoing.expires_at - now) * 1000))
            if len(payload) < LARGE_PAYLOAD_BYTES:
                batch.calls.add(
                    id=call_id,
                    method=method,
                    bound_ms=bound_ms,
                    payload=payload,
                    request_id=request_id,
                )
            else:
                call = pb.Call(id=call_id, method=method, bound_ms=bound_ms, request_id=request_id)
                parts += drain_with_payload(batch, call, payload)
            size += len(payload) + CALL_OVERHEAD_BYTES
        return [*parts, batch.SerializeToString()] if size else []
