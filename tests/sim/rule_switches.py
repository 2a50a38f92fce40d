"""Switches off single protocol rules by patching the product, for the simulation's negative controls."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any
from unittest import mock

from locks.driver import HeldLock
from node.base.protocol import drive_ops, read_rules
from node.base.protocol import register as registers
from node.base.protocol.read_rules import DriveResponse, ReadOutcome, ReadResult
from node.base.protocol.register import KeyRegister, RegisterEntry
from node.cluster.quorum import lookup_responses
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.superseded_commits import SupersededEpochs
from node.storage_engine.catalog.wal_flusher import EncodedReply
from node.storage_engine.store import DriveStore
from tests.sim.drive import SimSyncer


def _commit_unchecked(
    register: KeyRegister, _floor: bytes, _base: bytes, entry: RegisterEntry
) -> tuple[KeyRegister, bool]:
    """Accepts a version without the base check."""
    if register.find_entry(entry.epoch) is not None:
        return register, True
    entries = tuple(sorted((*register.entries, entry), key=lambda e: e.epoch))
    return KeyRegister(max(register.highest, entry.epoch), entries), True


def _commit_alone(
    register: KeyRegister, floor: bytes, base: bytes, entry: RegisterEntry
) -> tuple[KeyRegister, bool]:
    """Accepts a version and immediately drops all older ones."""
    after, accepted = _real_commit(register, floor, base, entry)
    if accepted and register.find_entry(entry.epoch) is None:
        kept = tuple(e for e in after.entries if e.epoch >= entry.epoch)
        after = KeyRegister(after.highest, kept)
    return after, accepted


_real_commit = registers.apply_commit


def _fence_not_stored(self: DriveStore, op: object) -> tuple[drive_ops.Reply, bool] | None:
    """Acknowledges a fence without storing it. Patches `Store`, because open drives have bound `KeyOps` methods."""
    if not isinstance(op, drive_ops.Fence):
        return _real_run_catalog_op(self, op)
    state, waits = _real_run_catalog_op(self, drive_ops.Read(op.key))
    return drive_ops.KeyState(max(state.highest, op.epoch), state.floor, state.entries), waits


_real_run_catalog_op = DriveStore.run_catalog_op


def _keep_floor(self: Catalog, floor: bytes) -> None:
    """Collects tombstones without raising the floor."""


def _answer_unsynced(self: SimSyncer, answers: Sequence[EncodedReply]) -> None:
    """Acknowledges immediately and syncs later."""
    self._send(answers)
    self.schedule_flush()


def _newest_is_the_version(answers: Mapping[int, DriveResponse], **options: Any) -> ReadResult:
    """Serves an in-doubt version."""
    verdict = read_rules.determine_current_version(answers, **options)
    if verdict.outcome is ReadOutcome.UNKNOWN:
        return replace(verdict, outcome=ReadOutcome.VERSION)
    return verdict


def _older_will_do(answers: Mapping[int, DriveResponse], **options: Any) -> ReadResult:
    """Serves the predecessor of an in-doubt version."""
    left = dict(answers)
    while True:
        verdict = read_rules.determine_current_version(left, **options)
        if verdict.outcome is not ReadOutcome.UNKNOWN:
            return verdict
        left = {
            slot: replace(a, held=tuple(h for h in a.held if h.epoch < verdict.epoch))
            for slot, a in left.items()
        }


def _valid_for_ever(self: HeldLock) -> bool:
    """Considers a lock valid until it is released."""
    return not self._released


def _forget_at_once(self: SupersededEpochs, _epoch: bytes) -> None:
    """Forgets superseded commits, so that a delayed duplicate is refused."""


def _recalls_everything(self: SupersededEpochs) -> int:
    """Claims to remember all commits, even just after a restart."""
    return 0


_TARGETS: dict[str, tuple[Any, str, Any]] = {
    "base check": (registers, "apply_commit", _commit_unchecked),
    "fence": (DriveStore, "run_catalog_op", _fence_not_stored),
    "sync before ack": (SimSyncer, "reply_after_flush", _answer_unsynced),
    "decided check": (lookup_responses, "determine_current_version", _newest_is_the_version),
    "refusal": (lookup_responses, "determine_current_version", _older_will_do),
    "predecessors": (registers, "apply_commit", _commit_alone),
    "tombstone floor": (Catalog, "advance_epoch_floor", _keep_floor),
    "taken once": (SupersededEpochs, "add", _forget_at_once),
    "forgotten": (SupersededEpochs, "complete_history_ms", _recalls_everything),
    "lease check": (HeldLock, "valid", _valid_for_ever),
}
SWITCHES = tuple(_TARGETS)


class IneffectiveSwitch(AssertionError):
    """The product never called the patched function."""


@contextlib.contextmanager
def disable_rule(name: str) -> Iterator[None]:
    """Switches the rule off inside the context."""
    owner, attribute, replacement = _TARGETS[name]
    called = False

    def patched(*arguments: Any, **options: Any) -> Any:
        nonlocal called
        called = True
        return replacement(*arguments, **options)

    is_property = isinstance(getattr(owner, attribute), property)
    with mock.patch.object(owner, attribute, property(patched) if is_property else patched):
        yield
    if not called:
        raise IneffectiveSwitch(f"{name}: {owner.__name__}.{attribute} was never called")
