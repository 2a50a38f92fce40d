"""Determines a key's current version from the responses of a read quorum of drives.

The set has n drives and write quorum W. At least R = n - n//2 have responded and u have not. Each candidate X is
evaluated, newest first:

0. If X is at or below the floor of a response that holds nothing as old, the holders must be read again. If they
   still hold X, that floor came from another key and is cleared for that response only.
1. If a response flags X as committed, or W responses hold it, X is the version.
2. If holders + acceptors (highest <= X's base) + u < W, X can never commit: try the next older candidate.
3. Otherwise X is in doubt, and an older version must not be served.
"""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field


class ReadOutcome(enum.Enum):
    """What a quorum read concludes about a key from the drives' responses."""

    VERSION = "version"  # `epoch` is the version (it may be a tombstone)
    ABSENT = "absent"
    UNKNOWN = "unknown"  # `epoch` is in doubt: complete it, fence it or fail
    STALE = "stale"  # rule 0: reread the holders of anything at or below `epoch`


@dataclass(frozen=True, slots=True)
class ReportedEntry:
    """One version of a key in a drive's response."""

    epoch: bytes
    base: bytes
    decided: bool
    write_quorum: int  # from the record, because a key's versions may differ in geometry


@dataclass(frozen=True, slots=True)
class DriveResponse:
    """One drive's state of a key. `held` lists its versions by epoch. `floor` applies to epochs older than all."""

    highest: bytes
    floor: bytes
    held: tuple[ReportedEntry, ...]


@dataclass(slots=True)
class ReadResult:
    """What a quorum read found out about a key's current version."""

    outcome: ReadOutcome
    epoch: bytes = b""
    holders: frozenset[int] = frozenset()  # slots that hold `epoch`
    acceptors: int = 0  # responding drives that could still accept it
    unanswered: int = 0
    dead: tuple[bytes, ...] = field(default=())
    decided: bool = False  # flagged as committed by a drive, rather than by quorum count


def determine_current_version(
    responses: Mapping[int, DriveResponse],
    *,
    n: int,
    cleared: Mapping[int, bytes] | None = None,
) -> ReadResult:
    """Applies the rules to responses by slot. `cleared` gives the epoch up to which a slot's floor is ignored."""
    unanswered = n - len(responses)
    clear = cleared or {}
    entries = {h.epoch: h for a in responses.values() for h in a.held}
    dead: list[bytes] = []
    for epoch in sorted(entries, reverse=True):
        write_quorum = entries[epoch].write_quorum
        base = entries[epoch].base
        # A floor covers all of a drive's keys. It does not apply if the drive holds an entry this old.
        floor = max(
            (
                a.floor
                for slot, a in responses.items()
                if (not a.held or a.held[0].epoch > epoch) and clear.get(slot, b"") < epoch
            ),
            default=b"",
        )
        if epoch <= floor:
            return ReadResult(ReadOutcome.STALE, epoch, unanswered=unanswered, dead=tuple(dead))
        holders = frozenset(
            slot for slot, a in responses.items() if any(h.epoch == epoch for h in a.held)
        )
        flagged = any(h.decided for a in responses.values() for h in a.held if h.epoch == epoch)
        if flagged or len(holders) >= write_quorum:
            return ReadResult(
                ReadOutcome.VERSION, epoch, holders, 0, unanswered, tuple(dead), decided=flagged
            )
        acceptors = sum(
            1 for slot, a in responses.items() if slot not in holders and a.highest <= base
        )
        if len(holders) + acceptors + unanswered < write_quorum:
            dead.append(epoch)
            continue
        return ReadResult(ReadOutcome.UNKNOWN, epoch, holders, acceptors, unanswered, tuple(dead))
    return ReadResult(ReadOutcome.ABSENT, unanswered=unanswered, dead=tuple(dead))


def survives_lost_votes(responses: Mapping[int, DriveResponse], epoch: bytes, needed: int) -> bool:
    """Returns whether to keep an in-doubt write when all drives that did not respond are lost for good.

    It needs `needed` holders to be readable. No drive accepts both it and a rival, whose epoch lies between its base
    and its own, so at most one of them was committed.
    """
    entries = [entry for response in responses.values() for entry in response.held]
    holders = Counter(entry.epoch for entry in entries)
    base = next(entry.base for entry in entries if entry.epoch == epoch)
    return holders[epoch] >= needed and not any(
        rival.decided or holders[rival.epoch] > holders[epoch]
        for rival in entries
        if base < rival.epoch < epoch
    )
