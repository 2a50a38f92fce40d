"""The entry point of a worker process: sets up the sockets from the main process, runs the worker and exits."""

from __future__ import annotations

import asyncio
import os
import socket
import sys
import traceback
from collections.abc import Callable
from dataclasses import replace
from functools import cache, partial
from typing import Any

from node.app.machine import Machine, build_real_machine
from node.app.name_log import log_name_changes
from node.app.worker import Worker
from node.app.workers import messages
from node.app.workers.ipc_channel import SocketChannel
from node.app.workers.shared_tables import SharedTables
from node.base.config.settings import Settings
from node.base.errors import HoldfastError
from node.base.limits import DRAIN_S
from node.cluster.state.node_identity import rename_node
from node.runtime.drive_client import WorkerDriveClient
from node.runtime.network.event_loop import run_event_loop
from node.runtime.observe.log import configure, get_logger, report_dropped_lines
from node.runtime.system.arena import Arena
from node.runtime.system.queued_stderr import queue_stderr
from node.runtime.system.shutdown import exit_process
from node.runtime.system.system_resources import freeze_gc, raise_open_file_limit, tune_malloc

_MAX_PATH_BYTES = 4096


def run_worker(settings: Settings, message: bytes, descriptors: list[int]) -> None:
    connection, drive_socket, listener = (socket.socket(fileno=each) for each in descriptors[:3])
    try:
        drive_socket.send(b"%d" % os.getpid())
    except OSError:  # the main process has given up on this worker
        return
    tune_malloc()
    queue_stderr(report_dropped_lines)
    raise_open_file_limit()
    sys.setswitchinterval(0.0005)  # as in node.app.process
    start = messages.decode_start(message)
    settings = rename_node(settings, start.node)
    configure(settings.log_level, node=settings.node, log_format=settings.log_format)
    drives = cache(WorkerDriveClient)  # by path

    async def serve_until_stopped() -> None:
        log_name_changes(include_peers=False)
        machine = _build_worker_machine(settings, start, drives, listener, descriptors[3])
        tables = SharedTables.from_descriptors(*descriptors[4:])
        connect = partial(SocketChannel.from_socket, connection)
        worker = Worker(settings, machine, start, tables, connect, os.getpid())
        drive_socket.setblocking(False)
        asyncio.get_running_loop().add_reader(
            drive_socket.fileno(), _receive_drive_connection, drive_socket, drives
        )
        await worker.start([listener])
        freeze_gc()
        ends: list[asyncio.Future[Any]] = [
            asyncio.ensure_future(each)
            for each in (
                worker.wait_for_main_process_exit(),
                worker.core.failure,
                worker.stopping.wait(),
            )
        ]
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        if ends[0].done():
            exit_process(0, restart=False)
        if ends[1].done():
            ends[1].result()
        try:
            async with asyncio.timeout(DRAIN_S + 1.0):
                await worker.stop()
        finally:
            await worker.send_last_report()

    async def run_and_exit() -> None:
        status = 1
        try:
            await serve_until_stopped()
            status = 0
        except (HoldfastError, TimeoutError) as error:
            get_logger("holdfast.worker").warning("worker exiting", reason=str(error))
        except Exception:
            traceback.print_exc()
        exit_process(status, restart=False)  # does not wait for threads; see node.app.process

    run_event_loop(run_and_exit())


def _build_worker_machine(
    settings: Settings,
    start: messages.WorkerStartMessage,
    drives: Callable[[str], WorkerDriveClient],
    listener: socket.socket,
    arena: int,
) -> Machine:
    """Uses the inherited sockets and memory."""
    system = build_real_machine(
        settings.tls,
        settings.memory_limit_bytes // settings.workers,
        listener,
    )
    return replace(
        system,
        drive=lambda path, _arena, _settings: drives(path),
        arena=partial(Arena, owner=start.number, descriptor=arena),
    )


def _receive_drive_connection(
    drive_socket: socket.socket, drives: Callable[[str], WorkerDriveClient]
) -> None:
    """Receives a connection to a drive process that has just started."""
    try:
        data, descriptors, _, _ = socket.recv_fds(drive_socket, _MAX_PATH_BYTES, 1)
    except OSError:
        return
    if not data:
        asyncio.get_running_loop().remove_reader(drive_socket.fileno())
    for descriptor in descriptors:
        drive = drives(os.fsdecode(data))
        drive.start()  # the connection to an added drive arrives before its binding
        drive.replace_connection(socket.socket(fileno=descriptor))
