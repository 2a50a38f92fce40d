"""Linux helpers for fault injection: run commands, find and signal processes, and enter network namespaces."""

from __future__ import annotations

import contextlib
import ctypes
import os
import select
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

CLONE_NEWNET = 0x40000000
_SYS_PIDFD_OPEN = 434  # on x86-64 and ARM64
libc = ctypes.CDLL(None, use_errno=True)


class LabError(RuntimeError):
    """A test environment could not perform the requested operation."""


def run_command(*argv: str, check: bool = True, stdin: str | None = None) -> str:
    """Runs a command and returns its output. With `check`, raises LabError if it fails."""
    done = subprocess.run(argv, input=stdin, text=True, capture_output=True)
    if check and done.returncode:
        raise LabError(f"{' '.join(argv)}: rc={done.returncode}: {done.stderr.strip()}")
    return done.stdout


def run_ip_batch(netns: str, lines: list[str]) -> None:
    run_command("ip", "-n", netns, "-batch", "-", stdin="\n".join(lines) + "\n")


def process_start_time(pid: int) -> str | None:
    """Returns the start time of a running process (field 22 of /proc/PID/stat), which detects a reused PID."""
    try:
        rest = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return None
    return None if rest[0] == "Z" else rest[19]


def wait_until[T](test: Callable[[], T], timeout_s: float, what: str, step_s: float = 0.005) -> T:
    """Returns the first true value of `test`. Raises LabError after `timeout_s` seconds."""
    end = time.monotonic() + timeout_s
    while not (value := test()):
        if time.monotonic() > end:
            raise LabError(f"timed out after {timeout_s:g} s: {what}")
        time.sleep(step_s)
    return value


def pids_in_netns(netns: str) -> list[int]:

    def key(path: str) -> tuple[int, int]:
        info = os.stat(path)
        return info.st_dev, info.st_ino

    try:
        wanted = key(f"/run/netns/{netns}")
    except OSError:
        return []
    found = []
    for entry in os.listdir("/proc"):
        if entry.isdigit() and int(entry) not in (1, os.getpid()):
            with contextlib.suppress(OSError):
                if key(f"/proc/{entry}/ns/net") == wanted:
                    found.append(int(entry))
    return found


def signal_pids(pids: list[int], sig: int) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, sig)


def open_pidfd(pid: int) -> int:
    """Like `os.pidfd_open`, which conda-forge's Python lacks."""
    descriptor: int = libc.syscall(_SYS_PIDFD_OPEN, pid, 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), f"pidfd_open {pid}")
    return descriptor


def has_exited(pid: int) -> bool:
    """Returns whether a process has exited and closed its files and sockets.

    An exiting process leaves its namespaces before it closes its files, so `pids_in_netns()` can be empty while the
    node's port is still listening.
    """
    try:
        process = open_pidfd(pid)
    except ProcessLookupError:
        return True
    try:
        return bool(select.select([process], [], [], 0)[0])
    finally:
        os.close(process)


def list_mounts_below(folder: Path) -> list[str]:
    """Returns the mount points at and below a directory, most recently mounted first."""
    prefix = str(folder) + "/"
    rows = [line.split()[1] for line in Path("/proc/self/mounts").read_text().splitlines()]
    return [m for m in rows if m == str(folder) or m.startswith(prefix)][::-1]


@contextlib.contextmanager
def enter_netns(netns: str) -> Iterator[None]:
    """Moves the calling thread into a network namespace, where it then creates its sockets.

    Threads of C libraries such as gRPC do not follow. Start such clients with `Lab.popen`.
    """

    def enter(path: str) -> None:
        with open(path) as handle:
            if libc.setns(handle.fileno(), CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), f"setns {path}")

    home = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    enter(f"/run/netns/{netns}")
    try:
        yield
    finally:
        libc.setns(home, CLONE_NEWNET)
        os.close(home)
