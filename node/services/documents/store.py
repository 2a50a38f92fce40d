"""Stores cluster metadata (buckets, identities, configuration) as "documents": small objects in the system bucket.

A document's version is the number of its epoch, which grows with each write, on every drive.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from node.base.errors import DataCorrupt, PreconditionFailed, QuorumLost
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.record import Part, Record, RecordKind
from node.cluster.quorum.cluster import SYSTEM_BUCKET, Cluster, SetView
from node.cluster.quorum.coordinator import WriteCoordinator
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.cluster.quorum.placement import (
    follows_placement,
)
from node.cluster.shards import stripes
from node.cluster.shards.inline_reader import read_inline_object
from node.runtime.interfaces import Rng
from node.services.documents.corruption_reports import log_corrupt_object
from node.services.documents.loss_check import has_too_few_shards

_MAX_WRITES_PER_STEP = 1 << 28  # of one document
READ_BATCH_DOCUMENTS = 50  # per request to a drive


class DocumentConflict(PreconditionFailed):
    """The document changed since it was read."""


class DocumentCorrupt(QuorumLost):
    """The data of the document's current version is damaged or lost beyond what parity can repair."""

    def __init__(self, name: str, version: int, record: Record | None = None) -> None:
        super().__init__(f"the document {name} is corrupt")
        self.version, self.record = version, record


@dataclass(frozen=True, slots=True)
class SystemDocument:
    data: bytes
    version: int
    mtime_ns: int
    annotations: Mapping[str, str] = field(default_factory=dict)


class DocumentStore:
    """Reads and conditionally writes the small objects that hold cluster metadata."""

    def __init__(
        self, cluster: Cluster, lookup: QuorumLookup, writer: WriteCoordinator, rng: Rng
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self.trusted_clock = cluster.trusted_clock  # for documents whose entries expire
        self._lookup = lookup
        self._writer = writer
        self._rng = rng

    @property
    def may_have_reverted(self) -> bool:
        """Whether a document's newest version may have been lost with the target of a move."""
        return bool(self._cluster.topology.sealed)

    @follows_placement
    async def read(self, name: str, *, deadline: float) -> SystemDocument | None:
        """Returns the document, or None if it does not exist. Raises Unavailable if that cannot be determined."""
        view = self._cluster.set_for_key(SYSTEM_BUCKET, name)
        key = records.catalog_key(SYSTEM_BUCKET, name)
        former = view.previous_set_for_key(SYSTEM_BUCKET, name)
        found = await self._lookup.find_in_current_or_previous_set(
            view, key, former, inline=True, deadline=deadline
        )
        return await self._decode_document(name, found, deadline)

    @follows_placement
    async def read_many(
        self, names: Sequence[str], *, deadline: float
    ) -> dict[str, SystemDocument]:
        """Returns the documents that exist, in the order of `names`. Many share one request to each drive."""
        by_set: dict[SetView, list[str]] = {}
        for name in names:
            by_set.setdefault(self._cluster.set_for_key(SYSTEM_BUCKET, name), []).append(name)
        found: dict[str, SystemDocument | None] = {}
        for documents in await asyncio.gather(
            *(self._read_from_set(view, some, deadline) for view, some in by_set.items())
        ):
            found |= documents
        return {name: document for name in names if (document := found[name]) is not None}

    async def _read_from_set(
        self, view: SetView, names: list[str], deadline: float
    ) -> dict[str, SystemDocument | None]:
        documents: dict[str, SystemDocument | None] = {}
        for begin in range(0, len(names), READ_BATCH_DOCUMENTS):
            batch = names[begin : begin + READ_BATCH_DOCUMENTS]
            keys = [records.catalog_key(SYSTEM_BUCKET, name) for name in batch]
            results = await self._lookup.find_many_on_quorum(
                view, keys, whole=True, inline=True, deadline=deadline
            )
            for name, key in zip(batch, keys, strict=True):
                found = results.get(key)
                if found is None or (view.is_rebalancing and not found.supersedes_previous_set):
                    documents[name] = await self.read(name, deadline=deadline)
                else:
                    documents[name] = await self._decode_document(name, found, deadline)
        return documents

    async def _decode_document(
        self, name: str, found: LookupResult, deadline: float
    ) -> SystemDocument | None:
        record = found.record
        if record is None or record.kind != RecordKind.OBJECT:
            return None
        try:
            data = await read_inline_object(self._lookup, found, deadline=deadline)
        except DataCorrupt as error:
            # Callers keep their cached copy of a document that is unavailable, which is right here, too.
            log_corrupt_object(found.key, record, error)
            raise DocumentCorrupt(name, ep.epoch_number(record.epoch), record) from error
        except QuorumLost as error:
            if not await has_too_few_shards(self._cluster, found, deadline):
                raise
            raise DocumentCorrupt(name, ep.epoch_number(record.epoch), record) from error
        return SystemDocument(data, ep.epoch_number(record.epoch), record.mtime_ns, record.system)

    @follows_placement
    async def write(
        self,
        name: str,
        data: bytes,
        *,
        expected: int | None,
        owner: str = "",
        annotations: Mapping[str, str] | None = None,
        above_deleted: bool = False,
        deadline: float,
    ) -> SystemDocument:
        """Replaces version `expected` (0: must not exist, None: any). Raises DocumentConflict on a mismatch.

        `owner` and `annotations` are stored in the record, where every drive can read them. With `above_deleted`, the
        version exceeds those of a deleted document whose tombstone has stayed in another erasure set.
        """
        view = self._cluster.set_for_key(SYSTEM_BUCKET, name)
        geometry = view.system_geometry
        rotation = self._cluster.shard_rotation(view, SYSTEM_BUCKET, name)
        data_id = self._rng.bytes(16)
        frames = stripes.encode_inline_shards(data, data_id, geometry.k, geometry.n)
        now_ns = int(self._clock.now() * 1e9)

        def make(epoch: bytes, base: bytes) -> Record:
            return Record(
                epoch=epoch,
                base=base,
                kind=RecordKind.OBJECT,
                mtime_ns=now_ns,
                k=geometry.k,
                n=geometry.n,
                rotation=rotation,
                size=len(data),
                inline=True,
                parts=(Part(1, len(data), data_id, max(len(data), 1)),),
                owner=owner,
                system=dict(annotations or {}),
            )

        written = await self._writer.write(
            view,
            (SYSTEM_BUCKET, name),
            make,
            shards={slot: frames[shard] for slot, shard in enumerate(view.shards[rotation])},
            condition=expected_version_condition(expected),
            min_base=_compute_min_base(view) if above_deleted or view.stamp else ep.ZERO,
            former=view.previous_set_for_key(SYSTEM_BUCKET, name),
            deadline=deadline,
        )
        assert written is not None
        return SystemDocument(data, ep.epoch_number(written.epoch), now_ns, written.system)

    @follows_placement
    async def delete(self, name: str, *, expected: int | None, deadline: float) -> None:
        view = self._cluster.set_for_key(SYSTEM_BUCKET, name)
        now_ns = int(self._clock.now() * 1e9)
        await self._writer.write(
            view,
            (SYSTEM_BUCKET, name),
            lambda epoch, base: records.new_tombstone(epoch, base, now_ns, 0),
            condition=expected_version_condition(expected),
            skip_absent=True,
            former=view.previous_set_for_key(SYSTEM_BUCKET, name),
            deadline=deadline,
        )


def _compute_min_base(view: SetView) -> bytes:
    """Returns an epoch above those that another set has given a document, even a target that was abandoned."""
    if view.stamp and (abandoned := view.stamp[0] - view.revision):
        first = ep.epoch_number(ep.min_epoch_after_relocation(view.revision))
        return ep.make_epoch(first + abandoned * _MAX_WRITES_PER_STEP, bytes(ep.ATTEMPT_BYTES))
    return ep.min_epoch_after_relocation(view.revision - 1) if view.revision > 1 else ep.ZERO


def expected_version_condition(expected: int | None) -> Callable[[Record | None], None] | None:
    if expected is None:
        return None

    def condition(record: Record | None) -> None:
        version = ep.epoch_number(record.epoch) if record is not None else 0
        if version != expected:
            raise DocumentConflict(f"the document has version {version}, expected {expected}")

    return condition
