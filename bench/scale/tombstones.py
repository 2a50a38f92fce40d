"""Measures tombstone collection on an idle cluster, and beside DeleteObjects.

The counter of collected tombstones rises only when the coordinator learns that a range has ended, and omits interrupted
ranges. It can be tens of thousands behind the drives. So the CPU time is taken over a whole pass, from drives with a
known number of tombstones to drives without any, and never divided by a difference of that counter.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from bench.deletes import delete_objects
from bench.scale.cluster import ScaleCluster, start_cluster
from bench.scale.filler import generate_keys
from bench.scale.frame import Case, Figure, Sizes
from chaos.cluster_probe import parse_metric_samples
from node.base.limits import COLLECT_AFTER_S, COLLECT_GRACE_S, MAX_DELETE_KEYS

BUCKET = "bench"
JOB = "/admin/v1/jobs/tombstones"
DELETING_CLIENTS = 4
TIMEOUT_S = 3600.0


class Counts(NamedTuple):
    """Sums over all nodes. The drives count `remaining` exactly, but only every few seconds, and it starts at 0."""

    collected: int
    remaining: int


def read_counts(cluster: ScaleCluster) -> Counts:
    text = ""
    for node in range(1, len(cluster.endpoints) + 1):
        with cluster.connect(node) as s3:
            text += s3.connection.request("GET", "/metrics").body.decode()  # unsigned
    names = ("holdfast_collected_tombstones_total", "holdfast_tombstones")
    return Counts(*(int(sum(n for _, n in parse_metric_samples(text, name))) for name in names))


def wait_for(cluster: ScaleCluster, is_done: Callable[[Counts], bool]) -> Counts:
    deadline = time.monotonic() + TIMEOUT_S
    while not is_done(counts := read_counts(cluster)):
        if time.monotonic() > deadline:
            raise TimeoutError(f"the collector did not finish: {counts}")
        time.sleep(1.0)
    return counts


@contextlib.contextmanager
def start_with_due_tombstones(count: int, objects: Sequence[str] = ()) -> Iterator[ScaleCluster]:
    """Yields a cluster whose collector is paused."""
    with start_cluster() as cluster:
        cluster.create_bucket(BUCKET)
        cluster.call_admin("POST", JOB, {"paused": True})
        with cluster.fill() as filler:
            age_s = 2 * (COLLECT_AFTER_S + COLLECT_GRACE_S)
            filler.add_tombstones(BUCKET, generate_keys(count, "deleted/"), age_s=age_s)
            filler.add_objects(BUCKET, objects)
        time.sleep(COLLECT_GRACE_S)  # a drive that has just started calls no tombstone old
        yield cluster


def measure_idle_collection(count: int) -> dict[str, float]:
    def is_pass_over(counts: Counts) -> bool:
        return counts.collected >= count or (counts.collected > 0 and not counts.remaining)

    with start_with_due_tombstones(count) as cluster:
        with cluster.measure() as cost:
            cluster.call_admin("POST", JOB, {"paused": False})
            wait_for(cluster, is_pass_over)
        wait_for(cluster, lambda counts: not counts.remaining)
    return {"CPU per tombstone": 1000 * cost.cpu_s / count}


class DeletingClients:
    """Sends DeleteObjects without pauses, to the nodes in turn, for the duration of a `with` statement."""

    def __init__(self, cluster: ScaleCluster, keys: list[str]) -> None:
        self._cluster = cluster
        self._batches = (
            keys[at : at + MAX_DELETE_KEYS] for at in range(0, len(keys), MAX_DELETE_KEYS)
        )
        self._lock = threading.Lock()
        self._is_stopping = False
        self._threads = ThreadPoolExecutor(DELETING_CLIENTS)
        self.deleted = 0
        self.is_exhausted = False

    def __enter__(self) -> DeletingClients:
        self._runs = [self._threads.submit(self._run, n) for n in range(DELETING_CLIENTS)]
        return self

    def __exit__(self, *_error: object) -> None:
        self._is_stopping = True
        self._threads.shutdown()
        for run in self._runs:
            run.result()

    def _run(self, number: int) -> None:
        with self._cluster.connect(1 + number % len(self._cluster.endpoints)) as s3:
            while not self._is_stopping:
                with self._lock:
                    batch = next(self._batches, None)
                if batch is None:
                    self.is_exhausted = True
                    return
                delete_objects(s3, BUCKET, [(key, "") for key in batch])
                with self._lock:
                    self.deleted += len(batch)


def measure_collection_beside_deletes(count: int) -> dict[str, float]:
    """Collects up to half of `count` tombstones, while clients delete up to as many objects."""
    keys = list(generate_keys(count // 2, "object/"))
    with start_with_due_tombstones(count, keys) as cluster:
        cluster.call_admin("POST", JOB, {"paused": False})
        first = wait_for(cluster, lambda counts: counts.collected > 0).collected
        with DeletingClients(cluster, keys) as clients:
            began, half = time.monotonic(), first + count // 2
            last = wait_for(cluster, lambda now: now.collected >= half or clients.is_exhausted)
            took_s, deleted = time.monotonic() - began, clients.deleted
    collected = last.collected - first
    return {
        "deleted": deleted / took_s,
        "collected": collected / took_s,
        "collected per deleted": collected / max(deleted, 1),
    }


_SIZES = Sizes(small=20_000, default=20_000, full=1_000_000)
CASES = [
    Case(
        name="idle",
        counts="tombstones",
        sizes=_SIZES,
        measure=measure_idle_collection,
        figures=[Figure("CPU per tombstone", "ms", max_ratio=2)],
    ),
    Case(
        name="beside-deletes",
        counts="tombstones",
        sizes=_SIZES,
        measure=measure_collection_beside_deletes,
        figures=[
            Figure("deleted", "per s"),
            Figure("collected", "per s"),
            Figure("collected per deleted", at_least=1),
        ],
    ),
]
