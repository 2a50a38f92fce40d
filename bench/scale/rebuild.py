"""Measures the rebuild of 4 KiB objects on four nodes with four drives.

One cluster has a drive replaced while it is idle, beside four GETs a second, and under saturating GETs; then all
drives of a node are replaced. The conditions are repeated in turns, and each figure is the median of the rounds.
A rebuild is timed from its first write, which omits the reads for its first pages and so flatters sizes below about
20,000 objects. To measure only some conditions, at one size:

    python -m bench.scale.rebuild --objects 20000 idle saturated
"""

from __future__ import annotations

import contextlib
import itertools
import statistics
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from bench import cli, s3load
from bench.cluster import DRIVES
from bench.keys import name_key
from bench.scale.cluster import ScaleCluster, start_cluster
from bench.scale.drive_replacement import NODE, DriveReplacement
from bench.scale.frame import Case, Figure, Sizes
from chaos.lab.linux_helpers import wait_until

BUCKET = "bench"
OBJECT_BYTES = 4096
CONDITIONS = ("idle", "light", "saturated", "node")
READ_KEYS = 1000  # the objects that clients read
LIGHT_GETS_PER_S = 4
SATURATING_CONNECTIONS = 32
ROUNDS = 3
WARM_UP_S = 1.0
BASELINE_S = 8.0
LOADED_WINDOW_S = 10.0  # a rebuild that takes longer beside clients is rated by its progress


def build_load_generator(
    cluster: ScaleCluster, op: str, prefix: str, keys: int, *, folders: int = 0
) -> s3load.LoadGenerator:
    argv = [part for endpoint in cluster.endpoints for part in ("--endpoint", endpoint)]
    argv += ["--access-key", cluster.access_key, "--secret-key", cluster.secret_key]
    argv += ["--bucket", BUCKET, "--prefix", prefix, "--op", op, "--auth", "presign"]
    argv += ["--size", str(OBJECT_BYTES), "--keys", str(keys), "--folders", str(folders)]
    return s3load.LoadGenerator(s3load.build_parser().parse_args(argv))


class SaturatingLoad:
    """Sends requests without pauses on several connections, from a thread, for the duration of a `with` statement."""

    def __init__(
        self, cluster: ScaleCluster, objects: int, op: str = "get", prefix: str = ""
    ) -> None:
        self._op = op
        keys = min(objects, READ_KEYS) if op == "get" else objects
        self._generator = build_load_generator(cluster, op, prefix, keys)
        self._thread = ThreadPoolExecutor(1)

    def __enter__(self) -> SaturatingLoad:
        self._run = self._thread.submit(
            self._generator.run_phase, self._op, SATURATING_CONNECTIONS, s3load.NO_END
        )
        wait_until(
            lambda: self._generator.issued or self._run.done(), 60, "the first request", 0.05
        )
        time.sleep(WARM_UP_S)
        return self

    def __exit__(self, *_error: object) -> None:
        self._generator.limit = 0
        self._thread.shutdown()

    def summarize(self, began: float, ended: float) -> tuple[float, float]:
        """Returns the rate and the p99 in ms, between two `perf_counter` times. Raises if a request failed."""
        counters, _ = self._run.result()
        if counters.errors:
            raise RuntimeError(f"requests failed: {dict(counters.errors)} {counters.error_sample}")
        done = zip(counters.done_at, counters.latencies[self._op], strict=True)
        latencies = sorted(seconds for at, seconds in done if began <= at and at - seconds <= ended)
        return len(latencies) / (ended - began), 1000 * latencies[int(0.99 * len(latencies))]


@contextlib.contextmanager
def send_light_load(cluster: ScaleCluster, objects: int) -> Iterator[None]:
    """Sends LIGHT_GETS_PER_S to the nodes in turn."""
    stop = threading.Event()

    def send_gets() -> None:
        for number in itertools.count():
            with cluster.connect(1 + number % cluster.nodes) as s3:
                s3.request_expecting_status("GET", f"/{BUCKET}/{name_key(number % objects)}")
            if stop.wait(1 / LIGHT_GETS_PER_S):
                return

    with ThreadPoolExecutor(1) as thread:
        sending = thread.submit(send_gets)
        try:
            time.sleep(WARM_UP_S)
            yield
        finally:
            stop.set()
    sending.result()


def time_loaded_rebuild(replacement: DriveReplacement, objects: int) -> tuple[float, float, float]:
    """Runs a rebuild for at most LOADED_WINDOW_S. Returns its rate, and the window as `perf_counter` times."""
    replacement.resume()
    replacement.wait_until_started()
    began = time.perf_counter()
    replacement.wait_until_finished(LOADED_WINDOW_S)
    ended = time.perf_counter()
    keys = replacement.fetch_rebuilt_keys()
    return (objects if keys is None else keys) / (ended - began), began, ended


def measure_idle(
    cluster: ScaleCluster, objects: int, drives: int
) -> tuple[float, float, list[float]]:
    """Returns the objects per second, the milliseconds of CPU per object, and each node's share of the CPU."""
    replacement = DriveReplacement(cluster, drives)
    replacement.resume()
    replacement.wait_until_started()
    with cluster.measure() as cost:
        replacement.finish()
    return (
        objects / cost.elapsed_s,
        1000 * cost.cpu_s / objects,
        [s / cost.cpu_s for s in cost.cpu_s_by_node],
    )


def measure_light(cluster: ScaleCluster, objects: int) -> float:
    replacement = DriveReplacement(cluster, 1)
    with send_light_load(cluster, objects):
        rate, _, _ = time_loaded_rebuild(replacement, objects)
    replacement.finish()
    return rate


def measure_saturated(cluster: ScaleCluster, objects: int) -> dict[str, float]:
    with SaturatingLoad(cluster, objects) as load:
        began = time.perf_counter()
        time.sleep(BASELINE_S)
    gets_before, p99_before = load.summarize(began, began + BASELINE_S)
    replacement = DriveReplacement(cluster, 1)
    with SaturatingLoad(cluster, objects) as load:
        rate, began, ended = time_loaded_rebuild(replacement, objects)
    gets, p99 = load.summarize(began, ended)
    replacement.finish()
    return {
        "saturated rate": rate,
        "GETs without a rebuild": gets_before,
        "GETs with a rebuild": gets,
        "p99 without a rebuild": p99_before,
        "p99 with / without": p99 / p99_before,
    }


def measure_round(
    cluster: ScaleCluster, objects: int, conditions: Sequence[str]
) -> dict[str, float]:
    found: dict[str, float] = {}
    if "idle" in conditions:
        found["idle rate"], found["CPU per object"], _ = measure_idle(cluster, objects, 1)
    if "light" in conditions:
        found["light rate"] = measure_light(cluster, objects)
    if "saturated" in conditions:
        found |= measure_saturated(cluster, objects)
    for condition in ("light", "saturated"):
        if "idle" in conditions and condition in conditions:
            found[f"{condition} / idle"] = found[f"{condition} rate"] / found["idle rate"]
    return found


def measure_conditions(objects: int, conditions: Sequence[str] = CONDITIONS) -> dict[str, float]:
    with start_cluster() as cluster:
        cluster.create_bucket(BUCKET)
        with cluster.fill() as filler:
            filler.add_objects(BUCKET, map(name_key, range(objects)), size=OBJECT_BYTES)
        rounds = [measure_round(cluster, objects, conditions) for _ in range(ROUNDS)]
        found = {name: statistics.median(each[name] for each in rounds) for name in rounds[0]}
        if "node" in conditions:
            found["node rate"], found["node CPU per object"], shares = measure_idle(
                cluster, objects, DRIVES
            )
            found |= {f"CPU share of node {n}": share for n, share in enumerate(shares, 1)}
            del shares[NODE - 1]  # it also has to store everything
            found["busiest survivor"] = max(shares) / sum(shares)
    return found


CASES = [
    Case(
        name="small-objects",
        counts="objects",
        sizes=Sizes(small=200, default=30_000, full=100_000),
        measure=measure_conditions,
        figures=[
            Figure("idle rate", "objects/s", min_ratio=0.5),
            Figure("CPU per object", "ms", at_most=0.5),
            Figure("light / idle", at_least=0.8),
            Figure("saturated / idle", at_least=0.25),
            Figure("GETs without a rebuild", "per s"),
            Figure("GETs with a rebuild", "per s"),
            Figure("p99 without a rebuild", "ms"),
            Figure("p99 with / without", at_most=2),
            Figure("node rate", "objects/s", min_ratio=0.5),
            Figure("node CPU per object", "ms", max_ratio=2),
            *(Figure(f"CPU share of node {node}") for node in (1, 2, 3)),
            Figure("CPU share of node 4", "replaced"),
            Figure("busiest survivor", "share of the survivors' CPU", at_most=0.5),
        ],
    )
]


def main() -> None:
    parser = cli.build_parser("bench.scale.rebuild", __doc__)
    parser.add_argument("conditions", nargs="+", choices=CONDITIONS)
    parser.add_argument("--objects", type=int, default=20_000)
    args = parser.parse_args()
    for name, value in measure_conditions(args.objects, args.conditions).items():
        print(f"{name:24} {value:10,.2f}")


if __name__ == "__main__":
    cli.run_main(main)
