"""Checks that the recorded requests to each key are linearizable.

Every written value is unique, and a read records the value that it saw (0: absent). The checker visits a key's
invocations and responses in time order and keeps all possible configurations: the value, and which requests in
flight have taken effect. A response drops the configurations in which its request cannot have taken effect yet. If
none is left, the history is not linearizable. A request with an unknown outcome may take effect at any time after
its start, or never.
"""

from __future__ import annotations

import enum
import math
import random
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

ABSENT = 0
MAX_STEPS = 200_000  # configurations examined per key


class Kind(enum.StrEnum):
    PUT = "put"
    DELETE = "delete"
    READ = "read"
    CREATE = "create"  # a put if the key is absent
    REPLACE = "replace"  # a put if the key has the value `expected`


class Outcome(enum.StrEnum):
    DONE = "done"
    REFUSED = "refused"  # the condition did not hold
    UNKNOWN = "unknown"


@dataclass(slots=True, kw_only=True)
class Operation:
    """One request to one key. `value`: written, or seen by a read. `end` is infinite when unknown."""

    key: str
    kind: Kind
    client: str
    start: float
    value: int = ABSENT
    expected: int = ABSENT
    end: float = math.inf
    outcome: Outcome = Outcome.UNKNOWN

    def __str__(self) -> str:
        of = f" of {self.expected}" if self.kind is Kind.REPLACE else ""
        return (
            f"{self.start:.4f}..{self.end:.4f} {self.client}: {self.kind} {self.value}{of} "
            f"{self.outcome}"
        )


def apply_operation(operation: Operation, state: int) -> int | None:
    """Returns the state after the operation, or None if its result is impossible in `state`."""
    kind, outcome = operation.kind, operation.outcome
    if kind is Kind.READ:
        return state if state == operation.value else None
    if kind is Kind.PUT:
        return operation.value
    if kind is Kind.DELETE:
        return ABSENT
    held = state == ABSENT if kind is Kind.CREATE else state == operation.expected
    if outcome is Outcome.REFUSED:
        return None if held else state
    return operation.value if held else None


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of a check. `fine` is None if the search was too large."""

    fine: bool | None
    explanation: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class _Configuration:
    """A possible state. `done` has the completed requests that took effect, `used` those with unknown outcome.

    Equivalent requests with unknown outcome (deletes, and writes that were never read) are only counted, in
    `alike`.
    """

    state: int
    done: frozenset[int]
    used: frozenset[int]
    alike: tuple[int, ...]

    def subsumes(self, other: _Configuration) -> bool:
        """Returns whether every continuation of `other` is also possible after this configuration."""
        return self.used <= other.used and all(
            mine <= its for mine, its in zip(self.alike, other.alike, strict=True)
        )


_UNSEEN = -1  # stands for any value that was never read


class _Search:
    """Tracks the possible configurations through one key's events."""

    def __init__(self, operations: Sequence[Operation]) -> None:
        self.operations = operations
        self.certain: list[int] = []  # in flight, with a known outcome
        self.open: list[int] = []  # started, with an unknown outcome
        self.alike = [0, 0]  # started deletes and never-read writes
        self.possible = {_Configuration(ABSENT, frozenset(), frozenset(), (0, 0))}
        self.steps = 0

    def begin(self, number: int) -> None:
        operation = self.operations[number]
        if operation.outcome is not Outcome.UNKNOWN:
            self.certain.append(number)
        elif operation.kind is Kind.DELETE:
            self.alike[0] += 1
        elif operation.kind is Kind.PUT and operation.value == _UNSEEN:
            self.alike[1] += 1
        else:
            self.open.append(number)

    def end(self, number: int) -> bool | None:
        """Records a response. Returns whether it is possible, or None if the search is too large."""
        reached = self._closure()
        if reached is None:
            return None
        groups: dict[tuple[int, frozenset[int]], list[_Configuration]] = {}
        for each in reached:
            if number in each.done:
                done = each.done - {number}
                left = _Configuration(each.state, done, each.used, each.alike)
                groups.setdefault((each.state, done), []).append(left)
        self.certain.remove(number)
        self.possible = {kept for group in groups.values() for kept in _best(group)}
        return bool(self.possible)

    def _closure(self) -> set[_Configuration] | None:
        reached: dict[tuple[int, frozenset[int]], list[_Configuration]] = {}
        waiting = deque(self._observed(each) for each in self.possible)
        while waiting:
            each = waiting.popleft()
            alike = reached.setdefault((each.state, each.done), [])
            if any(other.subsumes(each) for other in alike):
                continue
            alike[:] = [other for other in alike if not each.subsumes(other)]
            alike.append(each)
            waiting.extend(self._following(each))
            self.steps += 1
            if self.steps > MAX_STEPS:
                return None
        return {each for alike in reached.values() for each in alike}

    def _observed(self, each: _Configuration) -> _Configuration:
        """Applies reads and refused writes as early as possible, which excludes no other order."""
        seen = [
            number
            for number in self.certain
            if number not in each.done
            and _changes_nothing(self.operations[number])
            and apply_operation(self.operations[number], each.state) is not None
        ]
        if not seen:
            return each
        return _Configuration(each.state, each.done.union(seen), each.used, each.alike)

    def _following(self, each: _Configuration) -> Iterator[_Configuration]:
        for number in self.certain:
            operation = self.operations[number]
            if number in each.done or _changes_nothing(operation):
                continue
            after = apply_operation(operation, each.state)
            if after is not None:
                done = each.done | {number}
                yield self._observed(_Configuration(after, done, each.used, each.alike))
        for number in self.open:
            after = None
            if number not in each.used:
                after = apply_operation(self.operations[number], each.state)
            if after is not None and after != each.state:
                used = each.used | {number}
                yield self._observed(_Configuration(after, each.done, used, each.alike))
        for which, after in ((0, ABSENT), (1, _UNSEEN)):
            if each.alike[which] < self.alike[which] and after != each.state:
                counts = list(each.alike)
                counts[which] += 1
                taken = _Configuration(after, each.done, each.used, tuple(counts))
                yield self._observed(taken)


def _changes_nothing(operation: Operation) -> bool:
    return operation.kind is Kind.READ or operation.outcome is Outcome.REFUSED


def _best(group: list[_Configuration]) -> list[_Configuration]:
    """Drops the configurations that another one subsumes."""
    kept: list[_Configuration] = []
    for each in sorted(group, key=lambda c: (len(c.used), sum(c.alike))):
        if not any(other.subsumes(each) for other in kept):
            kept.append(each)
    return kept


def check_linearizable(operations: Iterable[Operation]) -> Verdict:
    """Checks whether some order of the requests to an initially absent key explains every response."""
    mine = _observable(sorted(operations, key=lambda o: (o.start, o.end)))
    events = sorted(
        [(o.start, 0, n) for n, o in enumerate(mine)]
        + [(o.end, 1, n) for n, o in enumerate(mine) if o.end != math.inf]
    )
    search = _Search(mine)
    for _at, answered, number in events:
        if not answered:
            search.begin(number)
            continue
        can_be = search.end(number)
        if can_be is None:
            return Verdict(None)
        if not can_be:
            return Verdict(False, _explain(mine, number))
    return Verdict(True)


def _observable(operations: list[Operation]) -> list[Operation]:
    """Drops unobservable operations, and makes unknown writes that were never read equivalent."""
    seen = {o.value for o in operations if o.kind is Kind.READ}
    seen |= {o.expected for o in operations if o.kind is Kind.REPLACE}
    noticed = any(o.outcome is Outcome.REFUSED for o in operations)
    kept: list[Operation] = []
    for o in operations:
        if o.outcome is Outcome.UNKNOWN and o.kind is Kind.READ:
            continue
        if o.outcome is Outcome.UNKNOWN and o.kind is not Kind.DELETE and o.value not in seen:
            if not noticed:
                continue
            if o.kind is Kind.PUT:
                o = replace(o, value=_UNSEEN)
        kept.append(o)
    return kept


def _explain(operations: Sequence[Operation], number: int) -> tuple[str, ...]:
    culprit = operations[number]
    near = [o for o in operations if o.start <= culprit.end]
    return (f"no order explains: {culprit}", *(f"  {o}" for o in near[-25:]))


def encode_body(key: str, value: int, size: int) -> bytes:
    """Returns the self-describing, non-periodic body of a value."""
    head = f"{key} {value} {size}\n".encode()
    return head + random.Random(head).randbytes(size)


def decode_body(key: str, body: bytes) -> int:
    """Returns the value of a body. Raises `ValueError` if it is damaged or belongs to another key."""
    head, _, _ = body.partition(b"\n")
    name, value, size = head.decode("utf-8", "replace").rsplit(" ", 2)
    if name != key:
        raise ValueError(f"the body of another key: {name!r}")
    if body != encode_body(key, int(value), int(size)):
        raise ValueError(f"value {value} is damaged")
    return int(value)
