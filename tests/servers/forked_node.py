"""Starts `holdfast serve` by forking a process that has already imported it.

Imports are half of the CPU time of a node's start, and the tests start hundreds of nodes. A forked node runs the same
`main` with its own arguments, environment and drive processes, and restarts with exec. It shares memory and its hash
seed with the others, so the laboratory, containers, packages and memory tests start theirs with exec.
"""

from __future__ import annotations

import atexit
import contextlib
import fcntl
import gc
import hashlib
import importlib
import os
import resource
import signal
import socket
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Mapping, Sequence
from functools import cache, partial
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from types import SimpleNamespace
from typing import NoReturn

START_S = 120.0
_PRELOADED = (
    "node.cli.runner",
    "node.cli.serve",
    "node.app.launch.prepare",
    "node.app.process",
    "node.api.console.app",
    "node.app.admin.cluster_admin",
    "node.api.minio.api",
    "node.app.announce",
    "pydantic.v1",  # FastAPI imports it for its first validator
    "yaml",
)
_PRELOADED_OF_RELEASES = (
    "node.cli.app",
    "node.compose",
    "node.app.process",
    "node.console.app",
    "node.api.console.app",
    "node.app.status.cluster_view",
)
_CHECKOUT = Path(__file__).resolve().parents[2]


class ForkedNode:
    """The part of `subprocess.Popen` that tests use. `args` begins with the path of the `holdfast` program."""

    def __init__(self, args: Sequence[str], env: Mapping[str, str], cwd: Path, log: Path) -> None:
        self.args, self.returncode = args, None
        self._parent, theirs = Pipe()
        tree = Path(env.get("PYTHONPATH", _CHECKOUT))
        server = _start_fork_server(tree, (tree / "pyproject.toml").stat().st_ctime_ns)
        with theirs:
            socket.send_fds(server, [b"."], [theirs.fileno()])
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
def _start_fork_server(tree: Path, _unpacked_ns: int) -> socket.socket:
    """A test may put another release at the same path, which then needs another server."""
    ours, theirs = socket.socketpair()
    with theirs:
        server = subprocess.Popen(
            [sys.executable, "-P", __file__],
            stdin=theirs,
            stdout=subprocess.DEVNULL,
            env={"LC_ALL": "C.UTF-8", "PYTHONPATH": str(tree)},
        )
    atexit.register(server.wait, START_S)
    atexit.register(ours.close)
    return ours


def _preload(tree: Path) -> None:
    if tree.resolve() == _CHECKOUT:
        for name in _PRELOADED:
            importlib.import_module(name)
        sys.modules["node.api.console.pages.rendering"].PageRenderer(None, None, ())  # templates
        sys.modules["erasure.codec"].backend_name()  # caches its check of ISA-L
        sys.modules["node.runtime.observe.alerts"].load_alert_rules()
    else:
        for name in _PRELOADED_OF_RELEASES:
            if (tree / f"{name.replace('.', '/')}.py").exists():
                importlib.import_module(name)
    modules = [each for name, each in sys.modules.items() if name.startswith("node.")]
    assert all(Path(each.__file__).is_relative_to(tree) for each in modules)


def _share_derived_keys(folder: Path) -> None:
    """Runs scrypt once for each input, instead of at every start of each of a cluster's nodes."""
    secrets = sys.modules["iam.secrets"]
    scrypt = secrets.Scrypt

    def derive(options: dict[str, object], secret: bytes) -> bytes:
        file = folder / hashlib.sha256(repr((options, secret)).encode()).hexdigest()
        with file.open("a+b") as stored:
            for _ in range(100):  # bounded, because a test may freeze the node that has the lock
                with contextlib.suppress(BlockingIOError):
                    fcntl.flock(stored, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                time.sleep(0.03)
            stored.seek(0)
            if not (key := stored.read(options["length"])):
                stored.write(key := scrypt(**options).derive(secret))
        return key

    secrets.Scrypt = lambda **options: SimpleNamespace(derive=partial(derive, options))


def _serve_fork_requests(scratch: Path) -> None:
    gc.disable()
    _preload(Path(os.environ.pop("PYTHONPATH")))
    _share_derived_keys(scratch)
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
    with tempfile.TemporaryDirectory(prefix="holdfast-forks-") as scratch:
        _serve_fork_requests(Path(scratch))
