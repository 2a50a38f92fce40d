"""Replaces drives of a running cluster with empty ones, and observes their rebuild."""

from __future__ import annotations

import contextlib
import shutil
import time
from pathlib import Path

from bench.scale.cluster import ScaleCluster
from chaos.lab.linux_helpers import wait_until
from node.cli.client import RequestFailed

NODE = 4  # not the first node, which runs the cluster-wide jobs
POLL_S = 0.02
START_TIMEOUT_S = 60.0
FINISH_TIMEOUT_S = 3600.0
FIRST_PAGE_BYTES = 16 << 10  # far more than an idle catalog logs between two polls


class DriveReplacement:
    """Empties the first `count` drives of NODE. Repair is paused except between `resume` and `wait_until_finished`."""

    def __init__(self, cluster: ScaleCluster, count: int) -> None:
        self._cluster = cluster
        self._node_folder = cluster.node_folder(NODE)
        self.paths = [self._node_folder / f"disk{number}" for number in range(1, count + 1)]
        self._finished_before = self._count_finished()
        self._set_paused(True)
        for path in self.paths:
            old = path.rename(path.with_name("replaced"))
            path.mkdir()
            wait_until(
                lambda path=path: self._accept(path), START_TIMEOUT_S, "enrollment", step_s=0.5
            )
            shutil.rmtree(old, ignore_errors=True)
        wait_until(
            lambda: len(self._fetch_rebuilds()) == count,
            START_TIMEOUT_S,
            "the new drives",
            step_s=0.2,
        )
        self._log_bytes_at_resume = 0

    def resume(self) -> None:
        self._log_bytes_at_resume = self._count_log_bytes()
        self._set_paused(False)

    def wait_until_started(self) -> None:
        """Waits for the first page of small objects. Jobs run periodically, so `resume` does not mark the start."""
        before = self._log_bytes_at_resume

        def has_started() -> bool:
            nonlocal before
            previous, before = before, self._count_log_bytes()
            return before - previous >= FIRST_PAGE_BYTES or self._is_finished()

        wait_until(has_started, START_TIMEOUT_S, "the first rebuilt keys", step_s=POLL_S)

    def wait_until_finished(self, timeout_s: float = FINISH_TIMEOUT_S) -> bool:
        """Returns whether the rebuild finished in time. If so, pauses repair to keep the next scan from starting."""
        deadline = time.monotonic() + timeout_s
        while not self._is_finished():
            if time.monotonic() > deadline:
                return False
            time.sleep(POLL_S)
        self._set_paused(True)
        return True

    def finish(self) -> None:
        if not self.wait_until_finished():
            raise TimeoutError(f"the rebuild did not finish: {self._fetch_rebuilds()}")

    def fetch_rebuilt_keys(self) -> int | None:
        """Returns the progress that the node reports, or None if the rebuild has finished."""
        return min((int(rebuild["keys"]) for rebuild in self._fetch_rebuilds()), default=None)

    def _accept(self, path: Path) -> bool:
        name = f"127.0.0.1:{self._cluster.base_port + 10 * (NODE - 1) + 2}"
        with contextlib.suppress(RequestFailed):  # refused until the node has noticed the removal
            body = {"node": name, "path": str(path)}
            self._cluster.call_admin("POST", "/admin/v1/drives/accept", body, node=NODE)
        return (path / "format.json").exists()

    def _set_paused(self, paused: bool) -> None:
        self._cluster.call_admin("POST", "/admin/v1/heal", {"paused": paused}, node=NODE)

    def _fetch_rebuilds(self) -> list[dict[str, str]]:
        return list(self._cluster.call_admin("GET", "/admin/v1/heal", node=NODE)["fills"])

    # These read files, because frequent requests would add to the measured CPU time.
    def _count_log_bytes(self) -> int:
        total = 0
        for path in self.paths:
            for log in path.glob("catalog/*.log"):
                with contextlib.suppress(FileNotFoundError):
                    total += log.stat().st_size
        return total

    def _count_finished(self) -> int:
        return (self._node_folder / "log").read_bytes().count(b'"drive rebuild finished"')

    def _is_finished(self) -> bool:
        return self._count_finished() >= self._finished_before + len(self.paths)
