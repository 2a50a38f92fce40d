"""The parts of the specification's power-off tests that the laboratory and Docker Compose share."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from functools import partial

from chaos.cluster import ClusterHarness
from chaos.cluster_probe import OPEN

from .poweroff_report import REPORT

FULL_MB = 3174  # 3.1 GB


class Sampler:
    """Repeats requests during a fault, each in its own thread, and records errors and the slowest response."""

    def __init__(self, requests: list[Callable[[], None]], seconds: float) -> None:
        self.slowest_s, self.count, self.errors = 0.0, 0, list[str]()
        self.mutex = threading.Lock()
        self.end = time.monotonic() + seconds
        self.threads = [threading.Thread(target=self._repeat, args=(q,)) for q in requests]
        for thread in self.threads:
            thread.start()

    def _repeat(self, request: Callable[[], None]) -> None:
        while time.monotonic() < self.end:
            begun, error = time.monotonic(), None
            try:
                request()
            except (OSError, AssertionError) as caught:
                error = f"{begun:.3f}: {caught}"
            with self.mutex:
                self.slowest_s = max(self.slowest_s, time.monotonic() - begun)
                self.count += 1
                self.errors += [error] if error else []
            time.sleep(0.4)

    def join(self) -> None:
        for thread in self.threads:
            thread.join()


def check_idle_poweroff(cluster: ClusterHarness) -> None:
    """Cuts the power of node 4. The other consoles must keep responding, and their breakers must open."""
    survivors, observer = [1, 2, 3], cluster.observer
    for node in survivors:
        observer.fetch_console_json(node, "/api/cluster")  # the session must survive the cut
    cut = cluster.world.poweroff(4)

    def page(node: int) -> None:
        assert observer.request_console(node, "GET", "/login", timeout_s=10).status == 200

    def status(node: int) -> None:
        observer.fetch_console_json(node, "/api/cluster", 10)

    def login(node: int) -> None:
        observer.login(node, 10)

    pages = Sampler([partial(get, n) for n in survivors for get in (page, status)], 10)
    logins = Sampler([partial(login, n) for n in survivors], 10)
    opened: dict[tuple[int, str], float] = {}
    known = {n: set(observer.fetch_breaker_states(n, 4)) for n in survivors}
    assert all(known.values()), f"no holdfast_breaker_state for node 4: {known}"
    wanted = {(n, kind) for n in survivors for kind in known[n]}
    while set(opened) != wanted and time.monotonic() < cut + 20:
        for node in survivors:
            for kind, state in observer.fetch_breaker_states(node, 4).items():
                if state == OPEN:
                    opened.setdefault((node, kind), time.monotonic() - cut)
        time.sleep(0.1)
    pages.join()
    logins.join()
    assert set(opened) == wanted, f"still not open: {sorted(wanted - set(opened))}"
    last = REPORT.figure("1 idle", "last breaker open after", max(opened.values()), limit=8, aim=3)
    page_s = REPORT.figure(
        "1 idle", f"slowest console response of {pages.count}", pages.slowest_s, limit=5, aim=1
    )
    login_s = REPORT.figure(
        "1 idle", f"slowest login of {logins.count}", logins.slowest_s, limit=5, aim=1
    )
    assert pages.errors == [] and logins.errors == [], (pages.errors, logins.errors)
    assert last <= 8 and page_s <= 5 and login_s <= 5, (last, page_s, login_s)
