"""Counts the resources that simulated nodes hold for requests, to detect leaks."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from tests.sim.world import SimMachine, SimulatedCluster

_BACKGROUND = frozenset({"job", "admin"})  # guard paths whose work belongs to no request


def count_held_resources(world: SimulatedCluster) -> Counter[str]:
    """Returns the locks, buffers, permits, streams and tasks of every node, by name."""
    found: Counter[str] = Counter()
    for box in world.boxes.values():
        if box.node is not None and box.proc is not None:
            found.update({f"{box.name} {name}": count for name, count in _of(box).items()})
    return found


def _of(box: SimMachine) -> Counter[str]:
    running: Any = box.node
    proc = box.proc
    assert proc is not None
    found: Counter[str] = Counter()
    found["bytes of stripe buffers"] = running.core.arena.size_bytes - running.core.arena.free_bytes
    found["waiting for stripe buffers"] = running.core.arena.waiter_count
    for (path, name), row in running.core.guard.rows.items():
        if path not in _BACKGROUND:
            found[f"runs {path} {name}"] = row.bulkhead.running
            found[f"waiting {path} {name}"] = row.bulkhead.waiter_count
    for (path, name), calls in running.core.guard.calls.items():
        if path not in _BACKGROUND:
            found[f"calls {path} {name}"] = calls.running
    found["requests"] = running.core.guard.requests.running
    for kind, count in running.core.peers.streams.running.items():
        found[f"{kind}s in flight"] = count
    if running.engine is not None:
        found["locks"] = running.engine.locks.table.size
    for task in proc.tasks:
        coroutine = task.get_coro()
        found[f"task {getattr(coroutine, '__qualname__', coroutine)}"] += 1
    return +found
