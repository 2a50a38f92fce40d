"""Enumerates crash points: which node loses power, at which event, and what happens to its unsynced data.

Every drive operation, catalog flush and message of a node is a numbered event. Virtual time and seeded randomness
give the same numbers in every run, so (scenario, node, kind, k) identifies one moment. "Before k" cuts the power
before the operation touches the drive or the message leaves; "after k" when the operation is applied but not
acknowledged, or the message is in flight.

Other nodes can distinguish two moments only if a drive changed or a message left between them. Only such moments
are enumerated.
"""

from __future__ import annotations

import enum
import random
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

_SECOND_WITHIN = 60  # the second power-off comes within this many events


class Victim(enum.StrEnum):
    COORDINATOR = "coordinator"  # the node that serves the request
    OTHER = "other"  # another member of the erasure set
    ALL = "all"  # every node, at an event of the coordinator


class EventKind(enum.StrEnum):
    DRIVE = "drive"
    MESSAGE = "message"


class CrashTiming(enum.StrEnum):
    BEFORE = "before"
    AFTER = "after"


class Unsynced(enum.StrEnum):
    """The effect of a power-off on data that was written but not synced."""

    KEPT = "kept"
    LOST = "lost"
    TORN = "torn"  # each drive keeps a random prefix, seeded by the point


class RestartTiming(enum.StrEnum):
    EARLY = "early"  # the node restarts before the first read
    LATE = "late"  # the node restarts after all other nodes were read


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """A drive operation or message of a node. It is `visible` if a drive changed or a message left."""

    kind: EventKind
    k: int
    label: str
    visible: bool
    unsynced: int  # unsynced items just before the event


@dataclass(frozen=True, slots=True)
class CrashPoint:
    """One crash point. Its text form replays it."""

    victim: Victim
    kind: EventKind
    k: int
    when: CrashTiming
    unsynced: Unsynced
    restart: RestartTiming

    def __str__(self) -> str:
        return ":".join(
            (self.victim, self.kind, str(self.k), self.when, self.unsynced, self.restart)
        )

    @classmethod
    def parse(cls, text: str) -> CrashPoint:
        victim, kind, k, when, unsynced, restart = text.split(":")
        return cls(
            Victim(victim),
            EventKind(kind),
            int(k),
            CrashTiming(when),
            Unsynced(unsynced),
            RestartTiming(restart),
        )


def _moments(events: Iterable[Event]) -> Iterator[tuple[EventKind, int, CrashTiming, int]]:
    """Yields (kind, k, when, unsynced) for each moment that other nodes can distinguish."""
    last: Event | None = None
    for event in events:
        if event.visible:
            yield event.kind, event.k, CrashTiming.BEFORE, event.unsynced
            last = event
    if last is not None:
        yield last.kind, last.k, CrashTiming.AFTER, 2


def distinct_points(victim: Victim, events: Iterable[Event]) -> Iterator[CrashPoint]:
    """Yields two points per moment: an early and a late restart, one of which loses the unsynced data."""
    for kind, k, when, unsynced in _moments(events):
        other = Unsynced.LOST
        if unsynced:
            other = Unsynced.TORN if unsynced > 1 and k % 3 == 0 else Unsynced.KEPT
        lost_first = k % 2 == 0
        yield CrashPoint(
            victim, kind, k, when, Unsynced.LOST if lost_first else other, RestartTiming.EARLY
        )
        yield CrashPoint(
            victim, kind, k, when, other if lost_first else Unsynced.LOST, RestartTiming.LATE
        )


def thin_points(points: Iterable[CrashPoint]) -> Iterator[CrashPoint]:
    """Keeps one of the two points per moment, still pairing every outcome with both restarts."""
    for index, point in enumerate(points):
        moment, late = divmod(index, 2)
        if late == (moment + 1) // 2 % 2:
            yield point


def group_steps(events: Iterable[Event]) -> list[list[Event]]:
    """Groups the visible events into steps: one operation on several drives, or one message to several peers."""
    steps: list[list[Event]] = []
    for event in (each for each in events if each.visible):
        labels = [each.label for each in steps[-1]] if steps else []
        if labels and event.label not in labels and _action(event.label) == _action(labels[0]):
            steps[-1].append(event)
        else:
            steps.append([event])
    return steps


def _action(label: str) -> str:
    return re.sub(r" (on drive|to) \S+$", "", label)


def thin_steps(events: Iterable[Event]) -> list[Event]:
    """Keeps one event of each step, at each position in turn.

    All commit messages remain, because their number decides whether a write survives. So does the last event, which
    also gives the moment after the request.
    """
    steps = group_steps(events)
    return [
        event
        for turn, step in enumerate(steps)
        for event in step
        if event in (step[turn % len(step)], steps[-1][-1]) or _action(event.label) == "COMMIT"
    ]


def all_points(victim: Victim, events: Iterable[Event]) -> Iterator[CrashPoint]:
    """Yields every combination of moment, outcome for unsynced data, and restart."""
    for kind, k, when, unsynced in _moments(events):
        # The unsynced items of the other nodes were not counted.
        count = len(Unsynced) if victim is Victim.ALL else min(len(Unsynced), unsynced + 1)
        for outcome in (Unsynced.LOST, Unsynced.KEPT, Unsynced.TORN)[:count]:
            for restart in RestartTiming:
                yield CrashPoint(victim, kind, k, when, outcome, restart)


def random_point_pairs(
    events: Sequence[Event], rng: random.Random, count: int
) -> Iterator[tuple[CrashPoint, CrashPoint]]:
    """Yields random pairs of points. The first hits the coordinator, and the second is counted from the first."""
    telling = [event for event in events if event.visible]
    for _ in range(count):
        event = rng.choice(telling)
        first = CrashPoint(
            Victim.COORDINATOR, event.kind, event.k, rng.choice(list(CrashTiming)), *_outcome(rng)
        )
        second = CrashPoint(
            rng.choice((Victim.COORDINATOR, Victim.OTHER)),
            rng.choice(list(EventKind)),
            rng.randint(1, _SECOND_WITHIN),
            rng.choice(list(CrashTiming)),
            *_outcome(rng),
        )
        yield first, second


def _outcome(rng: random.Random) -> tuple[Unsynced, RestartTiming]:
    return rng.choice(list(Unsynced)), rng.choice(list(RestartTiming))
