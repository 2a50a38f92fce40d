"""Stores whether repair is paused, for the whole cluster and across restarts.

Each node reads it at startup and periodically, and the node that changes it also notifies the others. A node
repairs nothing before its first read; anything that prevents the read would prevent repair too.
"""

from __future__ import annotations

import msgspec

from node.services.documents.store import DocumentCorrupt, DocumentStore

_NAME = "config/repair.json"


class _StoredPauseState(msgspec.Struct, frozen=True):
    paused: bool = False


_decoder = msgspec.json.Decoder(_StoredPauseState)


class RepairPauseFlag:
    """This node's copy of the cluster-wide setting that pauses repair."""

    def __init__(self, documents: DocumentStore) -> None:
        self._documents = documents
        self.paused = False

    async def refresh(self, *, deadline: float) -> None:
        """Reads the switch. On Unavailable, the last known value stays in effect."""
        try:
            document = await self._documents.read(_NAME, deadline=deadline)
        except DocumentCorrupt:
            return  # only a running repair finds the document, so that it is replaced
        self.set_cached_value(document is not None and _decoder.decode(document.data).paused)

    async def save(self, paused: bool, *, deadline: float) -> None:
        """Stores the switch durably. On Unavailable, it may or may not be stored."""
        data = msgspec.json.encode(_StoredPauseState(paused))
        await self._documents.write(_NAME, data, expected=None, deadline=deadline)
        self.set_cached_value(paused)

    def set_cached_value(self, paused: bool) -> None:
        self.paused = paused
