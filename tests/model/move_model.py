"""Explicit-state model of one key that is relocated between erasure sets (implemented in node/services/objects).

`python -m tests.model.move_model` runs all searches and exits with 1 on an unexpected result.

The model assumes what commit_model checks: each set's register is one atomic object with a `top` and a version, a
commit is accepted if the top is not above its base, a fence raises the top, and every read sees every fence. It
checks with an exact linearizability monitor that two such registers behave as one.

The topology revision is 0 (owner A), then 1 (owner B, previous owner A), then 2 (owner B). An operation keeps the
revision that its node knew at its start, and may stop forever at any step. Epochs carry the revision in their high
part: `HORIZON` freezes the previous set, and all epochs of the new set are above `BEGINNING`.
A key may be returning to B, which then starts with a tombstone from an earlier placement.

With a stored layout (`SEALED_RUNS`), nothing waits for old operations, which may begin under any earlier revision. The
key then moves back: 3 (owner A, previous owner B) and 4 (owner A). seal_model checks that a seal acts as one step.
"""

from __future__ import annotations

import sys
import time
from collections import deque
from dataclasses import dataclass, replace

HORIZON, BEGINNING = 100, 150
ABSENT, TOMBSTONE = 0, -1  # register values; clients see both as 0
RETURNING = -2  # a start: the previous set holds 1, and the owning set an old tombstone
BACKGROUND = ("mover", "sweep", "repair")

RULES = {
    "freeze": "a write that finds nothing at home fences the former home first",
    "fence_home": "an operation that finds nothing at home fences it up to the base before it commits",
    "see_newer": "an operation that meets a top of a newer revision begins again under it",
    "look_again": "nothing in either home: look at home once more",
    "above_copies": "the new home's epochs are above all of the former one's clean-up",
    "mover_sees_deletes": "a copy is made only where the new home has nothing, not even a tombstone",
    "keep_tombstones": "a tombstone at home stays while the former home may hold the key",
    "ignore_old_tombstones": "a tombstone at home from an earlier placement counts as nothing",
    "repair_keeps_old": "repair does not raise such a tombstone to the epochs of this placement",
    "wait_for_old": "the change ends only when no operation of an older revision is in progress",
    "seal": "with a stored layout, the change ends only when older revisions are refused",
    "keep_seal": "a seal outlasts its change",
    "mover_rechecks": "after fencing home, a mover checks that the former home still has the key",
    "scan_newest": "a set that has seen a revision refuses the listings of older ones",
    "sources_first": "a listing scans the former home first",
    "see_floor": "a read of the former home before home counts only if the top at home is not above the beginning",
    "seal_before_guess": "a write leaves out the former home only once that is sealed",
    "guess_above": "a guessed base is at least the beginning of this placement",
    "seal_before_read": "a page reads the former home without a fence only once that is sealed",
    "copy_on_beginning": "a copy without a fence at home has the beginning as its base, not the top",
}


@dataclass(frozen=True)
class Register:
    top: int = 0
    epoch: int = 0
    value: int = ABSENT
    swept: int = 0  # the revision of the last sweep, which the set has therefore seen


@dataclass(frozen=True)
class Op:
    """One operation. `step` counts its accesses, and `seen` is its state between them."""

    kind: str
    value: int = 0
    revision: int = -1  # -1: not begun
    step: int = 0
    seen: tuple[int, ...] = ()
    result: int | None = None  # None until acknowledged
    shortcut: bool = False  # see Model._shortcut


@dataclass(frozen=True)
class State:
    home: Register  # B
    former: Register  # A
    revision: int
    ops: tuple[Op, ...]
    spec: frozenset[
        tuple[int, tuple[int | None, ...]]
    ]  # (value, result of each linearized operation)
    sealed: int = 0


def swap_sets(state: State) -> State:
    return replace(state, home=state.former, former=state.home)


def commit(register: Register, base: int, value: int) -> Register | None:
    if register.top > base:
        return None
    return Register(base + 1, base + 1, value, register.swept)


def fence(register: Register, epoch: int) -> Register:
    return replace(register, top=max(register.top, epoch))


def apply_op(op: Op, value: int) -> tuple[int, int]:
    """Returns the new value and the result of an operation on the abstract object."""
    if op.kind == "put":
        return op.value, 1
    if op.kind == "create":
        return (op.value, 1) if value == 0 else (value, 0)
    if op.kind == "delete":
        return 0, 1
    return value, value  # get, list


def linearize_pending(state: State) -> State:
    """Adds every way in which pending operations may have taken effect by now."""
    found = set(state.spec)
    queue = list(found)
    while queue:
        value, results = queue.pop()
        for index, op in enumerate(state.ops):
            if op.revision < 0 or op.result is not None or results[index] is not None:
                continue
            if op.kind in BACKGROUND:
                continue
            after, result = apply_op(op, value)
            new = (after, (*results[:index], result, *results[index + 1 :]))
            if new not in found:
                found.add(new)
                queue.append(new)
    return replace(state, spec=frozenset(found))


class Model:
    def __init__(
        self, ops: tuple[Op, ...], start: int, without: str = "", seals: bool = False
    ) -> None:
        self.seals = seals
        self._horizon = HORIZON  # of the move that is being looked at
        self.without = without
        home, start = (Register(5, 5, TOMBSTONE), 1) if start == RETURNING else (Register(), start)
        first = Register(3, 3, start) if start else Register()
        self.start = State(home, first, 0, ops, frozenset({(start, tuple(None for _ in ops))}))

    def on(self, rule: str) -> bool:
        return rule != self.without

    def successors(self, state: State):
        if state.revision == 0 or (state.revision == 2 and self.seals):
            yield "change begins", replace(state, revision=state.revision + 1)
        if state.revision % 2 and self.seals:
            yield "sealed", replace(state, sealed=state.revision)
        if state.revision % 2 and self._may_end(self._face(state, state.revision)):
            sealed = state.sealed if self.on("keep_seal") else 0
            yield "change ends", replace(state, revision=state.revision + 1, sealed=sealed)
        for index, op in enumerate(state.ops):
            if op.result is not None:
                continue
            if op.revision < 0:
                oldest = state.sealed if self.seals else max(state.revision - 1, 0)
                for revision in range(oldest, state.revision + 1):
                    if op.kind in BACKGROUND and not revision % 2:
                        continue
                    yield (
                        f"{op.kind}{index} begins at revision {revision}",
                        self._with(state, index, replace(op, revision=revision)),
                    )
                continue
            for what, after in list(self._run(self._face(state, op.revision), index, op)):
                yield what, self._face(after, op.revision)

    def _face(self, state: State, revision: int) -> State:
        """Swaps the sets for the second move, so that `home` is the target of either. Calling it again undoes that."""
        self._horizon = HORIZON * (3 if revision > 2 else 1)
        return swap_sets(state) if revision > 2 else state

    def _may_end(self, state: State) -> bool:
        if state.former.value > 0:
            return False
        if self.seals:
            return state.sealed == state.revision or not self.on("seal")
        return not self.on("wait_for_old") or not any(
            op.revision == 0 and op.result is None for op in state.ops
        )

    @staticmethod
    def _again(state: State, op: Op) -> Op:
        return replace(op, revision=state.revision, step=0, seen=())

    @staticmethod
    def _with(state: State, index: int, op: Op, **registers: Register) -> State:
        ops = (*state.ops[:index], op, *state.ops[index + 1 :])
        return replace(state, ops=ops, **registers)

    def _answer(self, state: State, index: int, result: int, **registers: Register):
        op = state.ops[index]
        answered = replace(op, result=result, seen=())
        return f"{op.kind}{index} -> {result}", self._with(state, index, answered, **registers)

    def _run(self, state: State, index: int, op: Op):
        if op.revision < state.sealed or self._meets_later_move(state, op):
            if op.kind not in BACKGROUND:
                yield f"{op.kind}{index} learns", self._with(state, index, self._again(state, op))
        elif op.shortcut and op.revision % 2:
            yield from self._shortcut(state, index, op)
        elif op.kind == "list":
            yield self._list(state, index, op)
        elif op.kind == "mover":
            yield from self._mover(state, index, op)
        elif op.kind == "sweep":
            # collects a tombstone in the owning set
            if state.home.value == TOMBSTONE and (
                not self.on("keep_tombstones") or state.revision == op.revision + 1
            ):
                gone = Register(state.home.top, 0, ABSENT, state.revision)
                yield self._answer(state, index, 0, home=gone)
        elif op.kind == "repair":
            # rewrites a tombstone that is below a drive's floor, on the top
            home = state.home
            is_raised = home.epoch < self._beginning <= home.top
            if home.value == TOMBSTONE and not (is_raised and self.on("repair_keeps_old")):
                again = Register(home.top + 1, home.top + 1, TOMBSTONE)
                yield self._answer(state, index, 0, home=again)
        elif op.revision % 2:
            yield from self._moving(state, index, op)
        else:
            yield from self._single(state, index, op, "former" if op.revision == 0 else "home")

    def _newer(self, op: Op, register: Register) -> bool:
        return self.on("see_newer") and register.top >= HORIZON * (op.revision + 1)

    def _meets_later_move(self, state: State, op: Op) -> bool:
        """Returns whether the next step of an operation of the first move reads an epoch of the second."""
        home, former = state.home, state.former
        reads = (
            {0: former, 1: home, 4: home, 5: former}
            if op.kind == "mover"
            else {0: home, 1: former, 3: home}
        )
        if op.shortcut:
            reads = {"get": {0: former, 1: home}, "put": {}, "mover": {0: former}}[op.kind]
        is_lookup = op.revision == 1 and op.kind != "list" and op.step in reads
        return is_lookup and self._newer(op, reads[op.step])

    def _list(self, state: State, index: int, op: Op):
        """Scans one set. A listing sees no fences, and takes the highest epoch except for old tombstones."""
        order = [state.former, state.home][:: 1 if self.on("sources_first") else -1]
        if not op.revision % 2:
            order = [state.home if op.revision else state.former]
        register = order[op.step]
        if self.on("scan_newest") and (self._newer(op, register) or register.swept > op.revision):
            return f"list{index} learns", self._with(state, index, self._again(state, op))
        seen = max(op.seen, (not self._is_old_tombstone(register), register.epoch, register.value))
        if op.step + 1 == len(order):
            return self._answer(state, index, max(seen[-1], 0))
        return f"list{index} scans", self._with(state, index, replace(op, step=1, seen=seen))

    def _single(self, state: State, index: int, op: Op, name: str):
        """Steps outside a relocation: read the resolved version, then commit on the top that was read."""
        register: Register = getattr(state, name)
        if op.step == 0:
            if self._newer(op, register):
                if state.revision > 0:
                    yield (
                        f"{op.kind}{index} learns",
                        self._with(state, index, self._again(state, op)),
                    )
                return
            value = max(register.value, 0)
            if op.kind == "get":
                yield self._answer(state, index, value)
            elif op.kind == "create" and value:
                yield self._answer(state, index, 0)
            elif op.kind == "delete" and not value:
                yield self._answer(state, index, 1)
            else:
                seen = replace(op, step=1, seen=(register.top,))
                yield f"{op.kind}{index} reads {name}", self._with(state, index, seen)
            return
        written = commit(register, op.seen[0], op.value or TOMBSTONE)
        if written is None:
            yield (
                f"{op.kind}{index} refused",
                self._with(state, index, replace(op, step=0, seen=())),
            )
        else:
            yield self._answer(state, index, 1, **{name: written})

    def _moving(self, state: State, index: int, op: Op):
        """Steps during a relocation, which involve both sets."""
        home, former = state.home, state.former
        if op.step == 0:  # in the owning set
            if self._is_written(home):
                value = max(home.value, 0)
                if op.kind == "get":
                    yield self._answer(state, index, value)
                elif op.kind == "create" and value:
                    yield self._answer(state, index, 0)
                elif op.kind == "delete" and not value:
                    yield self._answer(state, index, 1)
                else:
                    seen = replace(op, step=2, seen=(home.top,))
                    yield f"{op.kind}{index} reads home", self._with(state, index, seen)
                return
            yield (
                f"{op.kind}{index} finds nothing at home",
                self._with(state, index, replace(op, step=1, seen=(home.top, *op.seen[1:]))),
            )
        elif op.step == 1:  # in the previous set
            value = max(former.value, 0)
            if op.kind == "get" or (op.kind == "delete" and not value):
                if value or op.seen[1:] == (1,) or not self.on("look_again"):
                    yield self._answer(state, index, value if op.kind == "get" else 1)
                else:
                    again = replace(op, step=0, seen=(0, 1))
                    yield f"{op.kind}{index} looks again", self._with(state, index, again)
                return
            if self.on("freeze"):
                former = fence(former, self._horizon)
            if op.kind == "create" and value:
                yield self._answer(state, index, 0, former=former)
                return
            base = max(op.seen[0], self._beginning)
            fences = op.kind == "create" and self.on("fence_home")
            seen = replace(op, step=3 if fences else 2, seen=(base,))
            yield (
                f"{op.kind}{index} freezes the former home",
                self._with(state, index, seen, former=former),
            )
        elif op.step == 3:
            yield self._fence_home(state, index, op, 2)
        else:
            written = commit(home, op.seen[0], op.value or TOMBSTONE)
            if written is None:
                yield (
                    f"{op.kind}{index} refused",
                    self._with(state, index, replace(op, step=0, seen=())),
                )
            else:
                yield self._answer(state, index, 1, home=written)

    def _shortcut(self, state: State, index: int, op: Op):
        """The first steps of a get, put or page of copies that saves a round. It continues as a usual one."""
        former, usual = state.former, replace(op, shortcut=False)
        if op.kind == "get" and op.step == 0:
            # Either set may respond first. If home does, these are the usual steps.
            yield f"get{index} begins at home", self._with(state, index, usual)
            read = replace(op, step=1, seen=(former.value,))
            yield f"get{index} reads the former home", self._with(state, index, read)
        elif op.kind == "get":
            home = state.home
            if self._is_written(home):
                yield self._answer(state, index, max(home.value, 0))
            elif home.top > self._beginning and self.on("see_floor"):
                yield f"get{index} reads again", self._with(state, index, replace(usual, seen=(0,)))
            else:
                yield self._answer(state, index, max(op.seen[0], 0))
        elif op.kind == "put" and state.sealed < op.revision and self.on("seal_before_guess"):
            yield f"put{index} finds no seal", self._with(state, index, usual)
        elif op.kind == "put":
            least = self._beginning if self.on("guess_above") else 0
            for guess in (0, state.home.top, state.home.top + 1):
                if guess < self._horizon + HORIZON:
                    ready = replace(usual, step=2, seen=(max(guess, least),))
                    yield f"put{index} guesses", self._with(state, index, ready)
        elif op.step == 0:
            yield from self._mover(state, index, op)
            if former.value > 0 and (
                state.sealed == op.revision or not self.on("seal_before_read")
            ):
                read = replace(op, step=1, seen=(former.value, max(former.top, self._horizon)))
                yield f"mover{index} reads the former home", self._with(state, index, read)
        elif not self._is_written(state.home):
            base = max(self._beginning, 0 if self.on("copy_on_beginning") else state.home.top)
            ready = replace(usual, step=2, seen=(*op.seen, base))
            yield f"mover{index} reads home", self._with(state, index, ready)

    @property
    def _beginning(self) -> int:
        return self._horizon + (BEGINNING - HORIZON if self.on("above_copies") else 0)

    def _is_old_tombstone(self, register: Register) -> bool:
        is_old = register.value == TOMBSTONE and register.epoch < self._beginning
        return is_old and self.on("ignore_old_tombstones")

    def _is_written(self, home: Register) -> bool:
        return home.value != ABSENT and not self._is_old_tombstone(home)

    def _fence_home(self, state: State, index: int, op: Op, then: int):
        """Fences the owning set up to the base, and continues only if that set is still empty."""
        home = fence(state.home, op.seen[-1])
        found = self._is_written(home) and not self._ignored(op, home)
        after = replace(op, step=0, seen=()) if found else replace(op, step=then)
        what = "finds something there" if found else "fences home"
        return f"{op.kind}{index} {what}", self._with(state, index, after, home=home)

    def _ignored(self, op: Op, home: Register) -> bool:
        return op.kind == "mover" and home.value == TOMBSTONE and not self.on("mover_sees_deletes")

    def _mover(self, state: State, index: int, op: Op):
        home, former = state.home, state.former
        if op.step == 0:
            frozen = fence(former, self._horizon)
            if frozen.value > 0:
                seen = replace(op, step=1, seen=(frozen.value, frozen.top))
                yield f"mover{index} freezes", self._with(state, index, seen, former=frozen)
            else:
                yield self._answer(state, index, 0, former=frozen)
        elif op.step == 1:
            nothing = not self._is_written(home) or self._ignored(op, home)
            step = (4 if self.on("fence_home") else 2) if nothing else 3
            seen = replace(op, step=step, seen=(*op.seen, max(home.top, self._beginning)))
            yield f"mover{index} looks home", self._with(state, index, seen)
        elif op.step == 4:
            yield self._fence_home(state, index, op, 5 if self.on("mover_rechecks") else 2)
        elif op.step == 5:
            if former.value > 0:
                yield f"mover{index} rechecks", self._with(state, index, replace(op, step=2))
        elif op.step == 2:
            written = commit(home, op.seen[2], op.seen[0])
            step = 1 if written is None else 3
            seen = replace(op, step=step, seen=op.seen[:2])
            yield (
                f"mover{index} copies: {'refused' if written is None else 'done'}",
                self._with(state, index, seen, home=written or home),
            )
        else:
            written = commit(former, op.seen[1], TOMBSTONE)
            yield self._answer(state, index, 0, former=written or former)

    def search(self, limit: int) -> tuple[int, list[str] | None]:
        """Returns the number of states and the shortest trace that is not linearizable, if any."""
        first = linearize_pending(self.start)
        before: dict[State, tuple[State, str] | None] = {first: None}
        queue = deque([first])
        while queue and len(before) < limit:
            state = queue.popleft()
            for what, after in self.successors(state):
                after = self._checked(after)
                if after in before:
                    continue
                before[after] = (state, what)
                faced = self._face(after, after.revision)
                if not after.spec or self._disagrees(faced) or self._has_lost_value(faced):
                    return len(before), self._trace(before, after)
                queue.append(after)
        return len(before), None

    def _checked(self, state: State) -> State:
        state = linearize_pending(state)
        kept = frozenset(
            (value, results)
            for value, results in state.spec
            if all(
                op.result is None or op.kind in BACKGROUND or results[i] == op.result
                for i, op in enumerate(state.ops)
            )
        )
        return replace(state, spec=kept)

    def _disagrees(self, state: State) -> bool:
        """Returns whether a listing, which takes the highest epoch except for old tombstones, differs from a read."""
        if not state.revision % 2 or any(
            op.result is None and op.revision >= 0 for op in state.ops
        ):
            return False
        home, former = state.home, state.former
        read = max(home.value if self._is_written(home) else former.value, 0)
        if home.epoch == former.epoch and self._is_written(home):
            return True  # a tie has no defined winner
        newest = max(former, home, key=lambda one: (not self._is_old_tombstone(one), one.epoch))
        return max(newest.value, 0) != read

    @staticmethod
    def _has_lost_value(state: State) -> bool:
        """Returns whether the change has ended with a value in the owning set that no order of operations gives."""
        stored = max(state.home.value, 0)
        return state.revision in (2, 4) and all(value != stored for value, _ in state.spec)

    @staticmethod
    def _trace(before: dict, state: State) -> list[str]:
        trace = []
        while (step := before[state]) is not None:
            state, what = step
            trace.append(what)
        return trace[::-1]


def put(value: int) -> Op:
    return Op("put", value)


CREATE, DELETE, GET = Op("create", 7), Op("delete"), Op("get")
MOVER, SWEEP, REPAIR = Op("mover"), Op("sweep"), Op("repair")
RUNS: dict[str, tuple[tuple[Op, ...], int]] = {
    "put, get, mover": ((put(2), GET, MOVER), 1),
    "2 puts, get, mover": ((put(2), put(3), GET, MOVER), 1),
    "put, 2 gets, mover": ((put(2), GET, GET, MOVER), 1),
    "delete, 2 gets, mover": ((DELETE, GET, GET, MOVER), 1),
    "delete, get, mover, sweep": ((DELETE, GET, MOVER, SWEEP), 1),
    "2 creates, get": ((CREATE, Op("create", 8), GET), 0),
    "create, delete, get, mover": ((CREATE, DELETE, GET, MOVER), 1),
    "put, create, get, 2 movers": ((put(2), CREATE, GET, MOVER, MOVER), 0),
    "put, delete, get, mover": ((put(2), DELETE, GET, MOVER), 1),
    "put, get, 2 movers, sweep": ((put(2), GET, MOVER, MOVER, SWEEP), 1),
    "returning: mover": ((MOVER,), RETURNING),
    "returning: get, mover, repair": ((GET, MOVER, REPAIR), RETURNING),
    "returning: put, delete, get, mover": ((put(2), DELETE, GET, MOVER), RETURNING),
    "returning: create, delete, get, mover, repair": (
        (CREATE, DELETE, GET, MOVER, REPAIR),
        RETURNING,
    ),
}
LIST = Op("list")
QUICK_PUT, QUICK_GET, PAGE = (replace(op, shortcut=True) for op in (put(2), GET, MOVER))
SEALED_RUNS: dict[str, tuple[tuple[Op, ...], int]] = {
    "sealed: put, get": ((put(2), GET), 0),
    "sealed: put, list": ((put(2), LIST), 0),
    "sealed: list, 2 movers": ((LIST, MOVER, MOVER), 1),
    "sealed: put, get, 2 movers": ((put(2), GET, MOVER, MOVER), 1),
    "sealed: delete, list, mover, sweep": ((DELETE, LIST, MOVER, SWEEP), 1),
    "sealed: delete, 2 movers, sweep": ((DELETE, MOVER, MOVER, SWEEP), 1),
    "sealed: create, delete, 2 movers": ((CREATE, DELETE, MOVER, MOVER), 1),
    "sealed: 2 creates, get, mover": ((CREATE, Op("create", 8), GET, MOVER), 0),
    "shortcuts: put, get": ((QUICK_PUT, QUICK_GET), 1),
    "shortcuts: put, 2 gets, page": ((QUICK_PUT, QUICK_GET, GET, PAGE), RETURNING),
    "shortcuts: put, delete, get": ((QUICK_PUT, DELETE, QUICK_GET), RETURNING),
    "shortcuts: put, create, get": ((QUICK_PUT, CREATE, QUICK_GET), 0),
    "shortcuts: delete, get, 2 pages": ((DELETE, QUICK_GET, PAGE, PAGE), 1),
    "shortcuts: put, list, page": ((QUICK_PUT, LIST, PAGE), 1),
    "shortcuts: 2 puts, get, page": ((QUICK_PUT, put(3), QUICK_GET, PAGE), 1),
    "shortcuts: delete, get, mover, sweep": ((DELETE, QUICK_GET, MOVER, SWEEP), 1),
    "shortcuts: delete, page, mover, sweep": ((DELETE, PAGE, MOVER, SWEEP), 1),
}

SHOWN_BY = {
    "seal_before_read": "shortcuts: put, list, page",
    "see_floor": "shortcuts: delete, get, mover, sweep",
    "seal_before_guess": "shortcuts: put, get",
    "guess_above": "shortcuts: put, delete, get",
    "copy_on_beginning": "shortcuts: delete, page, mover, sweep",
    "seal": "sealed: put, get",
    "keep_seal": "sealed: put, get",
    "mover_rechecks": "sealed: delete, 2 movers, sweep",
    "scan_newest": "sealed: put, list",
    "sources_first": "sealed: list, 2 movers",
    "fence_home": "2 creates, get",
    "mover_sees_deletes": "delete, 2 gets, mover",
    "keep_tombstones": "delete, get, mover, sweep",
    "wait_for_old": "2 creates, get",
    "ignore_old_tombstones": "returning: mover",
    "repair_keeps_old": "returning: get, mover, repair",
}


def check(without: str = "", limit: int = 400_000) -> tuple[int, str, list[str] | None]:
    """Returns the number of states, the name of the failed run or "", and its trace."""
    states = 0
    shown = SHOWN_BY.get(without, "put, get, mover") if without else ""
    for name, (ops, start) in (RUNS | SEALED_RUNS).items():
        if shown and name != shown:
            continue
        seen, trace = Model(ops, start, without, name in SEALED_RUNS).search(limit)
        states += seen
        if trace is not None:
            return states, name, trace
    return states, "", None


def main() -> int:
    wrong = 0
    for rule in ("", *RULES):
        began = time.perf_counter()
        states, run, trace = check(rule)
        expected = (trace is not None) == bool(rule)
        wrong += not expected
        title = f"without: {RULES[rule]}" if rule else "all rules"
        found = f"{run}, {len(trace)} steps" if trace else "holds"
        print(
            f"{'  ' if expected else '!!'} {title}: {found} ({states:,} states, {time.perf_counter() - began:.1f} s)"
        )
        if (trace and "--trace" in sys.argv) or (trace and not expected):
            print("     " + "\n     ".join(trace))
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
