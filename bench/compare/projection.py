"""Calculates the throughput of larger nodes from the CPU time that each process needs per unit of work.

Every process is limited to one core, although native threads can use more. A node has one worker per core, and they
share their work evenly. More drives form more erasure sets of the same size, which divide the measured drives' work.
The cost per unit is assumed to stay as measured, and the devices and the network to keep up.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence

from bench.cpu_breakdown import DRIVE, NODE, WORKER

NodeCosts = Mapping[
    str, Sequence[float]
]  # by role, each process's ms per unit of the whole cluster's work


def _sum_costs(node: NodeCosts) -> float:
    return sum(map(sum, node.values()))


def compute_share(nodes: Sequence[NodeCosts], role: str) -> float:
    """Returns the percentage of the cluster's CPU time that the processes of one role use."""
    return 100 * sum(sum(node[role]) for node in nodes) / sum(map(_sum_costs, nodes))


def compute_limits(nodes: Sequence[NodeCosts], cores: int, drives: int) -> dict[str, float]:
    """Returns the cluster's units per second at which each resource is exhausted on its busiest node."""
    busy_ms = {
        "total CPU": max(map(_sum_costs, nodes)) / cores,
        "main process": max(max(node[NODE]) for node in nodes),
        "workers": max(sum(node[WORKER]) for node in nodes) / cores,
        "drive processes": max(max(node[DRIVE]) * len(node[DRIVE]) for node in nodes) / drives,
    }
    return {name: 1e3 / ms if ms else math.inf for name, ms in busy_ms.items()}
