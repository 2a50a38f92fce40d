"""Finds the data of a version whose record has moved to another erasure set without it (decision 0076)."""

from __future__ import annotations

from dataclasses import replace

from node.base.errors import QuorumLost
from node.base.model.versions import identify_data, sort_key_of
from node.base.protocol import record as records
from node.base.protocol.record import SYSTEM_BUCKET
from node.base.protocol.stub import is_stub
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.services.objects.version_names import KeyLocation, parse_noncurrent_record_name


async def locate_data(
    lookup: QuorumLookup, found: LookupResult, deadline: float, *, everywhere: bool = False
) -> LookupResult:
    """Returns the holders of a stub's data, with the stub's metadata. Raises QuorumLost."""
    record, (bucket, key) = found.record, records.split_catalog_key(found.key)
    assert record is not None
    if bucket == SYSTEM_BUCKET:
        bucket, key, _ = parse_noncurrent_record_name(key)
    placed = KeyLocation(found.view, bucket, key)
    # The version may have become current or noncurrent since, and its data may have just arrived.
    names = (found.key, placed.catalog_key, placed.noncurrent_catalog_key(sort_key_of(record)))
    for view in filter(None, (placed.previous_erasure_set, found.view)):
        for name in dict.fromkeys(names):
            there = await lookup.find(
                view, name, inline=True, everywhere=everywhere, deadline=deadline
            )
            held = there.record
            if held and identify_data(held) == identify_data(record) and not is_stub(held):
                merged = records.replace(
                    record,
                    epoch=held.epoch,
                    k=held.k,
                    n=held.n,
                    rotation=held.rotation,
                    inline=held.inline,
                    parts=held.parts,
                )
                return replace(there, record=merged)
    raise QuorumLost("the object's data is in neither its previous nor its new erasure set")
