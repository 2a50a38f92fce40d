"""Decides in-doubt writes whose outcome depends on the votes of lost drives (decision 0045).

Neither a commit nor an abort can be proven for such a write, so its key would return 503 and block the rebuild
forever. The write may have been acknowledged, so it is kept whenever it can be read.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.base.protocol.read_rules import (
    DriveResponse,
    ReadOutcome,
    ReportedEntry,
    determine_current_version,
    survives_lost_votes,
)
from node.base.protocol.record import Record, RecordKind
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_awaiting_slow_drives
from node.cluster.quorum.vacancies import confirm_vacancies
from node.runtime.observe.log import get_logger

States = Mapping[int, drive_ops.KeyState]


def count_holders_needed(record: Record) -> int:
    """Returns how many drives must hold a version for it to be readable."""
    return record.k if record.kind == RecordKind.OBJECT and record.size else 1


def is_held_by_remaining_half(
    cluster: Cluster, view: SetView, states: States, record: Record
) -> bool:
    """Returns whether half of the set has failed, and `record` is the last write of every other drive.

    Across nodes, the half that does not respond may be serving the previous version to other clients, now or
    as soon as it returns. Its nodes must therefore have been reporting the failure for a while.
    """
    return (
        (len(view.members) == 1 or cluster.has_lasting_drive_failure(view))
        and len(states) >= max(view.read_quorum, view.geometry.k, record.k)
        and cluster.voting_slots(view) <= states.keys()
        and all(
            state.entries and state.entries[-1].epoch == state.highest == record.epoch
            for state in states.values()
        )
    )


async def commit_on_holders(
    cluster: Cluster,
    view: SetView,
    key: bytes,
    epoch: bytes,
    holders: Collection[int],
    deadline: float,
) -> None:
    """Marks a write as committed, and queues its repair on the other drives."""
    missed = tuple(slot for slot in range(view.n) if slot not in holders)
    ops = dict.fromkeys(holders, (drive_ops.MarkCommitted(key, epoch, missed),))
    await run_ops_awaiting_slow_drives(cluster, view, ops, deadline=deadline)


async def decide_without_replaced_drives(
    cluster: Cluster, view: SetView, key: bytes, deadline: float
) -> bool:
    """Commits or discards a key's newest in-doubt write. Returns False if other votes may still decide it."""
    if not (cluster.rebuilding_slots(view) or view.vacant):
        return False
    states = await _ask_survivors(cluster, view, drive_ops.Read(key), deadline)
    if not states:
        return False
    # After the fence, no write that was seen can gain a vote, so everyone who decides it reaches the same result.
    fence = max(state.highest for state in states.values())
    states = await _ask_survivors(cluster, view, drive_ops.Fence(key, fence), deadline)
    if not states or any(state.highest > fence for state in states.values()):
        return False
    await confirm_vacancies(cluster, view, deadline)
    held = {e.epoch: records.decode(e.record) for s in states.values() for e in s.entries}
    quorums = {epoch: max(record.k, view.n // 2 + 1) for epoch, record in held.items()}
    responses = {
        slot: DriveResponse(
            state.highest,
            b"",  # a tombstone is collected only if no survivor has anything older
            tuple(
                ReportedEntry(e.epoch, e.base, e.decided, quorums[e.epoch]) for e in state.entries
            ),
        )
        for slot, state in states.items()
    }
    verdict = determine_current_version(responses, n=view.n)
    if verdict.outcome is not ReadOutcome.UNKNOWN:
        return True
    epoch, holders = verdict.epoch, verdict.holders
    if survives_lost_votes(responses, epoch, count_holders_needed(held[epoch])):
        await commit_on_holders(cluster, view, key, epoch, holders, deadline)
        return True
    ops = dict.fromkeys(holders, (drive_ops.Discard(key, epoch),))
    await run_ops_awaiting_slow_drives(cluster, view, ops, deadline=deadline)
    bucket, name = records.split_catalog_key(key)
    get_logger("repair").warning(
        "unreadable in-doubt writes discarded after drive loss", writes=1, bucket=bucket, key=name
    )
    return True


async def _ask_survivors(
    cluster: Cluster, view: SetView, op: drive_ops.DriveOp, deadline: float
) -> States:
    """Returns the key's states if a read quorum has one and every other slot is vacant or has a replacement."""
    ops = dict.fromkeys(range(view.n), (op,))
    replies = await run_ops_awaiting_slow_drives(cluster, view, ops, deadline=deadline)
    states = {s: reply for s, (reply,) in replies.items() if isinstance(reply, drive_ops.KeyState)}
    # A drive that waits for its rollback check gives the same reply, but is not online.
    replacements = cluster.rebuilding_slots(view) & cluster.online_slots(view)
    replaced = len(view.vacant) + sum(
        isinstance(reply, drive_ops.Failed) and reply.fault == drive_ops.DriveFault.REBUILDING
        for slot, (reply,) in replies.items()
        if slot in replacements
    )
    is_complete = replaced and len(states) + replaced == view.n
    return states if is_complete and len(states) >= view.read_quorum else {}
