"""Sessions that were ended before their time, for every node to know.

A session is a signed cookie, which no node keeps. Who logs out ends it wherever it was copied to: its mark is in a
small document of the cluster until the session would have ended by itself. A node reads that when somebody asks and
its knowledge is older than KNOWN_S. Where the cluster does not answer, it goes by what it knows: the console is
needed most then.

The document has room for SESSIONS marks. Dropping one would revive its session, so the oldest marks are replaced by
one entry that ends every session of their age or older.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

import msgspec

from node.buckets.documents import DocumentConflict
from node.errors import HoldfastError, LockContended
from node.identity.ports import Documents
from node.runtime.ports import Clock

SESSIONS = 4096  # that are remembered one by one
KNOWN_S = 2.0
PATIENCE_S = 0.3  # of a page, for that document
TRIES = 5  # when others log out at the same moment

_NAME = "config/console/ended"
_ALL_UP_TO = b""  # in place of a mark: every session that would expire by this time has ended
_stored = msgspec.msgpack.Decoder(
    dict[bytes, int]
)  # marks, and when their sessions end by themselves


class Endings:
    def __init__(self, documents: Documents, clock: Clock) -> None:
        self._documents = documents
        self._clock = clock
        self._ended: dict[bytes, int] = {}
        self._read_at = float("-inf")

    async def end(self, mark: bytes, expires_s: float, *, deadline: float) -> None:
        """Durable when this returns. Unavailable: it may go on."""
        for _ in range(TRIES):
            version = await self._read(deadline)
            ended = _bounded(self._ended | {mark: int(expires_s)})
            with suppress(DocumentConflict):  # somebody else logs out
                await self._documents.write(
                    _NAME, msgspec.msgpack.encode(ended), expected=version, deadline=deadline
                )
                self._ended = ended
                return
        raise LockContended("many sessions end at this moment")

    async def has(self, mark: bytes, expires_s: float, *, deadline: float) -> bool:
        now = self._clock.monotonic()
        if mark not in self._ended and now - self._read_at >= KNOWN_S:
            self._read_at = now  # others do not ask meanwhile
            with suppress(HoldfastError, TimeoutError):
                async with asyncio.timeout(PATIENCE_S):
                    await self._read(deadline)
        return mark in self._ended or expires_s <= self._ended.get(_ALL_UP_TO, 0)

    async def _read(self, deadline: float) -> int:
        """-> the document's version, 0 for none."""
        document = await self._documents.read(_NAME, deadline=deadline)
        there = {} if document is None else _stored.decode(document.data)
        now_s = self._clock.now()
        self._ended = {mark: end_s for mark, end_s in there.items() if end_s > now_s}
        self._read_at = self._clock.monotonic()
        return 0 if document is None else document.version


def _bounded(ended: dict[bytes, int]) -> dict[bytes, int]:
    if len(ended) <= SESSIONS:
        return ended
    up_to_s = max(sorted(ended.values())[-SESSIONS], ended.get(_ALL_UP_TO, 0))
    return {mark: end_s for mark, end_s in ended.items() if end_s > up_to_s} | {_ALL_UP_TO: up_to_s}
