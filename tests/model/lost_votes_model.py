"""Explicit-state model of the writes that lost drives leave in doubt (node/cluster/quorum/lost_votes.py).

It runs the product's registers and read rules. Two writers commit to one key without locks, and each message may
arrive at any time or never. Up to n - k drives fail at any moment, and then return or are replaced.

Invariants:
- A version that was acknowledged or served is never followed by an older one, unless it lost too many shards.
- Of two writes that replace the same version, at most one is acknowledged or served.
- Once the drives are replaced, the survivors can always determine a version. tests.model.commit_model rebuilds it.
- A mirror can do so before the replacement: on one node at once, and across nodes once the failure is lasting. If the
  drive returns even so, the first invariant holds only for acknowledged versions.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import combinations
from typing import NamedTuple

from node.base.protocol import epoch as ep
from node.base.protocol import read_rules
from node.base.protocol import register as reg
from node.base.protocol.read_rules import DriveResponse, ReadOutcome, ReadResult, ReportedEntry

OLDER = "a read returns an older version"
RIVALS = "two rivals are both committed"
STUCK = "the key stays in doubt"
UNREADABLE = "an unreadable write replaces a readable version"

INITIAL = ep.make_epoch(1, bytes(16))
Drives = tuple[reg.KeyRegister, ...]


class Rules(NamedTuple):
    survivors_decide: bool = True
    fences_first: bool = True
    waits_for_replacement: bool = True  # a drive that has only failed may return with its vote
    keeps_readable: bool = True
    discards_unreadable: bool = True
    respects_rivals: bool = True
    half_commits: bool = True  # the remaining half of a set commits what all its drives hold
    half_on_one_node: bool = True


class Write(NamedTuple):
    epoch: bytes
    base: bytes
    needed: int  # holders to be readable
    votes: frozenset[int] = frozenset()


class State(NamedTuple):
    drives: Drives
    writes: tuple[Write, ...] = ()
    promised: frozenset[bytes] = frozenset({INITIAL})  # acknowledged or served
    missing: int = 0  # the last drives, which are interchangeable with any others
    phase: str = "healthy"  # then failed, perhaps lasting, and then returned (late) or replaced
    decisions: frozenset[tuple[bytes, bool]] = frozenset()  # in flight: (epoch, keep)


class Violation(Exception):
    pass


@dataclass(frozen=True)
class Model:
    n: int
    k: int
    kinds: tuple[str, ...]  # put or delete, in the order in which the writers start
    one_node: bool  # a read then queries every working drive, otherwise any read quorum
    rules: Rules = Rules()  # noqa: RUF009

    @property
    def write_quorum(self) -> int:
        return max(self.k, self.n // 2 + 1)

    def explore(self) -> tuple[int, str, list[str]]:
        """Returns the number of states, and the first violation with its steps."""
        start = State((reg.KeyRegister(INITIAL, (_entry(INITIAL, ep.ZERO, True),)),) * self.n)
        paths: dict[State, tuple[str, ...]] = {start: ()}
        order = [start]
        for state in order:
            for label, moved in self._steps(state):
                if moved in paths:
                    continue
                try:
                    following = self._check(moved)
                except Violation as violation:
                    return len(order), str(violation), [*paths[state], label]
                if following not in paths:
                    paths[following] = (*paths[state], label)
                    order.append(following)
        return len(order), "", []

    # ---- steps ----
    def _steps(self, state: State) -> Iterator[tuple[str, State]]:
        yield from self._write_steps(state)
        if state.phase == "healthy":
            for count in range(1, self.n - self.k + 1):
                yield f"{count} drives fail", state._replace(missing=count, phase="failed")
        if state.phase == "failed":
            yield "they return", state._replace(missing=0, phase="returned")
            if not self.one_node and 2 * state.missing == self.n:
                yield "the failure lasts", state._replace(phase="lasting")
        if state.phase == "lasting":
            yield "they return late", state._replace(missing=0, phase="late")
        if state.phase in ("failed", "lasting"):
            yield "they are replaced", self._replace_drives(state)
        yield "the survivors decide", self._decide(state)
        for epoch, keep in state.decisions:
            for slot in self._working(state):
                label = f"drive {slot} {'commits' if keep else 'discards'} write {epoch[-1]}"
                yield label, _with_drive(state, slot, _apply(state.drives[slot], epoch, keep))

    def _write_steps(self, state: State) -> Iterator[tuple[str, State]]:
        if (number := len(state.writes)) < len(self.kinds):
            needed = self.k if self.kinds[number] == "put" else 1
            for base in sorted({INITIAL, *(write.epoch for write in state.writes)}):
                epoch = ep.make_epoch(ep.epoch_number(base) + 1, bytes([number + 1]) * 16)
                writes = (*state.writes, Write(epoch, base, needed))
                yield f"write {number + 1} starts on {base[-1]}", state._replace(writes=writes)
        for at, write in enumerate(state.writes):
            for slot in set(self._working(state)) - write.votes:
                entry = _entry(write.epoch, write.base, False)
                drive, accepted = reg.apply_commit(state.drives[slot], ep.ZERO, write.base, entry)
                if not accepted:
                    continue
                voted = write._replace(votes=write.votes | {slot})
                writes = (*state.writes[:at], voted, *state.writes[at + 1 :])
                after = _with_drive(state, slot, drive)._replace(writes=writes)
                if len(voted.votes) >= self.write_quorum:
                    after = after._replace(decisions=after.decisions | {(write.epoch, True)})
                    if state.phase != "replaced" or self._survives(state, voted):
                        after = after._replace(promised=after.promised | {write.epoch})
                yield f"drive {slot} accepts write {at + 1}", after

    def _replace_drives(self, state: State) -> State:
        left = state.drives[: self.n - state.missing]
        flagged = {entry.epoch for drive in left for entry in drive.entries if entry.decided}
        lost = {write.epoch for write in state.writes if not self._survives(state, write)} - flagged
        return state._replace(drives=left, phase="replaced", promised=state.promised - lost)

    def _decide(self, state: State) -> State:
        rules, working = self.rules, self._working(state)
        if not state.missing or self._read(state, working).outcome is not ReadOutcome.UNKNOWN:
            return state
        highest = max(state.drives[slot].highest for slot in working)
        if state.phase != "replaced" and rules.waits_for_replacement:
            may_commit = rules.half_commits and (
                self._is_half_lost(state) or not rules.half_on_one_node
            )
            if may_commit and all(state.drives[slot].find_entry(highest) for slot in working):
                return state._replace(decisions=state.decisions | {(highest, True)})
            return state
        if not rules.survivors_decide:
            return state
        for slot in working if rules.fences_first else ():
            state = _with_drive(state, slot, reg.apply_fence(state.drives[slot], highest))
        found = self._read(state, working)
        if found.outcome is not ReadOutcome.UNKNOWN:
            return state
        needed = state.writes[found.epoch[-1] - 1].needed if rules.discards_unreadable else 1
        asked = self._ask(state, working if rules.respects_rivals else tuple(found.holders))
        keep = rules.keeps_readable and read_rules.survives_lost_votes(asked, found.epoch, needed)
        return state._replace(decisions=state.decisions | {(found.epoch, keep)})

    # ---- invariants ----
    def _check(self, state: State) -> State:
        """Returns the state with every version that a read could serve now as promised."""
        working = self._working(state)
        least = len(working) if self.one_node else self.n - self.n // 2
        sizes = range(least, len(working) + 1)
        reads = [self._read(state, some) for size in sizes for some in combinations(working, size)]
        served = {read.epoch for read in reads if read.outcome is not ReadOutcome.UNKNOWN}
        binding = set(state.promised)
        for write in state.writes:
            # A notification that outlives the replacement may mark a write whose data is lost and being discarded.
            is_lost = state.phase == "replaced" and not self._survives(state, write)
            if (is_lost and (write.epoch, False) in state.decisions) or (
                state.phase == "late" and len(write.votes) < self.write_quorum
            ):
                binding.discard(write.epoch)
        if any(epoch < max(binding) for epoch in served):
            raise Violation(OLDER)
        state = state._replace(promised=state.promised | served)
        for write in state.writes:
            if write.epoch in state.promised:
                if any(write.base < other < write.epoch for other in state.promised):
                    raise Violation(RIVALS)
                if len(write.votes) < write.needed:
                    raise Violation(UNREADABLE)
        if state.phase == "replaced" or (
            state.missing and self.n == 2 and self._is_half_lost(state)
        ):
            self._check_liveness(state)
        return state

    def _check_liveness(self, state: State) -> None:
        working = self._working(state)
        for _ in state.writes:
            state = self._decide(state._replace(decisions=frozenset()))
            for epoch, keep in state.decisions:
                for slot in working:
                    state = _with_drive(state, slot, _apply(state.drives[slot], epoch, keep))
        if self._read(state, working).outcome is not ReadOutcome.VERSION:
            raise Violation(STUCK)

    # ---- reads ----
    def _working(self, state: State) -> tuple[int, ...]:
        return tuple(range(self.n - state.missing))

    def _is_half_lost(self, state: State) -> bool:
        return self.one_node or state.phase == "lasting"

    def _survives(self, state: State, write: Write) -> bool:
        return len(write.votes.intersection(self._working(state))) >= write.needed

    def _read(self, state: State, slots: tuple[int, ...]) -> ReadResult:
        return read_rules.determine_current_version(self._ask(state, slots), n=self.n)

    def _ask(self, state: State, slots: tuple[int, ...]) -> dict[int, DriveResponse]:
        def respond(drive: reg.KeyRegister) -> DriveResponse:
            quorum = self.write_quorum
            held = [
                ReportedEntry(e.epoch, e.payload.base, e.decided, quorum) for e in drive.entries
            ]
            return DriveResponse(drive.highest, ep.ZERO, tuple(held))

        return {slot: respond(state.drives[slot]) for slot in slots}


def _entry(epoch: bytes, base: bytes, decided: bool) -> reg.RegisterEntry:
    return reg.RegisterEntry(epoch, decided, reg.EntryRow(epoch, base, b"", b""))


def _with_drive(state: State, slot: int, drive: reg.KeyRegister) -> State:
    return state._replace(drives=(*state.drives[:slot], drive, *state.drives[slot + 1 :]))


def _apply(drive: reg.KeyRegister, epoch: bytes, keep: bool) -> reg.KeyRegister:
    entry = drive.find_entry(epoch)
    if entry is None or entry.decided:
        return drive
    return (reg.mark_committed if keep else reg.discard_entry)(drive, epoch)[0]
