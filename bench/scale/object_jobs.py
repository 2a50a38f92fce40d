"""Measures lifecycle scans."""

from __future__ import annotations

import statistics

from bench import deletes
from bench.scale.cluster import ScaleCluster, start_cluster
from bench.scale.filler import generate_keys
from bench.scale.frame import Case, Figure, Sizes
from chaos.lab.linux_helpers import wait_until

BUCKET = "bench"
DAY_S = 20  # changed rules then apply within seconds
DUE_KEYS = 2000  # under the rule's prefix, beside the other keys
RUNS = 3
TIMEOUT_S = 7200.0
EXPIRATION = (
    "<LifecycleConfiguration><Rule><ID>r</ID><Filter><Prefix>due/</Prefix></Filter><Status>Enabled</Status>"
    "<Expiration><Days>1</Days></Expiration></Rule></LifecycleConfiguration>"
)


def send_xml(cluster: ScaleCluster, method: str, subresource: str, text: str) -> None:
    with cluster.connect() as s3:
        response = deletes.send_xml(s3, method, BUCKET, subresource, text)
    if response.status != 200:
        raise RuntimeError(f"{method} ?{subresource}: {response.status} {response.body[:500]!r}")


def expire_keys(due: int, others: int) -> list[float]:
    """Returns each node's CPU seconds from setting a rule until it has expired the `due` keys."""
    with start_cluster(drives=1, settings={"HOLDFAST_LIFECYCLE_DAY_S": str(DAY_S)}) as cluster:
        cluster.create_bucket(BUCKET)
        with cluster.fill() as filler:
            filler.add_objects(BUCKET, generate_keys(due, "due/"), age_s=3 * DAY_S)
            filler.add_objects(BUCKET, generate_keys(others, "kept/"), age_s=3 * DAY_S)

        def is_finished() -> bool:
            status = cluster.call_admin("GET", "/admin/v1/cluster")["lifecycle"]
            return bool(status and status["expired"] >= due and status["finished_s"])

        with cluster.measure() as cost:
            send_xml(cluster, "PUT", "lifecycle", EXPIRATION)
            wait_until(is_finished, TIMEOUT_S, "the expiration", 1.0)
    return cost.cpu_s_by_node


def measure_prefix(others: int) -> dict[str, float]:
    """Takes the median, because background work after the start can exceed that of the expiration."""
    return {"CPU": statistics.median(sum(expire_keys(DUE_KEYS, others)) for _ in range(RUNS))}


def measure_expiration(due: int) -> dict[str, float]:
    cpu_s = expire_keys(due, 0)
    return {"CPU per key": 1000 * sum(cpu_s) / due, "busiest node": 100 * max(cpu_s) / sum(cpu_s)}


CASES = [
    Case(
        name="lifecycle-prefix",
        counts="keys outside the rule's prefix",
        sizes=Sizes(small=100, default=20_000, full=1_000_000),
        measure=measure_prefix,
        figures=[Figure("CPU", "s", max_ratio=2)],
    ),
    Case(
        name="lifecycle-expiration",
        counts="due keys",
        sizes=Sizes(small=100, default=3000, full=100_000),
        measure=measure_expiration,
        figures=[Figure("CPU per key", "ms", max_ratio=2), Figure("busiest node", "%")],
    ),
]
