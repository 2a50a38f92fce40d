"""Saves rounds in plain reads and writes of a key that is moving between erasure sets (decision 0055).

Every first write in the new set follows a fence on a majority of the previous set. So a version that a read quorum
holds there without the fence is current, and a writer that has stored the fence needs only the new set.
"""

from __future__ import annotations

from contextlib import suppress

from node.base.errors import Unavailable
from node.base.model.versions import is_object_or_delete_marker
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.cluster.quorum.slot_requests import run_ops_on_slots


async def find_moving_key(
    cluster: Cluster,
    lookup: QuorumLookup,
    view: SetView,
    key: bytes,
    former: SetView,
    *,
    inline: bool,
    deadline: float,
) -> LookupResult:
    """Like `QuorumLookup.find_in_current_or_previous_set`, but begins with the set that probably has the key."""
    hints = former.move_hints
    # Without syncs or parity, a power failure or a salvage can lose a fence and keep the write after it.
    keeps_fences = cluster.topology.durability == "strict" and former.geometry.m > 0
    left = None
    if keeps_fences and not hints.has_moved(key) and _may_begin_with(cluster, former):
        with suppress(Unavailable):  # a key that has moved does not depend on this set
            until = _halve_remaining_time(cluster, deadline)
            left = await lookup.find(former, key, inline=inline, deadline=until)
    if left is not None and not is_object_or_delete_marker(left.record):
        found = await lookup.find(view, key, inline=inline, deadline=deadline)
    elif left is not None and not _is_fenced(left):
        return left
    else:
        found = await lookup.find_in_current_or_previous_set(
            view, key, former, inline=inline, deadline=deadline
        )
    if found.record is not None:
        hints.record(key, has_moved=found.view is view or _is_fenced(found))
    return found


async def try_fence_previous_set(
    cluster: Cluster, former: SetView, key: bytes, deadline: float
) -> bool:
    """Returns whether the key is now fenced. It needs no lock, because the seal keeps other writers out of that set."""
    if cluster.topology.sealed < former.revision or not _may_begin_with(cluster, former):
        return False
    fence = drive_ops.Fence(key, ep.first_epoch_of_revision(former.revision))
    slots = [slot for member in cluster.members_by_preference(former) for slot in member.slots]
    missing, until = former.n // 2 + 1, _halve_remaining_time(cluster, deadline)
    for some in (slots[:missing], slots[missing:]):
        replies = await run_ops_on_slots(
            cluster,
            former,
            dict.fromkeys(some, (fence,)),
            deadline=until,
            without=cluster.is_straggler,
        )
        for (reply,) in replies.values():
            if isinstance(reply, drive_ops.KeyState):
                cluster.check_placement_is_current(reply.highest, former)
                missing -= 1
        if missing <= 0:
            return True
    return False


def _may_begin_with(cluster: Cluster, former: SetView) -> bool:
    return former.stamp is not None and cluster.is_set_responsive(former)


def _halve_remaining_time(cluster: Cluster, deadline: float) -> float:
    return (cluster.clock.monotonic() + deadline) / 2


def _is_fenced(left: LookupResult) -> bool:
    return left.highest_epoch >= ep.first_epoch_of_revision(left.view.revision)
