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
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

_SECOND_WITHIN = 60  # the second power-off comes within this many events


class Victim(enum.StrEnum):
    COORDINATOR = "coordinator"  # the node that serves the request
    OTHER = "other"  # another member of the erasure set
    ALL = "all"  # every node, at an event of the coordinator


class Kind(enum.StrEnum):
    DRIVE = "drive"
    MESSAGE = "message"


class When(enum.StrEnum):
    BEFORE = "before"
    AFTER = "after"


class Unsynced(enum.StrEnum):
    """The effect of a power-off on data that was written but not synced."""

    KEPT = "kept"
    LOST = "lost"
    TORN = "torn"  # each drive keeps a random prefix, seeded by the point


class Restart(enum.StrEnum):
    EARLY = "early"  # the node restarts before the first read
    LATE = "late"  # the node restarts after all other nodes were read


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """A drive operation or message of a node. It is `visible` if a drive changed or a message left."""

    kind: Kind
    k: int
    label: str
    visible: bool
    unsynced: int  # unsynced items just before the event


@dataclass(frozen=True, slots=True)
class Point:
    """One crash point. Its text form replays it."""

    victim: Victim
    kind: Kind
    k: int
    when: When
    unsynced: Unsynced
    restart: Restart

    def __str__(self) -> str:
        return ":".join(
            (self.victim, self.kind, str(self.k), self.when, self.unsynced, self.restart)
        )

    @classmethod
    def parse(cls, text: str) -> Point:
        victim, kind, k, when, unsynced, restart = text.split(":")
        return cls(
            Victim(victim), Kind(kind), int(k), When(when), Unsynced(unsynced), Restart(restart)
        )


def _moments(events: Iterable[Event]) -> Iterator[tuple[Kind, int, When, int]]:
    """Yields (kind, k, when, unsynced) for each moment that other nodes can distinguish."""
    last: Event | None = None
    for event in events:
        if event.visible:
            yield event.kind, event.k, When.BEFORE, event.unsynced
            last = event
    if last is not None:
        yield last.kind, last.k, When.AFTER, 2


def distinct(victim: Victim, events: Iterable[Event]) -> Iterator[Point]:
    """Yields two points per moment: an early and a late restart, one of which loses the unsynced data."""
    for kind, k, when, unsynced in _moments(events):
        other = Unsynced.LOST
        if unsynced:
            other = Unsynced.TORN if unsynced > 1 and k % 3 == 0 else Unsynced.KEPT
        lost_first = k % 2 == 0
        yield Point(victim, kind, k, when, Unsynced.LOST if lost_first else other, Restart.EARLY)
        yield Point(victim, kind, k, when, other if lost_first else Unsynced.LOST, Restart.LATE)


def thinned(points: Iterable[Point]) -> Iterator[Point]:
    """Keeps one of the two points per moment, still pairing every outcome with both restarts."""
    for index, point in enumerate(points):
        moment, late = divmod(index, 2)
        if late == (moment + 1) // 2 % 2:
            yield point


def every(victim: Victim, events: Iterable[Event]) -> Iterator[Point]:
    """Yields every combination of moment, outcome for unsynced data, and restart."""
    for kind, k, when, unsynced in _moments(events):
        # The unsynced items of the other nodes were not counted.
        count = len(Unsynced) if victim is Victim.ALL else min(len(Unsynced), unsynced + 1)
        for outcome in (Unsynced.LOST, Unsynced.KEPT, Unsynced.TORN)[:count]:
            for restart in Restart:
                yield Point(victim, kind, k, when, outcome, restart)


def pairs(events: Sequence[Event], rng: random.Random, count: int) -> Iterator[tuple[Point, Point]]:
    """Yields random pairs of points. The first hits the coordinator, and the second is counted from the first."""
    telling = [event for event in events if event.visible]
    for _ in range(count):
        event = rng.choice(telling)
        first = Point(
            Victim.COORDINATOR, event.kind, event.k, rng.choice(list(When)), *_outcome(rng)
        )
        second = Point(
            rng.choice((Victim.COORDINATOR, Victim.OTHER)),
            rng.choice(list(Kind)),
            rng.randint(1, _SECOND_WITHIN),
            rng.choice(list(When)),
            *_outcome(rng),
        )
        yield first, second


def _outcome(rng: random.Random) -> tuple[Unsynced, Restart]:
    return rng.choice(list(Unsynced)), rng.choice(list(Restart))
