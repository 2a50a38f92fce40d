"""Tracks when each access key was last used, in memory and periodically in a system document.

A request costs one dict lookup. A node writes a use only if the document has none for the key, or one that is at
least KEY_USE_RESOLUTION_S older. A busy key thus costs one write per 15 minutes across all nodes, and a power
failure loses at most a minute of uses. The document holds no secrets and does not affect authorization.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Mapping

import msgspec

from node.buckets.system_documents import DocumentConflict, DocumentStore
from node.limits import KEY_USE_RECORD_INTERVAL_S, KEY_USE_RESOLUTION_S
from node.runtime.interfaces import Clock

_NAME = "config/iam/uses"


class KeyLastUsed(msgspec.Struct, array_like=True, frozen=True):
    """The last use of an access key. `at_s` is Unix time and may be up to KEY_USE_RESOLUTION_S too early."""

    at_s: int
    service: str
    region: str


_stored = msgspec.msgpack.Decoder(dict[str, KeyLastUsed])


class KeyUsageTracker:
    """Records the last use of each access key in the directory, with at most one entry per key in memory."""

    def __init__(self, documents: DocumentStore, clock: Clock) -> None:
        self._documents = documents
        self._clock = clock
        self._local: dict[str, KeyLastUsed] = {}
        self._persisted: dict[str, KeyLastUsed] = {}  # the document as this node last read it

    def record_use(self, access_key: str, service: str, region: str) -> None:
        now_s = int(self._clock.now())
        last = self._local.get(access_key)
        if last is None or abs(now_s - last.at_s) >= KEY_USE_RECORD_INTERVAL_S:
            self._local[access_key] = KeyLastUsed(now_s, service, region)

    async def read_last_used(self, *, deadline: float) -> Mapping[str, KeyLastUsed]:
        """Returns the last use of each key that was ever used. Raises Unavailable without a quorum."""
        await self._load_usage_document(deadline)
        return self._persisted | self._find_unsaved_uses(1)

    def needs_flush(self) -> bool:
        return bool(self._find_unsaved_uses(KEY_USE_RESOLUTION_S))

    async def flush(self, keys: Collection[str], *, deadline: float) -> None:
        """Writes new uses to the document, and drops the entries of keys that are not in `keys`."""
        self._local = {key: use for key, use in self._local.items() if key in keys}
        version = await self._load_usage_document(deadline)
        if not self.needs_flush():
            return  # another node has already stored them
        every = self._persisted | self._find_unsaved_uses(1)
        merged = {key: use for key, use in every.items() if key in keys}
        # Another node wrote first; retry on the next run.
        with contextlib.suppress(DocumentConflict):
            await self._documents.write(
                _NAME, msgspec.msgpack.encode(merged), expected=version, deadline=deadline
            )
            self._persisted = merged

    async def _load_usage_document(self, deadline: float) -> int:
        """Reads the document and returns its version, or 0 if it does not exist."""
        document = await self._documents.read(_NAME, deadline=deadline)
        self._persisted = {} if document is None else _stored.decode(document.data)
        return 0 if document is None else document.version

    def _find_unsaved_uses(self, older_s: int) -> dict[str, KeyLastUsed]:
        """Returns the uses whose stored entry is missing, at least `older_s` older, or dated in the future."""
        ahead_s = self._clock.now() + KEY_USE_RESOLUTION_S
        return {
            key: use
            for key, use in self._local.items()
            if (stored := self._persisted.get(key)) is None
            or use.at_s - stored.at_s >= older_s
            or stored.at_s > ahead_s
        }
