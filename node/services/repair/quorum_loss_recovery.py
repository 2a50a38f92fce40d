"""Resolves in-doubt writes when so many drives lost their data that no quorum can decide them.

A write is committed when W drives have it and dead when more than n - W refused it. If fewer than W drives kept
their data (for example, half of a cluster was restored from an older copy), neither can be shown, and the key would
return 503 forever. Every surviving drive must then respond, each already refusing commits of the older view
(node.services.repair.rebuild.rebuilder), so that the write can gain no further votes:

    k or more have it     it is committed: it is readable and may have been acknowledged
    fewer                 it is discarded: it could never be read, so the previous version stands

This rule is never used while W drives are left.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from node.base.limits import REPAIR_DEADLINE_S
from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.base.protocol.record import RecordKind
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_awaiting_slow_drives
from node.services.repair.page_repair import rebuild_quorum_size


def is_quorum_lost(cluster: Cluster, view: SetView) -> bool:
    """Returns whether fewer than W drives of the set still have their registers."""
    return view.n - len(cluster.rebuilding_slots(view)) < rebuild_quorum_size(view)


async def resolve_from_surviving_drives(
    cluster: Cluster, view: SetView, keys: Sequence[bytes]
) -> int:
    """Resolves the in-doubt writes of `keys` if every survivor responds. Returns how many were discarded."""
    survivors = frozenset(range(view.n)) - cluster.rebuilding_slots(view)
    reads = [drive_ops.Read(key) for key in keys]
    deadline = cluster.clock.monotonic() + REPAIR_DEADLINE_S
    answers = await run_ops_awaiting_slow_drives(
        cluster, view, dict.fromkeys(survivors, reads), deadline=deadline
    )
    if answers.keys() != survivors:
        return 0
    wanted: dict[int, list[drive_ops.DriveOp]] = {}
    dropped = 0
    for at, key in enumerate(keys):
        replies = {slot: given[at] for slot, given in answers.items()}
        states = {slot: r for slot, r in replies.items() if isinstance(r, drive_ops.KeyState)}
        if states.keys() != survivors:
            continue
        for epoch, entry, holders in _find_in_doubt_writes(states):
            record = records.decode(entry.record)
            is_committed = len(holders) >= (record.k if record.kind == RecordKind.OBJECT else 1)
            op = (
                drive_ops.MarkCommitted(key, epoch)
                if is_committed
                else drive_ops.Discard(key, epoch)
            )
            dropped += not is_committed
            for slot in holders:
                wanted.setdefault(slot, []).append(op)
            if is_committed:
                break  # the notification drops the older versions
    if wanted:
        await run_ops_awaiting_slow_drives(cluster, view, wanted, deadline=deadline)
    return dropped


def _find_in_doubt_writes(
    states: Mapping[int, drive_ops.KeyState],
) -> list[tuple[bytes, drive_ops.StoredEntry, frozenset[int]]]:
    """Returns the writes above the newest committed one, newest first, with their holders."""
    held: dict[bytes, tuple[drive_ops.StoredEntry, set[int]]] = {}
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
