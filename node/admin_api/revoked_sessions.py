"""The cluster-wide list of console sessions that were revoked by logging out.

A session is a signed cookie that no node stores, so logout records its ID in a small cluster document until it
expires. A node reloads the document on demand when its copy is older than CACHE_S. If the cluster is unavailable,
the node uses its copy, because the console is needed most during an outage.

The document holds MAX_SESSIONS IDs. Dropping one would revive its session, so the oldest IDs are replaced by one
entry that revokes every session of their age or older.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

import msgspec

from node.buckets.system_documents import DocumentConflict, DocumentStore
from node.errors import HoldfastError, LockContended
from node.runtime.interfaces import Clock

MAX_SESSIONS = 4096
CACHE_S = 2.0
READ_TIMEOUT_S = 0.3  # how long a page waits for the document
TRIES = 5  # concurrent logouts conflict

_NAME = "config/console/ended"
_ALL_UP_TO = b""  # special ID: revokes every session that expires by this time
_stored = msgspec.msgpack.Decoder(dict[bytes, int])  # expiry by session ID


class RevokedSessions:
    def __init__(self, documents: Callable[[], DocumentStore], clock: Clock) -> None:
        self._documents = documents
        self._clock = clock
        self._revoked: dict[bytes, int] = {}
        self._read_at = float("-inf")

    async def revoke(self, session_id: bytes, expires_s: float, *, deadline: float) -> None:
        """Revokes a session durably. If this raises Unavailable, the session may remain valid."""
        for _ in range(TRIES):
            version = await self._reload(deadline)
            revoked = _cap_revocation_list(self._revoked | {session_id: int(expires_s)})
            with suppress(DocumentConflict):  # concurrent logout
                await self._documents().write(
                    _NAME, msgspec.msgpack.encode(revoked), expected=version, deadline=deadline
                )
                self._revoked = revoked
                return
        raise LockContended("Too many concurrent logouts. Try again.")

    async def is_revoked(self, session_id: bytes, expires_s: float, *, deadline: float) -> bool:
        now = self._clock.monotonic()
        if session_id not in self._revoked and now - self._read_at >= CACHE_S:
            self._read_at = now  # keeps concurrent requests from reloading too
            with suppress(HoldfastError, TimeoutError):
                async with asyncio.timeout(READ_TIMEOUT_S):
                    await self._reload(deadline)
        return session_id in self._revoked or expires_s <= self._revoked.get(_ALL_UP_TO, 0)

    async def _reload(self, deadline: float) -> int:
        """Reloads the list and returns the document's version, or 0 if it does not exist."""
        document = await self._documents().read(_NAME, deadline=deadline)
        there = {} if document is None else _stored.decode(document.data)
        now_s = self._clock.now()
        self._revoked = {session_id: end_s for session_id, end_s in there.items() if end_s > now_s}
        self._read_at = self._clock.monotonic()
        return 0 if document is None else document.version


def _cap_revocation_list(revoked: dict[bytes, int]) -> dict[bytes, int]:
    if len(revoked) <= MAX_SESSIONS:
        return revoked
    up_to_s = max(sorted(revoked.values())[-MAX_SESSIONS], revoked.get(_ALL_UP_TO, 0))
    return {session_id: end_s for session_id, end_s in revoked.items() if end_s > up_to_s} | {
        _ALL_UP_TO: up_to_s
    }
