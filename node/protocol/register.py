"""Defines the model-checked state machine ("register") with which a drive votes on the writes to one key.

A register has `highest`, the highest epoch accepted or promised, which never decreases, and the accepted entries
from the newest committed one upward. For a key without entries, the drive's `floor` is a lower limit on `highest`.
Each transition is a pure function. The drive applies it in an atomic, synced catalog batch before replying.

    commit(X, base)  accept if X is present, or if highest <= base (add X, highest := X); otherwise reject
                     (also accept a superseded X: node.storage_engine.catalog.superseded_commits)
    fence(E)         highest := max(highest, E)
    decided(X)       if X is present, flag it as committed and drop all older entries
    discard(X)       drop X; highest is unchanged
    repair(X)        reject if X <= floor or a newer entry is committed; otherwise add X as committed
    collect(T)       if T is committed and the only entry, drop it; floor := max(floor, T)
"""

from __future__ import annotations

import enum

import msgspec

from node.protocol import epoch as ep


class EntryRow(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The stored form of one version, which is the payload of a register entry."""

    epoch: bytes
    base: bytes
    record: bytes
    shard: bytes  # see node.storage_engine.catalog.row_format.shard_field


class Entry(msgspec.Struct, frozen=True, gc=False):
    """One accepted version. `payload` is the drive's stored form of it."""

    epoch: bytes
    decided: bool
    payload: EntryRow


class Register(msgspec.Struct, frozen=True, gc=False):
    """The state of one key on one drive. `entries` is sorted by epoch."""

    highest: bytes = ep.ZERO
    entries: tuple[Entry, ...] = ()

    def find(self, epoch: bytes) -> Entry | None:
        if epoch > self.highest:
            return None
        for entry in self.entries:
            if entry.epoch == epoch:
                return entry
        return None


class RepairTransition(enum.IntEnum):
    ADDED = 1
    PRESENT = 2
    BELOW_FLOOR = 3
    SUPERSEDED = 4


def reported_epoch(register: Register, floor: bytes) -> bytes:
    """Returns the highest epoch to report, which is at least the floor if the register has no entries."""
    return register.highest if register.entries else max(register.highest, floor)


def commit(register: Register, floor: bytes, base: bytes, entry: Entry) -> tuple[Register, bool]:
    """Accepts `entry` if nothing newer than its base was accepted or promised."""
    assert entry.epoch > base and not entry.decided
    if reported_epoch(register, floor) > base:  # also true if the entry is already present
        return register, register.find(entry.epoch) is not None
    # The epoch is above the base and therefore above every entry, so the order is kept.
    return Register(entry.epoch, (*register.entries, entry)), True


def fence(register: Register, epoch: bytes) -> Register:
    """Promises not to accept a commit whose base is below `epoch`."""
    return register if register.highest >= epoch else Register(epoch, register.entries)


def decided(register: Register, epoch: bytes) -> tuple[Register, tuple[Entry, ...]]:
    """Flags an epoch as committed. Returns the new state and the dropped older entries."""
    entries = register.entries
    for place, entry in enumerate(entries):
        if entry.epoch == epoch:
            kept = (Entry(epoch, True, entry.payload), *entries[place + 1 :])
            return Register(register.highest, kept), entries[:place]
    return register, ()


def discard(register: Register, epoch: bytes) -> tuple[Register, tuple[Entry, ...]]:
    """Drops an epoch that can never commit. The highest epoch is unchanged."""
    gone = tuple(e for e in register.entries if e.epoch == epoch)
    return Register(register.highest, tuple(e for e in register.entries if e.epoch != epoch)), gone


def repair(
    register: Register, floor: bytes, entry: Entry
) -> tuple[Register, tuple[Entry, ...], RepairTransition]:
    """Adds a committed version that this drive missed. Returns the state, the dropped entries and the result."""
    assert entry.decided
    if entry.epoch <= floor and register.find(entry.epoch) is None:
        return register, (), RepairTransition.BELOW_FLOOR
    if any(e.decided and e.epoch > entry.epoch for e in register.entries):
        return register, (), RepairTransition.SUPERSEDED
    if register.find(entry.epoch) is not None:
        # The drive has this version. Only the commit flag, and possibly lost data, is new.
        others = tuple(e for e in register.entries if e.epoch != entry.epoch)
        state = Register(register.highest, tuple(sorted((*others, entry), key=lambda e: e.epoch)))
        state, gone = decided(state, entry.epoch)
        return state, gone, RepairTransition.PRESENT
    entries = tuple(sorted((*register.entries, entry), key=lambda e: e.epoch))
    state, gone = decided(Register(max(register.highest, entry.epoch), entries), entry.epoch)
    return state, gone, RepairTransition.ADDED


def collect(register: Register, floor: bytes, epoch: bytes) -> tuple[Register | None, bytes]:
    """Removes a committed tombstone that is the only entry. Returns the register (None if removed) and the floor."""
    if len(register.entries) == 1:
        only = register.entries[0]
        if only.epoch == epoch and only.decided:
            # A promise above the tombstone must outlive it, so the floor takes the highest epoch.
            return None, max(floor, register.highest)
    return register, floor
