"""Collects the drives' responses to one lookup (node.cluster.quorum.lookup), and evaluates them."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from node.base.limits import LARGE_RECORD_BYTES
from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.base.protocol.parts import decode_with_packed_parts
from node.base.protocol.read_rules import (
    DriveResponse,
    ReadOutcome,
    ReadResult,
    ReportedEntry,
    determine_current_version,
)
from node.base.protocol.record import Record
from node.cluster.quorum.cluster import SetView
from node.cluster.quorum.record_cache import CachedRecord


class LookupResponses(msgspec.Struct):
    """The drive responses that one lookup has collected."""

    view: SetView
    key: bytes
    states: dict[int, drive_ops.KeyState] = {}
    quorums: dict[bytes, int] = {}
    encoded: dict[bytes, bytes] = {}
    decoded: dict[bytes, Record] = {}
    cleared: dict[int, bytes] = {}  # rule 0 of node.base.protocol.read_rules
    failures: list[drive_ops.Reply] = []
    # See ClientRead in node.cluster.quorum.lookup.
    is_for_client: bool = False
    known: CachedRecord | None = None  # held here, because the cache may drop it meanwhile
    max_shard_bytes: int = 0

    def add_replies(self, answers: Iterable[tuple[int, drive_ops.Reply]]) -> None:
        for slot, state in answers:
            if not isinstance(state, drive_ops.KeyState):
                self.failures.append(state)
                continue
            self.states[slot] = state
            self.cleared.pop(slot, None)
            for entry in state.entries:
                if entry.epoch not in self.quorums:
                    encoded = entry.record
                    # Older releases send a known record anyway.
                    if self.known is not None and (not encoded or encoded == self.known.encoded):
                        record, encoded = self.known.record, self.known.encoded
                    elif self.is_for_client and len(encoded) >= LARGE_RECORD_BYTES:
                        record = decode_with_packed_parts(encoded)
                    else:
                        record = records.decode(encoded)
                    self.decoded[entry.epoch], self.encoded[entry.epoch] = record, encoded
                    self.quorums[entry.epoch] = max(record.k, self.view.n // 2 + 1)

    def discard_stale_responses(self, epoch: bytes) -> list[int]:
        """Applies rule 0: returns the slots to query again, and clears the floors of the others up to `epoch`."""
        again = [
            slot
            for slot, state in self.states.items()
            if any(entry.epoch <= epoch for entry in state.entries)
        ]
        for slot in self.states.keys() - set(again):
            self.cleared[slot] = max(self.cleared.get(slot, b""), epoch)
        for slot in again:
            del self.states[slot]
        return again

    def determine_read_result(self) -> ReadResult:
        quorums = self.quorums
        if not quorums:
            return ReadResult(ReadOutcome.ABSENT, unanswered=self.view.n - len(self.states))
        if len(quorums) == 1:
            # Fast path: nearly always, all drives hold the same committed version.
            flags = [entry.decided for state in self.states.values() for entry in state.entries]
            if len(flags) == len(self.states) and any(flags):
                (epoch,), unanswered = quorums, self.view.n - len(flags)
                holders = frozenset(self.states)
                return ReadResult(ReadOutcome.VERSION, epoch, holders, 0, unanswered, decided=True)
        answers = {}
        for slot, state in self.states.items():
            entries = [
                ReportedEntry(e.epoch, e.base, e.decided, quorums[e.epoch]) for e in state.entries
            ]
            answers[slot] = DriveResponse(state.highest, state.floor, tuple(entries))
        return determine_current_version(answers, n=self.view.n, cleared=self.cleared)
