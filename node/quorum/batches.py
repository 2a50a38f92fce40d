"""Several verbs to each of several slots of a set, in one message to each node."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from node.protocol import drive_ops
from node.quorum.fan_out import FanOut
from node.quorum.sets import Cluster, SetView, replies

SkipNode = Callable[[str], bool] | None


async def call_slots(
    cluster: Cluster,
    view: SetView,
    wanted: Mapping[int, Sequence[drive_ops.DriveOp]],
    *,
    deadline: float,
    without: SkipNode = None,
) -> dict[int, list[drive_ops.Reply]]:
    """The answers that came, in the order of each slot's verbs. A slot that did not answer all of them is left out.

    `without`: who is not waited for, since a client waits: Cluster.is_quiet where others can answer in its place, else
    Cluster.is_silent.
    """
    fan_out: FanOut[str, tuple[bytes, ...] | bytes] = FanOut()
    asked: dict[str, list[int]] = {}
    encoded: dict[int, list[bytes]] = {}  # by the questions' list: slots are often asked the same
    for member in cluster.reachable(view):
        slots = [slot for slot in member.slots for _ in wanted.get(slot, ())]
        if slots:
            asked[member.node] = slots
            items = tuple(
                (view.drive_of[slot], data)
                for slot in member.slots
                if slot in wanted
                for data in _encoded(wanted[slot], encoded)
            )
            fan_out.add(member.node, cluster.run_ops(member, items, deadline=deadline))
    if without is None:
        await fan_out.until(lambda: False, deadline - cluster.clock.monotonic())
    else:
        await fan_out.all_but(without)
    found: dict[int, list[drive_ops.Reply]] = {}
    decoded: dict[bytes, drive_ops.Reply] = {}  # drives of a set mostly say the same
    for node, answer in fan_out.results.items():
        for slot, data in zip(asked[node], replies(answer), strict=False):
            reply = decoded.get(data)
            if reply is None:
                reply = decoded[data] = drive_ops.decode_reply(data)
            found.setdefault(slot, []).append(reply)
    return {slot: answers for slot, answers in found.items() if len(answers) == len(wanted[slot])}


def _encoded(questions: Sequence[drive_ops.DriveOp], known: dict[int, list[bytes]]) -> list[bytes]:
    found = known.get(id(questions))
    if found is None:
        found = known[id(questions)] = [drive_ops.encode(op) for op in questions]
    return found
