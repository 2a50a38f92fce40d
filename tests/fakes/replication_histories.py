"""Seeded histories of client requests at one or two replicating buckets, and what both must hold in the end.

The reference knows nothing of queues or change times: the last accepted change wins, and so does the longest
COMPLIANCE retention. A version is either lockable or deletable, because a side may refuse a deletion that meets a lock.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Protocol

KEYS = ("a", "b/c", "d")
Retention = tuple[str, int] | None  # the mode, and the end in seconds


@dataclass
class Version:
    """`body` is unique, and None for a delete marker."""

    key: str
    body: bytes | None
    tags: dict[str, str] = field(default_factory=dict)
    hold: bool = False
    retention: Retention = None
    id: str = field(default="", compare=False)
    is_lockable: bool = field(default=False, compare=False)


class Side(Protocol):
    """A bucket with Object Lock. `retain` bypasses GOVERNANCE, and returns False if it is refused."""

    async def put(self, key: str, body: bytes | None) -> str: ...
    async def has(self, version: Version) -> bool: ...
    async def delete(self, versions: Sequence[Version]) -> None: ...
    async def tag(self, version: Version, tags: dict[str, str]) -> None: ...
    async def hold(self, version: Version, is_on: bool) -> None: ...
    async def retain(self, version: Version, retention: Retention) -> bool: ...
    async def list_versions(self) -> list[Version]: ...


async def run_history(
    seed: int,
    sides: Sequence[Side],
    steps: int,
    now_s: float,
    disturb: Callable[[random.Random], Awaitable[None]],
) -> list[Version]:
    """Returns the expected versions by key, newest first. `disturb` runs after each request."""
    rng, versions = random.Random(seed), list[Version]()
    for step in range(steps):
        side = rng.choice(sides)
        action = rng.choice(
            ["put", "put", "marker", "delete", "tag", "tag", "hold", "retain", "retain"]
        )
        if action in ("put", "marker"):
            body = b"%d" % step if action == "put" else None
            new = Version(rng.choice(KEYS), body, is_lockable=bool(body) and rng.random() < 0.4)
            new.id = await side.put(new.key, body)
            versions.insert(0, new)
        elif action == "delete":
            deletable = [one for one in versions if not one.is_lockable]
            chosen = rng.sample(deletable, min(len(deletable), rng.choice([1, 1, 2])))
            if chosen := [one for one in chosen if await side.has(one)]:
                await side.delete(chosen)
                versions = [one for one in versions if not any(one is gone for gone in chosen)]
        else:  # only a few versions are changed, so that changes meet
            objects = [one for one in versions if one.is_lockable or (action == "tag" and one.body)]
            if objects and await side.has(version := rng.choice(objects[-2:] + objects[:1])):
                await _change(rng, side, version, action, int(now_s))
        await disturb(rng)
    return sorted(versions, key=lambda one: one.key)


async def _change(
    rng: random.Random, side: Side, version: Version, action: str, now_s: int
) -> None:
    if action == "tag":
        version.tags = rng.choice([{}, {"n": "1"}, {"n": "2"}, {"n": "1", "m": "a b"}])
        await side.tag(version, version.tags)
    elif action == "hold":
        version.hold = rng.random() < 0.5
        await side.hold(version, version.hold)
    else:
        mode = rng.choice(["", "GOVERNANCE", "GOVERNANCE", "GOVERNANCE", "COMPLIANCE"])
        wanted = (mode, now_s + 86400 * rng.randint(10, 19)) if mode else None
        if await side.retain(version, wanted):
            both = [one for one in (version.retention, wanted) if one and one[0] == "COMPLIANCE"]
            version.retention = max(both, default=wanted)


def without_hidden_markers(versions: Sequence[Version]) -> list[Version]:
    """Keeps only the delete markers that hide an object, once each. MinIO stores no others."""
    has_objects = {one.key for one in versions if one.body is not None}
    latest = {one.key: one for one in reversed(versions)}
    return [
        one
        for one in versions
        if one.body is not None or (one is latest[one.key] and one.key in has_objects)
    ]
