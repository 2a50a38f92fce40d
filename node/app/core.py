"""The core of the main process and of each worker: its connections to the drives and peers, ports and tasks."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

from node.api.peer.storage_handlers import StorageHandlers
from node.app.machine import App, AsgiServer, Machine
from node.base.config.settings import Settings
from node.base.errors import HoldfastError, Unavailable
from node.base.limits import DRAIN_S, DRIVE_BULK_GROUPS, RECENT_REQUESTS
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.drives.format_file import ClusterLayout, FormatError, StepState
from node.cluster.drives.monitored_drive import DriveBinding, DriveProcessClient
from node.cluster.rpc.auth import ClusterKeys, IncarnationTable
from node.cluster.rpc.client import PeerClient
from node.cluster.rpc.link import NodeCredentials
from node.cluster.rpc.server import PeerServer
from node.cluster.state.membership import Membership, PeerStatus
from node.cluster.state.peer_directory import PeerTable
from node.runtime.drive_client import DriveProcessOptions
from node.runtime.guard.guard import Guard
from node.runtime.guard.memory_budget import split_memory_limit
from node.runtime.observe.log import get_logger, request_id
from node.runtime.observe.metrics import Metrics
from node.runtime.observe.ring_buffers import RingBuffer, TracedRequest
from node.runtime.trusted_clock import TrustedClock


class NodeNotReady(Unavailable):
    """The node is waiting for cluster bootstrap. The health page and the log give the cause."""


class ProcessCore:
    """The components that every process has before cluster bootstrap. Its owner starts and stops them."""

    def __init__(
        self,
        settings: Settings,
        machine: Machine,
        incarnation: int,
        get_storage: Callable[[], StorageHandlers],
        number: int = 0,
        index: int = 0,
    ) -> None:
        """`number` and `index` are those of a WorkerStartMessage, and 0 in the main process."""
        self.settings, self.machine = settings, machine
        self.incarnation, self.number = incarnation, number
        self.clock, self.rng, self.cpu = machine.clock, machine.rng, machine.cpu
        self.trusted_clock = TrustedClock(self.clock)
        self.metrics = Metrics(clock=self.clock)
        self.log = get_logger("holdfast.node")
        self.trace: RingBuffer[TracedRequest] = RingBuffer(RECENT_REQUESTS)
        self.guard = Guard(self.clock, self.rng, self.metrics.guard, enabled=settings.guarded)
        drive_count = len(settings.local_drive_paths)
        self.memory = split_memory_limit(settings.memory_limit_bytes, settings.workers, drive_count)
        self.on_new_drive_client: Callable[[DriveProcessClient], None] = lambda _: None
        self.arena = machine.arena(self.memory.arena_bytes)
        self.drive_clients, self.dispatcher = self._build_drives()
        self.peers, self.membership, self.inbound = self._build_peer_network(index, get_storage)
        # The main process knows the peers. They are its first message to a worker.
        self.set_peers(PeerTable((settings.node,), {}, settings.node, ""))
        self.tasks: list[asyncio.Task[None]] = []
        self.failure: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._servers: list[AsgiServer] = []

    def _build_drives(self) -> tuple[list[DriveProcessClient], DriveDispatcher]:
        settings, paths = self.settings, self.settings.local_drive_paths
        self._paths = list(paths)  # by index, including those that were closed
        self._drive_options = options = DriveProcessOptions(
            relaxed=settings.durability == "relaxed",
            direct_io=settings.direct_io,
            reserve=settings.drive_reserve,
            cache_bytes=self.memory.drive_cache_bytes,
            shared=settings.workers > 1,
        )
        clients = [self.machine.drive(path, self.arena, options) for path in paths]
        drives = list(zip(paths, clients, strict=True))
        groups = max(1, DRIVE_BULK_GROUPS // settings.workers) if self.number else DRIVE_BULK_GROUPS
        return clients, DriveDispatcher(drives, self.guard, self.clock, self.metrics.drives, groups)

    @property
    def drive_paths(self) -> tuple[str, ...]:
        """The paths of the node's current drives. The settings have only those with which it started."""
        return tuple(drive.path for drive in self.dispatcher.local_drives())

    def set_drive_path_open(self, path: str, is_open: bool) -> None:
        if path not in self._paths:
            client = self.machine.drive(path, self.arena, self._drive_options)
            self._paths.append(path)
            self.drive_clients.append(client)
            self.on_new_drive_client(client)
            self.dispatcher.add_path(path, client)
        elif is_open:
            self.drive_clients[self._paths.index(path)].start()
        else:
            self.drive_clients[self._paths.index(path)].stop()
            self.metrics.guard.remove_peer(path)  # the series of its circuit breaker

    def bind_drives(self, bindings: tuple[DriveBinding, ...]) -> None:
        for binding in bindings[len(self._paths) :]:  # a worker learns of new paths here
            self.set_drive_path_open(binding.path, True)
        self.dispatcher.apply_bindings(bindings)

    def _build_peer_network(
        self, index: int, get_storage: Callable[[], StorageHandlers]
    ) -> tuple[PeerClient, Membership, PeerServer]:
        settings, guard = self.settings, self.guard
        secret = settings.cluster_secret or settings.root_password
        previous = settings.previous_cluster_secret
        keys = ClusterKeys(secret.value.encode(), previous.value.encode() if previous else None)
        me = NodeCredentials(node=settings.node, incarnation=self.incarnation, keys=keys)
        incarnations = IncarnationTable()
        peers = PeerClient(
            me=me,
            peers=(),
            wire=self.machine.wire,
            guard=guard,
            clock=self.clock,
            rng=self.rng,
            incarnations=incarnations,
            request_id=request_id.get,
            worker=(index, settings.workers),
            grpc_only=settings.grpc_only,
        )
        membership = Membership(
            me=me,
            peers=(),
            links=peers,
            clock=self.clock,
            observer=self.metrics.guard,
            incarnations=incarnations,
            pacer=guard.pacer,
        )
        peers.set_timeout_extension_source(lambda: membership.timeout_extension_s)
        guard.set_breaker_open_veto(
            lambda target: membership.may_open_circuit_breaker(target, guard)
        )
        inbound = PeerServer(
            me=me,
            peers=(),
            handlers={},
            upload=lambda *stream: get_storage().handle_shard_upload(*stream),
            download=lambda *stream: get_storage().handle_shard_download(*stream),
            incarnations=incarnations,
            clock=self.clock,
            rng=self.rng,
            set_request_id=request_id.set,
            on_life=membership.record_peer_activity,
            pacer=guard.pacer,
        )
        membership.add_peer_status_listener(self._close_sessions_of_lost_peer)
        return peers, membership, inbound

    def set_peers(self, table: PeerTable) -> None:
        self.peer_table = table
        self.peers.set_peers(table.peers, table.address)
        self.inbound.set_peers(table.peers)
        self.membership.set_peers(table)
        self.guard.pacer.set_has_peers(bool(table.peers))

    def refuse_callers_too_old_for(self, cluster: ClusterLayout) -> None:
        self.inbound.requires_piece_checksums = cluster.piece_checksums is not StepState.OFF

    @property
    def node_names(self) -> tuple[str, ...]:
        """The ids of this node and its current peers, in the cluster's order."""
        return self.peer_table.nodes

    def _close_sessions_of_lost_peer(self, peer: str, _old: PeerStatus, new: PeerStatus) -> None:
        if new is PeerStatus.DEAD:
            self.inbound.disconnect_peer(peer)
        elif new is PeerStatus.UP:
            self.inbound.close_stale_sessions(peer)

    async def serve_http(self, app: App, address: tuple[str, int]) -> None:
        await self.start_server(self.machine.web_server(app, *address))

    async def start_server(self, server: AsgiServer) -> None:
        """Starts a server that `drain` stops."""
        await server.start()
        self._servers.append(server)

    def spawn(self, work: Awaitable[None]) -> None:
        """Runs a task until shutdown. Its exception is fatal to the process."""
        self.tasks.append(asyncio.ensure_future(work))
        self.tasks[-1].add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self.fail(error)

    def fail(self, error: BaseException) -> None:
        if not self.failure.done():
            self.failure.set_exception(error)

    async def drain(self, *others: Awaitable[None]) -> None:
        """Waits for running requests and for `others`, then cancels the tasks."""
        await asyncio.gather(*(server.stop(DRAIN_S) for server in self._servers), *others)
        for task in self.tasks:
            task.cancel()
        for task in self.tasks:
            with contextlib.suppress(asyncio.CancelledError, HoldfastError, FormatError):
                await task

    def close(self) -> None:
        self.dispatcher.stop()
        self.arena.close()
        self.cpu.close()
