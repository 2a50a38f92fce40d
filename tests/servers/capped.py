"""A real node that is killed if its processes together use more than 512 MiB.

The cap is enforced through /proc, so it needs neither root nor a writable cgroup. As in a cgroup, it counts
the memory that the kernel cannot reclaim. Each process's high-water mark reveals peaks between two samples.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from chaos.environments import list_process_tree
from tests.cluster.dev_cluster import wait_for_console
from tests.servers.holdfast import Holdfast
from tests.servers.process import Servers

CAP_MIB = 512
BUCKET = "capped"


def _peak_kib(pid: int) -> int:
    """Returns the process's peak since its high-water mark was reset, or 0 if it has exited."""
    try:
        files = [Path(f"/proc/{pid}/{name}").read_text() for name in ("smaps_rollup", "status")]
    except FileNotFoundError, ProcessLookupError:
        return 0
    now, status = (
        {name: int(kib) for name, kib in re.findall(r"(\w+):\s+(\d+) kB", text)} for text in files
    )
    if not now or not status:
        return 0
    return now["Pss_Anon"] + now["Pss_Shmem"] + max(status["VmHWM"] - now["Rss"], 0)


class CappedNode(Holdfast):
    """A node with four drives and the bucket `BUCKET`. Send it load inside `with node.survives():`."""

    may_fork = False  # shared pages would hide a part of its memory

    def __init__(self, servers: Servers, *, tls: bool = False, **env: Any) -> None:
        self.ca = servers.tls.ca if tls else None
        if tls:
            env |= {
                "HOLDFAST_TLS_CERTIFICATE": servers.tls.crt,
                "HOLDFAST_TLS_KEY": servers.tls.key,
            }
        super().__init__(servers, **{"HOLDFAST_MEMORY_LIMIT": f"{CAP_MIB}MiB", **env})
        self.s3.create_bucket(Bucket=BUCKET)
        self.peak_mib = 0

    def start(self) -> None:
        if self.ca:
            self.url, self.console = (
                url.replace("http:", "https:") for url in (self.url, self.console)
            )
        super().start()
        wait_for_console(self.console, self.ca)

    def client(self, *arguments: Any, **config: Any) -> Any:
        return super().client(*arguments, ca=self.ca, **config)

    @contextlib.contextmanager
    def survives(self, growth_mib: int = CAP_MIB) -> Iterator[None]:
        """Requires that the node stays under the cap, grows by at most `growth_mib`, and serves afterwards."""
        if self.process.poll() is not None:  # an earlier test exceeded the cap
            self.start()
        for pid in list_process_tree(self.process.pid):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets the high-water mark
        self.peak_mib = 0
        self._enforce_cap()
        before_mib, done = self.peak_mib, threading.Event()

        def watch() -> None:
            while not done.wait(0.2):
                self._enforce_cap()

        watcher = threading.Thread(target=watch)
        watcher.start()
        try:
            yield
            self.check_serves()
        finally:
            done.set()
            watcher.join()
            self._enforce_cap()
            print(f"memory: {before_mib} MiB before, {self.peak_mib} MiB at the peak")
            assert self.peak_mib <= CAP_MIB, f"the node was killed at {self.peak_mib} MiB"
        assert self.peak_mib - before_mib <= growth_mib

    def check_serves(self) -> None:
        self.wait_ready()
        data = os.urandom(1000)
        self.s3.put_object(Bucket=BUCKET, Key="probe", Body=data)
        assert self.s3.get_object(Bucket=BUCKET, Key="probe")["Body"].read() == data

    def _enforce_cap(self) -> None:
        if self.process.poll() is not None:
            return
        processes = list_process_tree(self.process.pid)
        self.peak_mib = max(self.peak_mib, sum(map(_peak_kib, processes)) // 1024)
        if self.peak_mib > CAP_MIB:
            for pid in processes:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            self.process.wait(60)
