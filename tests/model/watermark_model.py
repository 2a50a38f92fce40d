"""Explicit-state model of the detection of a rolled-back drive (implemented in node/cluster/state/rollback_check.py).

`python -m tests.model.watermark_model` explores all states with and without each rule.

The drive of node 0 numbers its writes. Every node keeps the highest acknowledged number in memory and sometimes
stores it. A power-off clears a node's memory, and node 0's drive may return as an older copy. Invariants:
- No node opens its drives while it has a higher watermark than a rolled-back drive that is open.
- After all nodes have exchanged watermarks, a rolled-back drive is not open if one of them has a higher one.
- A drive that lost nothing is never fenced.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass, field
from typing import NamedTuple

RULES = {
    "waits_for_all": "drives open only after every online node has responded (without: a quorum is enough)",
    "queries_again": "if a node fails before responding, all others are queried again, as it may have informed them",
    "both_ways": "a query also carries the sender's watermark",
    "passed_on": "a node that learns a higher watermark informs the drive's node before opening its own drives",
    "late_reports": "watermarks that arrive after the opening also count",
    "own_opening": "the comparison uses the drive's number at opening, not its current one",
}


class Violation(Exception):
    """An invariant does not hold."""


class Drive(NamedTuple):
    """The drive of node 0. `most` is the highest number that it ever acknowledged, even if since rolled back."""

    number: int = 0
    opened: int = 0
    most: int = 0
    forgot: bool = False
    fenced: bool = False


class Node(NamedTuple):
    on: bool = True
    open: bool = True
    memory: int = 0
    stored: int = 0
    replied: frozenset[int] = frozenset()  # peers that responded since its start


@dataclass(frozen=True)
class Model:
    nodes: int = 3
    writes: int = 2
    copies: int = 1
    power_offs: int = 3
    rules: frozenset[str] = field(default_factory=lambda: frozenset(RULES))

    def start(self):
        everyone = frozenset(range(self.nodes))
        return Drive(), (Node(replied=everyone),) * self.nodes, self.copies, self.power_offs

    def following(self, state):
        """Yields (label, next state) for every step."""
        drive, nodes, copies, power_offs = state

        def put(i, node, drive=drive):
            return drive, (*nodes[:i], node, *nodes[i + 1 :]), copies, power_offs

        if nodes[0].open and drive.number < self.writes:
            number = drive.number + 1
            after = drive._replace(number=number, most=max(number, drive.most))
            memory = max(nodes[0].memory, number)
            yield f"acknowledges {number}", put(0, nodes[0]._replace(memory=memory), after)
        for i, node in enumerate(nodes):
            if not node.on:
                on = node._replace(on=True, memory=node.stored)
                if i:
                    yield f"{i} on", put(i, on)
                else:
                    on = on._replace(memory=max(node.stored, drive.number))
                    yield "0 on", put(0, on, drive._replace(opened=drive.number))
                continue
            if node.stored != node.memory:
                yield f"{i} stores", put(i, node._replace(stored=node.memory))
            if power_offs:
                yield from self._off(state, i)
            for k, other in enumerate(nodes):
                if k != i and other.on:
                    yield f"{i} queries {k}", self._exchange(state, i, k)
            if not node.open and not (i == 0 and drive.fenced) and self._may_open(nodes, i):
                self._check_opening(state, i)
                yield f"{i} opens", put(i, node._replace(open=True))

    def _off(self, state, i):
        drive, nodes, copies, power_offs = state
        left = [
            n._replace(replied=frozenset())
            if n.on and not n.open and i not in n.replied and "queries_again" in self.rules
            else n
            for n in nodes
        ]
        left[i] = nodes[i]._replace(on=False, open=False, memory=0, replied=frozenset())
        yield f"{i} off", (drive, tuple(left), copies, power_offs - 1)
        if i == 0 and copies and drive.most:
            left[0] = left[0]._replace(stored=0)
            older = drive._replace(number=0, forgot=True)
            yield "0 off, an older copy", (older, tuple(left), copies - 1, power_offs - 1)

    def _exchange(self, state, i, k):
        """Returns the state after node i has queried node k."""
        drive, nodes, copies, power_offs = state
        memory = max(nodes[i].memory, nodes[k].memory)
        after = list(nodes)
        after[i] = self._learned(nodes[i]._replace(replied=nodes[i].replied | {k}), memory, k)
        if "both_ways" in self.rules:
            after[k] = self._learned(nodes[k], memory, i)
        own = after[0]
        if own.on and (not own.open or "late_reports" in self.rules):
            knows = drive.opened if "own_opening" in self.rules else drive.number
            # Writes acknowledged since the opening are above the number that it had then.
            if own.memory > max(knows, drive.number if not drive.forgot else 0):
                drive = drive._replace(fenced=True)
                after[0] = own._replace(open=False)
        return drive, tuple(after), copies, power_offs

    def _learned(self, node, memory, sender):
        news = memory > node.memory and sender != 0 and "passed_on" in self.rules
        replied = node.replied - {0} if news else node.replied
        return node._replace(memory=memory, replied=replied)

    def _may_open(self, nodes, i):
        replied = nodes[i].replied | {i}
        if "waits_for_all" in self.rules:
            return all(k in replied for k, n in enumerate(nodes) if n.on)
        return len(replied) > self.nodes // 2

    def _check_opening(self, state, i):
        drive, nodes = state[:2]
        if not drive.forgot or drive.fenced:
            return
        if i == 0 and any(n.on and n.memory > drive.opened for n in nodes):
            raise Violation("a rolled-back drive is opened although an online node knows")
        if i and nodes[0].open and nodes[i].memory > drive.opened:
            raise Violation("a node serves while a drive below its watermark is open")

    def check(self, state):
        drive, nodes = state[:2]
        if drive.fenced and not drive.forgot:
            raise Violation("a drive is fenced that has lost nothing")
        spoken = all(n.on and len(n.replied | {i}) == self.nodes for i, n in enumerate(nodes))
        alike = len({n.memory for n in nodes}) == 1
        beyond = nodes[0].memory > max(drive.opened, drive.number)
        if spoken and alike and drive.forgot and nodes[0].open and beyond:
            raise Violation("a rolled-back drive is open although all nodes know")


def explore(model, most=600_000):
    """Returns the number of states, whether the search was complete, the violation or "", and its trace."""
    first = model.start()
    seen = {first: None}
    todo = [first]
    for state in todo:
        try:
            model.check(state)
            steps = list(model.following(state))
        except Violation as violation:
            return len(seen), False, str(violation), _steps(seen, state)
        for label, after in steps:
            if after not in seen:
                seen[after] = (state, label)
                todo.append(after)
        if len(seen) > most:
            return len(seen), False, "", []
    return len(seen), True, "", []


def _steps(seen, state):
    steps = []
    while seen[state] is not None:
        state, label = seen[state]
        steps.append(label)
    return steps[::-1]


def main():
    wrong = 0
    for missing in ("", *RULES):
        states, whole, why, steps = explore(Model(rules=frozenset(RULES) - {missing}))
        wrong += bool(why) != bool(missing)
        name = f"without {missing}" if missing else "all rules"
        print(f"{name:20} {states:7} states{'' if whole else ' (a part)'}  {why or 'safe'}")
        for step in steps:
            print("     ", step)
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
