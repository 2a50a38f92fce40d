"""Runs a node's main process: starts the node, handles signals, and exits or restarts."""

from __future__ import annotations

import asyncio
import signal
import sys
import traceback
from collections.abc import Sequence
from functools import partial

import uvloop

from node.app import worker_process
from node.app.compose import Node, Superseded
from node.app.workers.environment import SystemEnvironment, WorkerEnvironment
from node.app.workers.fork_server import ForkServer
from node.config.settings import Settings
from node.drives.format import FormatError
from node.drives.gate import DriveService
from node.errors import CannotListen, ConfigError
from node.observe.log import configure, get_logger
from node.runtime.drive_client import DriveProcess
from node.runtime.shutdown import ShutdownRequest, exit_process, wait_for_drive_processes
from node.runtime.system_resources import freeze_gc, tune_malloc


async def run(
    settings: Settings, ending: ShutdownRequest, fork_server: ForkServer | None = None
) -> int:
    """Runs a node until SIGTERM, SIGINT or an operator stops it. Returns the exit code."""
    configure(settings.log_level, node=settings.node)
    log = get_logger("holdfast.node")
    for warning in settings.warnings:
        log.warning(warning)
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, ending.ask)
    above = 0
    environment = None if fork_server is None else partial(_environment, fork_server)
    while True:
        try:
            await _run_node(
                Node(settings, above=above, ending=ending, environment=environment), ending
            )
            return 0
        except Superseded as error:
            log.warning("restarting with a later incarnation", reason=str(error))
            above = error.current
        except (ConfigError, FormatError) as error:
            log.error("node cannot run", reason=str(error))
            # A port may become free, so a service manager should retry. A bad configuration needs an operator.
            return 1 if isinstance(error, CannotListen) else 2


def _exit_after_timeout(restart: bool) -> None:
    get_logger("holdfast.node").warning("shutdown timed out; exiting")
    exit_process(0, restart=restart)


def _environment(fork_server: ForkServer, services: Sequence[DriveService]) -> WorkerEnvironment:
    return SystemEnvironment(
        fork_server, [each for each in services if isinstance(each, DriveProcess)]
    )


async def _run_node(node: Node, ending: ShutdownRequest) -> None:
    """Runs one incarnation of the node until shutdown is requested, or raises its fatal error."""
    failed = asyncio.ensure_future(node.until_failed())
    asked = asyncio.ensure_future(ending.wait())
    try:
        await node.start()
        freeze_gc()
        await asyncio.wait({failed, asked}, return_when=asyncio.FIRST_COMPLETED)
        if failed.done():
            failed.result()
    finally:
        failed.cancel()
        asked.cancel()
        await node.stop()


def start_fork_server(settings: Settings) -> ForkServer | None:
    """Starts the fork server if the node has workers. It forks, so call it before any thread exists."""
    return ForkServer(partial(worker_process.serve, settings)) if settings.workers > 1 else None


def serve(settings: Settings, fork_server: ForkServer | None = None) -> None:
    """Implements `holdfast serve`. Exits the process with the code of `run`, or 1 if that raises.

    A normal exit would wait for threads, and one that is blocked on a hung mount or DNS server may never finish.
    """
    tune_malloc()

    async def to_the_end() -> None:
        status, ending = 1, ShutdownRequest(_exit_after_timeout)
        try:
            status = await run(settings, ending, fork_server)
        except Exception:  # the process must exit so that a service manager can restart it
            traceback.print_exc()
        if fork_server is not None:
            fork_server.close()
        await wait_for_drive_processes()
        exit_process(status, restart=ending.restart)

    sys.setswitchinterval(0.0005)  # limits how long coding and hashing threads delay the event loop
    uvloop.run(to_the_end())
