"""Tracks the drives' space while a plan is built set by set.

Drives, nodes and sites are numbered here. Space is measured in points: a set takes its share from each of its drives.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from heapq import heapify, heappop, heappush

from erasure.planning.model import Drive, Limits

Members = tuple[int, ...]  # the drives of a set, ascending
Shares = dict[Members, int]


class Domains:
    """The failure domains of the drives, and how many of a set's `width` slots each may hold."""

    def __init__(self, drives: Sequence[Drive], width: int, limits: Limits) -> None:
        self.width, self.limits = width, limits
        nodes: dict[tuple[str, str], int] = {}
        sites: dict[str, int] = {}
        self.node_of = [nodes.setdefault((d.site, d.node), len(nodes)) for d in drives]
        self.site_of_node = [sites.setdefault(site, len(sites)) for site, _ in nodes]
        self.site_count = len(sites)

    def allows(self, members: Collection[int]) -> bool:
        nodes = [self.node_of[drive] for drive in members]
        return (
            len(set(members)) == self.width
            and max(Counter(nodes).values()) <= self.limits.per_node
            and max(Counter(self.site_of_node[n] for n in nodes).values()) <= self.limits.per_site
        )


class Space:
    """The room on each drive. `rest` is always a share that later sets must still be able to hold."""

    def __init__(self, domains: Domains, room: list[int]) -> None:
        self._domains, self.room = domains, room
        self.work = 0  # drives visited; a clock would make plans differ between runs

    def choose_members(
        self, share: int, rest: int, costs: Sequence[float], caution: float
    ) -> Members | None:
        """Returns cheap drives for a set, or None if `rest` would not fit afterwards.

        Space that `rest` could have used costs `caution` per point, in addition to the drive's own cost.
        """
        domains, room = self._domains, self.room
        spare, node_surplus, site_surplus = self.measure_surplus(room, rest)
        node_slots = [domains.limits.per_node] * len(node_surplus)
        site_slots = [domains.limits.per_site] * len(site_surplus)
        # A drive's price only rises as others are chosen, so it is updated when it reaches the top.
        least = caution * max(share - max(node_surplus) - max(site_surplus), 0)
        heap = [
            (costs[drive] + (least if left <= rest else 0), drive)
            for drive, left in enumerate(room)
            if left >= share
        ]
        heapify(heap)
        members: list[int] = []
        while len(heap) >= domains.width - len(members) > 0 and spare >= 0:
            self.work += 4
            known_price, drive = heappop(heap)
            node = domains.node_of[drive]
            site = domains.site_of_node[node]
            if not (node_slots[node] and site_slots[site]):
                continue
            drive_loss = share if room[drive] <= rest else max(share + rest - room[drive], 0)
            node_loss = drive_loss - node_surplus[node] if drive_loss > node_surplus[node] else 0
            loss = node_loss - site_surplus[site] if node_loss > site_surplus[site] else 0
            if (price := costs[drive] + caution * loss) > known_price:
                heappush(heap, (price, drive))
                continue
            members.append(drive)
            node_slots[node] -= 1
            site_slots[site] -= 1
            node_surplus[node] -= drive_loss - node_loss
            site_surplus[site] -= node_loss - loss
            spare -= loss
        return tuple(sorted(members)) if len(members) == domains.width and spare >= 0 else None

    def find_largest_share(self, members: Members, at_most: int, total: int) -> int:
        """Returns the most that the set can take of `total` so that the rest still fits."""
        share = min(at_most, *(self.room[drive] for drive in members))
        # Newton's method, on a function that is concave and piecewise linear.
        while share > 0 and (spare := self._measure_spare(members, share, total)) < 0:
            slope = self._measure_spare(members, share - 1, total) - spare
            share = share + spare // slope if slope > 0 else 0
        return max(share, 0)

    def _measure_spare(self, members: Members, share: int, total: int) -> int:
        room = self.room.copy()
        for drive in members:
            room[drive] -= share
        return self.measure_surplus(room, total - share)[0]

    def measure_surplus(self, room: list[int], rest: int) -> tuple[int, list[int], list[int]]:
        """Returns the usable space beyond the needs of `rest`, and the space above each node's and site's limit."""
        domains = self._domains
        self.work += len(room) + 16
        nodes, sites = [0] * len(domains.site_of_node), [0] * domains.site_count
        for node, left in zip(domains.node_of, room, strict=True):
            nodes[node] += left if left < rest else rest
        per_node, per_site = domains.limits.per_node * rest, domains.limits.per_site * rest
        for site, left in zip(domains.site_of_node, nodes, strict=True):
            sites[site] += left if left < per_node else per_node
        node_surplus = [left - per_node if left > per_node else 0 for left in nodes]
        site_surplus = [left - per_site if left > per_site else 0 for left in sites]
        return sum(sites) - sum(site_surplus) - domains.width * rest, node_surplus, site_surplus


def sum_loads(shares: Shares, drive_count: int) -> list[int]:
    loads = [0] * drive_count
    for members, share in shares.items():
        for drive in members:
            loads[drive] += share
    return loads
