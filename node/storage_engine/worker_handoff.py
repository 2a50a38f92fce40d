"""Constants for passing a worker process's socket and shared memory to a drive process."""

from __future__ import annotations

import struct

ARENA_SHIFT = 40  # higher bits of an arena offset identify the arena's owner
HANDOFF_MESSAGE = struct.Struct(">IQ")  # the worker's number (above 0) and its arena size
MAX_CALLERS = 1 << 20  # upper limit of worker numbers
