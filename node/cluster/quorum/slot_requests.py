"""Sends a batch of drive operations to several slots of an erasure set, in one message per node."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from node.base.protocol import drive_ops
from node.cluster.drives.dispatcher import LATE_REPLY
from node.cluster.quorum.cluster import Cluster, SetView, unpack_replies
from node.cluster.quorum.fan_out import FanOut
from node.runtime.guard.calls import BLAME_SHARE
from node.runtime.guard.policy import PEER_METHODS

SkipNode = Callable[[str], bool] | None

_LAGGED = drive_ops.decode_reply(LATE_REPLY)
_MAX_REPEATS = 4  # a node leaves out at most half of the operations each time
# Short enough that waiting for a hung drive does not count against its node's circuit breaker.
_REPEAT_TIMEOUT_S = 0.95 * BLAME_SHARE * PEER_METHODS["DRIVE_OPS"].attempt_s


async def run_ops_on_slots(
    cluster: Cluster,
    view: SetView,
    ops_by_slot: Mapping[int, Sequence[drive_ops.DriveOp]],
    *,
    deadline: float,
    without: SkipNode = None,
) -> dict[int, list[drive_ops.Reply]]:
    """Returns each slot's replies in the order of its operations. Omits slots that did not reply to all of them.

    `without` selects nodes not to wait for when a client is waiting: Cluster.is_straggler if other nodes can respond
    instead, else Cluster.is_unresponsive.
    """
    fan_out: FanOut[str, tuple[bytes, ...] | bytes] = FanOut()
    slots_by_node: dict[str, list[int]] = {}
    encoded: dict[int, list[bytes]] = {}  # by list id: slots often share one list
    for member in cluster.members_by_preference(view):
        slots = [slot for slot in member.slots for _ in ops_by_slot.get(slot, ())]
        if slots:
            slots_by_node[member.node] = slots
            items = tuple(
                (view.slot_ids[slot], data)
                for slot in member.slots
                if slot in ops_by_slot
                for data in _encode_ops_cached(ops_by_slot[slot], encoded)
            )
            fan_out.add(member.node, cluster.run_drive_ops(member, items, deadline=deadline))
    if without is None:
        await fan_out.wait_until(lambda: False, deadline - cluster.clock.monotonic())
    else:
        await fan_out.wait_for_responsive_nodes(without)
    found: dict[int, list[drive_ops.Reply]] = {}
    decoded: dict[bytes, drive_ops.Reply] = {}  # the drives of a set mostly reply identically
    for node, response in fan_out.results.items():
        for slot, data in zip(slots_by_node[node], unpack_replies(response), strict=False):
            reply = decoded.get(data)
            if reply is None:
                reply = decoded[data] = drive_ops.decode_reply(data)
            found.setdefault(slot, []).append(reply)
    return {
        slot: answers for slot, answers in found.items() if len(answers) == len(ops_by_slot[slot])
    }


async def run_ops_awaiting_slow_drives(
    cluster: Cluster,
    view: SetView,
    ops_by_slot: Mapping[int, Sequence[drive_ops.DriveOp]],
    *,
    deadline: float,
) -> dict[int, list[drive_ops.Reply]]:
    """Like `run_ops_on_slots`, for background work that needs every drive. Each operation must be safe to repeat.

    A node does not wait for a drive that lags behind its other drives. This sends the operations that were left out
    again without the others, so a drive that is always slower delays the work instead of blocking it.
    """
    found = await run_ops_on_slots(cluster, view, ops_by_slot, deadline=deadline)
    for _ in range(_MAX_REPEATS):
        lagging = {
            slot: [at for at, reply in enumerate(replies) if reply == _LAGGED]
            for slot, replies in found.items()
            if _LAGGED in replies
        }
        if not lagging:
            break
        wanted = {slot: [ops_by_slot[slot][at] for at in each] for slot, each in lagging.items()}
        until = min(deadline, cluster.clock.monotonic() + _REPEAT_TIMEOUT_S)
        repeated = await run_ops_on_slots(cluster, view, wanted, deadline=until)
        if not repeated:
            break
        for slot, replies in repeated.items():
            for at, reply in zip(lagging[slot], replies, strict=True):
                found[slot][at] = reply
    return found


def _encode_ops_cached(
    ops: Sequence[drive_ops.DriveOp], cache: dict[int, list[bytes]]
) -> list[bytes]:
    found = cache.get(id(ops))
    if found is None:
        found = cache[id(ops)] = [drive_ops.encode(op) for op in ops]
    return found
