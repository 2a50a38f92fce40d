"""Decides which node coordinates a piece of repair work that the drives of several nodes know of.

A repair entry is on every drive that received the commit notification. The members of an erasure set are ranked, and
the first one whose drives have entries for the same missed slots coordinates their repair. The others take over if
none of those entries is removed for a while. Two nodes may safely handle the same key, because the drives validate
every step.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable
from hashlib import blake2b

from node.base.errors import HoldfastError
from node.base.limits import REPAIR_DEADLINE_S
from node.base.protocol import drive_ops
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.drives.monitored_drive import DriveState, LocalDriveStatus
from node.cluster.quorum.cluster import Cluster, SetMember, SetView
from node.cluster.quorum.slot_requests import run_ops_on_slots
from node.runtime.interfaces import Clock

TAKEOVER_DELAY_S = 10.0  # time without progress that each node gets before the next takes over
SUMMARY_TIMEOUT_S = 2.0

Slots = tuple[int, ...]
ServingSlot = tuple[SetView, LocalDriveStatus]


def list_serving_slots(cluster: Cluster, dispatcher: DriveDispatcher) -> list[ServingSlot]:
    """Returns the slots of this node's online drives whose sets may hold keys."""
    return [
        (view, local)
        for local in dispatcher.local_slots()
        if local.state is DriveState.ONLINE
        and (view := cluster.set_for_slot(local.slot_id)) is not None
        and view.slot_ids.index(local.slot_id) not in view.vacant
    ]


async def ask_local_slots(
    cluster: Cluster,
    dispatcher: DriveDispatcher,
    op: drive_ops.DriveOp,
    slots: Iterable[ServingSlot] | None = None,
) -> list[tuple[SetView, LocalDriveStatus, drive_ops.Reply]]:
    """Sends `op` concurrently to `slots`, by default all serving ones. Returns the replies that arrive."""
    deadline = cluster.clock.monotonic() + REPAIR_DEADLINE_S
    asked = [
        (view, local, dispatcher.submit_op(local.slot_id, op, deadline=deadline))
        for view, local in (list_serving_slots(cluster, dispatcher) if slots is None else slots)
    ]
    replies = []
    for view, local, answer in asked:
        try:
            replies.append((view, local, drive_ops.decode_reply(await answer)))
        except HoldfastError:
            continue  # the slot is asked again in the next run
    return replies


def list_preceding_members(cluster: Cluster, view: SetView) -> list[SetMember]:
    """Returns the online members that rank before this node. Each set starts with another member."""
    first = view.index % len(view.members)
    ranked = [*view.members[first:], *view.members[:first]]
    online = cluster.online_members(view)
    return [m for m in ranked[: ranked.index(view.by_node[cluster.me])] if m in online]


async def count_preceding_holders(
    cluster: Cluster, view: SetView, groups: Collection[Slots]
) -> dict[Slots, int]:
    """Returns for each of `groups` how many nodes that rank before this one have entries in it."""
    members = list_preceding_members(cluster, view)
    if not members:
        return dict.fromkeys(groups, 0)
    ops = dict.fromkeys((slot for m in members for slot in m.slots), (drive_ops.ReadBacklog(),))
    deadline = cluster.clock.monotonic() + cluster.backpressure.extend(SUMMARY_TIMEOUT_S)
    holders: dict[Slots, set[str]] = {}
    for slot, (reply,) in (await run_ops_on_slots(cluster, view, ops, deadline=deadline)).items():
        for group in reply.groups if isinstance(reply, drive_ops.BacklogSummary) else ():
            holders.setdefault(group.missed, set()).add(view.node_of[slot])
    return {missed: len(holders.get(missed, ())) for missed in groups}


def measure_online_time_s(cluster: Cluster, view: SetView, slots: Collection[int]) -> float:
    """Returns for how long the peers with these slots have all been online."""
    peers = {view.node_of[slot] for slot in slots} - {cluster.me}
    return min((cluster.membership.peer_state(peer).since_s for peer in peers), default=math.inf)


def measure_age_s(clock: Clock, since_s: float) -> float:
    """Returns the age of a wall-clock timestamp. One in the future counts as old, because the clock was set back."""
    age_s = clock.now() - since_s
    return age_s if age_s >= 0 else REPAIR_DEADLINE_S


def rendezvous_rank(key: bytes, me: str, nodes: Collection[str]) -> int:
    """Returns the rank of `me` among `nodes` for this key, or the rank after the last if it is not among them."""
    order = sorted(nodes, key=lambda node: _rendezvous_hash(key, node))
    return order.index(me) if me in order else len(order)


def _rendezvous_hash(key: bytes, node: str) -> bytes:
    return blake2b(key + b"\0" + node.encode(), digest_size=8).digest()
