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

from node.base.protocol import epoch as ep


class EntryRow(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One version of a key as the catalog stores it. `base` is the epoch that its writer expected to replace."""

    epoch: bytes
    base: bytes
    record: bytes
    shard: bytes  # see node.storage_engine.catalog.row_format.encode_inline_shard_field


class RegisterEntry(msgspec.Struct, frozen=True, gc=False):
    """One accepted version. `payload` is the drive's stored form of it."""

    epoch: bytes
    decided: bool
    payload: EntryRow


class KeyRegister(msgspec.Struct, frozen=True, gc=False):
    """The state of one key on one drive. `entries` is sorted by epoch."""

    highest: bytes = ep.ZERO
    entries: tuple[RegisterEntry, ...] = ()

    def find_entry(self, epoch: bytes) -> RegisterEntry | None:
        if epoch > self.highest:
            return None
        for entry in self.entries:
            if entry.epoch == epoch:
                return entry
        return None


class RepairOutcome(enum.IntEnum):
    ADDED = 1
    PRESENT = 2
    BELOW_FLOOR = 3
    SUPERSEDED = 4


def effective_highest_epoch(register: KeyRegister, floor: bytes) -> bytes:
    return register.highest if register.entries or register.highest > floor else floor


def apply_commit(
    register: KeyRegister, floor: bytes, base: bytes, entry: RegisterEntry
) -> tuple[KeyRegister, bool]:
    """Accepts `entry` if nothing newer than its base was accepted or promised."""
    assert entry.epoch > base and not entry.decided
    if effective_highest_epoch(register, floor) > base:  # also true if the entry is already present
        return register, register.find_entry(entry.epoch) is not None
    # The epoch is above the base and therefore above every entry, so the order is kept.
    return KeyRegister(entry.epoch, (*register.entries, entry)), True


def apply_fence(register: KeyRegister, epoch: bytes) -> KeyRegister:
    """Promises not to accept a commit whose base is below `epoch`."""
    return register if register.highest >= epoch else KeyRegister(epoch, register.entries)


def mark_committed(
    register: KeyRegister, epoch: bytes
) -> tuple[KeyRegister, tuple[RegisterEntry, ...]]:
    """Flags an epoch as committed. Returns the new state and the dropped older entries."""
    entries = register.entries
    for index, entry in enumerate(entries):
        if entry.epoch == epoch:
            kept = (RegisterEntry(epoch, True, entry.payload), *entries[index + 1 :])
            return KeyRegister(register.highest, kept), entries[:index]
    return register, ()


def discard_entry(
    register: KeyRegister, epoch: bytes
) -> tuple[KeyRegister, tuple[RegisterEntry, ...]]:
    """Drops an epoch that can never commit. The highest epoch is unchanged."""
    dropped = tuple(e for e in register.entries if e.epoch == epoch)
    return KeyRegister(
        register.highest, tuple(e for e in register.entries if e.epoch != epoch)
    ), dropped


def apply_repair(
    register: KeyRegister, floor: bytes, entry: RegisterEntry
) -> tuple[KeyRegister, tuple[RegisterEntry, ...], RepairOutcome]:
    """Adds a committed version that this drive missed. Returns the state, the dropped entries and the result."""
    assert entry.decided
    if entry.epoch <= floor and register.find_entry(entry.epoch) is None:
        return register, (), RepairOutcome.BELOW_FLOOR
    if any(e.decided and e.epoch > entry.epoch for e in register.entries):
        return register, (), RepairOutcome.SUPERSEDED
    if register.find_entry(entry.epoch) is not None:
        # The drive has this version. Only the commit flag, and possibly lost data, is new.
        others = tuple(e for e in register.entries if e.epoch != entry.epoch)
        state = KeyRegister(
            register.highest, tuple(sorted((*others, entry), key=lambda e: e.epoch))
        )
        state, dropped = mark_committed(state, entry.epoch)
        return state, dropped, RepairOutcome.PRESENT
    entries = tuple(sorted((*register.entries, entry), key=lambda e: e.epoch))
    state, dropped = mark_committed(
        KeyRegister(max(register.highest, entry.epoch), entries), entry.epoch
    )
    return state, dropped, RepairOutcome.ADDED


def purge_tombstone(
    register: KeyRegister, floor: bytes, epoch: bytes
) -> tuple[KeyRegister | None, bytes]:
    """Removes a committed tombstone that is the only entry. Returns the register (None if removed) and the floor."""
    if len(register.entries) == 1:
        only = register.entries[0]
        if only.epoch == epoch and only.decided:
            # A promise above the tombstone must outlive it, so the floor takes the highest epoch.
            return None, max(floor, register.highest)
    return register, floor
