"""Flow control for one connection: applies backpressure to uploads and disconnects clients that stop reading."""

from __future__ import annotations

import asyncio

from node.api.http.input_budget import InputBudget
from node.base import limits


class FlowControl:
    """Pauses and resumes a transport's reading and writing. Repeated calls are harmless."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, transport: asyncio.Transport, unread: InputBudget
    ) -> None:
        self._loop = loop
        self._unread = unread
        self._transport = transport
        self._is_reading = True
        self._writable = asyncio.Event()
        self._writable.set()
        self._timer: asyncio.TimerHandle | None = None
        self.write_paused = False

    def pause_reading(self) -> None:
        if self._is_reading:
            self._is_reading = False
            self._transport.pause_reading()

    def resume_reading(self) -> None:
        if not self._is_reading:
            self._is_reading = True
            self._transport.resume_reading()

    def hold_unread_response(self, size_bytes: int) -> None:
        """Counts a finished response that the kernel has not taken, and which no request limit covers any longer."""
        # A single large response, such as an export, must not abort itself.
        self._unread.hold(self._transport, min(size_bytes, self._unread.max_bytes // 4))

    # ---- called by the transport -----------------------------------------------------------------
    def pause_writing(self) -> None:
        self.write_paused = True
        self._writable.clear()
        if self._timer is None:
            self._start_stall_timer()

    def resume_writing(self) -> None:
        """Wakes the writer. Also called when the connection is lost."""
        self.write_paused = False
        self._writable.set()
        self._unread.hold(self._transport, 0)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    async def drain(self) -> None:
        """Waits until the kernel has accepted all data, or the connection is aborted for lack of progress."""
        await self._writable.wait()

    def _start_stall_timer(self) -> None:
        self._timer = self._loop.call_later(
            limits.BODY_PROGRESS_TIMEOUT_S,
            self._abort_if_stalled,
            self._transport.get_write_buffer_size(),
        )

    def _abort_if_stalled(self, buffered_before: int) -> None:
        self._timer = None
        if self._transport.get_write_buffer_size() >= buffered_before:
            self._transport.abort()
        else:
            self._start_stall_timer()
