"""Reads an upload from the socket directly into its destination buffer.

The event loop, the parser and the request would each copy the body. For a plain body (Content-Length, not
aws-chunked), a DirectBodyReader therefore takes over the connection's reads:

    parser     the application requests the body      -> paused
    paused     a view is offered                      -> reading
    reading    the view is full                       -> paused (further data waits in the kernel)
               the request times out or is cancelled  -> paused (the view is released immediately)
    paused     the body is complete                   -> parser
               the response was sent before that      -> parser, and the connection closes

A view never extends past the end of the body, so the next request is left to the parser. The old parser has not
seen the body and cannot skip it, so the connection continues with a new one.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable

from node.api.http.flow_control import FlowControl

_NOTHING = memoryview(b"")


class DirectBodyReader(asyncio.BufferedProtocol):
    """Receives a request body straight into the caller's buffers. Other connection events go to `parser`."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        transport: asyncio.Transport,
        flow: FlowControl,
        parser: asyncio.Protocol,
        on_buffer_full: Callable[[], None],
    ) -> None:
        """Takes over the transport. `on_buffer_full` is called whenever an offered view is full."""
        self._loop = loop
        self._flow = flow
        self._transport = transport
        connection = transport.get_extra_info("socket")
        is_plain = connection is not None and transport.get_extra_info("sslcontext") is None
        self._descriptor: int | None = connection.fileno() if is_plain else None
        self._parser = parser
        self._on_full = on_buffer_full
        self._view = _NOTHING
        self._filled = 0
        self.last_progress_at = loop.time()  # when data last arrived, or the wait began
        flow.pause_reading()
        transport.set_protocol(self)

    def read_arrived(self, view: memoryview) -> int:
        """While paused, reads what the kernel already has, which saves two turns of the event loop."""
        # The descriptor of a closed transport may belong to another connection by now.
        if self._descriptor is None or self._transport.is_closing():
            return 0
        try:
            return os.readv(self._descriptor, [view])
        except OSError:  # no data yet, or a broken connection, which the transport will report
            return 0

    def start_reading(self, view: memoryview) -> None:
        """Reads into the non-empty `view` until it is full or withdrawn."""
        self._view, self._filled = view, 0
        self.last_progress_at = self._loop.time()
        self._flow.resume_reading()

    def stop_reading(self) -> int:
        """Stops writing into the view and returns the number of bytes written."""
        self._flow.pause_reading()
        self._view = _NOTHING
        return self._filled

    @property
    def is_full(self) -> bool:
        return self._filled == len(self._view)

    # ---- called by the transport -----------------------------------------------------------------
    def get_buffer(self, sizehint: int) -> memoryview:
        return self._view[self._filled :]

    def buffer_updated(self, nbytes: int) -> None:
        self._filled += nbytes
        self.last_progress_at = self._loop.time()
        if self._filled == len(self._view):
            self._flow.pause_reading()
            self._on_full()

    def eof_received(self) -> bool | None:
        return self._parser.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._parser.connection_lost(exc)

    def pause_writing(self) -> None:
        self._parser.pause_writing()

    def resume_writing(self) -> None:
        self._parser.resume_writing()
