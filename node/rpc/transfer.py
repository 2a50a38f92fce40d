"""Uploads and downloads of shard data between nodes, with one stream per transfer.

An upload is an Opening, raw data messages, an empty end marker, and the peer's Ending. The marker is needed because
the receiver cannot distinguish a half-close from a cancellation. A download is an Opening, the peer's Ending
(accepted or rejected), raw data messages and the end of the stream.

A transfer fails with TargetFailed after `attempt_s` without progress. When the peer is declared offline, only
stalled transfers fail, so that a late heartbeat cannot cut a busy stream.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from node import limits
from node.errors import DeadlineExceeded, HoldfastError, Shed, TargetFailed
from node.guard.guard import Guard
from node.guard.policy import PEER_METHODS
from node.guard.targets import Target
from node.rpc.errors import decode_error
from node.rpc.link import CONNECT_S, Link, Session
from node.rpc.wire.holdfast import peer_pb2 as pb
from node.runtime.interfaces import Clock, WireStream

T = TypeVar("T")

PATH = "peer"
END_MARK = b""
STANDSTILL_S = 1.0  # a transfer idle for this long fails when its peer is declared offline
UPLOAD_FINISH_S = 10.0  # the receiver syncs before it replies
ENDING_WAIT_S = 0.5  # wait for the error from a receiver that closed early


class TransferManager:
    """The state that a node's transfers share, including their counts against the upload and download limits."""

    def __init__(self, *, guard: Guard, clock: Clock, request_id: Callable[[], str]) -> None:
        self.guard = guard
        self.clock = clock
        self.request_id = request_id
        self.running = {"upload": 0, "download": 0}


class _Transfer:
    """The base of Upload and Download: admission, the progress timeout and outcome reporting."""

    name = ""

    def __init__(
        self, streams: TransferManager, link: Link, target: Target, header: bytes, deadline: float
    ) -> None:
        self.peer = link.peer
        self._streams = streams
        self._link = link
        self._target = target
        self._header = header
        self._policy = PEER_METHODS[self.name]
        self._stream: WireStream | None = None
        self._ticket = 0
        self._over = True  # until it is admitted
        self._failed: HoldfastError | None = None
        now = streams.clock.monotonic()
        self._began = now
        self._moved_at = now
        self._deadline = min(deadline, now + limits.TRANSFER_LIMIT_S)

    async def _open(self) -> WireStream:
        streams = self._streams
        running = streams.running[self.name]
        if running >= self._policy.max_running:
            raise Shed(f"{self.peer}: {running} {self.name}s in progress")
        self._ticket = streams.guard.admit(self._target)
        self._over = False
        streams.running[self.name] += 1
        self._target.waiting[self] = self._dead_verdict
        try:
            session: Session = await self._bounded(self._link.ready(), CONNECT_S[self._link.lane])
            stream = self._stream = session.connection.open(self.name)
            left_ms = int((self._deadline - streams.clock.monotonic()) * 1000)
            opening = pb.Opening(
                session=session.name,
                bound_ms=max(1, min(left_ms, 0xFFFFFFFF)),
                request_id=streams.request_id(),
                header=self._header,
            )
            session.openings.seal(opening)
            await self._bounded(stream.send(opening.SerializeToString()), self._policy.attempt_s)
        except BaseException as error:
            self._end(error)
            raise
        return stream

    async def _bounded(self, step: Awaitable[T], timeout_s: float) -> T:
        """Awaits one step of the transfer for at most `timeout_s`, and never past the deadline."""
        clock = self._streams.clock
        left_s = self._deadline - clock.monotonic()
        timeout = asyncio.timeout(max(0.0, min(timeout_s, left_s)))
        try:
            async with timeout:
                result = await step
        except TimeoutError:
            if left_s <= timeout_s:
                raise DeadlineExceeded(f"{self.peer}: {self.name} reached its deadline") from None
            raise TargetFailed(
                f"{self.peer}: {self.name} made no progress for {timeout_s:.3g} s"
            ) from None
        except TargetFailed as error:
            if self._failed is not None:
                raise self._failed from error
            raise
        self._moved_at = clock.monotonic()
        return result

    def _ending(self, message: bytes | None) -> bytes:
        if message is None:
            raise TargetFailed(f"{self.peer}: the {self.name} ended without a reply")
        ending = pb.Ending.FromString(message)
        if ending.error:
            raise decode_error(self.peer, ending.error, ending.detail)
        return ending.payload

    def _well(self) -> None:
        """Reports success early, so that a breaker's probe does not last for the whole transfer."""
        if self._ticket:
            self._streams.guard.succeeded(self._target, self._ticket, 0.0)
            self._ticket = 0

    def _dead_verdict(self, error: HoldfastError) -> None:
        if self._streams.clock.monotonic() - self._moved_at >= STANDSTILL_S:
            self._failed = error
            if self._stream is not None:
                self._stream.abort()

    def _end(self, error: BaseException | None) -> None:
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
            streams.guard.succeeded(self._target, self._ticket, 0.0)
        elif isinstance(error, HoldfastError):
            outcome = streams.guard.classify(
                self._target, self._ticket, error, 0.0, expired_blames=False
            )
        else:
            outcome = "cancelled"
            self._target.breaker.neutral(self._ticket)
        streams.guard.observer.guard_outcome(PATH, self.name, outcome, seconds)
        if error is not None and self._stream is not None:
            self._stream.abort()


def _retrieve_exception(answer: asyncio.Task[bytes | None]) -> None:
    """Prevents asyncio from logging the error of a reply that is no longer awaited."""
    if not answer.cancelled():
        answer.exception()


class Upload(_Transfer):
    """Streams shard data to a peer, for one task at a time. Call `send` repeatedly, then `finish` or `abort`."""

    name = "upload"

    _answer: asyncio.Task[bytes | None] | None = None

    async def open(self) -> None:
        stream = await self._open()
        # Await the reply from the start: a receiver that fails early sends its error, which cannot be read after a
        # failed send.
        self._answer = asyncio.get_running_loop().create_task(stream.receive())
        self._answer.add_done_callback(_retrieve_exception)

    async def send(self, data: bytes | memoryview) -> None:
        """Sends up to limits.PEER_FRAME_BYTES. On return, flow control allows more and `data` may be reused."""
        assert len(data) <= limits.PEER_MAX_MESSAGE_BYTES
        if not data:
            return  # an empty message is the end mark
        stream, answer = self._usable()
        try:
            if answer.done():
                raise TargetFailed(f"{self.peer}: the receiver aborted the upload")
            await self._bounded(stream.send(data), self._policy.attempt_s)
            self._well()
        except TargetFailed as error:
            reported = (
                error if self._failed is not None else await self._reported_error(answer, error)
            )
            self._end(reported)
            raise reported from error
        except BaseException as error:
            self._end(error)
            raise

    async def finish(self) -> bytes:
        """Ends the data and returns the peer's reply."""
        stream, answer = self._usable()
        try:
            await self._bounded(stream.send(END_MARK), self._policy.attempt_s)
            await self._bounded(stream.end(), self._policy.attempt_s)
            message = await self._bounded(answer, UPLOAD_FINISH_S)
            reply = self._ending(message)
        except BaseException as error:
            self._end(error)
            raise
        self._end(None)
        return reply

    def abort(self) -> None:
        """Aborts the transfer. The receiver discards what it has received."""
        self._end(asyncio.CancelledError())

    def _end(self, error: BaseException | None) -> None:
        super()._end(error)
        if self._answer is not None:
            self._answer.cancel()

    def _usable(self) -> tuple[WireStream, asyncio.Task[bytes | None]]:
        if self._failed is not None:
            raise self._failed
        if self._stream is None or self._answer is None or self._over:
            raise TargetFailed(f"{self.peer}: the upload has already ended")
        return self._stream, self._answer

    async def _reported_error(
        self, answer: asyncio.Task[bytes | None], error: HoldfastError
    ) -> HoldfastError:
        """Returns the error that the receiver sent before closing, or `error` if there is none."""
        try:
            async with asyncio.timeout(ENDING_WAIT_S):
                self._ending(await answer)
        except HoldfastError as reported:
            return reported if getattr(reported, "answered", False) else error
        except TimeoutError:
            pass
        return error


class Download(_Transfer):
    """Streams shard data from a peer, for one task at a time. Iterate over it, and call `close` to stop early."""

    name = "download"
    _closed = False

    def __aiter__(self) -> Download:
        return self

    async def __anext__(self) -> bytes:
        if self._closed:
            raise StopAsyncIteration
        try:
            stream = self._stream
            if stream is None:
                stream = await self._accepted()
            data = await self._bounded(stream.receive(), self._policy.attempt_s)
        except BaseException as error:
            self._closed = True
            self._end(error)
            raise
        if data is None:
            self._closed = True
            self._end(None)
            raise StopAsyncIteration
        return data

    async def _accepted(self) -> WireStream:
        stream = await self._open()
        self._ending(await self._bounded(stream.receive(), self._policy.attempt_s))
        self._well()
        return stream

    def close(self) -> None:
        """Stops the download on both sides."""
        if not self._closed:
            self._closed = True
            if self._stream is not None:
                self._end(asyncio.CancelledError())
