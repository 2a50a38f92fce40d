"""Where workers come from: a process that has the whole program in memory, and forks one whenever the node asks.

Theory of operation. It is forked itself before the node has a thread or an event loop, so nothing of those is ever
copied. A worker is there within moments, and shares the memory of the program with the others. Nobody outlives the
node: the kernel kills the nursery when the node's process ends, and the workers when the nursery does.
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

# A worker's whole life: what the node wrote to it, and the descriptors that came along.
Work = Callable[[bytes, list[int]], None]


class ForkServer:
    """The node's end. Make it before anything starts a thread."""

    def __init__(self, work: Work) -> None:
        self._socket, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        node = os.getpid()
        if os.fork() == 0:
            self._socket.close()
            _serve(theirs, node, work)
        theirs.close()
        self._socket.setblocking(False)

    def spawn(self, message: bytes, descriptors: Sequence[int]) -> None:
        """Starts a worker. ConnectionError: the nursery is gone, and no worker will ever come."""
        socket.send_fds(self._socket, [message], list(descriptors))

    def close(self) -> None:
        """It ends, and with it the workers that are left."""
        self._socket.close()


def _serve(connection: socket.socket, node: int, work: Work) -> None:
    """The nursery's process."""
    try:
        _exit_with_parent(node, "holdfast-crew")
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # who has ended leaves nothing behind
        for number in (signal.SIGINT, signal.SIGTERM):  # the node tells when it is time
            signal.signal(number, signal.SIG_IGN)
        gc.freeze()  # a collection would copy the pages of all that is shared
        me = os.getpid()
        while True:
            message, descriptors, _, _ = socket.recv_fds(connection, _MESSAGE_BYTES, _DESCRIPTORS)
            if not message:
                break
            if _fork() == 0:
                connection.close()
                _exit_with_parent(me, "holdfast-worker")
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                work(message, descriptors)
                break
            for descriptor in descriptors:
                os.close(descriptor)
    except BaseException:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


def _fork() -> int:
    """-1: there is no memory for another process now; the node sees its connection close, and asks again."""
    try:
        return os.fork()
    except OSError as error:
        print(f"holdfast: no worker can be started: {error}", file=sys.stderr, flush=True)
        return -1


def _exit_with_parent(parent: int, name: str) -> None:
    """This process ends when its parent does, however that ends."""
    with contextlib.suppress(OSError, AttributeError):
        prctl = ctypes.CDLL(None).prctl
        prctl(_DEATH_SIGNAL, signal.SIGKILL)
        prctl(_NAME, name.encode())
    if os.getppid() != parent:  # it ended before that was said
        os._exit(0)
