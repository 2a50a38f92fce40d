"""Replaces sys.stderr with a stream that never blocks, because its reader may hang or its disk may freeze.

A thread writes the lines. While QUEUE_BYTES are waiting, further lines are dropped and counted. O_NONBLOCK would not
do: it has no effect on files, and it would also apply to other programs that share the pipe or terminal.
"""

from __future__ import annotations

import atexit
import io
import os
import select
import sys
import threading
from collections import deque
from collections.abc import Callable
from typing import Any

from node.base.limits import MIB

QUEUE_BYTES = 1 * MIB
DRAIN_TIMEOUT_S = 0.4  # fits between STOP_S and a container engine's SIGKILL
_STDERR = 2


class _QueuedWriter(io.RawIOBase):
    name = "<stderr>"

    def __init__(self, report_dropped: Callable[[int], object]) -> None:
        self._report_dropped = report_dropped
        self._lines: deque[bytes] = deque()
        self._unwritten_bytes = 0
        self._dropped = 0
        self._changed = threading.Condition()  # reentrant, because a finalizer may log
        threading.Thread(target=self._write_forever, name="stderr", daemon=True).start()

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return _STDERR

    def isatty(self) -> bool:
        return os.isatty(_STDERR)

    def write(self, data: Any) -> int:
        line = bytes(data)
        with self._changed:
            if self._unwritten_bytes >= QUEUE_BYTES:
                self._dropped += line.count(b"\n")
            else:
                self._lines.append(line)
                self._unwritten_bytes += len(line)
                self._changed.notify_all()
        return len(line)

    def drain(self) -> None:
        with self._changed:
            self._changed.wait_for(lambda: not self._unwritten_bytes, DRAIN_TIMEOUT_S)

    def _write_forever(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._lines)
                batch = self._lines.popleft()
                # A pipe does not mix writes of up to PIPE_BUF with those of the node's other processes.
                while self._lines and len(batch) + len(self._lines[0]) <= select.PIPE_BUF:
                    batch += self._lines.popleft()
            _write_all(batch)
            dropped = 0
            with self._changed:
                self._unwritten_bytes -= len(batch)
                if self._unwritten_bytes < QUEUE_BYTES // 2:
                    dropped, self._dropped = self._dropped, 0
                self._changed.notify_all()
            if dropped:
                self._report_dropped(dropped)


def _write_all(data: bytes) -> None:
    while data:
        try:
            data = data[os.write(_STDERR, data) :]
        except BlockingIOError:  # another program has set O_NONBLOCK
            select.select([], [_STDERR], [])
        except OSError:
            return  # a closed pipe or a full disk; there is nowhere to report it


def queue_stderr(report_dropped: Callable[[int], object]) -> None:
    """Installs the stream, after any fork. `report_dropped` gets the number of lost lines when output resumes."""
    writer: Any = _QueuedWriter(report_dropped)
    sys.stderr = io.TextIOWrapper(writer, "utf-8", "backslashreplace", line_buffering=True)
    atexit.register(drain_stderr)


def drain_stderr() -> None:
    """Waits briefly for the queued lines. Call it before os._exit or os.exec."""
    sys.stderr.flush()
    if isinstance(writer := getattr(sys.stderr, "buffer", None), _QueuedWriter):
        writer.drain()
