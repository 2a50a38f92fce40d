"""Measures the overhead of HOLDFAST_GUARD by comparing two clusters, with and without it: make bench-guard

Each pair of rounds runs the same work on both clusters in alternating order, so caches and machine drift favour
neither. Both clusters are restarted after some pairs, because two starts of one program also differ. Each result is
the median of the pairs with a distribution-free 95 % confidence interval. A limit counts as met or missed only if
the entire interval is on one side of it.
"""

from __future__ import annotations

import contextlib
import http.client
import math
import os
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass
from urllib.parse import urlsplit

from rich.console import Console
from rich.table import Table

from bench import cli, procfs
from bench.cluster import BenchCluster, make_scratch_dir
from bench.http_engine import MIB
from bench.rounds import rotate
from bench.run import CaseFailed, endpoint_options, run_load
from chaos.signer import EMPTY_SHA, Signer
from node.cli.client import default_console_endpoint

CONSOLE_PATH = "/admin/v1/cluster"  # requested by the console's first page
CONFIDENCE = 0.95


# ---- arithmetic ------------------------------------------------------------------------------------
@dataclass(frozen=True, slots=True, kw_only=True)
class Estimate:
    """A median and its confidence interval, which is None if there are too few values."""

    median: float
    low: float | None
    high: float | None

    def verdict(self, limit: float) -> str:
        """Compares the confidence interval with `limit`."""
        if self.low is None or self.high is None:
            return "too few pairs"
        if self.high <= limit:
            return "met"
        return "missed" if self.low > limit else "inconclusive"


def estimate_median(values: Sequence[float]) -> Estimate:
    """Returns the median with the narrowest pair of order statistics that contains the true one with CONFIDENCE."""
    ordered, count = sorted(values), len(values)
    outside = 0.0  # the chance that the true median is below the lowest `cut` values
    cut = 0
    while (outside + math.comb(count, cut) / 2**count) * 2 <= 1 - CONFIDENCE:
        outside += math.comb(count, cut) / 2**count
        cut += 1
    middle = statistics.median(ordered)
    if not cut:
        return Estimate(median=middle, low=None, high=None)
    return Estimate(median=middle, low=ordered[cut - 1], high=ordered[count - cut])


def overhead_percent(on: float, off: float) -> float:
    return (on / off - 1) * 100


# ---- one round -------------------------------------------------------------------------------------
@dataclass(frozen=True, slots=True, kw_only=True)
class Round:
    """The wall time and the cluster's CPU time per request for one workload."""

    request_ms: float
    cpu_ms: float


@dataclass(frozen=True, slots=True, kw_only=True)
class RoundPair:
    """One round of each workload with and without guards, and the mean node memory afterwards."""

    on: dict[str, Round]
    off: dict[str, Round]
    on_mib: float
    off_mib: float


def _s3(cluster: BenchCluster, prefix: str, argv: str) -> Round:
    pids = ["--server-pids", ",".join(map(str, cluster.pids()))]
    common = [*endpoint_options(cluster, None), "--bucket", "bench", "--prefix", prefix]
    found = run_load(cluster, [*common, *argv.split(), *pids])
    if found["errors"]:
        raise CaseFailed(f"{prefix}: {found['error_kinds']}")
    # In a closed loop, mean latency is elapsed time times connections divided by requests.
    mean_ms = found["elapsed_s"] * 1e3 * found["conns"] / found["ops"]
    return Round(request_ms=mean_ms, cpu_ms=found["server_cpu_ms_per_op"])


def run_uploads(cluster: BenchCluster, seconds: float) -> Round:
    """Uploads 64 MiB objects over two connections."""
    return _s3(cluster, "large/", f"--op put --size 64M --conns 2 --keys 8 --duration {seconds}")


def run_small_requests(cluster: BenchCluster, seconds: float) -> Round:
    """Sends 70 % GETs and 30 % PUTs of 4 KiB over eight connections."""
    return _s3(cluster, "small/", f"--op mixed --size 4K --conns 8 --keys 500 --duration {seconds}")


def run_status_requests(cluster: BenchCluster, seconds: float) -> Round:
    """Requests the cluster status from the admin API over one connection."""
    where = urlsplit(default_console_endpoint(cluster.endpoints[0]))
    connection = http.client.HTTPConnection(where.hostname or "", where.port, timeout=10)
    signer = Signer(cluster.access_key, cluster.secret_key)
    took: list[float] = []
    pids = cluster.pids()
    before, until = procfs.cpu_ticks(pids), time.monotonic() + seconds
    while time.monotonic() < until:
        _, headers = signer.sign("GET", where.netloc, CONSOLE_PATH, sha=EMPTY_SHA)
        began = time.perf_counter()
        connection.request("GET", CONSOLE_PATH, headers=headers)
        response = connection.getresponse()
        body = response.read()
        took.append(time.perf_counter() - began)
        if response.status != 200:
            raise CaseFailed(f"console: {response.status} {body[:200]!r}")
    connection.close()
    cpu_s = sum(procfs.cpu_between(before, procfs.cpu_ticks(pids)))
    return Round(request_ms=statistics.mean(took) * 1e3, cpu_ms=cpu_s * 1e3 / len(took))


WORK: dict[str, Callable[[BenchCluster, float], Round]] = {
    "upload": run_uploads,
    "small operations": run_small_requests,
    "console": run_status_requests,
}


# ---- the run ---------------------------------------------------------------------------------------
def warm_up(cluster: BenchCluster) -> None:
    """Runs every workload, so that one-time costs are not measured."""
    _s3(cluster, "small/", "--op put --size 4K --conns 8 --keys 500 --count 500 --create-bucket")
    for work in WORK.values():
        work(cluster, 1.0)


def node_mib(cluster: BenchCluster) -> float:
    return statistics.mean(procfs.pss_bytes(pids) / MIB for pids in cluster.node_pids())


def measure_pair(on: BenchCluster, off: BenchCluster, number: int, seconds: float) -> RoundPair:
    found: dict[BenchCluster, dict[str, Round]] = {on: {}, off: {}}
    for name, work in WORK.items():
        for cluster in rotate((on, off), number):
            found[cluster][name] = work(cluster, seconds)
    return RoundPair(on=found[on], off=found[off], on_mib=node_mib(on), off_mib=node_mib(off))


def measure_pairs(starts: int, pairs: int, seconds: float, screen: Console) -> Iterator[RoundPair]:
    """Yields each pair as it completes, so that an interrupted run still has results."""
    for number in range(starts):
        clusters: dict[str, BenchCluster] = {}
        with contextlib.ExitStack() as running:
            for guard in rotate(("on", "off"), number):
                clusters[guard] = BenchCluster(make_scratch_dir(), {"HOLDFAST_GUARD": guard})
                warm_up(running.enter_context(clusters[guard]))
            for pair in range(number * pairs, (number + 1) * pairs):
                yield measure_pair(clusters["on"], clusters["off"], pair, seconds)
                screen.print(f"pair {pair + 1} of {starts * pairs}", style="dim")


# ---- the result ------------------------------------------------------------------------------------
@dataclass(frozen=True, slots=True, kw_only=True)
class Overhead:
    """One measured overhead and its limit."""

    name: str
    unit: str
    limit: float
    cost: Estimate


def compute_overheads(pairs: Sequence[RoundPair]) -> list[Overhead]:
    """Returns the time and CPU overhead of each workload, their mean CPU overhead, and the memory overhead."""
    rows = []
    for name in WORK:
        more = [overhead_percent(p.on[name].request_ms, p.off[name].request_ms) for p in pairs]
        rows.append(Overhead(name=f"{name}: time", unit="%", limit=2, cost=estimate_median(more)))
    for name in WORK:
        more = [overhead_percent(p.on[name].cpu_ms, p.off[name].cpu_ms) for p in pairs]
        rows.append(Overhead(name=f"{name}: CPU", unit="%", limit=1, cost=estimate_median(more)))
    overall = [
        overhead_percent(*(statistics.geometric_mean(r.cpu_ms for r in side.values()) for side in sides))
        for sides in ((p.on, p.off) for p in pairs)
    ]  # fmt: skip
    rows.append(Overhead(name="all work: CPU", unit="%", limit=1, cost=estimate_median(overall)))
    memory = [p.on_mib - p.off_mib for p in pairs]
    rows.append(
        Overhead(name="memory of a node", unit="MiB", limit=15, cost=estimate_median(memory))
    )
    return rows


def render_table(rows: Sequence[Overhead]) -> Table:
    out = Table(title="overhead of guards")
    for name in ("", "median", "95 % interval", "limit", ""):
        out.add_column(name, justify="right" if name else "left", no_wrap=True)
    for row in rows:
        cost = row.cost
        interval = "" if cost.low is None else f"{cost.low:+.1f} to {cost.high:+.1f}"
        limit = f"{row.limit:g} {row.unit}"
        median = f"{cost.median:+.1f} {row.unit}"
        out.add_row(row.name, median, interval, limit, cost.verdict(row.limit))
    return out


def main() -> int:
    top = cli.build_parser("bench.guard", __doc__)
    top.add_argument("--starts", type=int, default=3, help="how often to start both clusters")
    top.add_argument("--pairs", type=int, default=6, help="pairs of rounds after each start")
    top.add_argument(
        "--seconds", type=float, default=3.0, help="duration of each workload in a round"
    )
    args = top.parse_args()
    screen = Console()
    pairs: list[RoundPair] = []
    with contextlib.suppress(KeyboardInterrupt):
        pairs.extend(measure_pairs(args.starts, args.pairs, args.seconds, screen))
    if not pairs:
        return 1
    rows = compute_overheads(pairs)
    screen.print(render_table(rows))
    costs = list(map(asdict, rows))
    cli.save_results("guard", load=os.getloadavg(), costs=costs, pairs=list(map(asdict, pairs)))
    return 0


if __name__ == "__main__":
    cli.run_main(main)
