"""A node's process: its signals, its lives one after the other, and its end."""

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
from node.runtime.system import freeze_gc, prepare_memory


async def run(
    settings: Settings, ending: ShutdownRequest, fork_server: ForkServer | None = None
) -> int:
    """Runs a node until SIGTERM, SIGINT or an operator ends it; -> exit code."""
    configure(settings.log_level, node=settings.node)
    log = get_logger("holdfast.node")
    for warning in settings.warnings:
        log.warning(warning)

    def give_up() -> None:
        log.warning("the node did not stop in time: it ends as it is")
        exit_process(0, restart=ending.restart)

    ending.late = give_up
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
            log.warning("starting again under a later incarnation", reason=str(error))
            above = error.current
        except (ConfigError, FormatError) as error:
            log.error("the node cannot run", reason=str(error))
            # A port may be free in a moment, so a supervisor tries again; a configuration has to be mended.
            return 1 if isinstance(error, CannotListen) else 2


def _environment(fork_server: ForkServer, services: Sequence[DriveService]) -> WorkerEnvironment:
    return SystemEnvironment(
        fork_server, [each for each in services if isinstance(each, DriveProcess)]
    )


async def _run_node(node: Node, ending: ShutdownRequest) -> None:
    """One life of the node: until its `ending`, or what it failed with is raised."""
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
    """Where the node's workers come from, if it has some. To be made before there is any thread: it forks."""
    return ForkServer(partial(worker_process.serve, settings)) if settings.workers > 1 else None


def serve(settings: Settings, fork_server: ForkServer | None = None) -> None:
    """The `holdfast serve` command. It ends the process: with the exit code of `run`, or 1 where that fails.

    Python would wait for threads first, and one that asks a dead mount or name server may hang for ever.
    """
    prepare_memory()

    async def to_the_end() -> None:
        status, ending = 1, ShutdownRequest()
        try:
            status = await run(settings, ending, fork_server)
        except Exception:  # a service manager can start it anew only once it has ended
            traceback.print_exc()
        if fork_server is not None:
            fork_server.close()
        await wait_for_drive_processes()
        exit_process(status, restart=ending.restart)

    sys.setswitchinterval(0.0005)  # the event loop waits no longer for threads that code or hash
    uvloop.run(to_the_end())
