"""Measures the cases on one running cluster.

A case starts on a quiet cluster and is charged until the cluster is quiet again, so work that a system does after its
response counts for the case that caused it. The idle cost counts while the load runs, but not during that wait.
After a short burst the wait is short too, because the variation of the idle cost would otherwise hide the burst's cost.
"""

from __future__ import annotations

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial

from bench import procfs
from bench.cluster import NODES, ClusterFailed
from bench.compare.cases import IDLE, LARGE, LINK_CUT, READ_KEYS, RESTING, Case
from bench.compare.client import Client
from bench.compare.cluster import NetworkCluster
from bench.compare.network import CLIENT
from bench.compare.realistic.client import RealisticClient
from bench.compare.syncs import count_syncs
from bench.cpu_breakdown import process_role
from bench.http_engine import RunCounters
from bench.loop_drives import sync_file_system
from bench.rounds import Figures
from bench.s3load import percentiles

QUIET_WINDOW_S = 0.5  # Holdfast's heartbeat interval
QUIET_MARGIN_CORES = 0.05
QUIET_WINDOWS = 20  # until a cluster counts as still busy
BURST_WINDOW_S = 0.05
STARTED_CORES = 0.5  # a new cluster that uses more is still starting
IDLE_S, BRIEF_IDLE_S = 5.0, 2.0
RESTING_AFTER_S = 70.0  # Holdfast's drives rest after a minute without use
RESTING_S = 18.0  # a resting cluster works in bursts, up to 15 s apart
BEFORE_CUT_S, CUT_S = 1.0, 22.0


@dataclass(frozen=True, slots=True)
class Usage:
    """A reading of the clock and of each process's CPU time, or the difference between two readings."""

    seconds: float
    cpu_s: dict[int, float]

    def since(self, earlier: Usage) -> Usage:
        if earlier.cpu_s.keys() - self.cpu_s.keys():
            raise ClusterFailed("a server process exited, so its CPU time is unknown")
        cpu_s = {pid: now - earlier.cpu_s.get(pid, 0.0) for pid, now in self.cpu_s.items()}
        return Usage(self.seconds - earlier.seconds, cpu_s)

    def without(self, idle: Usage) -> Usage:
        """Subtracts what each process would have used in the same time at its rate in `idle`."""
        scale = self.seconds / idle.seconds
        return Usage(
            self.seconds,
            {pid: used - idle.cpu_s.get(pid, 0.0) * scale for pid, used in self.cpu_s.items()},
        )

    @property
    def total_s(self) -> float:
        return max(0.0, sum(self.cpu_s.values()))

    @property
    def cores(self) -> float:
        return self.total_s / self.seconds


def _summarize_requests(counters: RunCounters) -> Figures:
    """Failed requests count towards the response times, because their clients waited too."""
    return {
        "ops": len(counters.done_at),
        **percentiles(sorted(each for row in counters.latencies.values() for each in row)),
        "errors": counters.errors.total(),
        "error_kinds": dict(counters.errors),
        "error_sample": counters.error_sample,
    }


def _require_success(step: str, counters: RunCounters) -> None:
    if counters.errors:
        raise ClusterFailed(f"{step} failed: {dict(counters.errors)} {counters.error_sample}")


def _compute_foreign_percent(before: procfs.MachineTicks, own_s: float) -> float:
    """Returns the machine's share that went to other programs, kernel threads and the hypervisor since `before`."""
    now = procfs.MachineTicks.now()
    own_percent = 100 * own_s * procfs.TICK / max(1, now.total - before.total)
    return max(0.0, before.busy_percent(now) - own_percent)


class Meter:
    def __init__(
        self, cluster: NetworkCluster, idle_s: float, *, bursts: bool = False, syncs: bool = False
    ) -> None:
        """Measures the idle cost of the new cluster for `idle_s` seconds. `syncs` also counts the syncs of writes."""
        self._cluster, self._bursts, self._syncs = cluster, bursts, syncs
        self._client = Client(cluster.addresses, cluster.credentials)
        self._realistic = RealisticClient(cluster)
        self._warm: set[object] = set()
        if not self._wait_until_below(STARTED_CORES):
            raise ClusterFailed("the new cluster stays busy without requests")
        self._idle = self._observe(idle_s)
        self._quiet_cores = 1.25 * self._idle.cores + QUIET_MARGIN_CORES

    def close(self) -> None:
        self._realistic.close()

    def measure(self, case: Case, seconds: float) -> Figures:
        """Raises ClusterFailed."""
        if case in (IDLE, RESTING):
            return self._measure_idle(RESTING_S if case == RESTING else IDLE_S)
        with self._cluster.network.enter(CLIENT):
            try:
                self._prepare(case)
                if case == LINK_CUT:
                    return self._measure_link_cut()
                figures = self._measure_load(case, seconds)
                if self._syncs and case.op == "put" and not figures["errors"]:
                    figures["syncs"] = self._count_syncs(case, seconds)
                self._realistic.verify()
            except OSError as error:
                raise ClusterFailed(f"{type(error).__name__}: {error}") from error
        return figures

    def _measure_idle(self, seconds: float) -> Figures:
        # Side by side, the same cluster is measured in every round.
        usage = self._observe(seconds) if self._bursts else self._idle
        return {"idle_percent": 100 * usage.cores, "errors": 0}

    def _read(self) -> Usage:
        cpu_s = procfs.read_cpu_seconds(self._cluster.list_process_trees())
        return Usage(time.monotonic(), cpu_s)

    def _observe(self, seconds: float) -> Usage:
        before = self._read()
        time.sleep(seconds)
        return self._read().since(before)

    def _wait_until_below(self, cores: float, *, briefly: bool = False) -> bool:
        if not briefly:
            sync_file_system(self._cluster.folder)
        window_s = BURST_WINDOW_S if briefly else QUIET_WINDOW_S
        return any(self._observe(window_s).cores <= cores for _ in range(QUIET_WINDOWS))

    def _run(self, case: Case, *, seconds: float = 0.0, count: int = 0) -> RunCounters:
        client = self._realistic if case.is_realistic else self._client
        return client.run(case, seconds=seconds, count=count)

    def _prepare(self, case: Case) -> None:
        """Uploads what a case reads, and warms up: MinIO's first PUTs cost far more while its heap grows."""
        if case.is_realistic:
            self._realistic.prepare(case)
        kind = case.name if case.is_realistic else (case.op, case.size)
        if kind in self._warm:
            return
        for step, count in self._plan_warm_up(case):
            _require_success("preparation", self._run(step, count=count))
        self._warm.add(kind)
        self._wait_until_below(self._quiet_cores, briefly=self._bursts)

    def _plan_warm_up(self, case: Case) -> list[tuple[Case, int]]:
        """Returns cases to run, each with its number of operations."""
        if case.is_realistic:
            return [(case, 1 if case.connections == 1 else 8 * case.connections)]
        missing = READ_KEYS[case.size] - len(self._client.stored[case.size])
        every_node = replace(case, connections=max(NODES, case.connections))
        steps = [(replace(every_node, op="put"), missing)]
        if case.op == "put" and case.size == LARGE:
            # The first use of a buffer costs page faults. New connections may reach other processes of a node.
            steps = [(every_node, every_node.connections)] * (1 + (case.connections >= NODES))
        elif case.op == "put" and case.size > LARGE:
            steps = [(every_node, min(missing, NODES))]
        if case.op == "get":
            steps.append((every_node, READ_KEYS[case.size]))
        return steps

    def _count_syncs(self, case: Case, seconds: float) -> float:
        """Repeats the load, because tracing costs CPU time. Returns the syncs per unit."""
        load = partial(self._run, case, seconds=seconds, count=1)
        pids = self._cluster.list_process_trees()
        syncs, counters = count_syncs(pids, self._cluster.folder, load)
        _require_success("counting syncs", counters)
        self._wait_until_below(self._quiet_cores, briefly=self._bursts)
        return syncs / case.count_units(len(counters.done_at))

    def _measure_load(self, case: Case, seconds: float) -> Figures:
        pids = self._cluster.list_process_trees()
        read_before = procfs.read_bytes(pids)
        machine, client_s = procfs.MachineTicks.now(), time.process_time()
        start = self._read()
        counters = self._run(case, seconds=seconds, count=1)
        last_response = self._read()
        server_s = last_response.since(start).total_s
        foreign = _compute_foreign_percent(machine, server_s + time.process_time() - client_s)
        settled = self._wait_until_below(self._quiet_cores, briefly=self._bursts)
        end = self._read()
        figures = _summarize_requests(counters)
        units = case.count_units(figures["ops"])
        if not units:
            return figures
        load, deferred = last_response.since(start), end.since(last_response).without(self._idle)
        return figures | {
            "cpu_ms": (load.total_s + deferred.total_s) * 1e3 / units,
            "net_cpu_ms": end.since(start).without(self._idle).total_s * 1e3 / units,
            "deferred_cpu_ms": deferred.total_s * 1e3 / units,
            "rate": units / load.seconds,
            "read_kib": (procfs.read_bytes(pids) - read_before) / 1024 / units,
            "seconds": load.seconds,
            "settle_s": deferred.seconds,
            "settled": settled,
            "foreign_percent": foreign,
            "nodes": self._split_by_role(end.since(start).without(self._idle), units),
        }

    def _split_by_role(self, usage: Usage, units: float) -> list[dict[str, list[float]]]:
        """Returns the ms per unit of each started server and its descendants, by their role in a Holdfast node."""
        nodes = []
        for process in self._cluster.processes:
            roles: dict[str, list[float]] = {}
            for pid in procfs.with_descendants([process.pid]):
                cpu_ms = max(0.0, usage.cpu_s.get(pid, 0.0)) * 1e3 / units
                roles.setdefault(process_role(pid), []).append(cpu_ms)
            nodes.append(roles)
        return nodes

    def _measure_link_cut(self) -> Figures:
        """Cuts the last node's link under load. The case has one connection to each of the other nodes."""
        network, end_s = self._cluster.network, BEFORE_CUT_S + CUT_S
        cancelled = threading.Event()

        def cut_link() -> None:
            cancelled.wait(BEFORE_CUT_S)
            network.set_connected(NODES, False)
            cancelled.wait(CUT_S)
            network.set_connected(NODES, True)

        with ThreadPoolExecutor(1) as thread:
            cut = thread.submit(cut_link)
            try:
                figures = _summarize_requests(self._client.run(LINK_CUT, seconds=end_s))
            finally:
                cancelled.set()
            cut.result()
        return figures
