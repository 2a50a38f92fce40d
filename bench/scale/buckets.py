"""Scale cases for buckets: pages of ListBuckets, CreateBucket and the idle cost, with one owner for each bucket."""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from itertools import count

from bench.cluster import REQUEST_TIMEOUT_S
from bench.scale.cluster import ScaleCluster, start_cluster
from bench.scale.frame import Case, Figure, Sizes
from chaos.http_client import Credentials, Query, S3Client

REQUESTS = 200
CREATED = 100
IDLE_S = 10.0
SETTLE_S = 25.0  # for the work that follows a start, which would count towards the requests
OWN_BUCKETS = ["own-1", "own-2", "own-3"]
_PAGES = ("page behind deleted buckets", "page with a prefix", "account with three buckets")


def _list_buckets(s3: S3Client, query: Query, expected: list[str]) -> None:
    body = s3.request_expecting_status("GET", "/", query).body.decode()
    if (names := re.findall("<Name>(.*?)</Name>", body)) != expected:
        raise AssertionError(f"ListBuckets {query} returned {names[:20]}")


def _measure_cpu_ms(cluster: ScaleCluster, request: Callable[[], object], repeats: int) -> float:
    request()
    with cluster.measure() as cost:
        for _ in range(repeats):
            request()
    return 1000 * cost.cpu_s / repeats


def measure_buckets(size: int) -> dict[str, float]:
    """The cluster reaches `size` buckets with the last CreateBucket. A fifth as many were deleted."""
    names = [f"bucket-{number:06}" for number in range(size - CREATED - len(OWN_BUCKETS))]
    with start_cluster(drives=1) as cluster:
        key = cluster.call_admin("POST", "/admin/v1/accounts", {"name": "tenant"})
        with cluster.fill() as filler:
            filler.add_buckets(((f"a-{n:06}", "tenant") for n in range(size // 5)), deleted=True)
            filler.add_buckets((name, f"owner-of-{name}") for name in names)
            filler.add_buckets((name, "tenant") for name in OWN_BUCKETS)
        time.sleep(SETTLE_S)
        credentials = Credentials(access_key=key["access_key"], secret_key=key["secret_key"])
        tenant = S3Client(
            ("127.0.0.1", cluster.base_port), credentials, timeout_s=REQUEST_TIMEOUT_S
        )
        with cluster.connect() as root, tenant:
            ten, numbers = ("max-buckets", "10"), count()
            pages = (
                lambda: _list_buckets(root, [ten], names[:10]),
                lambda: _list_buckets(root, [ten, ("prefix", "own-")], OWN_BUCKETS),
                lambda: _list_buckets(tenant, [], OWN_BUCKETS),
            )
            figures = {
                name: _measure_cpu_ms(cluster, page, REQUESTS)
                for name, page in zip(_PAGES, pages, strict=True)
            }
            figures["each bucket of a full page"] = _measure_cpu_ms(
                cluster,
                lambda: root.request_expecting_status("GET", "/", [("max-buckets", "10000")]),
                5,
            ) / min(size - CREATED, 10_000)
            figures["CreateBucket"] = _measure_cpu_ms(
                cluster,
                lambda: root.request_expecting_status("PUT", f"/new-{next(numbers)}"),
                CREATED - 1,
            )
        figures["idle second"] = _measure_cpu_ms(cluster, lambda: time.sleep(1), int(IDLE_S))
        return figures


CASES = (
    Case(
        name="pages",
        counts="buckets",
        sizes=Sizes(small=200, default=1_000, full=10_000),
        measure=measure_buckets,
        figures=[
            Figure(name, "CPU ms", max_ratio=2)
            for name in (*_PAGES, "each bucket of a full page", "CreateBucket", "idle second")
        ],
    ),
)
