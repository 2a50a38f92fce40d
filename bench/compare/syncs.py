"""Counts the syncs of running processes with perf."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path

from bench.cluster import START_TIMEOUT_S, ClusterFailed
from chaos.lab.linux_helpers import run_command

# Unlike those of fsync and fdatasync, these tracepoints also count writes to files that were opened with O_DSYNC.
_TRACEPOINTS = {"ext4": "ext4:ext4_sync_file_enter", "xfs": "xfs:xfs_file_fsync"}


def describe_mount(folder: Path) -> tuple[str, str]:
    """Returns the file system type and the device of a folder."""
    mounts = run_command("findmnt", "-n", "-o", "FSTYPE,SOURCE", "-T", str(folder))
    kind, device = mounts.splitlines()[-1].split(maxsplit=1)
    return kind, device


def find_tracepoint(folder: Path) -> str:
    tracepoint = _TRACEPOINTS.get(describe_mount(folder)[0])
    if not (tracepoint and shutil.which("perf")):
        raise ClusterFailed("counting syncs needs perf, and data on ext4 or XFS")
    return tracepoint


def count_syncs[T](pids: Sequence[int], folder: Path, work: Callable[[], T]) -> tuple[int, T]:
    """Returns how often the processes synced a file or directory during `work`, and its result."""
    options = ["-x,", "-e", find_tracepoint(folder), "-p", ",".join(map(str, pids))]
    pipe = subprocess.PIPE
    # perf counts while its command runs: from the echo until the input is closed.
    argv = ["perf", "stat", *options, "--", "sh", "-c", "echo; exec cat"]
    with subprocess.Popen(argv, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as perf:
        assert perf.stdout
        perf.stdout.readline()
        result = work()
        _, output = perf.communicate(timeout=START_TIMEOUT_S)
    if not (count := output.strip().rpartition("\n")[2].partition(",")[0]).isdigit():
        raise ClusterFailed(f"perf failed: {output[-500:]}")
    return int(count), result
