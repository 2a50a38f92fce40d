"""A drive's register for one key: the checked state machine of the commit protocol.

Theory of operation. A drive keeps, per key, its `highest` (the highest epoch it accepted or promised; it
never falls) and its accepted entries, from the newest known decided one upward, oldest first. A drive
without an entry for a key has its `floor` as that. Each transition below is a pure function from state
and message to the new state and the answer; the drive process applies one inside an atomic, synced
catalog batch before it answers.

    commit(X, base)  X present: yes. highest <= base: add X, highest := X, yes. Otherwise: no
                     (yes also if X was here and has gone: node.storage_engine.catalog.superseded remembers)
    fence(E)         highest := max(highest, E)
    decided(X)       X present: flag it, drop every older entry
    discard(X)       drop X; highest stays
    repair(X)        X at or below the floor, or a newer decided entry: refuse. Otherwise add X, decided
    collect(T)       T decided and the only entry: drop T, the drive's floor := max(floor, T)
"""

from __future__ import annotations

import enum
from typing import Any

import msgspec

from node.protocol import epoch as ep


class Entry(msgspec.Struct, frozen=True, gc=False):
    """One accepted version. `payload` is the drive's own: how it keeps the version."""

    epoch: bytes
    decided: bool
    payload: Any


class Register(msgspec.Struct, frozen=True, gc=False):
    """State of one key on one drive. `entries` ascend by epoch."""

    highest: bytes = ep.ZERO
    entries: tuple[Entry, ...] = ()

    def find(self, epoch: bytes) -> Entry | None:
        if epoch > self.highest:
            return None
        for entry in self.entries:
            if entry.epoch == epoch:
                return entry
        return None


class Repaired(enum.IntEnum):
    ADDED = 1
    PRESENT = 2
    BELOW_FLOOR = 3
    SUPERSEDED = 4


def highest_answered(register: Register, floor: bytes) -> bytes:
    """The highest epoch that a drive answers: never below its floor while it holds nothing."""
    return register.highest if register.entries else max(register.highest, floor)


def commit(register: Register, floor: bytes, base: bytes, entry: Entry) -> tuple[Register, bool]:
    """Accept `entry` if nothing newer than its base was accepted or promised here."""
    assert entry.epoch > base and not entry.decided
    if highest_answered(register, floor) > base:  # as it is where the entry is here already
        return register, register.find(entry.epoch) is not None
    # Above the base, so above the highest epoch and every entry: the order stays.
    return Register(entry.epoch, (*register.entries, entry)), True


def fence(register: Register, epoch: bytes) -> Register:
    """Promise not to accept a commit whose base is below `epoch`."""
    return register if register.highest >= epoch else Register(epoch, register.entries)


def decided(register: Register, epoch: bytes) -> tuple[Register, tuple[Entry, ...]]:
    """Flag an epoch decided; -> the new state and the older entries that go."""
    entries = register.entries
    for place, entry in enumerate(entries):
        if entry.epoch == epoch:
            kept = (Entry(epoch, True, entry.payload), *entries[place + 1 :])
            return Register(register.highest, kept), entries[:place]
    return register, ()


def discard(register: Register, epoch: bytes) -> tuple[Register, tuple[Entry, ...]]:
    """Drop an epoch that was proved dead; the highest epoch stays."""
    gone = tuple(e for e in register.entries if e.epoch == epoch)
    return Register(register.highest, tuple(e for e in register.entries if e.epoch != epoch)), gone


def repair(
    register: Register, floor: bytes, entry: Entry
) -> tuple[Register, tuple[Entry, ...], Repaired]:
    """Take in a decided version that this drive missed; -> state, entries that go, verdict."""
    assert entry.decided
    if entry.epoch <= floor and register.find(entry.epoch) is None:
        return register, (), Repaired.BELOW_FLOOR
    if any(e.decided and e.epoch > entry.epoch for e in register.entries):
        return register, (), Repaired.SUPERSEDED
    if register.find(entry.epoch) is not None:
        # The drive knows the version: only the flag (and perhaps its lost data) is new.
        others = tuple(e for e in register.entries if e.epoch != entry.epoch)
        state = Register(register.highest, tuple(sorted((*others, entry), key=lambda e: e.epoch)))
        state, gone = decided(state, entry.epoch)
        return state, gone, Repaired.PRESENT
    entries = tuple(sorted((*register.entries, entry), key=lambda e: e.epoch))
    state, gone = decided(Register(max(register.highest, entry.epoch), entries), entry.epoch)
    return state, gone, Repaired.ADDED


def collect(register: Register, floor: bytes, epoch: bytes) -> tuple[Register | None, bytes]:
    """Let a decided tombstone that stands alone go; -> (None when the key is gone, new floor)."""
    if len(register.entries) == 1:
        only = register.entries[0]
        if only.epoch == epoch and only.decided:
            # A promise above the tombstone must outlive it: the floor takes its highest epoch.
            return None, max(floor, register.highest)
    return register, floor
