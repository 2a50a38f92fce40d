"""What becomes of a write that was under way when so many drives lost their memory that nobody can tell its outcome.

Theory of operation. A write counts when W drives have it, and is dead when more than n - W refused. With fewer than
W drives left that know anything (half of a cluster whose drives were put back from an older copy), neither can be
shown any more, and its key would answer 503 for ever. All that is left must then speak, each having refused commits
of the older view (see node.repair.rebuild), so nothing can be added to a write from then on:

    k or more have it     it stands: it can be read, and may have been acknowledged
    fewer                 nobody could read it, whatever it was: what was there before stands

With W drives left this is never asked.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from node.limits import REPAIR_DEADLINE_S
from node.protocol import drive_ops
from node.protocol import record as records
from node.protocol.record import Kind
from node.quorum.batches import call_slots
from node.quorum.sets import Cluster, SetView
from node.repair.key_repair import promises_needed


def are_too_few(cluster: Cluster, view: SetView) -> bool:
    """Whether fewer than W drives of the set are left that have not lost their registers."""
    return view.n - len(cluster.filling(view)) < promises_needed(view)


async def resolve_by_survivors(cluster: Cluster, view: SetView, keys: Sequence[bytes]) -> int:
    """Decides the in-doubt writes of `keys`; -> how many were dropped. Does nothing unless every survivor answers."""
    sound = frozenset(range(view.n)) - cluster.filling(view)
    reads = [drive_ops.Read(key) for key in keys]
    deadline = cluster.clock.monotonic() + REPAIR_DEADLINE_S
    answers = await call_slots(cluster, view, dict.fromkeys(sound, reads), deadline=deadline)
    if answers.keys() != sound:
        return 0
    wanted: dict[int, list[drive_ops.DriveOp]] = {}
    dropped = 0
    for at, key in enumerate(keys):
        states = {slot: state for slot, given in answers.items() if _is_state(state := given[at])}
        if states.keys() != sound:
            continue
        for epoch, entry, holders in _undecided(states):  # type: ignore[arg-type]
            record = records.decode(entry.record)
            stands = len(holders) >= (record.k if record.kind == Kind.OBJECT else 1)
            op = drive_ops.Decided(key, epoch) if stands else drive_ops.Discard(key, epoch)
            dropped += not stands
            for slot in holders:
                wanted.setdefault(slot, []).append(op)
            if stands:
                break  # what is older goes with the word
    if wanted:
        await call_slots(cluster, view, wanted, deadline=deadline)
    return dropped


def _is_state(reply: drive_ops.Reply) -> bool:
    return isinstance(reply, drive_ops.State)


def _undecided(
    states: Mapping[int, drive_ops.State],
) -> list[tuple[bytes, drive_ops.HeldEntry, frozenset[int]]]:
    """The writes above the newest decided one, the newest first, with who holds them."""
    held: dict[bytes, tuple[drive_ops.HeldEntry, set[int]]] = {}
    decided = b""
    for slot, state in states.items():
        for entry in state.entries:
            held.setdefault(entry.epoch, (entry, set()))[1].add(slot)
            if entry.decided:
                decided = max(decided, entry.epoch)
    return [
        (epoch, entry, frozenset(slots))
        for epoch, (entry, slots) in sorted(held.items(), reverse=True)
        if epoch > decided
    ]
