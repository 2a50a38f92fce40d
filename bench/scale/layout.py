"""Measures the costs of growth: moving small keys, clients' latency meanwhile, and listings over more erasure sets."""

from __future__ import annotations

import statistics
import time
from collections import defaultdict
from contextlib import AsyncExitStack
from functools import partial

from bench.keys import name_key
from bench.scale.cluster import ScaleCluster, start_cluster
from bench.scale.filler import generate_keys
from bench.scale.frame import Case, Figure, Sizes
from bench.scale.rebuild import (
    BASELINE_S,
    BUCKET,
    OBJECT_BYTES,
    SATURATING_CONNECTIONS,
    SaturatingLoad,
    build_load_generator,
)
from chaos.lab.linux_helpers import wait_until
from erasure.placement import pool_index_for_key
from node.cluster.drives.format_file import DriveFormat, decode_format
from tests.fakes.catalog_rows import write_keys
from tests.fakes.in_process_cluster import InProcessCluster
from tests.fakes.virtual_time import run_virtual

TIMEOUT_S = 7200.0
FOLDERS = 100
SET_COUNTS = (1, 5, 8)
LISTING_ROUNDS = 21


def read_layout(cluster: ScaleCluster) -> DriveFormat:
    """Reads a file, because frequent requests would add to the measured CPU time."""
    return decode_format((cluster.node_folder(1) / "disk1" / "format.json").read_bytes())


def change_layout(cluster: ScaleCluster, route: str, **body: object) -> None:
    plan = cluster.call_admin("POST", f"/admin/v1/layout/{route}", body)
    cluster.call_admin("POST", f"/admin/v1/layout/{route}", body | {"confirm": plan["id"]})


def add_spares(cluster: ScaleCluster) -> None:
    """Doubles the drives of each node."""
    paths = {}
    for number, node in enumerate(read_layout(cluster).nodes, 1):
        for drive in range(cluster.drives):
            path = cluster.node_folder(number) / f"added{drive}"
            path.mkdir()
            paths[f"{node}:{path}"] = path
    change_layout(cluster, "drives/add", drives=list(paths))
    wait_until(lambda: all((p / "catalog").exists() for p in paths.values()), 120, "the spares")


def start_move(cluster: ScaleCluster) -> None:
    """Makes a second set with the same code from the spares."""
    pool = read_layout(cluster).first_pool
    change_layout(cluster, "code", code=f"{len(pool.sets[0]) - pool.parity}+{pool.parity}")
    wait_until(lambda: any(read_layout(cluster).weights[1:]), 120, "the start of the move", 0.05)


def measure_put_s(cluster: ScaleCluster, objects: int, prefix: str = "") -> float:
    generator = build_load_generator(cluster, "put", prefix, objects)
    with cluster.measure() as cost:
        counters, _ = generator.run_phase("put", SATURATING_CONNECTIONS, objects)
    if counters.errors:
        raise RuntimeError(f"PUTs failed: {dict(counters.errors)} {counters.error_sample}")
    return cost.cpu_s / objects


def measure_move(objects: int, drives: int) -> dict[str, float]:
    """Half of the keys move, and they are charged for the scans of all."""
    with start_cluster(drives=drives) as cluster:
        cluster.create_bucket(BUCKET)
        put_s = measure_put_s(cluster, objects)
        add_spares(cluster)
        start_move(cluster)
        with cluster.measure() as cost:
            wait_until(lambda: not read_layout(cluster).former_weights, TIMEOUT_S, "the move", 0.1)
        layout = read_layout(cluster)
        # The speed of a shared machine varies, so the PUTs surround the move.
        put_s = (put_s + measure_put_s(cluster, objects // 4 + 1, "later/")) / 2
    keys = map(name_key, range(objects))
    cluster_id = bytes.fromhex(layout.cluster_id)
    moved = sum(pool_index_for_key(cluster_id, BUCKET, key, layout.weights) for key in keys)
    return {
        "PUT, CPU": 1000 * put_s,
        "move, CPU": 1000 * cost.cpu_s / moved,
        "move / PUT": cost.cpu_s / moved / put_s,
        "rate": moved / cost.elapsed_s,
    }


def measure_latency(objects: int) -> dict[str, float]:
    with start_cluster() as cluster:
        cluster.create_bucket(BUCKET)
        with cluster.fill() as filler:
            filler.add_objects(BUCKET, map(name_key, range(objects)), size=OBJECT_BYTES)
        add_spares(cluster)
        with SaturatingLoad(cluster, objects) as load:
            before = time.perf_counter()
            time.sleep(BASELINE_S)
            start_move(cluster)
            began = time.perf_counter()
            while read_layout(cluster).former_weights and time.perf_counter() < began + 30:
                time.sleep(0.1)
            ended = time.perf_counter()
    gets_before, p99_before = load.summarize(before, before + BASELINE_S)
    gets, p99 = load.summarize(began, ended)
    return {
        "p99 before": p99_before,
        "p99 during / before": p99 / p99_before,
        "GETs during / before": gets / gets_before,
    }


async def measure_listings(keys: int) -> dict[str, float]:
    """Lists in turns, in this process, because 8 sets have 128 drives. That omits RocksDB, sockets and XML."""
    names = [f"{number % FOLDERS:03}/{key}" for number, key in enumerate(generate_keys(keys))]
    kinds = {"page": ("", 1000), "folders": ("/", FOLDERS)}
    times_s: dict[tuple[str, int], list[float]] = defaultdict(list)
    async with AsyncExitStack() as stack:
        worlds = {sets: InProcessCluster(drives=4 * sets, has_layout=True) for sets in SET_COUNTS}
        for world in worlds.values():
            await stack.enter_async_context(world)
            await world.bucket()
            write_keys(world, names)
        for _ in range(LISTING_ROUNDS):
            for kind, (delimiter, expected) in kinds.items():
                for sets, world in worlds.items():
                    began = time.process_time()
                    page = await world.on(
                        1,
                        lambda o, by, d=delimiter: o.list_objects(
                            "bucket", delimiter=d, deadline=by
                        ),
                    )
                    times_s[kind, sets].append(time.process_time() - began)
                    assert len(page.objects) + len(page.common_prefixes) == expected
    cpu_s = {name: statistics.median(each) for name, each in times_s.items()}
    ratios = {f"{kind}, {sets} sets / 1": s / cpu_s[kind, 1] for (kind, sets), s in cpu_s.items()}
    return ratios | {f"{kind}, 1 set": 1000 * cpu_s[kind, 1] for kind in kinds}


CASES = [
    *(
        Case(
            name=f"move-{2 * drives}+{2 * drives}",
            counts="objects",
            sizes=Sizes(small=200, default=10_000, full=100_000),
            measure=partial(measure_move, drives=drives),
            figures=[
                Figure("PUT, CPU", "ms"),
                Figure("move, CPU", "ms", max_ratio=2),
                Figure("move / PUT", at_most=1.5),
                Figure("rate", "keys/s"),
            ],
        )
        for drives in (1, 4)
    ),
    Case(
        name="clients",
        counts="objects",
        sizes=Sizes(small=200, default=10_000, full=100_000),
        measure=measure_latency,
        figures=[
            Figure("p99 before", "ms"),
            Figure("p99 during / before", at_most=2),
            Figure("GETs during / before"),
        ],
    ),
    Case(
        name="listings",
        counts="keys",
        sizes=Sizes(small=1000, default=4000, full=10_000),
        measure=lambda keys: run_virtual(measure_listings(keys)),
        figures=[
            Figure("page, 1 set", "ms"),
            *(Figure(f"page, {sets} sets / 1", at_most=1.5) for sets in SET_COUNTS[1:]),
            Figure("folders, 1 set", "ms"),
            *(Figure(f"folders, {sets} sets / 1", at_most=3) for sets in SET_COUNTS[1:]),
        ],
    ),
]
