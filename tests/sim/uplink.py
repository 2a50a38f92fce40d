"""A machine's network interface with limited outgoing bandwidth.

Connections share the bandwidth equally, as TCP connections do. Together they keep the bottleneck's buffer full, so even
a heartbeat on an otherwise idle connection waits for that buffer to drain.
"""

from __future__ import annotations

import asyncio
import contextvars
import math
from collections import deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass

_BURST_BYTES = 32 * 1024  # sent by one connection before the next has its turn
_HEADER_BYTES = 80


@dataclass(slots=True)
class _Message:
    unsent: int
    deliver: Callable[[], object]


class Uplink:
    """Delays a machine's outgoing messages. It is unlimited until `bytes_per_s` is set."""

    def __init__(self, context: contextvars.Context) -> None:
        self.bytes_per_s = math.inf
        self.buffer_s = 0.4
        self.sent_bytes = 0
        self._context = context
        self._flows: dict[Hashable, deque[_Message]] = {}  # in the order of their turns
        self._undelivered = 0
        self._free_at = 0.0
        self._is_timer_set = False

    def send(self, flow: Hashable, size: int, deliver: Callable[[], object]) -> None:
        """Calls `deliver` when the message has left the machine. The messages of one flow keep their order."""
        self.sent_bytes += size
        if self.bytes_per_s == math.inf and not self._undelivered:
            deliver()
            return
        self._undelivered += 1
        self._flows.setdefault(flow, deque()).append(_Message(size + _HEADER_BYTES, deliver))
        if not self._is_timer_set:
            self._fill_buffer()

    def _fill_buffer(self) -> None:
        loop = asyncio.get_running_loop()
        self._free_at = max(self._free_at, loop.time())
        while self._flows and self._free_at <= loop.time() + self.buffer_s + 1e-9:
            flow = next(iter(self._flows))
            messages = self._flows.pop(flow)
            allowed = _BURST_BYTES
            while messages and allowed:
                size = min(allowed, messages[0].unsent)
                allowed -= size
                messages[0].unsent -= size
                self._free_at += size / self.bytes_per_s
                if not messages[0].unsent:
                    sent = messages.popleft()
                    loop.call_at(self._free_at, self._deliver, sent, context=self._context)
            if messages:
                self._flows[flow] = messages
        self._is_timer_set = bool(self._flows)
        if self._flows:
            loop.call_at(self._free_at - self.buffer_s, self._fill_buffer, context=self._context)

    def _deliver(self, message: _Message) -> None:
        self._undelivered -= 1
        message.deliver()
