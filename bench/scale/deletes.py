"""Measures listing and deleting the versions of one key."""

from __future__ import annotations

import statistics
from collections.abc import Sequence

from bench.deletes import delete_objects
from bench.scale.cluster import ScaleCluster, start_cluster
from bench.scale.frame import Case, Figure, Sizes

BUCKET = "bench"
PAGE = 100
PAGE_REPEATS = 50
SINGLE_DELETES = 100
SINGLE_DELETE_ROUNDS = 5  # a single round can cost twice as much as the next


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
]
