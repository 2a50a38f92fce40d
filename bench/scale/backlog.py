"""Measures start-up, the wait for an offline node, and repair, with a long repair queue on four single-drive nodes.

The objects are empty, so that the queue's own cost is as large a part as it can be. Their keys arrived in
random order, so that a long queue gains nothing from the catalog's cache.
"""

from __future__ import annotations

import random
import time

from bench.scale.cluster import ScaleCluster, start_cluster
from bench.scale.filler import CatalogFiller, generate_keys
from bench.scale.frame import Case, Figure, Sizes

BUCKET = "bench"
MISSED_SLOT, MISSED_NODE = 3, 4
OFFLINE_AFTER_S = 4.0
IDLE_S = 6.0
DRAIN_S = 8.0  # a longer drain is rated by its progress
TIMEOUT_S = 60.0
POLL_S = 0.05


def measure_queue(entries: int) -> dict[str, float]:
    with start_cluster(nodes=4, drives=1, on_disk=True) as cluster:  # 5 million need gigabytes
        cluster.create_bucket(BUCKET)
        _set_paused(cluster, True)
        cluster.stop()
        keys = list(generate_keys(entries))
        random.Random(entries).shuffle(keys)
        with CatalogFiller(cluster.folder) as filler:
            filler.add_objects(BUCKET, keys, missed=(MISSED_SLOT,))
            filler.compact()
        start_s = cluster.start()
        with cluster.frozen(MISSED_NODE):
            time.sleep(OFFLINE_AFTER_S)
            _set_paused(cluster, False)
            with cluster.measure() as idle:
                time.sleep(IDLE_S)
            if (queued := cluster.call_admin("GET", "/admin/v1/heal")["queue"]) < entries:
                raise RuntimeError(f"only {queued} of {entries} entries are queued")
        first = _wait_for_repairs(cluster, 1, TIMEOUT_S)
        with cluster.measure() as drain:
            repaired = _wait_for_repairs(cluster, entries, DRAIN_S) - first
        if repaired <= 0:
            raise RuntimeError(f"repair stopped after {first} entries, or was too quick to measure")
    return {
        "start": start_s,
        "CPU while the node is offline": 100 * idle.cpu_s / idle.elapsed_s,
        "repair rate": repaired / drain.elapsed_s,
        "CPU per repair": 1000 * drain.cpu_s / repaired,
    }


def _set_paused(cluster: ScaleCluster, paused: bool) -> None:
    cluster.call_admin("POST", "/admin/v1/heal", {"paused": paused})


def _wait_for_repairs(cluster: ScaleCluster, count: int, timeout_s: float) -> int:
    """Returns the number of repairs once it has reached `count`, or after the timeout. Node 1 coordinates them."""
    until = time.monotonic() + timeout_s
    while True:
        repaired: int = cluster.call_admin("GET", "/admin/v1/heal")["repaired"]
        if repaired >= count or time.monotonic() >= until:
            return repaired
        time.sleep(POLL_S)


CASES = [
    Case(
        name="repair-queue",
        counts="entries",
        sizes=Sizes(small=5000, default=20_000, full=500_000),
        measure=measure_queue,
        figures=[
            Figure("start", "s", max_ratio=2),
            Figure("CPU while the node is offline", "% of a core", max_ratio=2),
            Figure("repair rate", "keys/s", min_ratio=0.7),
            Figure("CPU per repair", "ms", max_ratio=1.5),
        ],
    )
]
