"""Tracks when each access key was last used, in memory and periodically in system documents.

A request costs one dict lookup. A node writes a use only if the document has none for the key, or one that is at
least KEY_USE_RESOLUTION_S older. A busy key thus costs one write per 15 minutes across all nodes, and a power
failure loses at most a minute of uses. The documents hold no secrets and do not affect authorization.

There is one document while the directory is a single document. After that, keys are spread over SHARDS documents,
and the original one only supplies the uses from before.
"""

from __future__ import annotations

import contextlib
import zlib
from collections.abc import Callable, Collection, Container, Mapping

import msgspec

from node.base.limits import KEY_USE_RECORD_INTERVAL_S, KEY_USE_RESOLUTION_S
from node.runtime.interfaces import Clock
from node.services.documents.store import DocumentConflict, DocumentStore
from node.services.identity.steps import iter_in_steps

_NAME = "config/iam/uses"
SHARDS = 1024
FLUSH_RESERVE_S = (
    2.0  # a flush leaves the remaining documents to the next one when less time is left
)
MAX_TRACKED_KEYS = 250_000


class KeyLastUsed(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The last use of an access key. `at_s` is Unix time and may be up to KEY_USE_RESOLUTION_S too early."""

    at_s: int
    service: str
    region: str


_stored = msgspec.msgpack.Decoder(dict[str, KeyLastUsed])


class KeyUsageTracker:
    """Records the last use of each access key in the directory, with at most one entry per key in memory."""

    def __init__(
        self, documents: DocumentStore, clock: Clock, is_sharded: Callable[[], bool] = lambda: False
    ) -> None:
        self._documents = documents
        self._clock = clock
        self._is_sharded = is_sharded
        self._local: dict[str, KeyLastUsed] = {}
        self._persisted: dict[str, KeyLastUsed] = {}  # as last read, for the keys in `_local`
        self._unsaved: dict[int, set[str]] = {}  # by shard, the one that has waited longest first

    def record_use(self, access_key: str, service: str, region: str) -> None:
        now_s = int(self._clock.now())
        last = self._local.get(access_key)
        if last is None or abs(now_s - last.at_s) >= KEY_USE_RECORD_INTERVAL_S:
            if last is None and len(self._local) >= MAX_TRACKED_KEYS:
                self._forget(next(iter(self._local)))
            use = self._local[access_key] = KeyLastUsed(now_s, service, region)
            if self._replaces(use, self._persisted.get(access_key), KEY_USE_RESOLUTION_S):
                self._unsaved.setdefault(_find_shard(access_key), set()).add(access_key)

    async def read_last_used(
        self, keys: Collection[str], *, deadline: float
    ) -> Mapping[str, KeyLastUsed]:
        """Returns the last use of those `keys` that were ever used. Raises Unavailable without a quorum."""
        found: dict[str, KeyLastUsed] = {}
        shards = {_find_shard(key) for key in keys} if self._is_sharded() else ()
        for name in (*(f"{_NAME}/{shard}" for shard in shards), _NAME):
            if len(found) < len(keys):
                stored, _ = await self._read_document(name, deadline)
                found = {key: stored[key] for key in keys if key in stored} | found
        for key in keys:
            if (use := self._local.get(key)) and self._replaces(use, found.get(key), 1):
                found[key] = use
        return found

    def needs_flush(self) -> bool:
        return bool(self._unsaved)

    async def flush(self, keys: Container[str], *, deadline: float) -> None:
        """Writes new uses. The documents that it writes lose the entries of keys that are not in `keys`."""
        if not self._is_sharded():
            await self._flush_document(_NAME, list(self._unsaved), keys, deadline)
            return
        for shard in list(self._unsaved):
            # Moved to the end, so that a document that cannot be written does not hold up the others.
            self._unsaved[shard] = self._unsaved.pop(shard, set())
            await self._flush_document(f"{_NAME}/{shard}", [shard], keys, deadline)
            if self._clock.monotonic() + FLUSH_RESERVE_S > deadline:
                return

    async def _flush_document(
        self, name: str, shards: list[int], keys: Container[str], deadline: float
    ) -> None:
        stored, version = await self._read_document(name, deadline)
        unsaved = {shard: set(self._unsaved.get(shard, ())) for shard in shards}
        merged: dict[str, KeyLastUsed] = {}
        is_due = False  # stays false if another node has already stored the uses
        async for key in iter_in_steps(set(stored).union(*unsaved.values())):
            if key not in keys:
                self._forget(key)
            elif (use := self._local.get(key)) and self._replaces(use, stored.get(key), 1):
                is_due |= self._replaces(use, stored.get(key), KEY_USE_RESOLUTION_S)
                merged[key] = use
            elif key in stored:
                merged[key] = stored[key]
        # Another node wrote first; the next run retries.
        with contextlib.suppress(DocumentConflict):
            if is_due:
                data, stored = msgspec.msgpack.encode(merged), merged
                await self._documents.write(name, data, expected=version, deadline=deadline)
            self._persisted |= {key: use for key, use in stored.items() if key in self._local}
            for shard, saved in unsaved.items():
                if left := self._unsaved.pop(shard, set()) - saved:
                    self._unsaved[shard] = left

    async def _read_document(
        self, name: str, deadline: float
    ) -> tuple[dict[str, KeyLastUsed], int]:
        """Returns a document's entries and its version, which is 0 if it does not exist."""
        document = await self._documents.read(name, deadline=deadline)
        return ({}, 0) if document is None else (_stored.decode(document.data), document.version)

    def _replaces(self, use: KeyLastUsed, stored: KeyLastUsed | None, older_s: int) -> bool:
        """Returns whether the stored entry is missing, at least `older_s` older, or dated in the future."""
        if stored is None or use.at_s - stored.at_s >= older_s:
            return True
        return stored.at_s > self._clock.now() + KEY_USE_RESOLUTION_S

    def _forget(self, key: str) -> None:
        self._local.pop(key, None)
        self._persisted.pop(key, None)


def _find_shard(key: str) -> int:
    return zlib.crc32(key.encode()) % SHARDS
