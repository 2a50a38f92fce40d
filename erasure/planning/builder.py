"""Builds one candidate plan greedily.

A set is added only if the remaining keys still fit, so the capacity is settled in advance. The current sets come first,
largest first: each stays, exchanges some drives, or is split. What is left of them is pooled and packed into new sets.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from math import ceil

from erasure.key_ranges import POINTS
from erasure.planning.sequence import SeededSequence
from erasure.planning.space import Domains, Members, Shares, Space, sum_loads

_FULL_CAUTION = 100.0  # outweighs every other cost
_BISECTIONS = 5
_MAX_EVEN_SLOTS = 6
_RELAXATION = 0.004


@dataclass(frozen=True, slots=True, kw_only=True)
class Strategy:
    """The parameters of one attempt. No choice suits every cluster, so the planner tries many."""

    efficiency: float  # the capacity to reach, relative to the bound
    reserve: float = 0.0  # the part of the resulting slack that is saved for later sets
    eagerness: float = 1.5  # the cost of overbooking a drive, relative to moving a shard now
    caution: float = 0.1  # see Space.choose_members
    split_cost: float = 0.1  # of one more set, in average drives of moved data
    pool_below: float = 0.0  # smaller sets are pooled; in average drives
    noise: float = 0.0
    is_even: bool = False  # shares are multiples of one fraction, which suits equal drives
    early_seed: int = 0
    late_seed: int = 0  # lets the search vary the last sets of a good plan
    late_from: float = 0.5  # the part of the keys that is left when `late_seed` takes over


class Builder:
    """`sizes` is each drive's room at the capacity bound. The `current` sets may lack drives or exceed limits."""

    def __init__(
        self,
        domains: Domains,
        sizes: Sequence[float],
        current: Shares,
        min_share: int,
        strategy: Strategy,
    ) -> None:
        self._domains, self._sizes, self._strategy = domains, sizes, strategy
        self._min_share = min_share
        self._average_load = POINTS * domains.width / len(sizes)
        self._early, self._late = (
            SeededSequence(strategy.early_seed),
            SeededSequence(strategy.late_seed),
        )
        self.space = Space(domains, [ceil(size / strategy.efficiency) for size in sizes])
        self._sources = dict(current)
        self._pending = sum_loads(current, len(sizes))  # of the keys that have no set yet
        self._left = POINTS
        self._shares: Shares = {}
        self._grain = 1
        if strategy.is_even:
            self._round_to_largest_grain()

    def _round_to_largest_grain(self) -> None:
        room = self.space.room
        for parts in range(1, _MAX_EVEN_SLOTS * len(room) // self._domains.width + 1):
            grain = POINTS // parts
            rounded = [left - left % grain + POINTS % parts for left in room]
            if self.space.measure_surplus(rounded, POINTS)[0] >= 0:
                self.space.room, self._grain, self._min_share = rounded, grain, grain
                return

    def build(self) -> Shares:
        smallest = max(self._strategy.pool_below * self._average_load, self._min_share)
        while self._sources:
            source = max(self._sources, key=self._sources.__getitem__)
            available = self._sources.pop(source)
            if available < smallest:
                break
            if found := self._choose_successor(source, available):
                share = self._add(*found)
                self._sources[source] = available - share
                for drive in source:
                    self._pending[drive] -= share
        pooled, relaxation = self._left, _RELAXATION
        while self._left:
            if found := self._choose_new_set(pooled):
                self._add(*found)
            else:
                # Only a tiny set would fit, so give up some capacity instead.
                for drive, size in enumerate(self._sizes):
                    self.space.room[drive] += ceil(size * relaxation)
                relaxation *= 1.5
        return self._shares

    @property
    def _random(self) -> SeededSequence:
        return self._early if self._left > self._strategy.late_from * POINTS else self._late

    @property
    def _total(self) -> int:
        """The keys without a set, and a reserve. Without it, the first sets use up the slack and many must follow."""
        if self._grain > 1:
            return self._left
        slack = (1 / self._strategy.efficiency - 1) * (POINTS * self._left) ** 0.5
        return self._left + int(slack * self._strategy.reserve)

    def _add(self, members: Members, share: int) -> int:
        for drive in members:
            self.space.room[drive] -= share
        self._left -= share
        self._shares[members] = self._shares.get(members, 0) + share
        return share

    def _trim(self, share: int) -> int:
        """Returns a share that neither is tiny nor leaves a tiny rest, or 0."""
        if share < self._left:
            share = min(share, self._left - self._min_share) // self._grain * self._grain
        return share if share >= self._min_share else 0

    def _choose_members(self, share: int, costs: Sequence[float]) -> Members | None:
        rest = self._total - share if share < self._left else 0
        choose = self.space.choose_members
        return choose(share, rest, costs, self._strategy.caution) or choose(
            share, rest, costs, _FULL_CAUTION
        )

    def _choose_successor(self, source: Members, available: int) -> tuple[Members, int] | None:
        """Returns a set for some or all of the source's keys, with the least avoidable movement per key."""
        strategy, room = self._strategy, self.space.room
        free = [left - load for left, load in zip(room, self._pending, strict=True)]
        if (
            all(free[drive] >= 0 for drive in source)
            and self._domains.allows(source)
            and self._trim(self.space.find_largest_share(source, available, self._total))
            == available
        ):
            return source, available
        split_cost = strategy.split_cost * self._average_load
        best, lowest = None, float("inf")
        for share in self._list_shares(source, available, free):
            overhead = split_cost * (1 if share == available else 1.5)
            if overhead / share >= lowest:
                break
            if members := self._choose_members(share, self._price_drives(source, share, free)):
                waste = sum(
                    share - min(max(-free[d], 0), share) for d in source if d not in members
                )
                waste += sum(
                    share - min(max(free[d], 0), share) for d in members if d not in source
                )
                cost = (waste + overhead) / share * (1 + strategy.noise * self._random.random())
                if cost < lowest:
                    best, lowest = (members, share), cost
        return best

    def _list_shares(self, source: Members, available: int, free: list[int]) -> list[int]:
        """Returns shares that exactly fill or relieve a drive, and some others, largest first."""
        random = self._random.random
        shares = {available, available // 2, int(available * random()), max(free)}
        if overbooked := [drive for drive in source if free[drive] < 0]:
            drive = overbooked[int(random() * len(overbooked))]
            tightest = min(self.space.room[drive] for drive in source)
            shares |= {-free[drive], available + free[drive], tightest}
        if others := [left for d, left in enumerate(free) if left > 0 and d not in source]:
            shares.add(max(others))
        return sorted({self._trim(s) for s in shares if s <= available} - {0}, reverse=True)

    def _price_drives(self, source: Members, share: int, free: list[int]) -> list[float]:
        """Returns what each drive would move as a member: now, and later because it is overbooked."""
        eagerness, random = self._strategy.eagerness, self._random.random
        noise = self._strategy.noise * share / 2
        costs = [
            share + (eagerness * (share - left) if left < share else -left / 64) + noise * random()
            for left in free
        ]
        for drive in source:
            excess = max(-free[drive], 0)
            costs[drive] = eagerness * min(excess, share) + excess / 64 + noise * random()
        return costs

    def _choose_new_set(self, pooled: int) -> tuple[Members, int] | None:
        """Returns about the largest set that fits. It prefers drives with much room, or with shards of pooled keys."""
        room, noise, random = self.space.room, self._strategy.noise, self._random.random
        share = high = min(self._left, sorted(room)[-self._domains.width])
        costs = [
            -load / pooled * high - min(left, self._left) / 2 * (1 + noise * random())
            for left, load in zip(room, self._pending, strict=True)
        ]
        best, low = None, 0
        for _ in range(_BISECTIONS + 1):
            share = max(share, self._min_share)
            if members := self._choose_members(share, costs):
                largest = self.space.find_largest_share(members, self._left, self._total)
                best, low = members, max(share, largest)
            else:
                high = share
            if low >= high * 0.95 or high <= self._min_share:
                break
            share = (low + high) // 2
        return (best, share) if best and (share := self._trim(low)) else None
