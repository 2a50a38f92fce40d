"""The process of one attempt: it reads a request from its input, and writes messages to its output."""

from __future__ import annotations

import ctypes
import gc
import mmap
import os
import resource
import signal
import sys

import msgspec

from node.app.recovery.messages import Failure, Progress, Request, Summary
from node.app.recovery.procedure import run_recovery
from node.app.recovery.watch import WATCH_BYTES, Watch
from node.base.errors import ConfigError
from node.runtime.system.system_resources import tune_malloc

_PR_SET_PDEATHSIG = 1


def _send(message: Progress | Failure | Summary) -> None:
    sys.stdout.buffer.write(msgspec.json.encode(message) + b"\n")
    sys.stdout.buffer.flush()


def main(shared: int, supervisor: int) -> None:
    # The supervisor holds the target's lock, so this process must not outlive it.
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != supervisor:
        return
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    tune_malloc()
    gc.freeze()
    gc.set_threshold(50_000, 20, 100)
    request = msgspec.json.decode(sys.stdin.buffer.read(), type=Request)
    watch = Watch(request.skipped, mmap.mmap(shared, WATCH_BYTES))
    try:
        _send(run_recovery(request, watch, lambda text: _send(Progress(text))))
    except ConfigError as error:
        _send(Failure(str(error)))


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
