"""A simulated cluster of complete nodes, in one process and in virtual time.

Everything above the ports is product code, assembled by node.app.storage_node, and so is the storage engine. The clock,
randomness, network (tests.sim.wire), disks (tests.sim.drive) and thread pool are simulated. Unlike
tests.fakes.in_process_cluster, it includes bootstrap, heartbeats, the RPC layer and the background jobs.

A test passes an async function to `simulate`. That function starts the cluster, sends requests with `world.client`,
and injects faults through `power_off`, `kill`, `freeze`, `world.network`, `world.drive` and a host's
`wall_offset_s`.

Two hooks can cut the power in the middle of a request: `world.on_drive_op` runs before each drive operation, and
`world.network.on_message` before each message. The same seed gives the same run, which `world.trace` identifies.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import hashlib
import random
import warnings
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any
from unittest import mock

import structlog

from node.api.s3.pipeline import S3Pipeline
from node.app.http_apps import HttpApps
from node.app.launch.prepare import Launch
from node.app.machine import Machine
from node.app.own_entry import IdentityChanged
from node.app.storage_node import Node, StaleIncarnationError
from node.base.config.options import Secret
from node.base.config.settings import Settings
from node.base.config.volumes import Volume
from node.base.config.workers import extra_drive_memory_bytes
from node.base.limits import MIB
from node.cluster.drives.format_file import (
    ClusterLayout,
    FormatError,
    LayoutEdit,
    decode_format,
)
from node.cluster.drives.layout_edits import put_node
from node.cluster.drives.members import LayoutNode
from node.cluster.drives.monitored_drive import DriveState
from node.cluster.state.node_identity import identify_node, rename_volumes
from node.runtime.guard.breaker import BreakerState
from node.runtime.system.shutdown import ShutdownSignal
from tests.fakes.key_derivation import quick_key_derivation
from tests.fakes.virtual_time import SeededRng
from tests.framework_caches import release_applications
from tests.sim.client import S3_PORT, Client
from tests.sim.drive import SimDrive, SimDriveProcess, SimDrives, patch_storage_engine
from tests.sim.loop import SimLoop, SimProcess, current_process, run
from tests.sim.wire import Network, SimDataServer, SimHeartbeatSender, SimPeerServer, SimWire
from tests.sim.workers import SimChannel, SimWorkerEnvironment

NOW_S = 1_700_000_000.0
ROOT, ROOT_SECRET = "simroot", "simulated-root-secret"
BOOT_S = 1.5  # from power-on to the start of the node's process
MAX_LOG_LINES = 5000


class SimClock:
    """Implements `node.runtime.interfaces.Clock`, with shared monotonic time and a wall clock per node."""

    def __init__(self, box: SimMachine) -> None:
        self._box = box
        self.monotonic: Callable[[], float] = asyncio.get_running_loop().time

    def now(self) -> float:
        return self._box.wall_s()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


class SimCpu:
    """Runs thread pool work inline, and returns the result in a later loop iteration as a thread would."""

    async def run[T](self, work: Callable[..., T], *arguments: object) -> T:
        await asyncio.sleep(0)
        result = work(*arguments)
        await asyncio.sleep(0)
        return result

    def close(self) -> None:
        pass


class SimWeb:
    """Implements `node.app.machine.AsgiServer` by registering the application under its port."""

    def __init__(self, box: SimMachine, proc: SimProcess, app: Any, port: int) -> None:
        self._box, self._life, self._app, self._port = box, proc, app, port

    async def start(self) -> None:
        self._box.apps.setdefault(self._port, {})[self._life] = self._app

    async def stop(self, _grace_s: float) -> None:
        self._box.apps.get(self._port, {}).pop(self._life, None)


class SimSharedWeb(SimWeb):
    """Implements `node.app.machine.SharedServer`. Each request has a connection of its own."""

    def __init__(self, box: SimMachine, proc: SimProcess, app: Any, *_: object) -> None:
        super().__init__(box, proc, self._serve, S3_PORT)
        self._served, self._running = app, 0

    async def _serve(self, *request: Any) -> None:
        self._running += 1
        try:
            await self._served(*request)
        finally:
            self._running -= 1

    def accept_from(self, positions: object) -> None:
        self._box.apps[self._port].pop(self._life, None)
        if positions:
            self._box.apps[self._port][self._life] = self._app

    def set_keep_alive(self, _keeps_alive: bool) -> None:
        pass

    def count_connections(self) -> int:
        return self._running


class SimShutdownRequest(ShutdownSignal):
    """A shutdown request that calls `begin` the first time it is made."""

    def __init__(self, begin: Callable[[], object]) -> None:
        super().__init__()
        self._begin = begin

    def request(self, *, restart: bool = False) -> None:
        first = not self.is_requested
        super().request(restart=restart)
        if first:
            self._begin()


@dataclass(eq=False)
class SimMachine:
    """One machine: its drives, its wall clock and its current process."""

    world: SimulatedCluster
    number: int
    name: str
    drives: list[SimDrive]
    proc: SimProcess | None = None
    node: Node | None = None
    loop_cpu_s: float = 0.0  # simulated work takes no time, so a test adds to this
    powered: bool = False
    wall_offset_s: float = 0.0
    starts: int = 0
    cuts: int = 0
    volumes: tuple[Volume, ...] = ()  # its volume list, if that differs from the world's
    seed_layout: ClusterLayout | None = None  # until its drives are formatted

    @property
    def address(self) -> str:
        return self.world.network.addresses[self.name]

    def __post_init__(self) -> None:
        self.apps: dict[int, dict[SimProcess, Any]] = {}  # by port; each worker has one
        self.workers: dict[
            SimProcess, SimChannel
        ] = {}  # with the main process's end of each channel

    def served(self, port: int) -> tuple[SimProcess, Any] | None:
        """Returns the process and application that a new connection reaches."""
        there = [(proc, app) for proc, app in self.apps.get(port, {}).items() if proc.alive]
        if len(there) > 1:
            return self.world.rng.choice(there)
        return there[0] if there else None

    def wall_s(self) -> float:
        return NOW_S + asyncio.get_running_loop().time() + self.wall_offset_s

    @property
    def serving(self) -> bool:
        """Whether the process runs, is not frozen and has started its engine."""
        engine = None if self.node is None else self.node.engine
        return self.proc is not None and self.proc.running and engine is not None


class SimulatedCluster:
    """The cluster, as created by `simulate`."""

    def __init__(
        self,
        seed: int,
        *,
        nodes: int = 4,
        drives: int = 4,
        sites: Sequence[str] = (),
        workers: int = 1,
    ) -> None:
        self.seed = seed
        self.workers = workers
        self.workers_on_demand = False
        self.rng = random.Random(f"{seed}/world")
        self.names = tuple(f"node{n}:9002" for n in range(1, nodes + 1))
        self.network = Network(self.names, random.Random(f"{seed}/wire"))
        self.room = SimDrives(seed)
        self.room.on_drive_op = self._drive_op
        self.room.on_line = lambda line: self.note("drive", line)
        self.boxes: dict[int, SimMachine] = {}
        for number, name in enumerate(self.names, 1):
            box = self.boxes[number] = SimMachine(self, number, name, [])
            box.drives += [
                self.room.add(f"/node{number}/disk{d}", box.wall_s) for d in range(1, drives + 1)
            ]
        self.volumes = tuple(
            Volume(host=f"node{n}", port=9002, path=drive.path, site=sites[n - 1] if sites else "")
            for n, box in self.boxes.items()
            for drive in box.drives
        )
        self.proc = SimProcess("world")
        self.processes: list[SimProcess] = []
        self.on_drive_op: Callable[[int, SimDrive, bytes], None] = lambda number, drive, frame: None
        self.client = Client(self, ROOT, ROOT_SECRET)
        self.log: deque[str] = deque(maxlen=MAX_LOG_LINES)
        self.faults: Counter[str] = Counter()
        self.anomalies: list[str] = []
        self.deadline_extensions: list[
            tuple[str, str, float, float]
        ] = []  # node, key, arrival, seconds
        self.unlink_after_s = 60.0
        self.final_trace = ""
        self.virtual_s = 0.0
        self._trace = hashlib.blake2b(digest_size=16)

    @property
    def now(self) -> float:
        return asyncio.get_running_loop().time()

    def note(self, who: str, what: str) -> None:
        """Appends a line to the run's log and trace."""
        line = f"{self.now:12.6f} {who:10} {what}"
        self.log.append(line)
        self._trace.update(line.encode())

    def true_wall_s(self) -> float:
        """Returns the correct wall clock time."""
        return NOW_S + self.now

    def find_deadline_extension_s(self, number: int, path: str, since: float) -> float:
        """Returns what saturation added to the deadline of the first request for a key that arrived after `since`."""
        wanted = self.boxes[number].name, path.removeprefix("/")
        found = (
            s
            for *place, at, s in self.deadline_extensions
            if at >= since and tuple(place) == wanted
        )
        return next(found, 0.0)

    def add_anomaly(self, what: str) -> None:
        self.anomalies.append(what)
        self.note("ANOMALY", what)

    @property
    def trace(self) -> str:
        """A digest of the log, with the numbers of steps and messages."""
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimLoop)
        counts = f"{loop.steps} {self.network.messages} {loop.time():.9f}"
        return f"{self._trace.hexdigest()} {counts}"

    async def start(self, timeout_s: float = 120.0) -> None:
        """Powers on all machines, and waits until every node accepts writes."""
        self.network.start(self.proc)
        for number in self.boxes:
            self.power_on(number)
        await self.until(self.all_serving, timeout_s)
        await self.wait_healthy(timeout_s)

    def add_machine(self, drives: int = 4, site: str = "", capacity_bytes: int = 0) -> int:
        """Adds a machine without power, whose volume list names only itself. Returns its number."""
        number = max(self.boxes) + 1
        name = f"node{number}:9002"
        self.names += (name,)
        self.network.add_host(name)
        self.network.hosts[name].powered = False
        box = self.boxes[number] = SimMachine(self, number, name, [])
        paths = [f"/node{number}/disk{d}" for d in range(1, drives + 1)]
        box.drives += [self.room.add(path, box.wall_s, capacity_bytes) for path in paths]
        box.volumes = tuple(
            Volume(host=f"node{number}", port=9002, path=p, site=site) for p in paths
        )
        return number

    async def join(self, number: int, via: int = 1, timeout_s: float = 120.0) -> None:
        """Makes an added machine a member, powers it on and waits until it serves."""
        box = self.boxes[number]
        entry = LayoutNode(id=box.address, address=box.address, site=box.volumes[0].site)
        layout = await self.change_layout(lambda before: put_node(before, entry), via)
        box.seed_layout = layout
        self.power_on(number)
        await self.until(lambda: box.serving, timeout_s)

    async def change_layout(
        self, edit: LayoutEdit, via: int = 1, lost: Sequence[str] = ()
    ) -> ClusterLayout:
        running = self.boxes[via].node
        assert running is not None
        change = running.formation.agreement.change(edit, deadline=self.now + 30, lost=lost)
        return await self.on(via, change)

    def change_addresses(self, addresses: Mapping[int, str], *, everywhere: bool = False) -> None:
        """Moves stopped machines. Each one's own list gets its new address or, with `everywhere`, all lists get all."""
        for box in self.boxes.values():
            edited = (n for n in addresses if everywhere or n == box.number)
            names = {self.boxes[n].address: addresses[n] for n in edited}
            box.volumes = rename_volumes(box.volumes or self.volumes, names)
        for number, address in addresses.items():
            assert self.boxes[number].proc is None
            self.network.addresses[self.boxes[number].name] = address

    def power_on(self, number: int) -> None:
        """Powers on a machine. Its process starts about `BOOT_S` later."""
        box = self.boxes[number]
        assert not box.powered
        box.powered = True
        self.network.hosts[box.name].powered = True
        self.network.flush()
        self.note(box.name, "power on")
        self.proc.after(BOOT_S * self.rng.uniform(0.7, 1.5), self._boot, number, box.cuts)

    def power_off(self, number: int) -> None:
        """Cuts the power without notifying peers. May be called from a hook, in the middle of the node's own code."""
        box = self.boxes[number]
        assert box.powered
        box.powered = False
        box.cuts += 1
        host = self.network.hosts[box.name]
        host.powered, host.proc, host.accept, host.beat = False, None, None, None
        self._end(box)
        for drive in box.drives:
            drive.power_off()
        self.faults["power-off"] += 1
        self.note(box.name, "power off")

    def kill(self, number: int, restart_after_s: float | None = 0.5) -> None:
        """Kills the process and resets its connections. It restarts unless `restart_after_s` is None."""
        box = self.boxes[number]
        if box.proc is None:
            return
        proc = box.proc
        host = self.network.hosts[box.name]
        host.proc = host.accept = host.beat = None
        box.cuts += 1
        ended = (proc, *box.workers)
        self._end(box)
        for each in ended:
            self.network.process_ended(each)
        for drive in box.drives:
            if drive.process is not None:
                drive.process.owner_gone()
        self.faults["kill"] += 1
        self.note(box.name, "process killed")
        if restart_after_s is not None:
            self.proc.after(restart_after_s, self._boot, number, box.cuts)

    def kill_worker(self, number: int) -> None:
        """Kills a random worker of the node."""
        box = self.boxes[number]
        alive = [proc for proc in box.workers if proc.alive]
        if alive:
            proc = self.rng.choice(alive)
            proc.end()
            line = box.workers.pop(proc)
            line.proc.after(0.0001, line.drop)
            self.network.process_ended(proc)
            self.faults["killed worker"] += 1
            self.note(proc.name, "worker killed")

    def freeze(self, number: int) -> None:
        """Freezes the node's processes, but not its drive processes."""
        box = self.boxes[number]
        if box.proc is not None and box.proc.running:
            for proc in (box.proc, *box.workers):
                proc.freeze()
            self.faults["freeze"] += 1
            self.note(box.name, "frozen")

    def thaw(self, number: int) -> None:
        box = self.boxes[number]
        if box.proc is not None and box.proc.frozen and box.proc.alive:
            for proc in (box.proc, *box.workers):
                proc.thaw()
            self.note(box.name, "thawed")

    def _end(self, box: SimMachine) -> None:
        if box.proc is not None:
            box.proc.end()
        for proc in box.workers:
            proc.end()
        box.workers.clear()
        box.proc = box.node = None
        box.apps.clear()

    def _boot(self, number: int, cuts: int) -> None:
        box = self.boxes[number]
        if not box.powered or box.proc is not None or box.cuts != cuts:
            return
        proc = box.proc = SimProcess(box.name)
        self.processes.append(proc)
        self.note(box.name, "process starts")
        proc.spawn(self._serve(box, proc), "main")

    async def _serve(self, box: SimMachine, proc: SimProcess) -> None:
        above, formats = 0, [_read_format(drive) for drive in box.drives]
        if any(formats):
            box.seed_layout = None
        settings, layout = identify_node(self.settings(box), formats)
        while True:
            made = box.node = Node(
                settings,
                self.machine(box, proc),
                above=above,
                launch=Launch(settings=settings, layout=layout, seed=box.seed_layout),
                ending=self._ending(box, proc),
                environment=partial(SimWorkerEnvironment, self, box, proc)
                if self.workers > 1
                else None,
            )
            try:
                await made.start()
                await made.core.failure
            except StaleIncarnationError as error:  # as node.app.process.run_until_shutdown does
                above = error.current
                self.note(box.name, "starts again under a later incarnation")
                await made.stop()
            except IdentityChanged as error:
                settings, layout = error.settings, error.layout
                self.note(box.name, f"starts again: {error}")
                await made.stop()
            except Exception as error:
                self.add_anomaly(
                    f"{box.name}: the node cannot run: {type(error).__name__}: {error}"
                )
                return

    def _ending(self, box: SimMachine, proc: SimProcess) -> ShutdownSignal:
        async def end() -> None:
            assert box.node is not None
            await box.node.stop()
            self.proc.soon(self.kill, box.number, 0.5 if ending.restart else None)

        ending = SimShutdownRequest(lambda: proc.spawn(end()))
        return ending

    def settings(self, box: SimMachine) -> Settings:
        return Settings(
            volumes=box.volumes or self.volumes,
            node=box.address,
            root_user=ROOT,
            root_password=Secret(ROOT_SECRET),
            cluster_secret=Secret("a secret of the simulated cluster"),
            memory_limit_bytes=512 * MIB + extra_drive_memory_bytes(self.workers, len(box.drives)),
            workers=self.workers,
            workers_on_demand=self.workers_on_demand,
        )

    def machine(self, box: SimMachine, proc: SimProcess) -> Machine:
        box.starts += 1
        keep_s = self.unlink_after_s
        return Machine(
            clock=SimClock(box),
            rng=SeededRng(f"{self.seed}/{box.name}/{box.starts}"),
            cpu=SimCpu(),
            wire=SimWire(self.network, proc, box.name),
            heartbeats=partial(SimHeartbeatSender, self.network, proc, box.name),
            drive=lambda path, arena, _settings: SimDriveProcess(
                self.room.drive_at(path), arena, proc, unlink_after_s=keep_s
            ),
            peer_server=lambda accept, beat: SimPeerServer(
                self.network, proc, box.name, accept, beat
            ),
            data_server=partial(SimDataServer, self.network, proc, box.name),
            web_server=lambda app, _host, port: SimWeb(box, proc, app, port),
            shared_web_server=partial(SimSharedWeb, box, proc),
            loop_cpu_s=lambda: box.loop_cpu_s,
            may_be_taken=lambda _path: True,
            inspect_folder=self.room.inspect_folder,
        )

    def _drive_op(self, drive: SimDrive, frame: bytes) -> None:
        self.on_drive_op(int(drive.path.split("/")[1].removeprefix("node")), drive, frame)

    def drive(self, number: int, disk: int) -> SimDrive:
        return self.boxes[number].drives[disk - 1]

    def add_drive(self, number: int, capacity_bytes: int = 0) -> str:
        """Mounts an empty drive that no volume list names, and returns its path."""
        box = self.boxes[number]
        path = f"/node{number}/disk{len(box.drives) + 1}"
        box.drives.append(self.room.add(path, box.wall_s, capacity_bytes))
        return path

    def all_serving(self) -> bool:
        return all(box.serving for box in self.boxes.values())

    def engine(self, number: int) -> Any:
        running = self.boxes[number].node
        assert running is not None and running.engine is not None
        return running.engine

    def maintenance(self, number: int) -> Any:
        running = self.boxes[number].node
        assert running is not None and running.maintenance is not None
        return running.maintenance

    async def on[T](self, number: int, work: Coroutine[Any, Any, T]) -> T:
        """Runs a coroutine in the node's process."""
        proc = self.boxes[number].proc
        assert proc is not None
        return await proc.spawn(work)

    async def until(self, condition: Callable[[], bool], timeout_s: float) -> None:
        """Waits for a condition, or raises `TimeoutError`."""
        async with asyncio.timeout(timeout_s):
            while not condition():  # noqa: ASYNC110 - of virtual time
                await asyncio.sleep(0.1)

    async def wait_healthy(self, timeout_s: float) -> None:
        """Waits until the cluster is healthy, or raises `TimeoutError` with the remaining problems."""
        try:
            await self.until(lambda: not self.problems(), timeout_s)
        except TimeoutError:
            raise TimeoutError("; ".join(self.problems()[:12])) from None

    def problems(self) -> list[str]:
        """Describes what is unhealthy: nodes, circuit breakers, drives and queues."""
        found: list[str] = []
        for box in self.boxes.values():
            if not box.serving:
                waits = box.node.formation.bootstrap.waiting_for if box.node is not None else ()
                found.append(f"{box.name} does not serve {waits}")
                continue
            running = box.node
            assert running is not None
            fine, why = running.health.check_write_ready()
            if not fine:
                found.append(f"{box.name} is not ready: {why}")
            for target in running.core.guard.list_targets("peer"):
                if target.breaker.state is not BreakerState.CLOSED:
                    found.append(f"{box.name}: breaker of {target.name} {target.klass}")
            for drive in running.core.dispatcher.local_drives():
                if drive.state is not DriveState.ONLINE:
                    found.append(f"{box.name}: {drive.path} {drive.state.name} {drive.detail}")
            for slot in running.core.dispatcher.local_slots():
                if slot.usage is None:
                    found.append(f"{box.name}: slot {slot.label} on {slot.path} does not serve")
                found += self._pending(self.room.drive_at(slot.path), slot.slot_id)
        return found

    def _pending(self, drive: SimDrive, slot_id: bytes) -> list[str]:
        catalog = drive.catalogs.get(slot_id)
        if catalog is None:
            return [f"{drive.path} is not open"]
        found = []
        if catalog.in_doubt:
            found.append(f"{drive.path}: {len(catalog.in_doubt)} in doubt")
        if catalog.queue_depth:
            found.append(f"{drive.path}: {catalog.queue_depth} to repair")
        if catalog.rebuilding:
            found.append(f"{drive.path}: rebuilding")
        return found

    async def finish(self) -> None:
        """Stops the network and cancels all tasks, so that nothing leaks."""
        for host in self.network.hosts.values():
            host.powered = False
        for box in self.boxes.values():
            for drive in box.drives:
                if drive.process is not None:
                    drive.process.proc.end()
        for proc in self.processes:
            proc.end()
        for _ in range(50):
            for proc in self.processes:  # a worker ends again when its main task does
                proc.revive_tasks()
            left = list(asyncio.all_tasks() - {asyncio.current_task()})
            if not left:
                break
            for task in left:
                task.cancel()
            await asyncio.sleep(0)
        else:
            self.add_anomaly(f"tasks outlive the simulation: {left[:3]}")
        for proc in self.processes:
            proc.running = False


def _read_format(drive: SimDrive) -> ClusterLayout | None:
    try:
        return decode_format(bytes(drive.disk.file(f"{drive.path}/format.json").data))
    except OSError, FormatError:
        return None


@contextlib.contextmanager
def _cheap(console: bool) -> Iterator[None]:
    """Patches out two costly things that few scenarios need: the console and slow key derivation."""
    with contextlib.ExitStack() as stack:
        stack.enter_context(quick_key_derivation())
        if not console:
            none = mock.patch.object(HttpApps, "build_console", lambda _: None)
            stack.enter_context(none)
        yield


@contextlib.contextmanager
def _record_deadline_extensions(world: SimulatedCluster) -> Iterator[None]:
    set_deadline = S3Pipeline._set_deadline  # noqa: SLF001

    def record(pipeline: Any, request: Any, operation: Any, size: int, began: float) -> float:
        backpressure = pipeline._guard.backpressure  # noqa: SLF001
        if backpressure.latest.streams_s:
            seconds = world.now - began + backpressure.extend_for_progress(0.0)
            name = pipeline._services.store.cluster.me  # noqa: SLF001
            world.deadline_extensions.append((name, request.key, began, seconds))
        return set_deadline(pipeline, request, operation, size, began)

    with mock.patch.object(S3Pipeline, "_set_deadline", record):
        yield


@contextlib.contextmanager
def _logged(world: SimulatedCluster) -> Iterator[None]:
    """Redirects the nodes' log events to the run's log. Errors become anomalies."""

    def capture(_logger: Any, method: str, event: Any) -> Any:
        proc = current_process()
        who = proc.name if proc is not None else "?"
        name = event.pop("event", "")
        failure = event.pop("exc_info", None)
        shown = {key: value for key, value in event.items() if key != "request_id"}
        text = f"{name} {shown}" if shown else str(name)
        if method in ("error", "critical", "exception"):
            world.add_anomaly(f"{who}: {text} {failure!r}")
        else:
            world.note(who, text)
        raise structlog.DropEvent

    before = structlog.get_config()
    structlog.configure(
        processors=[capture],
        wrapper_class=structlog.make_filtering_bound_logger(20),
        logger_factory=lambda *_: None,
        cache_logger_on_first_use=False,
    )
    try:
        yield
    finally:
        structlog.configure(**before)


def simulate(
    scenario: Callable[[SimulatedCluster], Awaitable[None]],
    *,
    seed: int,
    nodes: int = 4,
    drives: int = 4,
    sites: Sequence[str] = (),
    console: bool = False,
    workers: int = 1,
) -> SimulatedCluster:
    """Runs the scenario on a new cluster and returns the cluster. Unhandled exceptions become anomalies.

    `sites` names each node's site, if any. `workers` is the number of worker processes per node.
    """
    made: list[SimulatedCluster] = []

    async def main() -> str:
        world = SimulatedCluster(seed, nodes=nodes, drives=drives, sites=sites, workers=workers)
        made.append(world)
        with (
            patch_storage_engine(world.room),
            _logged(world),
            mock.patch("anyio.to_thread.run_sync", SimCpu().run),  # the console's thread pool
            _cheap(console),
            _record_deadline_extensions(world),
        ):
            try:
                await scenario(world)
                trace = world.trace
            finally:
                await world.finish()
        return trace

    collecting = gc.isenabled()
    gc.disable()
    try:
        with warnings.catch_warnings():
            # Coroutines of processes that lost power are deliberately never awaited.
            warnings.simplefilter("ignore", RuntimeWarning)
            trace, loop = run(main())
    except Exception as error:
        for line in list(made[0].log)[-60:] if made else ():
            error.add_note(line)
        raise
    finally:
        release_applications()
        gc.collect()
        if collecting:
            gc.enable()
    world = made[0]
    world.final_trace = trace
    world.virtual_s = loop.time()
    for problem in loop.problems:
        world.anomalies.append(f"unhandled: {problem.get('message')} {problem.get('exception')!r}")
    return world
