"""The cluster-wide list of console sessions that were revoked by logging out.

A session is a signed cookie that no node stores, so logout records its ID in a small cluster document until it
expires. A node reloads the document on demand when its copy is older than CACHE_S. If the cluster is unavailable,
the node uses its copy, because the console is needed most during an outage.

The document holds MAX_SESSIONS IDs. Dropping one would revive its session, so the oldest IDs of the account
that has the most are replaced by one entry that revokes its sessions of their age or older. Root counts as an account.

Each key has an expiry. It is a session ID, the same ID with its account, or _ALL_UP_TO with an account. Older versions
read only the first kind and a bare _ALL_UP_TO, which stands for every account.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress

import msgspec

from node.base.errors import HoldfastError, LockContended
from node.base.limits import SESSION_S
from node.runtime.interfaces import Clock
from node.services.documents.store import DocumentConflict, DocumentStore
from node.services.identity.callers import Caller

MAX_SESSIONS = 4096
CACHE_S = 2.0
READ_TIMEOUT_S = 0.3  # how long a page waits for the document
RELOAD_TIMEOUT_S = 5.0  # the read continues, or a slow cluster would never learn of a logout
TRIES = 5  # concurrent logouts conflict

_NAME = "config/console/ended"
_ALL_UP_TO = b""  # special ID: revokes every session that expires by this time
_ID_BYTES = 16  # longer than an account
_stored = msgspec.msgpack.Decoder(dict[bytes, int])  # expiry by session ID


class RevokedSessions:
    def __init__(self, documents: Callable[[], DocumentStore], clock: Clock) -> None:
        self._documents = documents
        self._clock = clock
        self._revoked: dict[bytes, int] = {}
        self._read_at = float("-inf")
        self._reading: asyncio.Future[None] | None = None

    async def revoke(
        self, session_id: bytes, expires_s: float, caller: Caller, *, deadline: float
    ) -> None:
        """Revokes a session durably. If this raises Unavailable, the session may remain valid."""
        added = dict.fromkeys((session_id, session_id + _get_account(caller)), int(expires_s))
        for _ in range(TRIES):
            version = await self._reload(deadline)
            revoked = _cap_revocation_list(self._revoked | added)
            with suppress(DocumentConflict):  # concurrent logout
                await self._documents().write(
                    _NAME, msgspec.msgpack.encode(revoked), expected=version, deadline=deadline
                )
                self._revoked = revoked
                return
        raise LockContended("Too many concurrent logouts. Try again.")

    async def is_revoked(
        self, session_id: bytes, expires_s: float, caller: Caller, *, deadline: float
    ) -> bool:
        now = self._clock.monotonic()
        if session_id not in self._revoked and now - self._read_at >= CACHE_S:
            self._read_at = now  # keeps concurrent requests from reloading too
            if self._reading is None or self._reading.done():
                self._reading = asyncio.ensure_future(self._try_reload(now + RELOAD_TIMEOUT_S))
            await asyncio.wait([self._reading], timeout=min(READ_TIMEOUT_S, deadline - now))
        return session_id in self._revoked or any(
            expires_s <= self._revoked.get(_ALL_UP_TO + account, 0)
            for account in (b"", _get_account(caller))
        )

    async def _try_reload(self, deadline: float) -> None:
        with suppress(HoldfastError, TimeoutError):
            async with asyncio.timeout(RELOAD_TIMEOUT_S):
                await self._reload(deadline)

    async def _reload(self, deadline: float) -> int:
        """Reloads the list and returns the document's version, or 0 if it does not exist."""
        document = await self._documents().read(_NAME, deadline=deadline)
        there = {} if document is None else _stored.decode(document.data)
        now_s = self._documents().trusted_clock.earliest_s()
        self._revoked = {session_id: end_s for session_id, end_s in there.items() if end_s > now_s}
        self._read_at = self._clock.monotonic()
        return 0 if document is None else document.version


def encode_revocation_of_all(now_s: float) -> bytes:
    """Returns a document that ends every session that has begun."""
    return msgspec.msgpack.encode({_ALL_UP_TO: int(now_s + SESSION_S)})


def _get_account(caller: Caller) -> bytes:
    return b"root" if caller.is_root else caller.principal.account.encode()


def _cap_revocation_list(revoked: dict[bytes, int]) -> dict[bytes, int]:
    accounts = {key[:_ID_BYTES]: key[_ID_BYTES:] for key in revoked if len(key) > _ID_BYTES}
    sessions: defaultdict[bytes, list[bytes]] = defaultdict(list)
    for key in revoked:
        if len(key) == _ID_BYTES:
            sessions[accounts.get(key, b"")].append(key)
    excess = sum(map(len, sessions.values())) - MAX_SESSIONS
    if excess > 0:
        account = max(sessions, key=lambda each: len(sessions[each]))
        summary = _ALL_UP_TO + account
        for session_id in sorted(sessions[account], key=revoked.__getitem__)[:excess]:
            revoked[summary] = max(revoked.pop(session_id), revoked.get(summary, 0))
            revoked.pop(session_id + account, None)
    return revoked
