"""How a worker of the node is let in at a drive's process: what both ends of the door agree on."""

from __future__ import annotations

import struct

ARENA_SHIFT = 40  # the bits of an offset above these say whose arena it is in
HANDOFF_MESSAGE = struct.Struct(">IQ")  # the caller's number, above 0, and the size of its arena
MAX_CALLERS = 1 << 20  # numbers that callers may have
