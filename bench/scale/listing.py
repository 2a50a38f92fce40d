"""Measures listings and DeleteBucket behind deleted keys, and a listing page over many erasure sets."""

from __future__ import annotations

import re
import statistics
import time

from bench.scale.cluster import start_cluster
from bench.scale.filler import generate_keys
from bench.scale.frame import Case, Figure, Sizes
from chaos.http_client import S3Client
from node.base.model.listings import ListRequest
from tests.fakes.catalog_rows import count_work, write_keys
from tests.fakes.in_process_cluster import InProcessCluster, simulate

LISTED_KEYS = 10_000
REPEATS = 5
_TOKEN = re.compile(rb"<NextContinuationToken>([^<]*)")


def count_listed_keys(s3: S3Client, bucket: str, *options: tuple[str, str]) -> int:
    """Follows a listing to its end, and returns the number of keys and common prefixes."""
    query, count = [("list-type", "2"), *options], 0
    body = s3.request_expecting_status("GET", f"/{bucket}", query).body
    while True:
        count += body.count(b"<Contents>") + body.count(b"<CommonPrefixes>")
        if (token := _TOKEN.search(body)) is None:
            return count
        following = [*query, ("continuation-token", token[1].decode())]
        body = s3.request_expecting_status("GET", f"/{bucket}", following).body


def measure_deleted_keys(tombstones: int) -> dict[str, float]:
    empty_buckets = [f"empty-{number}" for number in range(REPEATS)]
    with start_cluster(nodes=4, drives=1) as cluster:
        for bucket in ("live", "deleted", *empty_buckets):
            cluster.create_bucket(bucket)
        with cluster.fill() as filler:
            filler.add_objects("live", generate_keys(LISTED_KEYS, "d/"))
            for bucket in ("deleted", *empty_buckets):
                filler.add_tombstones(bucket, generate_keys(tombstones, "d/"))
            filler.add_objects("deleted", ["last"])
        with cluster.connect() as s3:

            def measure_listing(bucket: str, expected: int, *options: tuple[str, str]) -> float:
                with cluster.measure() as cost:
                    for _ in range(REPEATS):
                        assert count_listed_keys(s3, bucket, *options) == expected
                return cost.cpu_s / REPEATS

            def measure_deletions(buckets: list[str], status: int) -> float:
                """Returns the median, because background work in one interval can exceed all requests."""
                costs = []
                for bucket in buckets:
                    with cluster.measure() as cost:
                        s3.request_expecting_status("DELETE", f"/{bucket}", ok=status)
                    costs.append(cost.cpu_s)
                return statistics.median(costs)

            per_key_s = measure_listing("live", LISTED_KEYS) / LISTED_KEYS
            plain_s = measure_listing("deleted", 1, ("max-keys", "1"))
            folders_s = measure_listing("deleted", 1, ("max-keys", "1"), ("delimiter", "/"))
            refused_s = measure_deletions(["deleted"] * REPEATS, 409)
            deleted_s = measure_deletions(empty_buckets, 204)
    return {
        "max-keys=1, CPU": plain_s * 1000,
        "skipping / listing": plain_s / tombstones / per_key_s,
        "the same with a delimiter": folders_s / tombstones / per_key_s,
        "DeleteBucket, CPU": deleted_s * 1000,
        "refused DeleteBucket, CPU": refused_s * 1000,
    }


def measure_page_over_sets(sets: int, keys: int = LISTED_KEYS) -> dict[str, float]:
    """Runs in one process, because 20 sets have 320 drives. That leaves out RocksDB, sockets and XML."""
    figures: dict[str, float] = {}
    pages = LISTED_KEYS // 1000

    async def list_first_pages(world: InProcessCluster) -> None:
        after = ""
        for _ in range(pages):
            page = await world.on(
                1,
                lambda store, by, at=after: store.list_objects(
                    "bucket", ListRequest(after=at), deadline=by
                ),
            )
            after = page.objects[999].key

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        write_keys(world, generate_keys(keys))
        times_s = []
        for _ in range(3 * REPEATS):
            began = time.process_time()
            await list_first_pages(world)
            times_s.append(time.process_time() - began)
        figures["CPU"] = statistics.median(times_s) / pages * 1000
        with count_work(world) as work:
            await list_first_pages(world)
        figures["rows read"] = work.rows / pages
        figures["messages"] = work.messages / pages
        figures["drive operations"] = work.ops["Scan"] / pages

    simulate(scenario, drives=4 * sets)
    return figures


PAGE_FIGURES = [
    Figure("CPU", "ms", max_ratio=2),
    Figure("rows read", max_ratio=2),
    Figure("messages", max_ratio=2),
    Figure("drive operations"),
]
CASES = [
    Case(
        name="deleted-keys",
        counts="tombstones",
        sizes=Sizes(small=1000, default=10_000, full=160_000),  # in each of six buckets
        measure=measure_deleted_keys,
        figures=[
            Figure("max-keys=1, CPU", "ms"),
            Figure("skipping / listing", at_most=1),
            Figure("the same with a delimiter", at_most=1),
            Figure("DeleteBucket, CPU", "ms", max_ratio=2),
            Figure("refused DeleteBucket, CPU", "ms", max_ratio=2),
        ],
    ),
    Case(
        name="page-over-sets",
        counts="erasure sets",
        sizes=Sizes(small=2, default=2, full=3),
        measure=measure_page_over_sets,
        figures=PAGE_FIGURES,
    ),
    Case(
        name="page-over-24-sets",
        counts="keys",
        sizes=Sizes(small=LISTED_KEYS, default=LISTED_KEYS, full=LISTED_KEYS),
        measure=lambda keys: measure_page_over_sets(24, keys),
        figures=PAGE_FIGURES,
    ),
]
