"""Runs one scenario on a cluster and checks the measurements against its limits."""

from __future__ import annotations

import json
import subprocess
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from chaos.cluster import BUCKET, REPAIR_S, START_S, ClusterHarness, wait_for_client_result
from chaos.cluster_probe import CLOSED, wait_for
from chaos.environments import create_root_s3_client
from chaos.faults import UNREACHABLE_FAULTS
from chaos.injector import FaultInjector
from chaos.lab import LabError
from chaos.measurements import MANDATORY_LIMITS, MEASUREMENTS, measure_operations
from chaos.monitor import ClusterMonitor, FailureTolerance
from chaos.outages import OutageWatch
from chaos.scenario import LoadSettings, Scenario, UploadSettings

HEADER = "   s     ops   p99 ms  errors  margin"
Printer = Callable[[str], None]


@dataclass(slots=True, kw_only=True)
class ScenarioResult:
    """The outcome of a scenario. `seconds` has a row of statistics per second; `events` holds (second, text)."""

    name: str
    scenario: Scenario
    figures: dict[str, float] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)
    seconds: list[dict[str, Any]] = field(default_factory=list)
    events: list[tuple[float, str]] = field(default_factory=list)
    failures: list[dict[str, Any]] = field(default_factory=list)  # the first few only

    @property
    def passed(self) -> bool:
        return not self.problems


class ScenarioRunner:
    """Runs one scenario and passes its progress lines to `echo`."""

    def __init__(
        self, cluster: ClusterHarness, name: str, scenario: Scenario, echo: Printer
    ) -> None:
        self.cluster, self.scenario, self.echo = cluster, scenario, echo
        self.result = ScenarioResult(name=name, scenario=scenario)
        self.journal = f"{name}-{time.monotonic_ns():x}"
        self.injector = FaultInjector(cluster.world, scenario.fault)
        self.monitor = ClusterMonitor(cluster.world, scenario.unaffected_nodes)
        self.recovery_thread: threading.Thread = threading.Thread(
            target=self._measure_recovery, daemon=True
        )
        self.reported = 0
        self.began = 0.0

    def run(self) -> ScenarioResult:
        """Returns the result. Raises OSError or LabError if the cluster is unhealthy or a fault cannot be injected."""
        self.cluster.wait_until_healthy()
        with create_root_s3_client(self.cluster.world, self.cluster.world.nodes[0]) as s3:
            if s3.request("PUT", f"/{BUCKET}").status not in (200, 409):
                raise LabError(f"cannot create bucket {BUCKET}")
        logs = [self.cluster.world.log_path(node) for node in self.cluster.world.nodes]
        outages = OutageWatch(logs) if all(log.is_file() for log in logs) else None
        self.echo(HEADER)
        self.monitor.start()
        upload = self.scenario.upload
        uploader = self._start_upload_client(upload, "put", upload.node) if upload else None
        self.began = time.monotonic()
        self.injector.start()
        self.recovery_thread.start()
        try:
            if self.scenario.load:
                self._run_load(self.scenario.load)
            else:
                self._run_without_load()
            if upload and uploader:
                self._finish_upload(upload, uploader)
        finally:
            try:
                self.injector.finish()
            finally:
                self.monitor.stop()
        self._print_fault_events()
        self._record_monitor_results()
        self._wait_for_repair()
        self._verify_acknowledged_writes()
        if outages:
            self._record_outages(outages)
        self._check_limits()
        return self.result

    # -- the load

    def _run_load(self, load: LoadSettings) -> None:
        scenario, argv = self.scenario, ["--live"]
        options: dict[str, object] = {
            "seconds": scenario.seconds, "conns": load.connections, "rate": load.rate,
            "reads": load.reads, "small": load.small_bytes, "large": load.large_bytes,
            "large-every": load.large_every, "timeout": load.timeout_s,
        }  # fmt: skip
        for name, value in options.items():
            argv += [f"--{name}", str(value)]
        if load.failover:
            argv.append("--failover")
        nodes = list(load.nodes) or scenario.unaffected_nodes or list(self.cluster.world.nodes)
        process = self.cluster.start_verifying_client("write", nodes, self.journal, *argv)
        assert process.stdout is not None
        bound = threading.Timer(scenario.seconds + load.timeout_s * len(nodes) + 30, process.kill)
        bound.start()
        figures: dict[str, Any] = {}
        try:
            for line in process.stdout:
                row = json.loads(line)
                if "operations" in row:
                    figures = row
                else:
                    self._print_progress_row(row)
        finally:
            bound.cancel()
        if process.wait() or not figures:
            raise LabError(f"the load generator exited with code {process.returncode}")
        self._record_load_results(figures)

    def _record_load_results(self, figures: dict[str, Any]) -> None:
        begin, end = figures["begin"], figures["end"]
        spans = self.injector.fault_intervals(end)
        self.result.figures |= measure_operations(figures["operations"], begin, end, spans)
        self.result.failures = figures["failures"]
        self.result.figures["lost"] = float(len(figures["wrong"]))
        self.result.problems += figures["wrong"][:5]
        margins = self.monitor.tolerances
        for row in figures["seconds"]:
            known = [m for m in margins if m.at < begin + row["s"] + 1]
            self.result.seconds.append(row | {"margin": known[-1].reads if known else None})

    def _run_without_load(self) -> None:
        for second in range(int(self.scenario.seconds)):
            time.sleep(max(0.0, self.began + second + 1 - time.monotonic()))
            row = {"s": second, "ok": 0, "failed": 0, "p99_ms": 0.0}
            self._print_progress_row(row)
            last = self.monitor.tolerances[-1:]
            self.result.seconds.append(row | {"margin": last[0].reads if last else None})

    def _start_upload_client(
        self, upload: UploadSettings, command: str, node: int
    ) -> subprocess.Popen[str]:
        argv = ["--endpoint", self.cluster.format_endpoints([node])]
        argv += ["--size-mb", str(upload.size_mb), "--key", self.journal]
        return self.cluster.start_client_program("upload", command, *argv)

    def _finish_upload(self, upload: UploadSettings, process: subprocess.Popen[str]) -> None:
        sent = wait_for_client_result(process, 900)
        if sent["failure"]:
            self.result.problems.append(f"the upload failed: {sent['failure']}")
            return
        self.result.figures["upload_s"] = sent["took_s"]
        self.result.figures["upload_gap_s"] = sent["longest_gap_s"]
        reader = next((n for n in self.scenario.unaffected_nodes if n != upload.node), upload.node)
        back = wait_for_client_result(self._start_upload_client(upload, "verify", reader), 900)
        if back["failure"] or back["wrong_mib"]:
            self.result.problems.append(f"the uploaded object failed verification: {back}")

    # -- progress output

    def _print_progress_row(self, row: dict[str, Any]) -> None:
        margin = _format_tolerance(self.monitor.tolerances[-1:])
        line = f"{row['s']:>4} {row['ok']:>7} {row['p99_ms']:>8.1f} {row['failed']:>7}  {margin:>6}"
        self.echo("  ".join([line, *self._collect_new_fault_events()]))

    def _collect_new_fault_events(self) -> list[str]:
        moments = []
        for done in self.injector.injected.values():
            moments.append((done.began, f"{done.fault.description} begins"))
            if done.ended is not None:
                moments.append((done.ended, f"{done.fault.description} ends"))
        moments.sort()
        new, self.reported = moments[self.reported :], len(moments)
        self.result.events += [(round(at - self.began, 1), text) for at, text in new]
        return [text for _, text in new]

    def _print_fault_events(self) -> None:
        for text in self._collect_new_fault_events():
            self.echo(f"{'':>37}  {text}")

    # -- evaluation

    def _record_monitor_results(self) -> None:
        figures, monitor = self.result.figures, self.monitor
        unreachable = [
            done
            for done in self.injector.injected.values()
            if done.fault.kind in UNREACHABLE_FAULTS
        ]
        if detected_s := monitor.fault_detection_time_s(unreachable):
            figures["detected_s"] = detected_s
        if monitor.console_s and monitor.login_s:
            figures["console_s"], figures["login_s"] = max(monitor.console_s), max(monitor.login_s)

    def _record_outages(self, outages: OutageWatch) -> None:
        nodes, drives = outages.list_nodes_declared_offline(), outages.list_drives_not_online()
        found = {
            "offline_nodes": [f"{node} was declared offline" for node in nodes],
            "offline_drives": [f"{drive} became {state}" for drive, state in drives.items()],
        }
        for name, lines in found.items():
            self.result.figures[name] = float(len(lines))
            if len(lines) > self.scenario.limits.get(name, len(lines)):
                self.result.problems += lines[:5]

    def _measure_recovery(self) -> None:
        """Measures, concurrently with the load, how long the cluster takes to recover after the last fault."""
        self.injector.all_ended.wait()
        ended, cluster = time.monotonic(), self.cluster
        try:
            wait_for("all nodes accept writes", cluster.all_nodes_accept_writes, START_S)
            for peer in cluster.world.nodes:
                closed = partial(cluster.all_breakers_in_state, peer, CLOSED)
                wait_for(f"the breakers of node {peer} are closed", closed, START_S)
        except (OSError, LabError) as error:
            self.result.problems.append(str(error))
        else:
            self.result.figures["back_s"] = time.monotonic() - ended

    def _wait_for_repair(self) -> None:
        ended = time.monotonic()
        self.recovery_thread.join(2 * START_S)
        if self.scenario.load or self.scenario.upload:
            whole = self.cluster.is_fully_redundant
            wait_for("every object is fully redundant", whole, REPAIR_S, 0.5)
            self.result.figures["repaired_s"] = time.monotonic() - ended

    def _verify_acknowledged_writes(self) -> None:
        if not self.scenario.load:
            self.result.figures.setdefault("lost", 0.0)
            return
        nodes = list(self.cluster.world.nodes)
        back = self.cluster.run_verifying_client("verify", nodes, self.journal, "--conns", "8")
        self.result.figures["lost"] += len(back["wrong"]) + back["failed"]
        self.result.problems += [*back["wrong"], *back["failures"]][:5]

    def _check_limits(self) -> None:
        for name, limit in (MANDATORY_LIMITS | self.scenario.limits).items():
            value, meaning = self.result.figures.get(name), MEASUREMENTS[name]
            if value is None:
                self.result.problems.append(f"{meaning.what}: could not be measured ({name})")
            elif value > limit:
                unit = f" {meaning.unit}" if meaning.unit else ""
                self.result.problems.append(
                    f"{meaning.what}: {value:.3g}{unit} exceeds the limit of {limit:g}{unit}"
                )


def _format_tolerance(margins: list[FailureTolerance]) -> str:
    """Formats the read tolerance: "none" if reads fail, and with "ro" if writes are rejected."""
    if not margins:
        return "?"
    last = margins[0]
    if last.reads < 0:
        return "none"
    return f"{last.reads}" if last.writes >= 0 else f"{last.reads} ro"
