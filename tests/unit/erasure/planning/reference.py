"""Random clusters and changes, and measures of a plan that share no code with the planner.

Run as a module, it prints the figures of decision 0059.
"""

import itertools
import random
import sys
import time
from collections import Counter
from typing import NamedTuple

from erasure.geometry import Geometry
from erasure.key_ranges import POINTS
from erasure.planning.model import Drive, Limits
from erasure.planning.planner import plan_sets
from erasure.planning.spread import choose_option, list_options
from erasure.planning.transfers import list_transfers

TB = 10**12
CODES = [(1, 1), (2, 1), (2, 2), (3, 2), (4, 2), (4, 4), (6, 3), (8, 4), (8, 8), (12, 4)]
# The ranges of nodes and of drives per node, and the sites.
KINDS = {
    "small": ((1, 6), (1, 4), 1),
    "sites": ((3, 9), (1, 4), 3),
    "medium": ((4, 10), (4, 10), 1),
    "large": ((16, 16), (24, 24), 1),
}


def make_drives(nodes):
    """Takes each node's drive sizes in TB."""
    return [
        Drive(id=f"{node}/{number}", node=str(node), capacity_bytes=int(size * TB))
        for node, sizes in enumerate(nodes)
        for number, size in enumerate(sizes)
    ]


def fill_evenly(drives, code, limits):
    """Returns each drive's part of the keys if all fill at the same rate, each until it reaches a limit."""
    groups = [([d], 1) for d in drives] + [(drives, code.n)]
    for field, limit in (("node", limits.per_node), ("site", limits.per_site)):
        for name in sorted({getattr(d, field) for d in drives}):
            groups.append(([d for d in drives if getattr(d, field) == name], limit))
    loads = {}
    while len(loads) < len(drives):
        levels = [
            ((limit - sum(loads.get(d.id, 0) for d in group)) / size, group)
            for group, limit in groups
            if (size := sum(d.capacity_bytes for d in group if d.id not in loads))
        ]
        level, group = min(levels, key=lambda each: each[0])
        loads = {d.id: level * d.capacity_bytes for d in group} | loads
    return loads if sum(loads.values()) > code.n - 1e-9 else None


def count_loads(plan):
    loads = Counter()
    for each in plan:
        loads.update(dict.fromkeys(each.drives, each.share / POINTS))
    return loads


def find_capacity(drives, code, loads):
    return code.k * min(d.capacity_bytes / loads[d.id] for d in drives if loads[d.id])


class Outcome(NamedTuple):
    drives: list
    code: Geometry
    limits: Limits
    before: tuple
    plan: tuple
    cpu_s: float

    @property
    def capacity(self):
        return find_capacity(self.drives, self.code, count_loads(self.plan))

    @property
    def bound(self):
        return find_capacity(self.drives, self.code, fill_evenly(*self[:3]))

    @property
    def moved(self):
        """The part of all shards that is written."""
        return sum(
            t.share * len(set(self.plan[t.target].drives) - set(self.before[t.source].drives))
            for t in list_transfers(self.before, self.plan)
        ) / (POINTS * self.code.n)

    @property
    def movement(self):
        """Relative to the shards that must leave their drives to reach the bound. Even filling would take more."""
        loads, shard_bytes = count_loads(self.before), self.bound / self.code.k
        staying = sum(min(loads[d.id], d.capacity_bytes / shard_bytes) for d in self.drives)
        return self.moved / max(1 - staying / self.code.n, 1e-9)

    @property
    def average_slots(self):
        return len(self.plan) * self.code.n / len(self.drives)


def run_planner(drives, code, limits, before=()):
    """Plans, and checks the rules that hold for every plan."""
    started = time.process_time()
    plan = plan_sets(drives, code, limits, before)
    cpu_s = time.process_time() - started
    by_id = {drive.id: drive for drive in drives}
    assert sum(each.share for each in plan) == POINTS
    assert len({each.shape for each in plan}) == len(plan)
    assert max(Counter(d for each in plan for d in each.drives).values()) <= 16
    for each in plan:
        assert (len(each.drives), len(set(each.drives)), each.parity) == (code.n, code.n, code.m)
        assert max(Counter(by_id[d].node for d in each.drives).values()) <= limits.per_node
        assert max(Counter(by_id[d].site for d in each.drives).values()) <= limits.per_site
        assert each.share / POINTS >= code.n / len(drives) / 100
    return Outcome(drives, code, limits, before, plan, cpu_s)


def run_chain(kind, seed, changes):
    """Yields the first plan of a random cluster, and one for each drive or node that is then added or removed."""
    rng, names = random.Random(f"{kind}{seed}"), map(str, itertools.count())
    nodes, per_node, sites = KINDS[kind]
    sizes = rng.choice([range(4, 21), range(4, 21), (4, 8, 12, 16, 20), (8, 16), (12,)])

    def new_drive(node, site):
        return Drive(id=next(names), node=node, site=site, capacity_bytes=rng.choice(sizes) * TB)

    def new_node(site):
        node = next(names)
        return [new_drive(node, str(site % sites)) for _ in range(rng.randint(*per_node))]

    drives = []
    while len(drives) < 2:
        drives = [drive for site in range(rng.randint(*nodes)) for drive in new_node(site)]
    k, m = rng.choice([code for code in CODES if len(drives) / 32 <= sum(code) <= len(drives)])
    code = Geometry(k=k, n=k + m)
    limits = choose_option(list_options(drives, code)).limits
    yield (last := run_planner(drives, code, limits))
    while changes:
        some = rng.choice(last.drives)
        drives = rng.choice(
            [
                [*last.drives, new_drive(some.node, some.site)],
                [*last.drives, *new_node(rng.randrange(sites))],
                [drive for drive in last.drives if drive != some],
                [drive for drive in last.drives if drive.node != some.node],
            ]
        )
        if len(drives) <= (nodes[1] + 1) * per_node[1] and fill_evenly(drives, code, limits):
            changes -= 1
            yield (last := run_planner(drives, code, limits, last.plan))


def print_figures(kind, chains, changes):
    outcomes = [each for seed in range(chains) for each in run_chain(kind, seed, changes)]
    movements = [each.movement for each in outcomes if each.before]
    print(f"{kind}: {sum(m <= 2 for m in movements)} of {len(movements)} within twice the minimum")
    print(f"{'percentile':10}", *(f"{at:7}" for at in (0, 5, 50, 75, 95, 100)))
    for name, values in {
        "capacity": [each.capacity / each.bound for each in outcomes],
        "movement": movements,
        "sets": [len(each.plan) for each in outcomes],
        "slots": [each.average_slots for each in outcomes],
        "CPU s": [each.cpu_s for each in outcomes],
    }.items():
        ranks = ((len(values) - 1) * at // 100 for at in (0, 5, 50, 75, 95, 100))
        print(f"{name:10}", *(f"{sorted(values)[rank]:7.3f}" for rank in ranks))


if __name__ == "__main__":
    print_figures(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
