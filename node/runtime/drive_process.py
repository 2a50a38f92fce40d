"""The entry point of a drive process: `python -m node.runtime.drive_process PATH name=value …`.

It inherits only a socket, the arena, the AckRecord's memory (`witness`) and, with workers, a handoff socket
(`door`). A running node may start a newer release of this module, so its path and argument names must not change.
PATH comes first so that the process list shows the drive.
"""

from __future__ import annotations

import gc
import mmap
import os
import resource
import signal
import socket
import sys
import threading

from node.base.config.drive_reserve import DriveReserve
from node.runtime.system.queued_stderr import drain_stderr, queue_stderr
from node.storage_engine.ack_record import AckRecord
from node.storage_engine.drive_opening import DriveOptions
from node.storage_engine.message_reader import FramingError
from node.storage_engine.multi_worker_server import MultiWorkerServer
from node.storage_engine.server import DriveServer


def main(arguments: list[str]) -> None:
    """Serves the drive until the socket is closed. The arguments come from node.runtime.drive_client."""
    path = arguments[0]
    given = dict(argument.split("=", 1) for argument in arguments[1:])
    fraction, size, most = given["reserve"].split(",")
    options = DriveOptions(
        path=path,
        relaxed=given["relaxed"] == "1",
        direct_io=given["direct_io"] == "1",
        reserve=DriveReserve(
            fraction=float(fraction), size_bytes=int(size), max_fraction=float(most)
        ),
        unlink_after_s=float(given["unlink_after_s"]),
        cache_bytes=int(given["cache_bytes"]),
    )
    queue_stderr(lambda lines: print(f"drive {path}: {lines} log lines dropped", file=sys.stderr))
    threading.excepthook = _exit_on_thread_crash
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the node handles Ctrl-C
    sys.setswitchinterval(0.0005)  # the syncer's replies must not wait for the serving thread
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    connection = socket.socket(fileno=int(given["socket"]))
    arena = _map_shared_memory(int(given["arena"]), int(given["arena_bytes"]))
    # 0 maps all of it.
    ack_record = AckRecord(_map_shared_memory(int(given["witness"]), 0))
    gc.freeze()
    gc.set_threshold(50_000, 20, 100)  # avoids several collections per listing page
    status = 0
    try:
        if "door" in given:  # the node has workers
            handoff = socket.socket(fileno=int(given["door"]))
            MultiWorkerServer(options, connection, arena, ack_record, handoff).run()
        else:
            DriveServer(options, connection, arena, ack_record).run()
    except FramingError as left:
        print(f"drive {path}: {left}", file=sys.stderr, flush=True)
        status = 1
    drain_stderr()
    os._exit(status)  # without joining threads, which may be stuck in a system call


def _map_shared_memory(descriptor: int, size_bytes: int) -> mmap.mmap:
    memory = mmap.mmap(descriptor, size_bytes)
    os.close(descriptor)
    return memory


def _exit_on_thread_crash(failure: threading.ExceptHookArgs) -> None:
    """Exits the process when a thread crashes, since calls would otherwise get no reply. The node restarts it."""
    sys.__excepthook__(
        failure.exc_type, failure.exc_value or failure.exc_type(), failure.exc_traceback
    )
    drain_stderr()
    os._exit(1)


if __name__ == "__main__":
    main(sys.argv[1:])
