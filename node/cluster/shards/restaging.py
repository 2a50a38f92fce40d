"""Takes an uploaded body to its key's new erasure set, if the key moved before the body could be committed."""

from __future__ import annotations

from msgspec.structs import replace

from erasure import frame
from node.base.errors import PlacementChanged
from node.base.model.objects import ObjectReader
from node.base.protocol import epoch as ep
from node.base.protocol.record import Record, RecordKind, catalog_key
from node.cluster.quorum.cluster import SetView
from node.cluster.quorum.lookup import LookupResult
from node.cluster.quorum.placement import wait_for_new_placement
from node.cluster.shards import stripes
from node.cluster.shards.body_writer import BodyWriter, StagedBody
from node.cluster.shards.download_streams import ShardStreamFactory
from node.cluster.shards.object_reader import InMemoryReader, ShardedObjectReader
from node.cluster.shards.stripe_reader import skip_read_repair
from node.cluster.shards.upload_bodies import CopySourceBody


async def restage_body(
    writer: BodyWriter,
    view: SetView,
    name: tuple[str, str],
    stored: StagedBody,
    error: PlacementChanged,
    budget_s: float,
) -> tuple[SetView, StagedBody]:
    """Returns the current set of the object `name`, and the body there. Raises `error` if no new layout arrives."""
    sources = writer.open_sources()
    cluster, is_kept = sources.cluster, False
    try:
        await wait_for_new_placement(
            cluster, view.stamp, error, cluster.clock.monotonic() + budget_s
        )
        target = cluster.set_for_key(*name)
        if is_kept := target.slot_ids == view.slot_ids:
            return target, stored
        reading = _open_staged_body(sources, view, name, stored)
        try:
            copy = await writer.store(
                target,
                target.geometry_for(name[0]),
                cluster.shard_rotation(target, *name),
                CopySourceBody(reading),
                number=stored.part.number,
                may_inline=stored.inline,
                budget_s=budget_s,
            )
        finally:
            await reading.close()
    finally:
        if not is_kept:
            writer.discard_staged(view, stored)
    # The copy may be of ciphertext, so the client's digests are kept. Shard checksums cover the copying.
    part = replace(copy.part, etag=stored.part.etag, checksums=stored.part.checksums)
    return target, replace(copy, part=part, result=stored.result)


def _open_staged_body(
    sources: ShardStreamFactory, view: SetView, name: tuple[str, str], stored: StagedBody
) -> ObjectReader:
    part, k, n = stored.part, stored.geometry.k, stored.geometry.n
    record = Record(
        epoch=ep.ZERO,
        base=ep.ZERO,
        kind=RecordKind.OBJECT,
        mtime_ns=0,
        k=k,
        n=n,
        rotation=stored.rotation,
        size=part.size,
        parts=(part,),
    )
    if not part.size:
        return InMemoryReader(record, b"", 0, 0)
    if stored.shards is None:
        found = LookupResult(
            view, catalog_key(*name), record, b"", {}, stored.staged or frozenset()
        )
        return ShardedObjectReader(sources, found, 0, part.size, skip_read_repair)
    shards = {view.shard_at(slot, stored.rotation): data for slot, data in stored.shards.items()}
    blocks = frame.verify_frames(shards, data_id=part.data_id, block=0)
    return InMemoryReader(
        record, stripes.decode_single_stripe(blocks, part.size, k, n), 0, part.size
    )
