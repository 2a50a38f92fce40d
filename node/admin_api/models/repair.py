"""Repair, censuses, scrubs, and what lifecycle rules did."""

from __future__ import annotations

from pydantic import Field

from node.admin_api.models.base import Facts


class SetCensus(Facts):
    """`by_shards`: number of whole shards (of `n`) that were found -> number of objects.

    `unreadable`: objects with fewer than their k. `silent`: drives that did not answer all that they were asked.
    `unasked`: objects of `by_shards` that lack nothing but what those may have.
    """

    index: int
    n: int
    k: int
    objects: int
    by_shards: dict[str, int]
    unreadable: int = 0
    tombstones: int = 0
    tombstones_short: int = 0
    complete: bool = True
    whole: bool = True
    silent: tuple[str, ...] = ()
    unasked: dict[str, int] = Field(default_factory=dict)


class Census(Facts):
    """The last count of shards, and how far the one under way is.

    `complete`: every catalog was read. `whole`: complete, and nothing lacks a shard. `expected` is an upper
    bound of the keys to count, and so is `eta_s` of the time left.
    """

    objects: int
    by_shards: dict[str, int]
    complete: bool
    whole: bool = False
    tombstones: int = 0
    finished_s: float | None = None
    sets: tuple[SetCensus, ...] = ()
    node: str = ""
    running: bool = False
    problem: str = ""
    counted: int = 0
    expected: int = 0
    rate_per_s: float = 0.0
    eta_s: float | None = None


class ScrubbedDrive(Facts):
    """A drive whose every byte is read, or was: `keys` of about `expected`. `finished_s`: of the last full pass."""

    drive: str
    online: bool = True
    running: bool = False
    keys: int = 0
    expected: int = 0
    size_bytes: int = 0
    faults: int = 0
    finished_s: float | None = None


class Scrub(Facts):
    """What was read of every drive that is heard; a fault is repaired by itself."""

    drives: tuple[ScrubbedDrive, ...]


class Fill(Facts):
    """A replaced drive that is being filled; `expected` keys at the most. `problem`: why it waits; "": it does not."""

    node: str
    path: str
    keys: int
    expected: int
    rate_per_s: float = 0.0
    eta_s: float | None = None
    problem: str = ""


class Repair(Facts):
    """`eta_s`: an honest estimate, None when there is none. `census`: the newest any living node knows."""

    queue: int = 0
    oldest_s: float = 0.0
    undecided: int = 0
    undecided_oldest_s: float = 0.0
    repaired: int = 0
    rate_per_s: float = 0.0
    eta_s: float | None = None
    paused: bool = False
    fills: tuple[Fill, ...] = ()
    census: Census | None = None


class Lifecycle(Facts):
    """What the lifecycle rules of buckets did since the nodes started.

    `bucket`: where it works now. `protected`: versions that were due and are held or retained. `finished_s`: wall
    clock of when nothing was left to do last; None: never yet. `cold_objects` and `cold_bytes`: whose data lies at
    other endpoints.
    """

    bucket: str = ""
    expired: int = 0
    protected: int = 0
    finished_s: float | None = None
    problem: str = ""
    cold_objects: int = 0
    cold_bytes: int = 0


class Holds(Facts):
    """All buckets together, older versions included; bytes as clients count them."""

    objects: int
    size_bytes: int


class Pause(Facts):
    paused: bool
