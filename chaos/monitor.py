"""Polls the surviving nodes during a scenario for failure tolerance, circuit breaker state and console latency."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from chaos.cluster_probe import OPEN, ClusterProbe, parse_metric_samples
from chaos.environments import ClusterEnvironment
from chaos.http_client import TransportError
from chaos.injector import InjectedFault

METRICS_INTERVAL_S = 0.2
CONSOLE_INTERVAL_S = 0.7
CONSOLE_LOAD_TIMEOUT_S = 60.0  # a node that has just started loads its console at the first request


class FailureTolerance(NamedTuple):
    """How many more drives can fail before reads and writes do: the minimum over all sets and polled nodes."""

    at: float
    reads: int
    writes: int


class ClusterMonitor:
    """Polls the surviving nodes from background threads between `start` and `stop`."""

    def __init__(self, world: ClusterEnvironment, survivors: Sequence[int]) -> None:
        self._world, self._survivors = world, survivors
        self.tolerances: list[FailureTolerance] = []
        self.console_s: list[float] = []
        self.login_s: list[float] = []
        # For each (node, peer name), the times at which all its breakers for that peer became open.
        self._opened: dict[tuple[int, str], list[float]] = {}
        self._open: set[tuple[int, str]] = set()
        self._closed = threading.Event()
        self._threads = [threading.Thread(target=self._poll_metrics, daemon=True)]
        self._threads += [
            threading.Thread(target=self._poll_console, args=(node,), daemon=True)
            for node in survivors
        ]

    def start(self) -> None:
        """Starts polling once the consoles are loaded, which would otherwise slow down the first measured seconds."""
        for node in self._survivors:
            with contextlib.suppress(TransportError):  # the polls measure an unresponsive console
                ClusterProbe(self._world).login(node, CONSOLE_LOAD_TIMEOUT_S)
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._closed.set()
        for thread in self._threads:
            thread.join(30)

    def fault_detection_time_s(self, faults: Iterable[InjectedFault]) -> float | None:
        """Returns the longest time from a fault until all survivors opened their breakers, or None if one did not."""
        slowest = 0.0
        for done in faults:
            for survivor in self._survivors:
                for node in done.fault.nodes:
                    times = self._opened.get((survivor, self._world.peer_name(node)), [])
                    later = [at for at in times if at >= done.began]
                    if not later:
                        return None
                    slowest = max(slowest, later[0] - done.began)
        return slowest or None

    def _poll_metrics(self) -> None:
        observer = ClusterProbe(self._world)
        while not self._closed.wait(METRICS_INTERVAL_S):
            tolerances: dict[str, list[float]] = {"read": [], "write": []}
            for node in self._survivors:
                try:
                    text = observer.fetch_metrics(node)
                except OSError:
                    continue
                for kind, found in tolerances.items():
                    found += [
                        v for _, v in parse_metric_samples(text, f"holdfast_set_{kind}_tolerance")
                    ]
                self._record_open_breakers(node, text)
            if tolerances["read"] and tolerances["write"]:
                reads, writes = (int(min(found)) for found in tolerances.values())
                self.tolerances.append(FailureTolerance(time.monotonic(), reads, writes))

    def _record_open_breakers(self, node: int, text: str) -> None:
        states: dict[str, set[float]] = {}
        for labels, state in parse_metric_samples(text, "holdfast_breaker_state"):
            if "peer" in labels:
                states.setdefault(labels["peer"], set()).add(state)
        for peer, found in states.items():
            if found != {OPEN}:
                self._open.discard((node, peer))
            elif (node, peer) not in self._open:
                self._open.add((node, peer))
                self._opened.setdefault((node, peer), []).append(time.monotonic())

    def _poll_console(self, node: int) -> None:
        observer = ClusterProbe(self._world)
        probes: list[tuple[Callable[[], object], list[float]]] = [
            (lambda: observer.fetch_console_json(node, "/api/cluster", 10), self.console_s),
            (lambda: observer.login(node, 10), self.login_s),
        ]
        while not self._closed.wait(CONSOLE_INTERVAL_S):
            for probe, took_s in probes:
                begun = time.monotonic()
                try:
                    probe()
                except TransportError:
                    took_s.append(max(10.0, time.monotonic() - begun))
                else:
                    took_s.append(time.monotonic() - begun)
