"""Stores the owners of remote buckets, in one document for all remote buckets of the same name."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

import msgspec

from node.base.errors import LockContended
from node.base.model.remote_buckets import RemoteClaim
from node.base.protocol.record import SYSTEM_BUCKET
from node.runtime.interfaces import Clock
from node.services.buckets.listing import KeyLister
from node.services.documents.store import DocumentConflict, DocumentStore

PREFIX = "replication/owners/"
CLAIM_CACHE_S = 10.0  # only the operator's setting changes an owner
_CLAIMS_CACHED = 10_000
_decode = msgspec.json.Decoder(tuple[RemoteClaim, ...]).decode


class StoredClaims(NamedTuple):
    claims: tuple[RemoteClaim, ...]
    version: int

    def with_claim(self, claim: RemoteClaim) -> tuple[RemoteClaim, ...]:
        """Replaces the claim for the same server, or appends this one."""
        return tuple(({each.server: each for each in self.claims} | {claim.server: claim}).values())


class ClaimStore:
    def __init__(self, documents: DocumentStore, lister: KeyLister, clock: Clock) -> None:
        self._documents = documents
        self._lister = lister
        self._clock = clock
        self._cache: dict[str, tuple[float, StoredClaims]] = {}  # with the time of expiry

    async def read(self, bucket: str, *, deadline: float) -> StoredClaims:
        """Returns a recent version. A decision to claim a bucket is safe nonetheless, because `write` checks it."""
        now = self._clock.monotonic()
        if (cached := self._cache.get(bucket)) and now < cached[0]:
            return cached[1]
        document = await self._documents.read(PREFIX + bucket, deadline=deadline)
        if document is None:
            return StoredClaims((), 0)
        if len(self._cache) >= _CLAIMS_CACHED:
            self._cache.clear()
        stored = StoredClaims(_decode(document.data), document.version)
        self._cache[bucket] = now + CLAIM_CACHE_S, stored
        return stored

    async def write(self, claim: RemoteClaim, stored: StoredClaims, *, deadline: float) -> None:
        """Raises DocumentConflict if `stored` is out of date."""
        data = msgspec.json.encode(stored.with_claim(claim))
        try:
            await self._documents.write(
                PREFIX + claim.bucket, data, expected=stored.version, deadline=deadline
            )
        finally:
            self._cache.pop(claim.bucket, None)

    async def export_page(
        self, after: str, limit: int, *, deadline: float
    ) -> tuple[list[RemoteClaim], str | None]:
        """Returns the claims for up to `limit` bucket names after the cursor `after`, and the next cursor or None."""
        entries, cursor = await self._lister.list_entries(
            SYSTEM_BUCKET,
            prefix=PREFIX.encode(),
            after=after.encode(),
            limit=limit,
            deadline=deadline,
        )
        names = [entry.key.decode() for entry in entries]
        documents = await self._documents.read_many(names, deadline=deadline)
        claims = [claim for each in documents.values() for claim in _decode(each.data)]
        return claims, None if cursor is None else cursor.decode()

    async def restore(self, claims: Iterable[RemoteClaim], *, deadline: float) -> None:
        """Adds the claims of a backup, and replaces none."""
        for claim in claims:
            await self._add_if_absent(claim, deadline)

    async def _add_if_absent(self, claim: RemoteClaim, deadline: float) -> None:
        while self._clock.monotonic() < deadline:
            stored = await self.read(claim.bucket, deadline=deadline)
            with suppress(DocumentConflict):
                if all(each.server != claim.server for each in stored.claims):
                    await self.write(claim, stored, deadline=deadline)
                return
        raise LockContended("too many concurrent changes to the owner of a remote bucket")
