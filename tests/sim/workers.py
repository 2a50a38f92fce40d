"""Runs the product's worker code in simulated processes.

A delay replaces the socket to the main process, and a worker's drive calls use its node's connection with the
worker's own arena.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from node.app.worker import Worker
from node.app.workers import messages
from node.app.workers.shared_tables import SharedTables
from node.app.workers.stuck_timer import RunState
from node.base.errors import HoldfastError, TargetFailed
from node.cluster.rpc.errors import decode_error, encode_error
from node.runtime.system.arena import Arena
from tests.sim.drive import Answered, SimDriveProcess, SimDriveService, resolve_future
from tests.sim.loop import SimProcess
from tests.sim.wire import Network

if TYPE_CHECKING:
    from tests.sim.world import SimMachine, SimulatedCluster

_HOP_S = 0.00005
_FORK_S = 0.05  # from the spawn request to the worker's start


class SimChannel:
    """Implements one end of `node.app.workers.ipc_channel.MessageChannel`."""

    def __init__(self, proc: SimProcess, handlers: Mapping[int, Callable[[bytes], Any]]) -> None:
        self.proc = proc
        self.lost: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.other: SimChannel | None = None
        self.handlers = handlers
        self.is_starved = False  # the other end, if frozen, is waiting for a core
        self._waiting: dict[asyncio.Future[bytes], None] = {}
        self._early: list[
            Callable[[SimChannel], object]
        ] = []  # sent before the other end was linked

    def link(self, other: SimChannel) -> None:
        self.other = other
        early, self._early = self._early, []
        for arrive in early:
            self._send(arrive)

    def request(self, subject: int, payload: bytes = b"") -> asyncio.Future[bytes]:
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        if self.lost.done():
            future.set_exception(TargetFailed("the other process of this node has ended"))
            return future
        self._waiting[future] = None
        self._send(lambda there: there.asked(subject, payload, self, future))
        return future

    def notify(self, subject: int, payload: bytes = b"") -> None:
        self._send(lambda there: there.handlers[subject](payload))

    def close(self) -> None:
        self._send(SimChannel.drop)
        self.drop()

    def drop(self) -> None:
        """Fails the pending requests, because the other end has exited."""
        if not self.lost.done():
            self.lost.set_result(None)
        waiting, self._waiting = self._waiting, {}
        for future in waiting:
            if not future.done():
                future.set_exception(TargetFailed("the other process of this node has ended"))

    def _send(self, arrive: Callable[[SimChannel], object]) -> None:
        there = self.other
        if there is None:
            self._early.append(arrive)
        elif self.proc.alive and not self.lost.done():
            there.proc.after(_HOP_S, lambda: None if there.lost.done() else arrive(there))

    def asked(
        self, subject: int, payload: bytes, asker: SimChannel, future: asyncio.Future[bytes]
    ) -> None:
        def answered(found: bytes | HoldfastError) -> None:
            self._send(lambda there: there.settle(future, found))

        async def later(answer: Any) -> None:
            try:
                answered(await answer)
            except Exception as error:
                answered(_as_received(error))

        try:
            answer = self.handlers[subject](payload)
        except Exception as error:
            answered(_as_received(error))
            return
        if inspect.isawaitable(answer):
            self.proc.spawn(later(answer))
        else:
            answered(answer)

    def settle(self, future: asyncio.Future[bytes], found: bytes | HoldfastError) -> None:
        self._waiting.pop(future, None)
        resolve_future(future, found)


def _as_received(error: BaseException) -> HoldfastError:
    """Returns the error as it would arrive over a socket."""
    return decode_error("this node", *encode_error(error))


class SimSharedDrive(SimDriveService):
    """Implements `node.cluster.drives.monitored_drive.DriveProcessClient` for a worker."""

    def __init__(self, node: SimDriveProcess, proc: SimProcess, number: int, arena: Arena) -> None:
        self._node, self._life, self._number, self._arena = node, proc, number, arena
        self.is_connected = True

    @property
    def is_running(self) -> bool:
        return self.is_connected and self._node.is_running

    def start(self) -> None:
        self._node.shared[self._number] = self
        if self.is_running:
            self.changed(True)

    def stop(self) -> None:
        self._node.shared.pop(self._number, None)

    def restart(self) -> None:
        """Does nothing: the main process restarts drives."""

    def changed(self, up: bool) -> None:
        """Reports that the drive process started or stopped."""
        if self.on_change is not None:
            self._life.soon(self.on_change, up)

    @property
    def arena(self) -> memoryview:
        return self._arena.memory

    def send(self, frame: bytes, answered: Answered) -> None:
        def back(answer: bytes | HoldfastError) -> None:
            self._life.after(_HOP_S, answered, answer)

        self._node.send(frame, back)


class SimWorkerHandle:
    """Implements `node.app.workers.launcher.WorkerHandle`."""

    def __init__(self, line: SimChannel, proc: SimProcess, network: Network) -> None:
        self.channel, self.proc, self._network = line, proc, network

    def read_run_state(self) -> RunState:
        return RunState(is_runnable=self.channel.is_starved)

    def kill(self) -> None:
        self.proc.end()
        self.channel.drop()

    def close(self) -> None:
        self.proc.end()
        self._network.process_ended(self.proc)


class SimWorkerEnvironment:
    """Implements `node.app.workers.launcher.WorkerLauncher` for one run of a node."""

    def __init__(
        self,
        world: SimulatedCluster,
        box: SimMachine,
        proc: SimProcess,
        drives: list[SimDriveProcess],
    ) -> None:
        self._world, self._box, self._life, self._drives = world, box, proc, drives

    def add_drive(self, _drive: object) -> None:
        """Does nothing, because the node adds it to the list that it shares with this object."""

    async def listen(self, _host: str, _port: int, _places: int) -> tuple[()]:
        return ()

    async def suspend_worker_listener(self, _place: int) -> None:
        pass

    def close(self) -> None:
        pass

    async def spawn(
        self, start: messages.WorkerStartMessage, handlers: Mapping[int, Any], tables: SharedTables
    ) -> SimWorkerHandle:
        box = self._box
        proc = SimProcess(f"{box.name}/{start.index}")
        self._world.processes.append(proc)
        here = SimChannel(self._life, handlers)
        box.workers[proc] = here
        proc.after(_FORK_S, lambda: proc.spawn(self._work(proc, start, here, tables), "worker"))
        return SimWorkerHandle(here, proc, self._world.network)

    async def _work(
        self,
        proc: SimProcess,
        start: messages.WorkerStartMessage,
        there: SimChannel,
        tables: SharedTables,
    ) -> None:
        world, box = self._world, self._box
        arena = Arena(start.arena_bytes, owner=start.number)

        def connect_drive(path: str, *_: object) -> SimSharedDrive:
            (drive,) = (each for each in self._drives if each.drive.path == path)
            return SimSharedDrive(drive, proc, start.number, arena)

        machine = replace(
            world.machine(box, proc),
            drive=connect_drive,
            arena=lambda _size: arena,
        )

        async def connect(handlers: Mapping[int, Any]) -> SimChannel:
            here = SimChannel(proc, handlers)
            here.link(there)
            there.link(here)
            return here

        assert box.node is not None
        worker = Worker(box.node.core.settings, machine, start, tables, connect, 0)
        await worker.start()
        ends = [
            worker.wait_for_main_process_exit(),
            worker.core.failure,
            worker.stopping.wait(),
        ]
        tasks = [asyncio.ensure_future(each) for each in ends]
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        if tasks[2].done():
            await worker.stop()
            await worker.send_last_report()
        there.proc.after(_HOP_S, there.drop)
        proc.end()
