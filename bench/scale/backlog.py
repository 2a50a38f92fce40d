"""Measures start-up, the wait for an offline node, and repair, with a long repair queue on four single-drive nodes.

The objects are empty, so that the queue's own cost is as large a part as it can be. Their keys arrived in
random order, so that a long queue gains nothing from the catalog's cache.
"""

from __future__ import annotations

import random
import time
from typing import NamedTuple

from bench import procfs
from bench.scale.cluster import ScaleCluster, start_cluster
from bench.scale.filler import CatalogFiller, generate_keys
from bench.scale.frame import Case, Figure, Sizes

BUCKET = "bench"
MISSED_SLOT, MISSED_NODE = 3, 4
OFFLINE_AFTER_S = 4.0
ONLINE_AFTER_S = 5.0
IDLE_S = 6.0
IDLE_CORES = 0.5
DRAIN_S = 30.0  # a longer drain is rated by its progress
TIMEOUT_S = 60.0
POLL_S = 0.05


class _Sample(NamedTuple):
    at_s: float
    cpu_s: float
    repaired: int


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
        cluster.start()
        start_s = cluster.start_s
        with cluster.frozen(MISSED_NODE):
            time.sleep(OFFLINE_AFTER_S)
            _set_paused(cluster, False)
            with cluster.measure() as idle:
                time.sleep(IDLE_S)
            if (queued := cluster.call_admin("GET", "/admin/v1/heal")["queue"]) < entries:
                raise RuntimeError(f"only {queued} of {entries} entries are queued")
            _set_paused(cluster, True)
        time.sleep(ONLINE_AFTER_S)
        _set_paused(cluster, False)
        first, last = _watch_drain(cluster, entries)
    return {
        "start": start_s,
        "CPU while the node is offline": 100 * idle.cpu_s / idle.elapsed_s,
        "repair rate": last.repaired / (last.at_s - first.at_s),
        "CPU per repair": 1000 * (last.cpu_s - first.cpu_s) / last.repaired,
    }


def _set_paused(cluster: ScaleCluster, paused: bool) -> None:
    cluster.call_admin("POST", "/admin/v1/heal", {"paused": paused})


def _watch_drain(cluster: ScaleCluster, entries: int) -> tuple[_Sample, _Sample]:
    """Returns the last sample of the idle cluster, and the one at the end of the drain or of DRAIN_S.

    Starting at the first finished page would omit the work on all running pages, which is much of a short queue.
    """
    pids = cluster.pids()

    def take_sample() -> _Sample:
        repaired = cluster.call_admin("GET", "/admin/v1/heal")["repaired"]  # node 1 coordinates
        return _Sample(time.monotonic(), sum(procfs.read_cpu_seconds(pids).values()), repaired)

    first = last = take_sample()
    until = first.at_s + TIMEOUT_S
    while last.repaired < entries and last.at_s - first.at_s < DRAIN_S and last.at_s < until:
        time.sleep(POLL_S)
        previous, last = last, take_sample()
        is_idle = last.cpu_s - previous.cpu_s < IDLE_CORES * (last.at_s - previous.at_s)
        if is_idle and not last.repaired:
            first = last
    if not last.repaired:
        raise RuntimeError(f"nothing was repaired in {TIMEOUT_S:g} s")
    return first, last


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
