"""Starts `holdfast serve` by forking a process that has already imported it.

Imports are half of the CPU time of a node's start, and the tests start hundreds of nodes. A forked node runs the same
`main` with its own arguments, environment and drive processes, and restarts with exec. It shares memory and its hash
seed with the others, so the laboratory, containers, packages, releases and memory tests start theirs with exec.
"""

from __future__ import annotations

import atexit
import contextlib
import gc
import importlib
import os
import resource
import signal
import socket
import subprocess
import sys
import traceback
from collections.abc import Mapping, Sequence
from functools import cache
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from typing import NoReturn

START_S = 120.0
_PRELOADED = (
    "node.cli.runner",
    "node.app.launch.prepare",
    "node.app.process",
    "node.api.console.app",
    "node.app.status.cluster_view",
    "node.api.minio.api",
)


class ForkedNode:
    """The part of `subprocess.Popen` that tests use. `args` begins with the path of the `holdfast` program."""

    def __init__(self, args: Sequence[str], env: Mapping[str, str], cwd: Path, log: Path) -> None:
        self.args, self.returncode = args, None
        self._parent, theirs = Pipe()
        with theirs:
            socket.send_fds(_start_fork_server(), [b"."], [theirs.fileno()])
        files = resource.getrlimit(resource.RLIMIT_NOFILE)
        self._parent.send((args, env, cwd, log, _read_umask(), files))
        assert self._parent.poll(START_S), "the fork server does not respond"
        self.pid = self._parent.recv()

    def poll(self, timeout: float = 0.0) -> int | None:
        if self.returncode is None and self._parent.poll(timeout):
            self.returncode = self._parent.recv()
            self._parent.close()
        return self.returncode

    def wait(self, timeout: float = START_S) -> int:
        if (code := self.poll(timeout)) is None:
            raise subprocess.TimeoutExpired(self.args, timeout)
        return code

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _read_umask() -> int:
    """os.umask() would change it for a moment, also for other threads."""
    return int(Path("/proc/self/status").read_text().partition("Umask:")[2].split()[0], 8)


@cache
def _start_fork_server() -> socket.socket:
    ours, theirs = socket.socketpair()
    with theirs:
        server = subprocess.Popen(
            [sys.executable, "-P", __file__],
            stdin=theirs,
            stdout=subprocess.DEVNULL,
            env={"LC_ALL": "C.UTF-8"},
        )
    atexit.register(server.wait, START_S)
    atexit.register(ours.close)
    return ours


def _serve_fork_requests() -> None:
    gc.disable()
    for name in _PRELOADED:
        importlib.import_module(name)
    sys.modules["node.api.console.pages.rendering"].PageRenderer(None, None, ())  # the templates
    gc.freeze()
    assert len(os.listdir("/proc/self/task")) == 1, "a fork would lose the threads of an import"
    requests = socket.socket(fileno=os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    while descriptors := socket.recv_fds(requests, 1, 1)[1]:
        with contextlib.suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass  # reaped one child
        with Connection(descriptors[0]) as test:
            if os.fork() == 0:
                try:
                    requests.close()
                    _be_parent_of_node(test)
                finally:
                    os._exit(0)


def _be_parent_of_node(test: Connection) -> None:
    """Reports the node's pid and exit code, and keeps the pid from being reused until the test has read both."""
    request = test.recv()
    if (pid := os.fork()) == 0:
        test.close()
        _run_node(*request)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # after Ctrl-C, the test still waits for its nodes
    test.send(pid)
    end = os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
    test.send(end.si_status if end.si_code == os.CLD_EXITED else -end.si_status)
    test.poll(None)  # until the test closes the connection
    os.waitpid(pid, 0)


def _run_node(args, env, cwd, log, umask, files) -> NoReturn:
    code = 1
    try:
        os.umask(umask)
        with open(log, "ab") as output:
            os.dup2(output.fileno(), 1)
            os.dup2(output.fileno(), 2)
        os.chdir(cwd)
        os.environ.update(env)
        resource.setrlimit(resource.RLIMIT_NOFILE, files)
        sys.argv, sys.orig_argv = list(args), [sys.executable, *args]
        sys.modules["node.cli"].main()
    except SystemExit as end:
        code = end.code or 0
    except BaseException:
        traceback.print_exc()
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(code)


if __name__ == "__main__":
    _serve_fork_requests()
