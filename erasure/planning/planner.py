"""Chooses erasure sets and their shares, as the best of many greedy attempts (decision 0059)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from itertools import chain, count
from typing import Any, NamedTuple

from erasure.geometry import Geometry
from erasure.key_ranges import POINTS
from erasure.planning.builder import Builder, Strategy
from erasure.planning.capacity import compute_capacity_bound, measure_capacity
from erasure.planning.model import Drive, Limits, Plan, PlannedSet
from erasure.planning.sequence import SeededSequence
from erasure.planning.space import Domains, Shares, sum_loads
from erasure.planning.transfers import list_transfers, measure_cost

MAX_DRIVE_SLOTS = 16
_AVERAGE_SLOTS = 6
_FEW_SETS = 7
_MIN_SHARE = 1 / 50  # of an average drive's load

# Efficiency is the capacity relative to the bound. The gap between the first two absorbs changes of reported sizes.
_KEPT_EFFICIENCY = 0.905
_MIN_EFFICIENCY = 0.912
_FAIR_EFFICIENCY = 0.95
_GOOD_EFFICIENCY = 0.97
_MAX_MOVEMENT = 1.95  # relative to the minimum
_SIZE_TOLERANCE = 0.0025

_ATTEMPTS = 80
_MAX_ATTEMPTS = 400  # while the best plan misses a target
_MAX_WORK = 8_000_000  # see Space.work
_MAX_WORK_PER_DRIVE = 60_000
_MAX_ROUNDS = 4


def plan_sets(
    drives: Sequence[Drive], geometry: Geometry, limits: Limits, current: Plan = ()
) -> Plan:
    """Returns distinct sets with nearly the capacity bound, which must be positive.

    `current` may have other codes and drives. It is returned if it is valid and no change is worthwhile. The result
    depends on the order of `drives`, but not on their ids.
    """
    if not compute_capacity_bound(drives, geometry, limits):
        raise ValueError(f"the drives cannot hold {geometry.n} shards within {limits}")
    drives = [drive for drive in drives if drive.capacity_bytes > 0]
    # Repeating makes the result a fixed point. The second round usually ends without a search.
    for _ in range(_MAX_ROUNDS):
        previous, current = current, _Search(drives, geometry, limits, current).run()
        if current == previous:
            break
    return current


class _Candidate(NamedTuple):
    penalty: float
    meets_targets: bool
    plan: Plan


class _Search:
    def __init__(
        self, drives: Sequence[Drive], geometry: Geometry, limits: Limits, current: Plan
    ) -> None:
        self._drives, self._geometry, self._current = drives, geometry, current
        self._domains = Domains(drives, geometry.n, limits)
        self._rounded = _round_sizes(drives)
        self._bound = compute_capacity_bound(self._rounded, geometry, limits)
        self._sizes = [d.capacity_bytes * geometry.k * POINTS / self._bound for d in self._rounded]
        self._min_share = int(POINTS * geometry.n / len(drives) * _MIN_SHARE)
        numbers = {drive.id: number for number, drive in enumerate(drives)}
        self._sources: Shares = Counter()
        for each in current:
            if each.geometry == geometry:
                members = tuple(sorted({numbers[d] for d in each.drives if d in numbers}))
                self._sources[members] += each.share
        self._is_valid = sum(self._sources.values()) == POINTS and all(
            map(self._domains.allows, self._sources)
        )
        self._present_bytes = measure_capacity(drives, current) if self._is_valid else 0
        staying = sum(map(min, sum_loads(self._sources, len(drives)), self._sizes, strict=False))
        self._min_movement = max(geometry.n * POINTS - staying, self._min_share) / geometry.k

    def run(self) -> Plan:
        if not self._is_valid:
            return self._search().plan
        efficiency = self._measure_efficiency(self._sources)
        if efficiency >= _KEPT_EFFICIENCY and not self._list_idle_drives(self._sources):
            return self._current
        best, shares = self._search(), self._use_idle_drives(self._sources)
        plain = self._rate(shares)
        if shares != self._sources:
            return best.plan if best.penalty < plain.penalty else plain.plan
        gain = measure_capacity(self._drives, best.plan) / max(self._present_bytes, 1)
        return best.plan if best.penalty < plain.penalty and gain > 1.005 else self._current

    def _search(self) -> _Candidate:
        """Tries some fixed strategies, and then random ones and variations of the best in turn."""
        random = SeededSequence(0)
        fixed = [
            Strategy(efficiency=1, pool_below=len(self._drives)),
            Strategy(efficiency=0.93),
            Strategy(efficiency=_GOOD_EFFICIENCY, pool_below=len(self._drives), reserve=0.9),
            Strategy(efficiency=1),
            Strategy(efficiency=_GOOD_EFFICIENCY, is_even=True),
        ]
        best, leader, work = _Candidate(float("inf"), False, ()), fixed[0], 0
        max_work = min(_MAX_WORK, _MAX_WORK_PER_DRIVE * len(self._drives))
        for attempt in range(_MAX_ATTEMPTS):
            if attempt < len(fixed):
                strategy = fixed[attempt]
            elif work > max_work or (best.meets_targets and attempt >= _ATTEMPTS):
                break
            elif attempt < _ATTEMPTS // 4 or attempt % 2:
                strategy = Strategy(**_draw_parameters(random))
            else:
                changes = {
                    k: v for k, v in _draw_parameters(random).items() if random.random() < 0.25
                }
                strategy = replace(leader, late_seed=attempt, **changes)
            builder = Builder(self._domains, self._sizes, self._sources, self._min_share, strategy)
            shares = _limit_slots(builder.build())
            work += builder.space.work
            if self._rate_sets(shares)[0] > best.penalty:
                continue
            candidate = self._rate(shares)
            if candidate.penalty < best.penalty:
                candidate = self._rate(self._use_idle_drives(shares))
            if candidate.penalty < best.penalty:
                best, leader = candidate, strategy
            if len(self._drives) == self._geometry.n:
                break  # no other plan exists
        return best

    def _measure_efficiency(self, shares: Shares) -> float:
        loads = sum_loads(shares, len(self._sizes))
        return min(size / load for size, load in zip(self._sizes, loads, strict=True) if load)

    def _rate_sets(self, shares: Shares) -> tuple[float, bool]:
        """Rates capacity and set count. A penalty of 1 is worth about 1 % of capacity."""
        efficiency = self._measure_efficiency(shares)
        slots = len(shares) * self._geometry.n / len(self._drives)
        few_sets = max(_FEW_SETS, 2 * len(self._drives) / self._geometry.n)
        penalty = 40 * (1 - efficiency) + 100 * max(_GOOD_EFFICIENCY - efficiency, 0)
        penalty += 150 * max(_FAIR_EFFICIENCY - efficiency, 0)
        if efficiency < _MIN_EFFICIENCY:
            penalty += 100 + 10_000 * (_MIN_EFFICIENCY - efficiency)
        penalty += (3 * len(shares) + 5 * max(len(shares) - few_sets, 0)) / few_sets
        if slots > _AVERAGE_SLOTS:
            penalty += 15 + 2 * (slots - _AVERAGE_SLOTS)
        has_few_sets = slots <= _AVERAGE_SLOTS and len(shares) <= few_sets
        return penalty, efficiency >= _FAIR_EFFICIENCY and has_few_sets

    def _rate(self, shares: Shares) -> _Candidate:
        plan = tuple(
            PlannedSet(
                drives=tuple(self._drives[drive].id for drive in members),
                parity=self._geometry.m,
                share=share,
            )
            for members, share in sorted(shares.items())
        )
        penalty, meets_targets = self._rate_sets(shares)
        transfers = list_transfers(self._current, plan)
        moved = sum(
            t.share * measure_cost(self._current[t.source], plan[t.target]) for t in transfers
        )
        movement = moved / self._min_movement
        penalty += 3 * min(movement, _MAX_MOVEMENT) + sum(t.share for t in transfers) / POINTS / 4
        if movement > _MAX_MOVEMENT:
            penalty += 10 + 3 * (movement - _MAX_MOVEMENT) ** 0.5
        if self._is_valid and measure_capacity(self._drives, plan) < self._present_bytes:
            penalty += 1000
        return _Candidate(penalty, meets_targets and movement <= _MAX_MOVEMENT, plan)

    def _list_idle_drives(self, shares: Shares) -> list[int]:
        """Returns the drives without a slot, if the bound is lower without them."""
        used = set(chain(*shares))
        idle = {d for d, size in enumerate(self._sizes) if size >= 2 * self._min_share} - used
        others = [drive for number, drive in enumerate(self._rounded) if number not in idle]
        if (
            idle
            and compute_capacity_bound(others, self._geometry, self._domains.limits) < self._bound
        ):
            return sorted(idle)
        return []

    def _use_idle_drives(self, shares: Shares) -> Shares:
        """Lets each idle drive relieve a full one. In a large cluster, capacity only follows after several drives.

        A single set is not split for that, because it would double the cost of listings.
        """
        shares, sizes = dict(shares), self._sizes
        for idle in self._list_idle_drives(shares) if len(shares) > 1 else ():
            loads, slots = sum_loads(shares, len(sizes)), Counter(chain(*shares))
            offers = []
            for members, share in shares.items():
                may_split = all(slots[drive] < MAX_DRIVE_SLOTS for drive in members)
                half = min(share // 2, int(sizes[idle]))
                for drive in members:
                    if share <= sizes[idle] and slots[drive] > 1:
                        offers.append((True, loads[drive] / sizes[drive], share, drive, members))
                    elif may_split and half >= self._min_share:
                        offers.append((False, loads[drive] / sizes[drive], half, drive, members))
            for _, _, share, drive, members in sorted(offers, reverse=True):
                successor = tuple(sorted({*members, idle} - {drive}))
                if self._domains.allows(successor):
                    shares[successor] = share
                    if rest := shares.pop(members) - share:
                        shares[members] = rest
                    break
        return shares


def _draw_parameters(random: SeededSequence) -> dict[str, Any]:
    draw = random.random
    return {
        "efficiency": min(_MIN_EFFICIENCY + 0.095 * draw(), 1),
        "reserve": max(1.5 * draw() - 0.5, 0),
        "eagerness": 1 + 3 * draw() ** 2,
        "caution": 3 * draw() ** 3,
        "split_cost": 0.01 + 2 * draw() ** 3,
        "pool_below": draw() ** 4,
        "noise": draw() ** 2,
        "is_even": draw() < 0.2,
        "early_seed": int(draw() * POINTS),
        "late_from": draw(),
    }


def _limit_slots(shares: Shares) -> Shares:
    """Drops the smallest sets of drives with too many slots, and enlarges the others."""
    if len(shares) <= MAX_DRIVE_SLOTS:
        return shares
    slots: Counter[int] = Counter()
    kept = {}
    for members in sorted(shares, key=shares.__getitem__, reverse=True):
        if all(slots[drive] < MAX_DRIVE_SLOTS for drive in members):
            slots.update(members)
            kept[members] = shares[members]
    total = sum(kept.values())
    kept = {members: share * POINTS // total for members, share in kept.items()}
    kept[next(iter(kept))] += POINTS - sum(kept.values())
    return kept


def _round_sizes(drives: Sequence[Drive]) -> list[Drive]:
    """Makes the sizes simple fractions of the largest, because file systems report slightly varying ones."""
    largest = max(drive.capacity_bytes for drive in drives)

    def round_size(size: int) -> int:
        ratio = largest / size
        times = next(
            n for n in count(1) if abs(round(n * ratio) / (n * ratio) - 1) <= _SIZE_TOLERANCE
        )
        return (times << 64) // round(times * ratio)

    return [replace(drive, capacity_bytes=round_size(drive.capacity_bytes)) for drive in drives]
