"""Uploads and downloads of shard data between nodes, with one stream per transfer.

An upload is an Opening, raw data messages, an empty end marker, and the peer's Ending. The marker is needed because
the receiver cannot distinguish a half-close from a cancellation. A download is an Opening, the peer's Ending
(accepted or rejected), raw data messages and the end of the stream.

A transfer fails with TargetFailed after `attempt_s` without progress, unless the cluster is saturated. When the peer
is declared offline, only stalled transfers fail, so that a late heartbeat cannot cut a busy stream.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from node.base import limits
from node.base.errors import DeadlineExceeded, HoldfastError, Shed, TargetFailed
from node.cluster.rpc.errors import decode_error
from node.cluster.rpc.link import LinkSession, PeerLink
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb
from node.runtime.guard.extensible_timeout import ExtensibleTimeout
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import PEER_METHODS
from node.runtime.guard.targets import CallTarget
from node.runtime.interfaces import Clock, PeerStream

PATH = "peer"
END_MARK = b""
STANDSTILL_S = 1.0  # a transfer idle for this long fails when its peer is declared offline
UPLOAD_FINISH_S = 10.0  # the receiver syncs before it replies
ENDING_WAIT_S = 0.5  # wait for the error from a receiver that closed early


class TransferContext:
    """The state that a node's transfers share, including their counts against the upload and download limits."""

    def __init__(self, *, guard: Guard, clock: Clock, request_id: Callable[[], str]) -> None:
        self.guard = guard
        self.clock = clock
        self.request_id = request_id
        self.running = {"upload": 0, "download": 0}


class _Transfer:
    """The base of ShardUpload and ShardDownload: admission, the progress timeout and outcome reporting."""

    name = ""

    def __init__(
        self,
        streams: TransferContext,
        link: PeerLink,
        target: CallTarget,
        header: bytes,
        deadline: float,
    ) -> None:
        self.peer = link.peer
        self._streams = streams
        self._link = link
        self._target = target
        self._header = header
        self._policy = PEER_METHODS[self.name]
        self._stream: PeerStream | None = None
        self._ticket = 0
        self._over = True  # until it is admitted
        self._failed: HoldfastError | None = None
        now = streams.clock.monotonic()
        self._began = now
        self._moved_at = now
        self._deadline = min(deadline, now + limits.TRANSFER_LIMIT_S)

    @property
    def is_aborted(self) -> bool:
        return self._failed is not None

    async def _open_stream(self) -> PeerStream:
        streams = self._streams
        running = streams.running[self.name]
        if running >= self._policy.max_running:
            raise Shed(f"{self.peer}: {running} {self.name}s in progress")
        self._ticket = streams.guard.admit_call(self._target)
        self._over = False
        streams.running[self.name] += 1
        self._target.waiting[self] = self._on_peer_offline
        try:
            session: LinkSession = await self._await_with_timeout(
                self._link.wait_for_session(), self._link.connect_timeout_s
            )
            stream = self._stream = session.connection.open(self.name)
            left_ms = int((self._deadline - streams.clock.monotonic()) * 1000)
            opening = pb.Opening(
                session=session.name,
                bound_ms=max(1, min(left_ms, 0xFFFFFFFF)),
                request_id=streams.request_id(),
                header=self._header,
            )
            session.openings.sign(opening)
            await self._await_with_timeout(
                stream.send(opening.SerializeToString()), self._policy.attempt_s
            )
        except BaseException as error:
            self._record_outcome(error)
            raise
        return stream

    async def _await_with_timeout[T](self, step: Awaitable[T], timeout_s: float) -> T:
        """Awaits one step of the transfer for `timeout_s`, or longer on a saturated cluster, up to the deadline."""
        clock, backpressure, target = (
            self._streams.clock,
            self._streams.guard.backpressure,
            self._target,
        )
        began = target.waiting_since[self] = clock.monotonic()
        left_s = self._deadline - began

        def extended_s() -> float:
            delays = backpressure.refresh()
            if not delays.streams_s:
                return min(timeout_s, left_s)
            # Drives that stall stop counting as saturated, so the peer is still making progress. On a congested
            # network, one frame can take longer than a stall may.
            is_slow = delays.drives_s or delays.heartbeats_s
            progress_at = clock.monotonic() if is_slow else max(began, target.progress_at)
            return min(
                progress_at - began + limits.STALL_TIMEOUT_S, limits.MAX_QUEUE_WAIT_S, left_s
            )

        try:
            async with ExtensibleTimeout(max(0.0, min(timeout_s, left_s)), extended_s):
                result = await step
        except TimeoutError:
            waited_s = clock.monotonic() - began
            if left_s <= max(timeout_s, waited_s):
                raise DeadlineExceeded(f"{self.peer}: {self.name} reached its deadline") from None
            raise TargetFailed(
                f"{self.peer}: {self.name} made no progress for {waited_s:.2g} s"
            ) from None
        except TargetFailed as error:
            if self._failed is not None:
                raise self._failed from error
            raise
        finally:
            target.waiting_since.pop(self, None)
        self._moved_at = now = clock.monotonic()
        if now - began >= limits.NOTICEABLE_DELAY_S:
            target.record_delayed_response(now - began, now)
        return result

    def _parse_reply(self, message: bytes | None) -> bytes:
        if message is None:
            raise TargetFailed(f"{self.peer}: the {self.name} ended without a reply")
        ending = pb.Ending.FromString(message)
        if ending.error:
            raise decode_error(self.peer, ending.error, ending.detail)
        return ending.payload

    def _report_early_success_to_breaker(self) -> None:
        """Reports success early, so that a breaker's probe does not last for the whole transfer."""
        if self._ticket:
            self._streams.guard.record_success(self._target, self._ticket, 0.0)
            self._ticket = 0

    def _on_peer_offline(self, error: HoldfastError) -> None:
        if self._streams.clock.monotonic() - self._moved_at >= STANDSTILL_S:
            self._failed = error
            if self._stream is not None:
                self._stream.abort()

    def _record_outcome(self, error: BaseException | None) -> None:
        """Records the outcome once, updates the breaker, and aborts the stream on failure."""
        if self._over:
            return
        self._over = True
        streams = self._streams
        streams.running[self.name] -= 1
        self._target.waiting.pop(self, None)
        seconds = streams.clock.monotonic() - self._began
        if error is None:
            outcome = "ok"
            # A transfer's duration depends on its size, so it is not a latency sample.
            streams.guard.record_success(self._target, self._ticket, 0.0)
        elif isinstance(error, HoldfastError):
            outcome = streams.guard.record_error(
                self._target, self._ticket, error, 0.0, expired_blames=False
            )
        else:
            outcome = "cancelled"
            self._target.breaker.record_inconclusive(self._ticket)
        streams.guard.observer.record_call_durations(PATH, self.name, outcome, seconds)
        if error is not None and self._stream is not None:
            self._stream.abort()


def has_live_transfer(target: CallTarget) -> bool:
    """Returns whether a transfer to a peer that was just declared offline is still making progress."""
    return any(isinstance(each, _Transfer) and not each.is_aborted for each in target.waiting)


def _suppress_unawaited_error(answer: asyncio.Task[bytes | None]) -> None:
    if not answer.cancelled():
        answer.exception()


class ShardUpload(_Transfer):
    """Streams shard data to a peer, for one task at a time. Call `send` repeatedly, then `finish` or `abort`."""

    name = "upload"

    _answer: asyncio.Task[bytes | None] | None = None

    async def open(self) -> None:
        stream = await self._open_stream()
        # Await the reply from the start: a receiver that fails early sends its error, which cannot be read after a
        # failed send.
        self._answer = asyncio.get_running_loop().create_task(stream.receive())
        self._answer.add_done_callback(_suppress_unawaited_error)

    async def send(self, data: bytes | memoryview) -> None:
        """Sends up to limits.PEER_FRAME_BYTES. On return, flow control allows more and `data` may be reused."""
        assert len(data) <= limits.PEER_MAX_MESSAGE_BYTES
        if not data:
            return  # an empty message is the end mark
        stream, answer = self._require_open_stream()
        try:
            if answer.done():
                raise TargetFailed(f"{self.peer}: the receiver aborted the upload")
            await self._await_with_timeout(stream.send(data), self._policy.attempt_s)
            self._report_early_success_to_breaker()
        except TargetFailed as error:
            reported = (
                error
                if self._failed is not None
                else await self._read_receiver_error(answer, error)
            )
            self._record_outcome(reported)
            raise reported from error
        except BaseException as error:
            self._record_outcome(error)
            raise

    async def finish(self) -> bytes:
        """Ends the data and returns the peer's reply."""
        stream, answer = self._require_open_stream()
        try:
            await self._await_with_timeout(stream.send(END_MARK), self._policy.attempt_s)
            await self._await_with_timeout(stream.half_close(), self._policy.attempt_s)
            message = await self._await_with_timeout(answer, UPLOAD_FINISH_S)
            reply = self._parse_reply(message)
        except BaseException as error:
            self._record_outcome(error)
            raise
        self._record_outcome(None)
        return reply

    def abort(self) -> None:
        """Aborts the transfer. The receiver discards what it has received."""
        self._record_outcome(asyncio.CancelledError())

    def _record_outcome(self, error: BaseException | None) -> None:
        super()._record_outcome(error)
        if self._answer is not None:
            self._answer.cancel()

    def _require_open_stream(self) -> tuple[PeerStream, asyncio.Task[bytes | None]]:
        if self._failed is not None:
            raise self._failed
        if self._stream is None or self._answer is None or self._over:
            raise TargetFailed(f"{self.peer}: the upload has already ended")
        return self._stream, self._answer

    async def _read_receiver_error(
        self, answer: asyncio.Task[bytes | None], error: HoldfastError
    ) -> HoldfastError:
        """Returns the error that the receiver sent before closing, or `error` if there is none."""
        try:
            async with asyncio.timeout(ENDING_WAIT_S):
                self._parse_reply(await answer)
        except HoldfastError as reported:
            return reported if getattr(reported, "answered", False) else error
        except TimeoutError:
            pass
        return error


class ShardDownload(_Transfer):
    """Streams shard data from a peer, for one task at a time. Iterate over it, and call `close` to stop early."""

    name = "download"
    _closed = False

    def __aiter__(self) -> ShardDownload:
        return self

    async def __anext__(self) -> bytes:
        if self._closed:
            raise StopAsyncIteration
        try:
            stream = self._stream
            if stream is None:
                stream = await self._open_and_await_acceptance()
            data = await self._await_with_timeout(stream.receive(), self._policy.attempt_s)
        except BaseException as error:
            self._closed = True
            self._record_outcome(error)
            raise
        if data is None:
            self._closed = True
            self._record_outcome(None)
            raise StopAsyncIteration
        return data

    async def _open_and_await_acceptance(self) -> PeerStream:
        stream = await self._open_stream()
        self._parse_reply(await self._await_with_timeout(stream.receive(), self._policy.attempt_s))
        self._report_early_success_to_breaker()
        return stream

    def close(self) -> None:
        """Stops the download on both sides."""
        if not self._closed:
            self._closed = True
            if self._stream is not None:
                self._record_outcome(asyncio.CancelledError())
