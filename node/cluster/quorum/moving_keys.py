"""Lets plain reads and writes of a key take one round while it is moving between erasure sets (decision 0055).

A read asks both sets at once. A write needs only the new set, once a majority of the previous one has stored the seal:
the seal then keeps requests of older placements away from every key, as a fence does from one.
"""

from __future__ import annotations

from node.base.model.versions import is_object_or_delete_marker
from node.base.protocol import epoch as ep
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.lookup import InlineShards, LookupResult, QuorumLookup
from node.cluster.quorum.placement import find_voting_slots


async def find_moving_key(
    cluster: Cluster,
    lookup: QuorumLookup,
    view: SetView,
    key: bytes,
    former: SetView,
    *,
    inline: InlineShards,
    deadline: float,
) -> LookupResult:
    """Like `QuorumLookup.find_in_current_or_previous_set`, but in one round if the hint for the key is right."""
    hints = former.move_hints
    # Without a stored layout, older releases may write here, at epochs that the shortcut does not expect.
    if former.stamp is None or hints.has_moved(key):
        found = await lookup.find_in_current_or_previous_set(
            view, key, former, inline=inline, deadline=deadline
        )
    else:
        found = await _ask_both_sets(cluster, lookup, view, key, former, inline, deadline)
    if found.record is not None:
        hints.record(key, has_moved=found.view is view)
    return found


async def _ask_both_sets(
    cluster: Cluster,
    lookup: QuorumLookup,
    view: SetView,
    key: bytes,
    former: SetView,
    inline: InlineShards,
    deadline: float,
) -> LookupResult:
    reading = cluster.spawn_task(lookup.find(former, key, inline=inline, deadline=deadline))
    try:
        found = await lookup.find(view, key, inline=inline, deadline=deadline)
        if found.supersedes_previous_set:
            return found
        if found.highest_epoch <= ep.min_epoch_after_relocation(view.revision):
            left = await reading
        else:  # a tombstone that hid the previous version may have been collected since that was read
            left = await lookup.find(former, key, inline=inline, deadline=deadline)
    finally:
        reading.cancel()
    if is_object_or_delete_marker(left.record):
        return left
    # It may have moved between the two reads.
    return await lookup.find(view, key, inline=inline, deadline=deadline)


class SealedSources:
    """Knows which sources of a move have stored its seal on a majority of their drives."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._revisions: dict[int, int] = {}  # by set
        self._checking: set[int] = set()

    def is_sealed(self, former: SetView) -> bool:
        """Never waits. If the answer is not known yet, it asks the drives on behalf of later requests."""
        if self._revisions.get(former.index) == former.revision:
            return True
        if former.carries_seal and former.index not in self._checking:
            self._checking.add(former.index)
            self._cluster.spawn_task(self._store_seal(former))
        return False

    async def _store_seal(self, former: SetView) -> None:
        try:
            if len(await find_voting_slots(self._cluster, former)) > former.n // 2:
                self._revisions[former.index] = former.revision
        finally:
            self._checking.remove(former.index)
