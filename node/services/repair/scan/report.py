"""The result of a redundancy scan: the objects of each erasure set by their number of shards."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field

from node.base.protocol.record import RecordKind
from node.cluster.quorum.cluster import SetView
from node.services.repair.shard_count import CountedKey

MAX_DEGRADED_KEYS = 20_000  # that a set's result lists


@dataclass(slots=True, kw_only=True)
class SetRedundancy:
    """The shard counts of one erasure set.

    `by_shards` maps a shard count to a number of objects. `unverified` counts those whose only absent shards are on
    drives that did not respond. `degraded` lists the keys with missing shards, or the first of them.
    """

    index: int
    n: int
    k: int
    objects: int = 0
    tombstones: int = 0
    degraded_tombstones: int = 0
    unreadable: int = 0  # objects with fewer than k shards
    by_shards: Counter[int] = field(default_factory=Counter)
    unverified: Counter[int] = field(default_factory=Counter)
    unresponsive: set[str] = field(default_factory=set)  # drives that missed a request
    degraded_count: int = 0
    degraded: list[CountedKey] = field(default_factory=list)

    @classmethod
    def for_set(cls, view: SetView) -> SetRedundancy:
        return cls(index=view.index, n=view.n, k=view.geometry.k)

    @property
    def key_count(self) -> int:
        return self.objects + self.tombstones

    @property
    def lists_all_problems(self) -> bool:
        """Whether the set is healthy as soon as the keys in `degraded` are."""
        return self.all_drives_responded and len(self.degraded) == self.degraded_count

    @property
    def all_drives_responded(self) -> bool:
        return not self.unresponsive

    @property
    def is_healthy(self) -> bool:
        return (
            self.all_drives_responded
            and not self.degraded_tombstones
            and all(shards == self.n for shards, objects in self.by_shards.items() if objects)
        )

    def add_key(self, view: SetView, counted: CountedKey) -> None:
        self.add_unresponsive_slots(view, counted.unresponsive)
        if self.change_counts(view, counted, 1) and len(self.degraded) < MAX_DEGRADED_KEYS:
            self.degraded.append(counted)

    def add_unresponsive_slots(self, view: SetView, slots: Iterable[int]) -> None:
        for slot in slots:
            self.unresponsive.add(f"{view.slots[slot].node}{view.slots[slot].path}")

    def change_counts(self, view: SetView, counted: CountedKey, change: int) -> bool:
        """Adds a key to the counts (1) or removes it (-1). Returns whether it is degraded."""
        missed, shards = counted.find_missing_slots(view.n), len(counted.holders)
        if counted.kind == RecordKind.TOMBSTONE:
            self.tombstones += change
            self.degraded_tombstones += change * bool(missed)
        else:
            self.objects += change
            self.by_shards[shards] += change
            if not self.by_shards[shards]:
                del self.by_shards[shards]
            if missed:
                bucket = counted.key.partition(b"\0")[0].decode(errors="replace")
                self.unreadable += change * (view.n - len(missed) < view.geometry_for(bucket).k)
            elif counted.unresponsive:
                self.unverified[shards] += change
        self.degraded_count += change * bool(missed)
        return bool(missed)

    def add_range(self, other: SetRedundancy) -> None:
        """Adds the counts of another range of the same set."""
        self.objects += other.objects
        self.tombstones += other.tombstones
        self.degraded_tombstones += other.degraded_tombstones
        self.unreadable += other.unreadable
        self.by_shards.update(other.by_shards)
        self.unverified.update(other.unverified)
        self.unresponsive |= other.unresponsive
        self.degraded_count += other.degraded_count
        self.degraded += other.degraded[: MAX_DEGRADED_KEYS - len(self.degraded)]


@dataclass(slots=True)
class RedundancyReport:
    """The result of a redundancy scan."""

    sets: list[SetRedundancy] = field(default_factory=list)
    began_s: float = 0.0
    finished_s: float = 0.0

    @property
    def object_count(self) -> int:
        return sum(each.objects for each in self.sets)

    @property
    def objects_by_shard_count(self) -> Counter[int]:
        return sum((each.by_shards for each in self.sets), Counter())

    @property
    def all_drives_responded(self) -> bool:
        return all(each.all_drives_responded for each in self.sets)

    @property
    def is_healthy(self) -> bool:
        """Whether every drive was read and no shard is missing."""
        return all(each.is_healthy for each in self.sets)

    @property
    def degraded_keys(self) -> list[bytes]:
        return [counted.key for each in self.sets for counted in each.degraded]
