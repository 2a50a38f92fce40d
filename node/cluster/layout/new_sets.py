"""Forms erasure sets from spare drives. Each is a pool of its own, so that its share of the keys fits its size."""

from __future__ import annotations

from collections import Counter

from erasure.geometry import Geometry
from node.cluster.drives.format_file import DriveFormat, Pool, new_pool
from node.cluster.layout.assessment import Facts


def group_spares_by_node(layout: DriveFormat, facts: Facts) -> dict[str, list[str]]:
    """Returns the ids of each node's online spares, largest first."""
    found: dict[str, list[str]] = {}
    online = (drive for drive in layout.spares if drive.id in facts)
    for drive in sorted(online, key=lambda each: -facts[each.id].capacity_bytes):
        found.setdefault(drive.node, []).append(drive.id)
    return found


def form_sets(layout: DriveFormat, facts: Facts, geometry: Geometry) -> list[Pool]:
    """Returns as many sets as the spares allow, all spread over as many nodes as the first one."""
    spares, n = group_spares_by_node(layout, facts), geometry.n
    pools: list[Pool] = []
    for per_node in (count for count in range(1, n + 1) if n % count == 0):
        while nodes := _choose_nodes(layout, facts, spares, n // per_node, per_node):
            ids = [spares[node].pop(0) for node in nodes for _ in range(per_node)]
            pools.append(
                new_pool(
                    nodes=nodes,
                    drives_per_node=per_node,
                    parity=geometry.m,
                    drive_ids=tuple(map(bytes.fromhex, ids)),
                )
            )
        if pools:
            break
    if not geometry.m:  # every further drive would add to the risk
        return sorted(pools, key=lambda pool: -facts[pool.drive_ids[0]].capacity_bytes)[:1]
    return pools


def _choose_nodes(
    layout: DriveFormat, facts: Facts, spares: dict[str, list[str]], count: int, per_node: int
) -> tuple[str, ...]:
    """Takes the sites in turn. Nodes with more spares come first, which leaves the most for further sets."""
    able = [node for node, ids in spares.items() if len(ids) >= per_node]
    if len(able) < count:
        return ()
    able.sort(
        key=lambda n: (
            -(len(spares[n]) // per_node),
            -facts[spares[n][per_node - 1]].capacity_bytes,
        )
    )
    seen: Counter[str] = Counter()
    turns = {}
    for node in able:
        site = layout.nodes_by_id[node].site
        turns[node] = seen[site]
        seen[site] += 1
    chosen = sorted(able, key=turns.__getitem__)[:count]
    return tuple(node for node in layout.nodes if node in chosen)
