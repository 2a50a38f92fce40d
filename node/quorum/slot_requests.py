"""Sends a batch of drive operations to several slots of an erasure set, in one message per node."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from node.protocol import drive_ops
from node.quorum.erasure_sets import Cluster, SetView, unpack_replies
from node.quorum.fan_out import FanOut

SkipNode = Callable[[str], bool] | None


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
                (view.drive_of[slot], data)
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


def _encode_ops_cached(
    ops: Sequence[drive_ops.DriveOp], cache: dict[int, list[bytes]]
) -> list[bytes]:
    found = cache.get(id(ops))
    if found is None:
        found = cache[id(ops)] = [drive_ops.encode(op) for op in ops]
    return found
