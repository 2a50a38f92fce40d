"""Compares a cluster whose layout never changes with the versions that could not change it.

Both clusters work at the same time, because a shared machine's speed varies by more than they differ. That doubles
the share of background work in a request's cost.
"""

from __future__ import annotations

import compileall
import contextlib
import statistics
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from bench.cluster import ROOT, make_scratch_dir
from bench.rounds import rotate
from bench.scale.cluster import ScaleCluster, start_cluster
from bench.scale.frame import Case, CaseSkipped, Figure, Sizes
from bench.scale.rebuild import BUCKET, SATURATING_CONNECTIONS, build_load_generator

BEFORE_LAYOUT = "15923812"  # the last commit without a stored layout
RELEASE = "4c66aa2b"  # 0.2.0
ROUNDS = 16
GETS_PER_ROUND = 600
PAGES_PER_NODE = 3
NOISE = 0.02  # an allowance for the error of the median

Work = Callable[[ScaleCluster, int], None]  # takes the number of the round


@contextlib.contextmanager
def unpack_commit(commit: str) -> Iterator[Path]:
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, timeout=120)
    if archive.returncode:
        raise CaseSkipped(f"it needs a clone that has commit {commit}")
    with tempfile.TemporaryDirectory(prefix="holdfast-source-") as folder:
        subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True, timeout=120)
        compileall.compile_dir(Path(folder, "node"), quiet=1)
        yield Path(folder)


def send_requests(op: str, keys: int, count: int, cluster: ScaleCluster, turn: int) -> None:
    generator = build_load_generator(cluster, op, f"{turn}/", keys)
    counters, _ = generator.run_phase(op, SATURATING_CONNECTIONS, count)
    if counters.errors:
        raise RuntimeError(f"requests failed: {dict(counters.errors)} {counters.error_sample}")


def list_pages(cluster: ScaleCluster, _turn: int) -> None:
    for node in range(cluster.nodes):
        with cluster.connect(node + 1) as s3:
            for _ in range(PAGES_PER_NODE):
                s3.request_expecting_status("GET", f"/{BUCKET}", [("list-type", "2")])


def measure_ratio(clusters: Sequence[ScaleCluster], work: Work) -> float:
    """Returns the CPU time of the first cluster divided by that of the second, as the median of the rounds."""
    ratios = []
    for turn in range(ROUNDS):
        order = rotate(clusters, turn)
        with contextlib.ExitStack() as stack, ThreadPoolExecutor(2) as threads:
            costs = {each: stack.enter_context(each.measure()) for each in order}
            list(threads.map(work, order, (turn, turn)))
        ratios.append(costs[clusters[0]].cpu_s / costs[clusters[1]].cpu_s)
    return statistics.median(ratios)


def compare_with(commit: str, objects: int) -> dict[str, float]:
    keys = max(objects // ROUNDS, 1)
    works: dict[str, Work] = {
        "PUT": partial(send_requests, "put", keys, keys),
        "GET": partial(send_requests, "get", keys, GETS_PER_ROUND),
        "page": list_pages,
    }
    with (
        unpack_commit(commit) as checkout,
        ScaleCluster(make_scratch_dir(), {}, checkout=checkout) as earlier,
        start_cluster() as current,
    ):
        for cluster in (current, earlier):
            cluster.create_bucket(BUCKET)
        return {name: measure_ratio((current, earlier), work) for name, work in works.items()}


CASES = [
    Case(
        name=name,
        counts="objects",
        sizes=Sizes(small=100, default=4000, full=20_000),
        measure=partial(compare_with, commit),
        figures=[Figure(each, "CPU ratio", at_most=most) for each in ("PUT", "GET", "page")],
    )
    for name, commit, most in (("before", BEFORE_LAYOUT, 1 + NOISE), ("release", RELEASE, None))
]
