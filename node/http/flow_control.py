"""Flow control for one connection: applies backpressure to uploads and disconnects clients that stop reading."""

from __future__ import annotations

import asyncio

from node import limits


class FlowControl:
    """Pauses and resumes a transport's reading and writing. Repeated calls are harmless."""

    def __init__(self, loop: asyncio.AbstractEventLoop, transport: asyncio.Transport) -> None:
        self._loop = loop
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
