"""Commits new metadata for object data that is already stored, for example after a tag change.

Drives count references to a shard file, so either record can be deleted first. Inline shards have no file to share
and are sent with the new record. A drive without the data cannot accept the record; if too many drives are in that
state, the data is repaired first (node.services.repair.multipart_repair).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping

from node.base.protocol.record import Record, RecordKind
from node.base.protocol.stub import STUB_SHARD, is_stub
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.cluster.shards import stripes
from node.cluster.shards.inline_reader import GIVEN_UP_SHARD, is_given_up, read_inline_object
from node.services.repair.multipart_repair import PartRepairer

Shards = Mapping[int, bytes]
Commit = Callable[[Shards | None], Awaitable[Record]]


class MetadataCommitter:
    def __init__(self, lookup: QuorumLookup, part_repairer: PartRepairer) -> None:
        self._lookup = lookup
        self._part_repairer = part_repairer

    async def commit(
        self, found: LookupResult, key: bytes, commit: Commit, *, deadline: float
    ) -> Record:
        """Calls `commit(shards)` to write `key` with the data of `found`, including its inline shards."""
        record, view = found.record, found.view
        assert record is not None
        shards: Shards | None = None
        parts = []
        if record.kind == RecordKind.OBJECT and not record.inline:
            parts = [(found.key, part) for part in record.parts]
        elif is_stub(record):
            shards = dict.fromkeys(range(view.n), STUB_SHARD)
        elif is_given_up(found):
            shards = dict.fromkeys(range(view.n), GIVEN_UP_SHARD)
        elif record.kind == RecordKind.OBJECT:
            data = await read_inline_object(self._lookup, found, deadline=deadline)
            data_id = record.parts[0].data_id if record.parts else b""
            frames = stripes.encode_inline_shards(data, data_id, record.k, record.n)
            shards = {slot: frames[view.shard_at(slot, record.rotation)] for slot in range(view.n)}
        return await self._part_repairer.commit_with_repair(
            view, key, record.k, parts, lambda: commit(shards), deadline=deadline
        )
