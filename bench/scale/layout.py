"""Measures what a fifth node costs: moving small keys, clients' latency meanwhile, and listings over more sets."""

from __future__ import annotations

import contextlib
import math
import os
import statistics
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from bench.cluster import NODES, list_drives, make_scratch_dir
from bench.keys import name_key
from bench.scale.cluster import ScaleCluster, start_cluster
from bench.scale.frame import Case, CaseSkipped, Figure, Sizes
from bench.scale.rebuild import (
    BUCKET,
    OBJECT_BYTES,
    SATURATING_CONNECTIONS,
    SaturatingLoad,
    build_load_generator,
)
from chaos.lab.linux_helpers import run_command, wait_until
from erasure.key_ranges import POINTS, measure_moves
from node.cluster.drives.format_file import ClusterLayout, decode_format

TIMEOUT_S = 7200.0
IDLE_WINDOWS, IDLE_WINDOW_S = 2, 2.0
LATENCY_ROUNDS = 3
MOVE_ROUNDS, MOVED_OBJECTS = 3, 24_000  # a move is repeated until it reaches either
WINDOW_S = 4.0
CONTROL_DELAY_S = 1.5  # until all nodes follow a pause or its end
NEW_KEYS = 4000  # for one window of PUTs
MIXED_TIB = (10, 12, 12, 10, 10, 14, 10, 14, 14, 16, 10, 14, 16, 10, 14, 16, 12, 16, 12, 10)
FOLDERS = 100
FOLDER_KEYS = 20  # enough that a folder is in most sets
LISTING_ROUNDS = 60  # one round's ratio varies by more than the distance to its target
# The bucket, the delimiter and the expected entries. BUCKET has larger folders, and the tombstones of moved keys.
LISTINGS = {
    "page": ("folders", "", 1000),
    "folders": ("folders", "/", FOLDERS),
    "page of moved keys": (BUCKET, "", 1000),
    "folders of moved keys": (BUCKET, "/", FOLDERS),
}


def read_layout(cluster: ScaleCluster) -> ClusterLayout:
    """Reads a file, because frequent requests would add to the measured CPU time."""
    return decode_format((cluster.node_folder(1) / "disk1" / "format.json").read_bytes())


def is_changing(cluster: ScaleCluster) -> bool:
    layout = read_layout(cluster)
    return bool(layout.plan or layout.former_ranges)


@contextlib.contextmanager
def start_with_sizes(sizes_tib: Sequence[int]) -> Iterator[ScaleCluster]:
    """Mounts a tmpfs of each size for the drives of five nodes, and starts four. Without sizes, drives are equal."""
    if sizes_tib and os.geteuid():
        raise CaseSkipped("mounting drives of different sizes needs root")
    cluster = ScaleCluster(make_scratch_dir(), {})
    with contextlib.ExitStack() as cleanup:
        cleanup.push(cluster)  # removes the folder once the drives are unmounted
        for path, size in zip(list_drives(cluster.folder, NODES + 1), sizes_tib, strict=False):
            path.mkdir(parents=True)
            run_command("mount", "-t", "tmpfs", "-o", f"size={size}t,mode=700", "tmpfs", str(path))
            cleanup.callback(run_command, "umount", "--lazy", str(path))
        cleanup.callback(cluster.stop)
        cluster.start()
        yield cluster


def prepare_move(cluster: ScaleCluster) -> None:
    """Adds a node with the move paused, so that the start of its processes is not measured."""
    pause_move(cluster)
    cluster.join_node()
    wait_until(lambda: read_layout(cluster).former_ranges, 120, "the first step", 0.1)


def pause_move(cluster: ScaleCluster) -> None:
    cluster.call_admin("POST", "/admin/v1/jobs/rebalance", {"paused": True})


def resume_move(cluster: ScaleCluster) -> None:
    cluster.call_admin("POST", "/admin/v1/jobs/rebalance", {"paused": False})


def measure_idle_cores(cluster: ScaleCluster) -> float:
    """Returns the quietest of some windows, because a change's clean-up is not idle time."""
    cores = []
    for _ in range(IDLE_WINDOWS):
        with cluster.measure() as cost:
            time.sleep(IDLE_WINDOW_S)
        cores.append(cost.cpu_s / cost.elapsed_s)
    return min(cores)


def measure_puts(cluster: ScaleCluster, objects: int) -> tuple[float, float]:
    """Returns the CPU time of a PUT, with and without what the idle cluster would have used."""
    cluster.create_bucket(BUCKET)
    generator = build_load_generator(cluster, "put", "", objects, folders=FOLDERS)
    with cluster.measure() as cost:
        counters, _ = generator.run_phase("put", SATURATING_CONNECTIONS, objects)
    if counters.errors:
        raise RuntimeError(f"PUTs failed: {dict(counters.errors)} {counters.error_sample}")
    idle_s = measure_idle_cores(cluster) * cost.elapsed_s
    return cost.cpu_s / objects, (cost.cpu_s - idle_s) / objects


def put_folders(cluster: ScaleCluster) -> None:
    def put_folder(folder: int) -> None:
        with cluster.connect() as s3:
            for number in range(FOLDER_KEYS):
                s3.request_expecting_status("PUT", f"/folders/{folder:03}/{number:03}")

    cluster.create_bucket("folders")
    with ThreadPoolExecutor(SATURATING_CONNECTIONS) as threads:
        list(threads.map(put_folder, range(FOLDERS)))


def measure_listing_s(
    cluster: ScaleCluster, idle_cores: float, bucket: str, delimiter: str, expected: int
) -> float:
    """Returns the mean CPU time of one page from each of the first four nodes."""
    query = [("list-type", "2"), ("delimiter", delimiter)]
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(cluster.connect(node + 1)) for node in range(NODES)]
        for s3 in clients:  # opens the connection
            s3.request_expecting_status("HEAD", f"/{bucket}")
        with cluster.measure() as cost:
            for s3 in clients:
                body = s3.request_expecting_status("GET", f"/{bucket}", query).body
                assert body.count(b"<Contents>") + body.count(b"<CommonPrefixes>") == expected
    return (cost.cpu_s - idle_cores * cost.elapsed_s) / NODES


def compare_listings(unchanged: ScaleCluster, grown: ScaleCluster) -> dict[str, float]:
    """Alternates between the clusters, because the speed of a shared machine varies."""
    samples = defaultdict(list)
    measure_one_set_s, measure_grown_s = (
        partial(measure_listing_s, each, measure_idle_cores(each)) for each in (unchanged, grown)
    )
    for _ in range(LISTING_ROUNDS):
        for kind, listing in LISTINGS.items():
            one_set_s = measure_one_set_s(*listing)
            samples[f"{kind}, 1 set"].append(1000 * one_set_s)
            samples[f"{kind} / 1 set"].append(measure_grown_s(*listing) / one_set_s)
    return {name: statistics.median(values) for name, values in samples.items()}


def measure_move(cluster: ScaleCluster, objects: int) -> tuple[float, float, float]:
    """Charges the moved keys for the whole change. Returns the figures of `measure_puts`, and keys per second."""
    before = read_layout(cluster)
    prepare_move(cluster)
    paused_cores = measure_idle_cores(cluster)  # afterwards, compactions can fill every window
    with cluster.measure() as cost:
        resume_move(cluster)
        wait_until(lambda: not is_changing(cluster), TIMEOUT_S, "the move", 0.1)
    # Otherwise the listings would meet fewer tombstones, and be charged for collecting them.
    cluster.call_admin("POST", "/admin/v1/jobs/tombstones", {"paused": True})
    moved = objects * measure_moves(before.ranges, read_layout(cluster).ranges).total() / POINTS
    idle_s = min(paused_cores, measure_idle_cores(cluster)) * cost.elapsed_s
    return cost.cpu_s / moved, (cost.cpu_s - idle_s) / moved, moved / cost.elapsed_s


def measure_growth(objects: int, sizes_tib: Sequence[int]) -> dict[str, float]:
    """Alternates PUTs on one set with moves, and compares their means."""
    puts, moves = [], []
    with contextlib.ExitStack() as running:
        for _ in range(min(MOVE_ROUNDS, math.ceil(MOVED_OBJECTS / objects))):
            running.close()
            cluster = running.enter_context(start_with_sizes(sizes_tib))
            puts.append(measure_puts(cluster, objects))
            moves.append(measure_move(cluster, objects))
        put_folders(cluster)
        unchanged = running.enter_context(start_cluster())
        puts.append(measure_puts(unchanged, objects))
        put_folders(unchanged)
        listings, sets = compare_listings(unchanged, cluster), len(read_layout(cluster).shares)
    gross_put_s, put_s = map(statistics.mean, zip(*puts, strict=True))
    gross_move_s, move_s, rate = map(statistics.mean, zip(*moves, strict=True))
    return listings | {
        "sets": sets,
        "PUT, CPU": 1000 * put_s,
        "move, CPU": 1000 * move_s,
        "move / PUT": move_s / put_s,
        "move / PUT, with idle CPU": gross_move_s / gross_put_s,
        "rate": rate,
    }


def measure_window(
    cluster: ScaleCluster, load: SaturatingLoad, *, moves: bool
) -> tuple[float, float]:
    """Returns the rate and the p99. The move runs only beside the load, so that it lasts for all rounds."""
    with load:
        if moves:
            resume_move(cluster)
            time.sleep(CONTROL_DELAY_S)
        began = time.perf_counter()
        time.sleep(WINDOW_S)
        if moves:
            pause_move(cluster)
            time.sleep(CONTROL_DELAY_S)
    return load.summarize(began, began + WINDOW_S)


def measure_latency(objects: int, op: str) -> dict[str, float]:
    """Alternates between a changing and an unchanged cluster. Each figure is the median of the rounds."""
    samples: dict[str, list[float]] = defaultdict(list)
    with start_cluster() as changing, start_cluster() as unchanged:
        for cluster in (changing, unchanged):
            cluster.create_bucket(BUCKET)
            with cluster.fill() as filler:
                filler.add_objects(BUCKET, map(name_key, range(objects)), size=OBJECT_BYTES)
        before = read_layout(changing)
        prepare_move(changing)
        for number in range(LATENCY_ROUNDS):
            keys, prefix = (objects, "") if op == "get" else (NEW_KEYS, f"new{number}/")
            (usual_rate, usual_p99), (rate, p99) = (
                measure_window(each, SaturatingLoad(each, keys, op, prefix), moves=each is changing)
                for each in (unchanged, changing)
            )
            samples["p99 unchanged"].append(usual_p99)
            samples["p99 / unchanged"].append(p99 / usual_p99)
            samples["rate / unchanged"].append(rate / usual_rate)
            if not (move := changing.call_admin("GET", "/admin/v1/pools").get("move")):
                share = measure_moves(before.ranges, read_layout(changing).ranges).total() / POINTS
                samples["keys moved"] = [objects * share]
                break
            samples["keys moved"] = [move["moved"]]
    return {name: statistics.median(values) for name, values in samples.items()}


CASES = [
    *(
        Case(
            name=name,
            counts="objects",
            sizes=Sizes(small=1000, default=8000, full=100_000),
            measure=partial(measure_growth, sizes_tib=sizes_tib),
            figures=[
                Figure("sets"),
                Figure("PUT, CPU", "ms"),
                Figure("move, CPU", "ms", max_ratio=2),
                Figure("move / PUT", at_most=1.5),
                Figure("move / PUT, with idle CPU"),
                Figure("rate", "keys/s"),
                Figure("page, 1 set", "ms"),
                Figure("page / 1 set", at_most=1.5),
                Figure("page of moved keys / 1 set", at_most=1.5),
                Figure("folders, 1 set", "ms"),
                Figure("folders / 1 set", at_most=3),
                Figure("folders of moved keys / 1 set", at_most=3),
            ],
        )
        for name, sizes_tib in (("equal", ()), ("mixed", MIXED_TIB))
    ),
    *(
        Case(
            name=f"{op}s",
            counts="objects",
            sizes=Sizes(small=1000, default=8000, full=100_000),
            measure=partial(measure_latency, op=op),
            figures=[
                Figure("p99 unchanged", "ms"),
                Figure("p99 / unchanged", at_most=2),
                Figure("rate / unchanged"),
                Figure("keys moved"),
            ],
        )
        for op in ("get", "put")
    ),
]
