"""Runs a node's main process: starts the node, handles signals, and exits or restarts."""

from __future__ import annotations

import asyncio
import signal
import sys
import traceback
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial

from node.app import worker_process
from node.app.alerting.failed_start import report_failed_start
from node.app.launch.prepare import Launch
from node.app.name_log import log_name_changes
from node.app.open_files import describe_low_open_file_limit
from node.app.own_entry import IdentityChanged
from node.app.storage_node import Node, StaleIncarnationError
from node.app.workers.fork_server import ForkServer
from node.app.workers.launcher import ForkingLauncher, WorkerLauncher
from node.base.config.settings import Settings
from node.base.errors import CannotListen, ConfigError
from node.cluster.drives.format_file import FormatError
from node.cluster.drives.monitored_drive import DriveProcessClient
from node.runtime.drive_client import DriveProcess
from node.runtime.network.event_loop import run_event_loop
from node.runtime.observe.log import configure, get_logger, report_dropped_lines
from node.runtime.system.queued_stderr import queue_stderr
from node.runtime.system.shutdown import ShutdownSignal, exit_process, wait_for_drive_processes_exit
from node.runtime.system.system_resources import freeze_gc, raise_open_file_limit, tune_malloc

# Runs beside a node from the moment that its ports are open, and is cancelled when the node stops.
StartupTask = Callable[[Node], Awaitable[None]]


async def run_until_shutdown(
    settings: Settings,
    shutdown: ShutdownSignal,
    fork_server: ForkServer | None = None,
    after_start: StartupTask | None = None,
    launch: Launch | None = None,
) -> int:
    """Runs a node until SIGTERM, SIGINT or an operator stops it. Returns the exit code."""
    configure(settings.log_level, node=settings.node, log_format=settings.log_format)
    log_name_changes(include_peers=True)
    log = get_logger("holdfast.node")
    few_files = describe_low_open_file_limit(
        raise_open_file_limit(), settings.workers, len(settings.local_drive_paths)
    )
    for warning in filter(None, (*settings.warnings, few_files)):
        log.warning(warning)
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, shutdown.request)
    above, launch = 0, launch or Launch(settings=settings)
    environment = None if fork_server is None else partial(_build_worker_launcher, fork_server)
    while True:
        try:
            node = Node(
                settings, above=above, ending=shutdown, environment=environment, launch=launch
            )
            await _run_node(node, shutdown, after_start)
            return 0
        except StaleIncarnationError as error:
            log.warning("restarting with a later incarnation", reason=str(error))
            above = error.current
        except IdentityChanged as error:
            log.warning("restarting with a newer layout", reason=str(error))
            settings = error.settings
            launch = replace(launch, settings=settings, layout=error.layout)
            configure(settings.log_level, node=settings.node, log_format=settings.log_format)
        except (ConfigError, FormatError) as error:
            log.error("node cannot run", reason=str(error))
            # A port is usually taken by the same node, which is serving.
            if (urls := settings.alert_urls) and not isinstance(error, CannotListen):
                drives = settings.local_drive_paths
                for problem in await report_failed_start(urls, settings.node, drives, str(error)):
                    log.warning("alert target failed", reason=problem)
            # A port may become free, so a service manager should retry. A bad configuration needs an operator.
            return 1 if isinstance(error, CannotListen) else 2


def _exit_on_shutdown_timeout(restart: bool) -> None:
    get_logger("holdfast.node").warning("shutdown timed out; exiting")
    exit_process(0, restart=restart)


def _build_worker_launcher(
    fork_server: ForkServer, services: Sequence[DriveProcessClient]
) -> WorkerLauncher:
    return ForkingLauncher(
        fork_server, [each for each in services if isinstance(each, DriveProcess)]
    )


async def _run_node(node: Node, shutdown: ShutdownSignal, after_start: StartupTask | None) -> None:
    """Runs one incarnation of the node until shutdown is requested, or raises its fatal error."""
    failed = node.core.failure
    asked = asyncio.ensure_future(shutdown.wait())
    tasks: list[asyncio.Future[None]] = [failed, asked]
    try:
        await node.start()
        freeze_gc()
        if after_start is not None:
            tasks.append(asyncio.ensure_future(after_start(node)))
        await asyncio.wait({failed, asked}, return_when=asyncio.FIRST_COMPLETED)
        if failed.done():
            failed.result()
    finally:
        for task in tasks:
            task.cancel()
        await node.stop()


def start_fork_server(settings: Settings) -> ForkServer | None:
    """Starts the fork server if the node has workers. It forks, so call it before any thread exists."""
    return (
        ForkServer(partial(worker_process.run_worker, settings)) if settings.workers > 1 else None
    )


def serve(
    settings: Settings,
    fork_server: ForkServer | None = None,
    after_start: StartupTask | None = None,
    launch: Launch | None = None,
) -> None:
    """Implements `holdfast serve`. Exits the process with the node's exit code, or 1 on an exception.

    A normal exit would wait for threads, and one that is blocked on a hung mount or DNS server may never finish.
    """
    tune_malloc()
    queue_stderr(report_dropped_lines)

    async def run_and_exit() -> None:
        status, shutdown = 1, ShutdownSignal(_exit_on_shutdown_timeout)
        try:
            status = await run_until_shutdown(settings, shutdown, fork_server, after_start, launch)
        except Exception:  # the process must exit so that a service manager can restart it
            traceback.print_exc()
        if fork_server is not None:
            fork_server.close()
        await wait_for_drive_processes_exit()
        exit_process(status, restart=shutdown.restart)

    sys.setswitchinterval(0.0005)  # limits how long coding and hashing threads delay the event loop
    run_event_loop(run_and_exit())
