"""Measures listing and deleting the versions of one key, and tombstone collection beside DeleteObjects."""

from __future__ import annotations

import statistics
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from bench.deletes import delete_objects
from bench.scale.cluster import ScaleCluster, start_cluster
from bench.scale.filler import generate_keys
from bench.scale.frame import Case, Figure, Sizes
from chaos.cluster_probe import parse_metric_samples
from node.base.limits import COLLECT_AFTER_S, COLLECT_GRACE_S, MAX_DELETE_KEYS

BUCKET = "bench"
PAGE = 100
PAGE_REPEATS = 50
SINGLE_DELETES = 100
SINGLE_DELETE_ROUNDS = 5  # a single round can cost twice as much as the next
DELETING_CLIENTS = 4
TIMEOUT_S = 3600.0


# ---- versions ----
def measure_page(
    cluster: ScaleCluster,
    key: str,
    marker: str,
    expected: Sequence[str],
    repeats: int = PAGE_REPEATS,
) -> float:
    """Returns the CPU time of a page in ms. `expected` are the ids that follow `marker`."""
    query = [("versions", ""), ("prefix", key), ("max-keys", str(PAGE))]
    query += [("key-marker", key), ("version-id-marker", marker)] if marker else []
    with cluster.connect() as s3, cluster.measure() as cost:
        for _ in range(repeats):
            body = s3.request_expecting_status("GET", f"/{BUCKET}", query).body.decode()
    listed = [part.partition("<")[0] for part in body.split("<VersionId>")[1:]]
    if listed != list(expected[:PAGE]):
        raise RuntimeError(f"the page of {key} has the wrong versions")
    return 1000 * cost.cpu_s / repeats


def measure_single_deletes(cluster: ScaleCluster, key: str, ids: Sequence[str]) -> float:
    """Returns the CPU time of a DeleteObject in ms."""
    with cluster.connect() as s3, cluster.measure() as cost:
        for version in ids:
            s3.request_expecting_status(
                "DELETE", f"/{BUCKET}/{key}", [("versionId", version)], ok=204
            )
    return 1000 * cost.cpu_s / len(ids)


def measure_deletes(cluster: ScaleCluster, order: str, ids: list[str]) -> dict[str, float]:
    """Deletes most versions of the key `order` in the order of `ids`, in bulk and then singly."""
    bulk = ids[: -PAGE - SINGLE_DELETE_ROUNDS * SINGLE_DELETES]
    with cluster.connect() as s3, cluster.measure() as bulk_cost:
        delete_objects(s3, BUCKET, [(order, version) for version in bulk])
    single_ms = [
        measure_single_deletes(cluster, order, ids[at : at + SINGLE_DELETES])
        for at in range(len(bulk), len(ids) - PAGE, SINGLE_DELETES)
    ]
    # A drive steps over a run of tombstones once, so the first page that meets them costs more than later ones.
    first_page_ms = measure_page(cluster, order, "", sorted(ids[-PAGE:]), repeats=1)
    return {
        f"first page after the {order} are deleted": first_page_ms,
        f"DeleteObjects, {order} first": 1000 * bulk_cost.cpu_s / len(bulk),
        f"DeleteObject, {order} first": statistics.median(single_ms),
        f"later page after the {order} are deleted": measure_page(
            cluster, order, "", sorted(ids[-PAGE:])
        ),
    }


def measure_versions(count: int) -> dict[str, float]:
    with start_cluster(nodes=1, drives=1) as cluster:
        cluster.create_bucket(BUCKET, versioned=True)
        with cluster.fill() as filler:
            newest = filler.add_versions(BUCKET, "newest", count)[::-1]
            oldest = filler.add_versions(BUCKET, "oldest", count)
        middle = count // 2
        return {
            "first page": measure_page(cluster, "newest", "", newest),
            "middle page": measure_page(cluster, "newest", newest[middle], newest[middle + 1 :]),
            **measure_deletes(cluster, "newest", newest),
            **measure_deletes(cluster, "oldest", oldest),
        }


# ---- tombstones ----
def count_collected(cluster: ScaleCluster) -> int:
    total = 0.0
    for node in range(1, len(cluster.endpoints) + 1):
        with cluster.connect(node) as s3:
            text = s3.connection.request("GET", "/metrics").body.decode()  # unsigned
        total += sum(
            n for _, n in parse_metric_samples(text, "holdfast_collected_tombstones_total")
        )
    return int(total)


def is_collector_idle(cluster: ScaleCluster) -> bool:
    jobs = cluster.call_admin("GET", "/admin/v1/jobs")["jobs"]
    return any(job["name"] == "tombstones" and job["state"] == "idle" for job in jobs)


def wait_until_collected(cluster: ScaleCluster, count: int) -> int:
    """Also returns at the end of the pass, because the metric omits the tombstones of interrupted ranges."""
    deadline = time.monotonic() + TIMEOUT_S
    while (collected := count_collected(cluster)) < count:
        if collected and is_collector_idle(cluster):
            break
        if time.monotonic() > deadline:
            raise TimeoutError(f"only {collected} of {count} tombstones were collected")
        time.sleep(0.5)
    return collected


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


def measure_collection(count: int) -> dict[str, float]:
    """Collects up to half of `count` due tombstones beside DeleteObjects, and the rest on an idle cluster."""
    job = "/admin/v1/jobs/tombstones"
    with start_cluster() as cluster:
        cluster.create_bucket(BUCKET)
        cluster.call_admin("POST", job, {"paused": True})
        keys = list(generate_keys(count // 2, "object/"))
        with cluster.fill() as filler:
            age_s = 2 * (COLLECT_AFTER_S + COLLECT_GRACE_S)
            filler.add_tombstones(BUCKET, generate_keys(count, "deleted/"), age_s=age_s)
            filler.add_objects(BUCKET, keys)
        time.sleep(COLLECT_GRACE_S)  # a drive that has just started calls no tombstone old
        cluster.call_admin("POST", job, {"paused": False})
        first = wait_until_collected(cluster, 1)
        with DeletingClients(cluster, keys) as clients:
            began, deadline = time.monotonic(), time.monotonic() + TIMEOUT_S
            collected = first
            while collected < first + count // 2 and not clients.is_exhausted:
                time.sleep(1.0)
                collected = count_collected(cluster)
                if time.monotonic() > deadline:
                    raise TimeoutError("the deletes did not finish")
            took_s, deleted = time.monotonic() - began, clients.deleted
        before = count_collected(cluster)
        with cluster.measure() as cost:
            rest = max(wait_until_collected(cluster, count) - before, 1)
    return {
        "deleted": deleted / took_s,
        "collected beside deletes": (collected - first) / took_s,
        "collected per deleted": (collected - first) / max(deleted, 1),
        "collected when idle": rest / cost.elapsed_s,
        "CPU per tombstone": 1000 * cost.cpu_s / rest,
    }


CASES = [
    Case(
        name="versions",
        counts="versions",
        sizes=Sizes(small=1000, default=10_000, full=100_000),
        measure=measure_versions,
        figures=[
            Figure(name, "ms of CPU", max_ratio=2)
            for name in (
                "first page",
                "middle page",
                "DeleteObjects, newest first",
                "DeleteObject, newest first",
                "later page after the newest are deleted",
                "DeleteObjects, oldest first",
                "DeleteObject, oldest first",
                "later page after the oldest are deleted",
            )
        ]
        + [
            Figure(f"first page after the {order} are deleted", "ms of CPU")
            for order in ("newest", "oldest")
        ],
    ),
    Case(
        name="tombstones",
        counts="tombstones",
        sizes=Sizes(small=20_000, default=20_000, full=1_000_000),
        measure=measure_collection,
        figures=[
            Figure("deleted", "per s"),
            Figure("collected beside deletes", "per s"),
            Figure("collected per deleted", at_least=1),
            Figure("collected when idle", "per s"),
            Figure("CPU per tombstone", "ms", max_ratio=2),
        ],
    ),
]
