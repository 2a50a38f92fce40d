"""A process that holds the loaded program in memory and forks a worker on request.

It is forked before the node has a thread or an event loop, so neither is ever copied. Workers start quickly and
share the program's memory. The kernel kills the fork server when the main process exits, and then the workers.
"""

from __future__ import annotations

import contextlib
import ctypes
import gc
import os
import signal
import socket
import sys
import traceback
from collections.abc import Callable, Sequence

_DESCRIPTORS = 8
_MESSAGE_BYTES = 4096
_DEATH_SIGNAL, _NAME = 1, 15  # PR_SET_PDEATHSIG, PR_SET_NAME of prctl(2)

# The main function of a worker. It takes the start message and the file descriptors sent with it.
Work = Callable[[bytes, list[int]], None]


class ForkServer:
    """Starts and controls the fork server. Create it before any thread exists."""

    def __init__(self, worker_main: Work) -> None:
        self._socket, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        node = os.getpid()
        if os.fork() == 0:
            self._socket.close()
            _serve_fork_requests(theirs, node, worker_main)
        theirs.close()
        self._socket.setblocking(False)

    def fork_worker(self, message: bytes, descriptors: Sequence[int]) -> None:
        """Starts a worker. Raises ConnectionError if the fork server has exited, which is permanent."""
        socket.send_fds(self._socket, [message], list(descriptors))

    def close(self) -> None:
        """Stops the fork server and its remaining workers."""
        self._socket.close()


def _serve_fork_requests(connection: socket.socket, node: int, worker_main: Work) -> None:
    try:
        _set_name_and_parent_death_signal(node, "holdfast-crew")
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # avoids zombie processes
        for number in (signal.SIGINT, signal.SIGTERM):  # the main process controls shutdown
            signal.signal(number, signal.SIG_IGN)
        gc.freeze()  # garbage collection would copy the shared pages
        me = os.getpid()
        while True:
            message, descriptors, _, _ = socket.recv_fds(connection, _MESSAGE_BYTES, _DESCRIPTORS)
            if not message:
                break
            if _try_fork() == 0:
                connection.close()
                _set_name_and_parent_death_signal(me, "holdfast-worker")
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                worker_main(message, descriptors)
                break
            for descriptor in descriptors:
                os.close(descriptor)
    except BaseException:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


def _try_fork() -> int:
    """Returns -1 if the fork fails. The main process then sees the connection close and retries."""
    try:
        return os.fork()
    except OSError as error:
        print(f"holdfast: cannot start a worker: {error}", file=sys.stderr, flush=True)
        return -1


def _set_name_and_parent_death_signal(parent: int, name: str) -> None:
    with contextlib.suppress(OSError, AttributeError):
        prctl = ctypes.CDLL(None).prctl
        prctl(_DEATH_SIGNAL, signal.SIGKILL)
        prctl(_NAME, name.encode())
    if os.getppid() != parent:  # the parent exited before the prctl call
        os._exit(0)
