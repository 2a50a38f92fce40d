"""A cluster in one process and in virtual time, with no sockets or files. By default it has 4 nodes of 4 drives.

Everything from `NodeEngine` down to the drive catalog is product code. RPCs are calls of the peer's handlers, and a
node can lose power at any message. There are no heartbeats: peers declare it offline OFFLINE_AFTER_S later.
Unlike tests.sim.world, it skips bootstrap, the RPC layer and HTTP, and tests run the background jobs themselves.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections import Counter, deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any

import msgspec
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from erasure.geometry import Geometry, default_parity, group_drives
from erasure.key_ranges import KeyPoints, Ranges, measure_shares, transfer_share
from node.app.engine import NodeEngine
from node.app.maintenance import Maintenance
from node.app.siblings import Siblings
from node.base.config.drive_reserve import DEFAULT_RESERVE
from node.base.config.feature_levels import NEWEST, PIECE_CHECKSUMS
from node.base.config.options import RemoteTargetConfig, Secret
from node.base.errors import HoldfastError, TargetDown, TargetFailed
from node.base.limits import (
    DRIVE_UNLINK_AFTER_S,
    MAX_CALL_S,
    MIB,
    OFFLINE_AFTER_S,
    QUIET_AFTER_S,
    SUSPECT_AFTER_S,
)
from node.base.model.objects import NewObjectMetadata
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.drives.layout_sets import find_node_starts
from node.cluster.quorum.cluster import DRIVES_ONLINE, VIEW
from node.cluster.quorum.epoch_cache import EpochCache
from node.cluster.rpc.methods import RpcMethod
from node.cluster.rpc.server import CallContext
from node.cluster.shards.upload_bodies import BytesBody
from node.cluster.state.copy_check import CopyCheck, Origin
from node.cluster.state.heartbeat_fields import LEVEL
from node.cluster.state.membership import PeerStatus
from node.cluster.state.topology import DriveSlot, ErasureSet, Topology
from node.runtime.guard.guard import Guard
from node.runtime.guard.memory_budget import split_memory_limit
from node.runtime.guard.policy import PEER_METHODS
from node.runtime.interfaces import Clock
from node.runtime.network.http_client import HttpResponse
from node.runtime.observe.failure_prediction import AvoidanceLevel
from node.runtime.observe.metrics import Metrics
from node.runtime.system.arena import Arena
from node.runtime.system.shielding import shield
from node.services.events.event_feed import EventFeed, EventFilter
from node.services.events.event_listeners import EventListeners
from node.services.identity.directory_encryption import KeyEncryptionKeys
from node.services.objects.store import ObjectStore
from node.services.repair.scan.report import RedundancyReport
from tests.fakes.confirmed_clock import ConfirmedClock
from tests.fakes.memory_drive import MemoryDisk, MemoryDrive
from tests.fakes.virtual_time import BoundLoopClock, SeededRng, run_virtual

HOP_S = 0.001
HEARTBEAT_S = 0.5
REQUEST_TIMEOUT_S = 60.0  # in virtual time
_process: contextvars.ContextVar[NodeProcess | None] = contextvars.ContextVar(
    "process", default=None
)


def make_data(size: int, seed: int = 0) -> bytes:
    """Returns reproducible data in which no two stripes are equal."""
    cipher = Cipher(algorithms.AES(seed.to_bytes(16, "big")), modes.CTR(bytes(16)))
    return cipher.encryptor().update(bytes(size))


class NodePoweredOff(Exception):
    """The node that was serving the request lost power."""


class _Placement(msgspec.Struct):
    placement: int
    sealed: int
    former_ranges: Ranges | None


class InlineCpu:
    async def run[T](self, work: Callable[..., T], *arguments: object) -> T:
        return work(*arguments)


_SUBSYSTEMS = tuple(vars(Metrics()))


class NullMetrics:
    """Accepts any metrics call. Tests replace the methods that they want to observe."""

    def __init__(self) -> None:
        self.avoided: dict[str, AvoidanceLevel] = {}  # by peer name or drive path
        vars(self).update(dict.fromkeys(_SUBSYSTEMS, self))

    def drive_avoidance_level(self, drive: str) -> AvoidanceLevel:
        return self.avoided.get(drive, AvoidanceLevel.PREFERRED)

    def peers_with_avoidance_at_least(self, step: AvoidanceLevel) -> list[str]:
        return [name for name, reached in self.avoided.items() if reached >= step]

    def __getattr__(self, name: str) -> Callable[..., None]:
        return vars(self).setdefault(name, lambda *_, **__: None)


@dataclass(eq=False)
class NodeProcess:
    """One run of a node's process. When it ends, its tasks are cancelled and it sends nothing more."""

    name: str
    incarnation: int
    alive: bool = True
    off_at: float | None = None
    tasks: set[asyncio.Task[Any]] = field(default_factory=set)


class FakeMembership:
    """One node's view of the others."""

    delay_s = timeout_extension_s = 0.0

    def __init__(self, world: InProcessCluster, me: str) -> None:
        self._world = world
        self._me = me
        self._status = {name: PeerStatus.UP for name in world.names if name != me}
        self._changed_at = dict.fromkeys(self._status, world.clock.monotonic())
        self._published: dict[str, int] = {}
        self.changes = 0
        self.propagated: dict[str, int] = {}  # the published values that have reached the peers
        self._callbacks: list[Callable[[str, PeerStatus, PeerStatus], None]] = []

    @property
    def incarnation(self) -> int:
        return self._world.nodes[self._me].process.incarnation

    def online_peers(self) -> tuple[str, ...]:
        return tuple(n for n, s in self._status.items() if s in (PeerStatus.UP, PeerStatus.SUSPECT))

    def is_offline(self, peer: str) -> bool:
        return self._status[peer] is PeerStatus.DEAD

    def is_suspect_or_offline(self, peer: str) -> bool:
        return self._status[peer] in (PeerStatus.SUSPECT, PeerStatus.DEAD)

    def has_no_recent_traffic(self, peer: str) -> bool:
        node = self._world.nodes[peer]
        cut = frozenset((self._me, peer)) in self._world.cut
        off_at = node.process.off_at
        quiet_for = self._world.clock.monotonic() - off_at if off_at is not None else 0.0
        return cut or quiet_for >= QUIET_AFTER_S

    def peers_without_recent_traffic(self) -> list[str]:
        return list(filter(self.has_no_recent_traffic, self._status))

    def peer_state(self, peer: str) -> Any:
        node = self._world.nodes[peer]
        return SimpleNamespace(
            name=peer,
            status=self._status[peer],
            incarnation=node.process.incarnation,
            since_s=self._world.clock.monotonic() - self._changed_at[peer],
            versions=node.membership.propagated,
        )

    def peer_states(self) -> tuple[Any, ...]:
        return tuple(map(self.peer_state, self._status))

    def highest_peer_heartbeat_value(self, name: str) -> int:
        return max((peer.versions.get(name, 0) for peer in self.peer_states()), default=0)

    def peer_heartbeat_value(self, peer: str, name: str) -> int:
        return int(self._world.nodes[peer].membership.propagated.get(name, 0))

    def add_peer_status_listener(
        self, callback: Callable[[str, PeerStatus, PeerStatus], None]
    ) -> None:
        self._callbacks.append(callback)

    def local_heartbeat_value(self, name: str) -> int:
        return self._published.get(name, 0)

    def set_heartbeat_value(self, name: str, version: int) -> None:
        self._published[name] = version
        asyncio.get_running_loop().call_later(
            HEARTBEAT_S / 2, lambda: self.propagated.__setitem__(name, version)
        )

    def replace_heartbeat_values(self, prefix: str, values: Mapping[str, int]) -> None:
        def apply(fields: dict[str, int]) -> None:
            for name in [name for name in fields if name.startswith(prefix)]:
                del fields[name]
            fields.update(values)

        apply(self._published)
        asyncio.get_running_loop().call_later(HEARTBEAT_S / 2, apply, self.propagated)

    def set_status(self, peer: str, status: PeerStatus) -> None:
        before = self._status[peer]
        if before is status:
            return
        self._status[peer] = status
        self.changes += 1
        self._changed_at[peer] = self._world.clock.monotonic()
        guard = self._world.nodes[self._me].guard
        if status is PeerStatus.DEAD:
            guard.mark_offline(peer)
            for stream in list(self._world.streams):
                if (stream.process.name, stream.peer) == (peer, self._me):
                    stream.break_off()
        elif before is PeerStatus.DEAD:
            guard.allow_breaker_probes(peer)
        for callback in self._callbacks:
            callback(peer, before, status)


class FakePeers:
    """Replaces `node.cluster.rpc.client.PeerClient` with guarded calls of the peer's handlers."""

    peers = ()  # at which event listeners subscribe

    def __init__(self, world: InProcessCluster, node: FakeNode) -> None:
        self._world = world
        self._node = node

    def call(
        self, peer: str, method: RpcMethod, payload: bytes, *, deadline: float
    ) -> asyncio.Future[bytes]:
        guard = self._node.guard
        policy = PEER_METHODS[method.name]
        expires = min(deadline, asyncio.get_running_loop().time() + MAX_CALL_S)
        return guard.start_call(
            "peer",
            method.name,
            policy,
            guard.get_target("peer", peer, "lock" if method is RpcMethod.LOCK else "fast"),
            lambda: self._world.deliver(self._node.process, peer, method, payload, expires),
            deadline=deadline,
        )

    def send_one_way(self, peer: str, method: RpcMethod, payload: bytes) -> None:
        target = self._node.guard.get_target("peer", peer, "fast")
        now = asyncio.get_running_loop().time()
        if not target.breaker.would_refuse(now):
            self._world.deliver(self._node.process, peer, method, payload, now + 3.0)

    async def open_upload(self, peer: str, header: bytes, *, deadline: float) -> FakeUpload:
        if self._node.membership.is_offline(peer):
            raise TargetDown(f"{peer} is offline")
        upload = FakeUpload(self._world, self._node.process, peer)
        await upload.open(header)
        return upload

    def open_download(self, peer: str, header: bytes, *, deadline: float) -> FakeDownload:
        return FakeDownload(self._world, self._node.process, peer, header)


_STALL_TIMEOUT_S = 3.0
_WINDOW = 4  # messages in flight per stream


class _Pipe:
    """A stream between two nodes. It stalls when either has no power."""

    def __init__(self, world: InProcessCluster, process: NodeProcess, peer: str) -> None:
        self.world, self.process, self.peer = world, process, peer
        self.queue: asyncio.Queue[bytes | BaseException | None] = asyncio.Queue(_WINDOW)
        self.reply: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self.reply.add_done_callback(lambda f: f.cancelled() or f.exception())
        self.task: asyncio.Task[None] | None = None

    async def bounded[T](self, step: Awaitable[T], timeout_s: float = _STALL_TIMEOUT_S) -> T:
        try:
            async with asyncio.timeout(timeout_s):  # wait_for can swallow a cancellation
                return await step
        except TimeoutError:
            raise TargetFailed(f"{self.peer} made no progress for {timeout_s} s") from None

    def passes(self, what: str) -> bool:
        return self.world.delivers(self.process, self.peer, what)

    def serving(self, task: asyncio.Task[None]) -> None:
        self.task = task
        self.world.streams.append(self)
        task.add_done_callback(lambda _: self.world.streams.remove(self))

    def close(self) -> None:
        # A node without power cannot even close its streams.
        if self.task is not None and self.process.alive:
            self.task.cancel()


class FakeUpload(_Pipe):
    _buffered = 0

    async def open(self, header: bytes) -> None:
        if not self.passes("upload"):
            return
        await asyncio.sleep(HOP_S)
        node = self.world.nodes[self.peer]
        context = _context(self.process, 1e12)

        async def run() -> None:
            try:
                answer = await node.engine.storage.handle_shard_upload(
                    context, header, self._data()
                )
            except HoldfastError as error:
                answer = error
            if node.process.alive and not self.reply.done():
                if isinstance(answer, BaseException):
                    self.reply.set_exception(TargetFailed(str(answer)))
                else:
                    self.reply.set_result(answer)

        self.serving(self.world.spawn(node.process, run()))

    def break_off(self) -> None:
        """Fails the stream after the receiver has declared the sender offline."""
        while self.queue.full():
            self.queue.get_nowait()
        self.queue.put_nowait(TargetFailed("the sender is offline"))

    async def _data(self) -> AsyncIterator[bytes]:
        while True:
            item = await self.queue.get()
            if item is None:
                return
            if isinstance(item, BaseException):
                raise item
            yield item

    async def _put(self, item: bytes | None) -> None:
        if self.reply.done():
            self.reply.result()
            raise TargetFailed(f"{self.peer}: the receiver gave up")
        if self.task is not None and self.passes("upload data"):
            await self.bounded(self.queue.put(item))
        elif self._buffered < _WINDOW:
            self._buffered += 1  # network buffers accept some data even if the peer is off
        else:
            await self.bounded(asyncio.Event().wait())

    async def send(self, data: bytes | memoryview) -> None:
        await self._put(bytes(data))  # copy: the buffer is reused

    async def finish(self) -> bytes:
        await self._put(None)
        return await self.bounded(shield(self.reply), 10.0)

    def abort(self) -> None:
        if self.passes("upload abort"):
            self.break_off()


class FakeDownload(_Pipe):
    def __init__(
        self, world: InProcessCluster, process: NodeProcess, peer: str, header: bytes
    ) -> None:
        super().__init__(world, process, peer)
        self._header = header
        self._opened = self._closed = False

    def __aiter__(self) -> FakeDownload:
        return self

    async def __anext__(self) -> bytes:
        if self._closed:
            raise StopAsyncIteration
        if not self._opened:
            self._opened = True
            if self.passes("download"):
                await asyncio.sleep(HOP_S)
                node = self.world.nodes[self.peer]
                self.serving(self.world.spawn(node.process, self._serve(node)))
        item = await self.bounded(self.queue.get())
        if item is None:
            self._closed = True
            raise StopAsyncIteration
        if isinstance(item, BaseException):
            raise TargetFailed(str(item))
        return item

    def break_off(self) -> None:
        """Ends the stream after the serving node has declared the reader offline."""
        if self.task is not None:
            self.task.cancel()

    async def _serve(self, node: FakeNode) -> None:
        stream = node.engine.storage.handle_shard_download(
            _context(self.process, 1e12), self._header
        )
        try:
            async for message in stream:
                if not self.world.delivers(node.process, self.process.name, "download data"):
                    return
                await self.queue.put(bytes(message))  # copy: the buffer is reused
            await self.queue.put(None)
        except HoldfastError as error:
            await self.queue.put(error)
        finally:
            await stream.aclose()  # type: ignore[attr-defined]

    def close(self) -> None:
        self._closed = True
        super().close()


_KEKS = KeyEncryptionKeys(own=(b"k" * 32,))  # deriving real keys takes 0.2 s each


async def _allow_replication(*_: Any, **__: Any) -> bool:
    return True


class FakeNode:
    """Provides the `ProcessCore` that `NodeEngine` is built on, for one run of a node. The disks outlive it."""

    def __init__(self, world: InProcessCluster, name: str, incarnation: int) -> None:
        self.name = name
        self.process = NodeProcess(name, incarnation)
        self.incarnation = incarnation
        self.feature_level = world.feature_levels[name]
        self.clock = world.clock
        self.trusted_clock = ConfirmedClock(self.clock)
        self.rng = SeededRng(hash((world.seed, world.names.index(name), incarnation)))
        self.cpu = InlineCpu()
        self.metrics = NullMetrics()
        self.settings = SimpleNamespace(
            discarded_identity_version=None,
            root_user="root",
            root_password=Secret("password"),
            region="us-east-1",
            lifecycle_day_s=world.day_s,
            any_region=True,
            openid_providers={},
            openid_max_age_s=86_400.0,
            ldap=None,
            ldap_check_interval_s=300.0,
            ldap_max_age_s=259_200.0,
            minio_compatible=False,
            webhooks=world.webhooks,
            webhook_tokens={},
            event_brokers=world.event_brokers,
            event_targets=world.event_targets.union(world.webhooks, world.event_brokers),
            event_queue_limit=world.event_queue_limit,
            drop_events_when_full=world.drop_events_when_full,
            replication_targets=world.replication_targets,
            replication_targets_file=None,
            remote_bucket_owners=world.remote_bucket_owners,
            storage_classes=world.storage_classes,
            local_drive_paths=(),
            minio_has_random_etags=False,
            drive_reserve=DEFAULT_RESERVE,
            vault=None,
            vault_token_file=None,
        )
        http = SimpleNamespace(
            post_json=lambda url, data, _authorization: world.post(name, url, data),
            send=world.request,
        )
        self.machine: Any = SimpleNamespace(http=http, files=None, utilization=lambda: 1.0)
        self.number, self.epochs = 0, EpochCache()
        self.bootstrap: Any = SimpleNamespace(
            finder=SimpleNamespace(copies=CopyCheck(name, Origin(), self.clock)),
            finish_rebalance=world.finish_rebalance,
            is_format_stored=True,
            cluster=world,
        )
        self.status_exchange: Any = NullMetrics()
        self.guard = Guard(self.clock, self.rng, self.metrics)
        self.memory = split_memory_limit(512 * MIB)
        self.arena = Arena(world.arena_bytes)
        self.membership: Any = FakeMembership(world, name)
        self.peers: Any = FakePeers(world, self)
        feed = EventFeed(self._announce_event_filters)  # listeners see only this node's events
        self.listeners = EventListeners(
            self.peers, self.membership, self.clock, feed.publish, feed.handle_call
        )
        self.drives = [
            world.drive_type(disk, self.arena.memory, self.clock.now) for disk in world.disks[name]
        ]
        for drive in self.drives:
            drive.before_submit = lambda: world.delivers(self.process, name, "drive op")
        paths = [f"/{name}/disk{i + 1}" for i in range(len(self.drives))]
        self.dispatcher = DriveDispatcher(
            list(zip(paths, self.drives, strict=True)), self.guard, self.clock, self.metrics
        )
        core: Any = self
        formation: Any = SimpleNamespace(
            bootstrap=self.bootstrap,
            format_files=None,
            shake_hands=None,
            agreement=SimpleNamespace(change=world.change_layout),
        )
        self.engine = NodeEngine(
            core, Siblings(epochs=self.epochs), self.listeners, world.topology(name), _KEKS
        )
        self.maintenance = Maintenance(
            core, self.engine, formation, self.status_exchange, NullMetrics()
        )
        self.maintenance.replicator.may_copy = _allow_replication  # this cluster has no IAM roles
        self.handlers = self.engine.rpc_handlers

    def _announce_event_filters(self, filters: tuple[EventFilter, ...]) -> Awaitable[bool]:
        self.listeners.filters = filters
        applied = asyncio.get_running_loop().create_future()
        applied.set_result(True)
        return applied

    def start(self) -> None:
        self.dispatcher.start()
        self.engine.apply_topology(self.engine.topology, ())
        self.engine.locks.start()
        self.membership.set_heartbeat_value(DRIVES_ONLINE, (1 << len(self.drives)) - 1)
        self.membership.set_heartbeat_value(LEVEL, self.feature_level)
        self.membership.propagated[DRIVES_ONLINE] = (1 << len(self.drives)) - 1
        self.membership.set_heartbeat_value(VIEW, self.engine.cluster.replacements_known_to_process)

    @property
    def objects(self) -> ObjectStore:
        return self.engine.objects


class InProcessCluster:
    """The cluster. Use `simulate`, or create it inside `run_virtual` and enter it with `async with`."""

    drive_type = MemoryDrive
    node_type: type[FakeNode] = FakeNode
    day_s = 86400.0  # length of a day in lifecycle rules
    webhooks: Mapping[str, Any] = {}
    event_brokers: Mapping[str, Any] = {}
    event_targets: frozenset[str] = frozenset()  # further names, which get no deliveries
    event_queue_limit = 5_000_000
    drop_events_when_full: tuple[str, ...] = ()

    replication_targets: Mapping[str, RemoteTargetConfig] = {}
    remote_bucket_owners: Mapping[str, tuple[str, ...]] = {}
    storage_classes: Mapping[str, str] = {}

    async def request(self, *_: Any, **__: Any) -> HttpResponse:
        """Returns the response of a remote target."""
        raise NotImplementedError

    async def post(self, sender: str, url: str, data: bytes) -> int:
        """Returns the HTTP status of a webhook."""
        raise NotImplementedError

    def __init__(
        self,
        *,
        nodes: int = 4,
        drives: int = 4,
        parity: int | None = None,
        pools: tuple[int, ...] = (),
        has_layout: bool = False,
        original_pools: int = 1,
        feature_level: int = NEWEST,
        seed: int = 1,
        arena_bytes: int = 64 * MIB,
        clock: Clock | None = None,
    ) -> None:
        self.seed = seed
        self.clock: Clock = clock or BoundLoopClock()
        self.arena_bytes = arena_bytes
        self.names = tuple(f"node{number}:9002" for number in range(1, nodes + 1))
        self.drives_per_node = drives
        self.feature_levels = dict.fromkeys(self.names, feature_level)  # from a node's next start
        self.is_upgrade_finalized = True
        self.uses_piece_checksums = feature_level >= PIECE_CHECKSUMS
        # node count of each pool
        self.pools = pools or (nodes,)
        assert sum(self.pools) == nodes
        self.weights: tuple[int, ...] = (1, *(0 for _ in self.pools[1:]))
        self.former_weights: tuple[int, ...] | None = None
        self.coming_weights: tuple[int, ...] | None = None
        self.has_layout = has_layout
        self._original_pools = original_pools  # those from before the layout
        self.ranges: Ranges = ()  # with a layout; until the first step, they follow the weights
        self.former_ranges: Ranges | None = None
        self.revision = self.sealed = 0
        self.uninformed: set[str] = set()  # nodes that learn of no change
        self.vacant: set[bytes] = set()  # the ids of lost drives
        width = len(group_drives([drives] * self.pools[0])[0])
        self.parity = default_parity(self.pools[0], width // self.pools[0])
        self.parity = self.parity if parity is None else parity
        rng = SeededRng(seed)
        self._replacement_ids = SeededRng(seed + 77)
        self.cluster_id = rng.bytes(16)
        self.disks = {
            name: [MemoryDisk(rng.bytes(16)) for _ in range(drives)] for name in self.names
        }
        self.cut: set[frozenset[str]] = set()
        self.on_send: Callable[[str, str, str], None] = lambda sender, target, what: None
        self.on_receive: Callable[[str, str, str], None] = lambda sender, target, what: None
        self.streams: list[Any] = []
        self.lose: Callable[[str, str, str], bool] = lambda sender, target, what: False
        self.incarnations = 0
        self._in_flight: deque[Callable[[], None]] = deque()
        self.nodes: dict[str, FakeNode] = {}

    # ---- startup and topology ----
    def start(self) -> None:
        """Starts all nodes without waiting for their lock servers."""
        asyncio.get_running_loop().set_task_factory(_task_factory)
        for name in self.names:
            self.nodes[name] = self._new_node(name)
        for name in self.names:
            self.run_in(self.nodes[name].process, self.nodes[name].start)

    async def __aenter__(self) -> InProcessCluster:
        self.start()
        await self.until(lambda: all(not n.engine.locks.table.recovering for n in self.up()))
        return self

    async def __aexit__(self, *_: object) -> None:
        for node in self.nodes.values():
            node.process.alive = False
            _end(node.process)
        for _ in range(5):
            await asyncio.sleep(0)
        for node in self.nodes.values():
            node.arena.close()

    def _new_node(self, name: str) -> FakeNode:
        self.incarnations += 1
        return self.node_type(self, name, self.incarnations)

    def list_sets(self) -> list[ErasureSet]:
        sets: list[ErasureSet] = []
        first_node = 0
        for pool, count in enumerate(self.pools):
            names = self.names[first_node : first_node + count]
            first_node += count
            for places in group_drives([self.drives_per_node] * count):
                sets.append(self._set(len(sets), pool, [(names[node], d) for node, d in places]))
        return sets

    def topology(self, me: str) -> Topology:
        sets = self.list_sets()
        placement: dict[str, Any] = {
            "weights": self.weights,
            "former_weights": self.former_weights,
            "coming_weights": self.coming_weights,
        }
        if self.has_layout:
            counts = list(Counter(each.pool for each in sets).values())[: self._original_pools]
            coming = self.coming_weights or self.weights
            sets = [replace(s, is_new=coming[s.pool] > 0 == self.weights[s.pool]) for s in sets]
            placement = {
                "points": KeyPoints(self.cluster_id, [1] * len(counts), counts),
                "ranges": self.ranges or self._divide_points(self.weights),
                "former_ranges": self.former_ranges,
            }
        return Topology(
            cluster_id=self.cluster_id,
            nodes=self.names,
            me=me,
            sets=tuple(sets),
            parity=self.parity,
            durability="strict",
            revision=self.revision,
            has_layout=self.has_layout,
            voters=self._list_voters(),
            sealed=self.sealed,
            is_upgrade_finalized=self.is_upgrade_finalized,
            uses_piece_checksums=self.uses_piece_checksums,
            **placement,
        )

    def _divide_points(self, weights: tuple[int, ...]) -> Ranges:
        counts = Counter(each.pool for each in self.list_sets())
        return KeyPoints(self.cluster_id, weights, list(counts.values())).original_ranges

    def _list_voters(self) -> tuple[str, ...]:
        """Without a layout, these are the nodes of the pools that own keys before and after a change."""
        if self.has_layout:
            return self.names
        pools = [pool for pool, count in enumerate(self.pools) for _ in range(count)]
        before = self.former_weights or self.weights
        places = zip(self.names, pools, strict=True)
        return tuple(name for name, pool in places if self.weights[pool] and before[pool])

    def _set(self, index: int, pool: int, places: list[tuple[str, int]]) -> ErasureSet:
        slots = tuple(
            DriveSlot(
                node=node,
                drive=drive,
                drive_id=self.disks[node][drive].drive_id,
                slot_id=self.disks[node][drive].drive_id,
                path=f"/{node}/disk{drive + 1}",
                is_vacant=self.disks[node][drive].drive_id in self.vacant,
            )
            for node, drive in places
        )
        n = len(slots)
        parity = self.parity if not pool else default_parity(self.pools[pool], self.drives_per_node)
        return ErasureSet(
            index=index,
            pool=pool,
            slots=slots,
            starts=find_node_starts([slot.node for slot in slots]),
            geometry=Geometry(k=n - parity, n=n),
            system_geometry=Geometry(k=n - n // 2, n=n),
            view=sum(self.disks[s.node][s.drive].replaced for s in slots),
        )

    def set_weights(self, *weights: int, only: Iterable[int] = ()) -> None:
        """Changes the pool weights, which starts a rebalance. `only` limits which nodes learn of it."""
        if self.has_layout:
            self.former_ranges = self.ranges or self._divide_points(self.weights)
            self.ranges = _reach_shares(self.former_ranges, self._divide_points(weights))
        self.former_weights, self.weights = self.weights, weights
        self.coming_weights = None
        self.revision += 1
        self.publish_topology(only)

    async def change_layout(self, edit: Callable[[Any], Any], **_: Any) -> None:
        """Replaces the agreement, for edits of the placement."""
        edited = edit(_Placement(self.revision, self.sealed, self.former_ranges))
        self.revision, self.sealed, self.former_ranges = msgspec.structs.astuple(edited)
        if self.former_ranges is None:
            self.former_weights = None
        self.publish_topology()

    async def finish_rebalance(self, revision: int) -> None:
        if revision == self.revision and self.former_weights is not None:
            self.former_weights = None
            self.revision += 1
            self.publish_topology()

    def publish_topology(self, only: Iterable[int] = ()) -> None:
        """Gives the current topology to the nodes numbered in `only`, or to all."""
        for node in [self.node(number) for number in only] or self.up():
            if node.name in self.uninformed:
                continue
            self.run_in(
                node.process, lambda n=node: n.engine.apply_topology(self.topology(n.name), ())
            )
            self.run_in(node.process, node.maintenance.publish_heartbeat_values)

    def up(self) -> list[FakeNode]:
        return [node for node in self.nodes.values() if node.process.alive]

    def node(self, number: int) -> FakeNode:
        return self.nodes[self.names[number - 1]]

    def disk(self, slot: int) -> MemoryDisk:
        """Returns the disk in a slot of the first erasure set."""
        return self.disk_of(self.topology(self.names[0]).sets[0].slots[slot].drive_id)

    def disk_of(self, drive_id: bytes) -> MemoryDisk:
        return next(disk for disk in self.all_disks() if disk.drive_id == drive_id)

    def all_disks(self) -> list[MemoryDisk]:
        return [disk for disks in self.disks.values() for disk in disks]

    # ---- running code on a node ----
    def spawn[T](self, process: NodeProcess, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        context = contextvars.copy_context()
        context.run(_process.set, process)
        return asyncio.get_running_loop().create_task(work, context=context)

    def run_in(self, process: NodeProcess, work: Callable[[], None]) -> None:
        context = contextvars.copy_context()
        context.run(_process.set, process)
        context.run(work)

    async def on[T](self, number: int, work: Callable[[ObjectStore, float], Awaitable[T]]) -> T:
        """Runs a request on a node. Raises `NodePoweredOff` if the node loses power meanwhile."""
        node = self.node(number)
        deadline = self.clock.monotonic() + REQUEST_TIMEOUT_S

        async def run() -> T:
            return await work(node.objects, deadline)

        task = self.spawn(node.process, run())
        try:
            return await shield(task)
        except asyncio.CancelledError:
            if task.cancelled():
                raise NodePoweredOff(node.name) from None
            task.cancel()
            raise

    async def until(self, condition: Callable[[], bool], timeout_s: float = 60.0) -> None:
        async with asyncio.timeout(timeout_s):
            while not condition():  # noqa: ASYNC110 - virtual time
                await asyncio.sleep(0.05)

    # ---- network ----
    def delivers(self, process: NodeProcess, target: str, what: str) -> bool:
        """Returns whether a node's message to a peer or to a local drive is delivered."""
        if not process.alive:
            return False
        self.on_send(process.name, target, what)
        if not process.alive or self.lose(process.name, target, what):
            return False
        if target == process.name:
            return True
        return (
            self.nodes[target].process.alive and frozenset((process.name, target)) not in self.cut
        )

    def _arrives(self, sender: NodeProcess, target: NodeProcess, what: str) -> bool:
        if target.alive:
            self.on_receive(sender.name, target.name, what)
        return target.alive

    def deliver(
        self, process: NodeProcess, peer: str, method: RpcMethod, payload: bytes, expires: float
    ) -> asyncio.Future[bytes]:
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[bytes] = loop.create_future()
        answer.add_done_callback(lambda f: f.cancelled() or f.exception())
        if not self.delivers(process, peer, method.name):
            return answer
        target = self.nodes[peer]

        async def handle() -> None:
            context = _context(process, expires)
            error: HoldfastError | None = None
            result = b""
            try:
                got: Any = target.handlers[method](context, payload)
                result = got if isinstance(got, bytes) else await got
            except HoldfastError as failed:
                error = failed
            if self.delivers(target.process, process.name, f"{method.name} answer"):
                loop.call_later(HOP_S, arrive, result, error)

        def arrive(result: bytes, error: HoldfastError | None) -> None:
            if answer.done() or not self._arrives(target.process, process, f"{method.name} answer"):
                return
            if error is None:
                answer.set_result(result)
            else:
                error.answered = True  # type: ignore[attr-defined]
                answer.set_exception(error)

        def begin() -> None:
            if self._arrives(process, target.process, method.name):
                self.spawn(target.process, handle())

        # Keep FIFO order as a connection does; timers with equal times fire in any order.
        self._in_flight.append(begin)
        loop.call_later(HOP_S, lambda: self._in_flight.popleft()())
        return answer

    # ---- faults ----
    def power_off(self, number: int) -> None:
        """Cuts a node's power immediately. May be called from `on_send`, in the middle of the node's own code."""
        node = self.node(number)
        node.process.alive = False
        node.process.off_at = self.clock.monotonic()
        for drive in node.drives:
            drive.power_off()
        loop = asyncio.get_running_loop()
        loop.call_soon(_end, node.process)
        process = node.process
        loop.call_later(SUSPECT_AFTER_S, self._declare, process, PeerStatus.SUSPECT)
        loop.call_later(OFFLINE_AFTER_S, self._declare, process, PeerStatus.DEAD)

    def _declare(self, process: NodeProcess, status: PeerStatus) -> None:
        if self.nodes[process.name].process is not process:
            return
        for other in self.up():
            if other.name != process.name:
                self.run_in(
                    other.process, lambda o=other: o.membership.set_status(process.name, status)
                )

    async def power_on(self, number: int) -> None:
        name = self.names[number - 1]
        old = self.nodes[name]
        old.arena.close()
        node = self.nodes[name] = self._new_node(name)
        for other in self.nodes.values():
            if not other.process.alive:
                node.membership.set_status(other.name, PeerStatus.DEAD)
        self.run_in(node.process, node.start)
        await asyncio.sleep(HEARTBEAT_S)
        for other in self.up():
            if other.name != name:
                # A new incarnation implies that the old one is offline.
                for status in (PeerStatus.DEAD, PeerStatus.UP):
                    self.run_in(
                        other.process, lambda o=other, s=status: o.membership.set_status(name, s)
                    )
        await self.until(lambda: not node.engine.locks.table.recovering)

    async def replace(self, number: int, drive: int) -> MemoryDisk:
        """Gives a powered-off node an empty drive, starts the node and updates every node's topology."""
        name = self.names[number - 1]
        assert not self.nodes[name].process.alive
        fresh = self.disks[name][drive] = MemoryDisk(self._replacement_ids.bytes(16), replaced=True)
        await self.power_on(number)
        self.publish_topology()
        await asyncio.sleep(
            HEARTBEAT_S + 3.5
        )  # until all peers know and the drive has been checked
        for node in self.up():
            self.run_in(node.process, node.maintenance.publish_heartbeat_values)
        await asyncio.sleep(HEARTBEAT_S)
        return fresh

    async def detect_failures(self) -> None:
        """Waits until the peers have declared a powered-off node offline."""
        await asyncio.sleep(OFFLINE_AFTER_S + 0.5)

    # ---- repair ----
    async def repair(self, rounds: int = 40) -> None:
        """Runs the resolver and the repair job on every node until all queues are empty."""
        for _ in range(rounds):
            for node in self.up():
                await self.spawn(node.process, node.maintenance.resolver.run_once())
                await self.spawn(node.process, node.maintenance.repairs.run_once())
            await asyncio.sleep(2.0)
            if not any(self.pending()):
                # Unreferenced shard files are unlinked.
                await asyncio.sleep(DRIVE_UNLINK_AFTER_S + 1)
                return
        raise AssertionError(
            [
                (n.maintenance.repairs.status.last_error, n.maintenance.resolver.status.last_error)
                for n in self.up()
            ],
            [d.catalog.in_doubt for n in self.up() for d in n.drives],
        )

    def pending(self) -> list[int]:
        """Returns the number of in-doubt writes and queued repairs of each online drive."""
        return [
            drive.catalog.queue_depth + sum(map(len, drive.catalog.in_doubt.values()))
            for node in self.up()
            for drive in node.drives
        ]

    async def census(self, number: int = 1) -> RedundancyReport:
        node = self.node(number)
        deadline = self.clock.monotonic() + REQUEST_TIMEOUT_S
        return await self.spawn(
            node.process, node.maintenance.redundancy_scanner.scan_now(deadline=deadline)
        )

    # ---- requests ----
    async def bucket(self, name: str = "bucket", at: int = 1) -> None:
        await self.on(at, lambda o, d: o.create_bucket(name, "root", deadline=d))

    async def put(self, key: str, data: bytes, *, at: int = 1, bucket: str = "bucket") -> str:
        record = await self.on(
            at, lambda o, d: o.put(bucket, key, BytesBody(data), NewObjectMetadata(), deadline=d)
        )
        return record.etag

    async def get(self, key: str, *, at: int = 1, bucket: str = "bucket") -> bytes:
        async def read(objects: ObjectStore, deadline: float) -> bytes:
            reading = await objects.get(bucket, key, deadline=deadline)
            try:
                return b"".join([bytes(chunk) async for chunk in reading.chunks()])
            finally:
                await reading.close()

        return await self.on(at, read)

    async def delete(self, key: str, *, at: int = 1, bucket: str = "bucket") -> None:
        await self.on(at, lambda o, d: o.delete(bucket, key, deadline=d))

    async def crash_during(
        self, number: int, messages: int, work: Coroutine[Any, Any, Any]
    ) -> None:
        """Runs `work` on a node that loses power at its `messages`th message, if it sends that many."""
        node, left = self.node(number), messages

        def sent(sender: str, _target: str, _what: str) -> None:
            nonlocal left
            left -= sender == node.name
            if left == 0:
                self.power_off(number)

        self.on_send = sent
        with suppress(HoldfastError, asyncio.CancelledError):
            await asyncio.wait({self.spawn(node.process, work)})
        self.on_send = lambda sender, target, what: None
        await self.detect_failures()

    async def keys(self, *, at: int = 1, bucket: str = "bucket", **options: Any) -> list[str]:
        page = await self.on(at, lambda o, d: o.list_objects(bucket, deadline=d, **options))
        return [o.key for o in page.objects]


def _reach_shares(ranges: Ranges, goal: Ranges) -> Ranges:
    """Gives each set its share in `goal`, by one step in which no set is both source and target."""
    now, wanted = measure_shares(ranges), measure_shares(goal)
    surplus, deficit = now - wanted, wanted - now
    for source in surplus:
        for target in deficit:
            share = min(surplus[source], deficit[target])
            ranges = transfer_share(ranges, source, target, share)
            surplus[source] -= share
            deficit[target] -= share
    return ranges


def _context(process: NodeProcess, deadline: float) -> CallContext:
    return CallContext(
        peer=process.name, incarnation=process.incarnation, request_id="", deadline=deadline
    )


def _end(process: NodeProcess) -> None:
    for task in list(process.tasks):
        task.cancel()


def _task_factory(loop: asyncio.AbstractEventLoop, work: Any, **options: Any) -> asyncio.Task[Any]:
    context = options.get("context")
    process = _process.get() if context is None else context.get(_process)
    task: asyncio.Task[Any] = asyncio.Task(work, loop=loop, **options)
    if process is not None:
        process.tasks.add(task)
        task.add_done_callback(process.tasks.discard)
        if not process.alive:
            task.cancel()
    return task


def simulate(
    test: Callable[[InProcessCluster], Coroutine[Any, Any, None]], **options: Any
) -> InProcessCluster:
    """Runs `test` on a new cluster in virtual time. An unhandled exception in any task fails it too."""
    return simulate_with(InProcessCluster, test, **options)


def simulate_with[W: InProcessCluster](
    kind: Callable[..., W], test: Callable[[W], Coroutine[Any, Any, None]], **options: Any
) -> W:
    """Like `simulate`, with the cluster class `kind`."""
    unhandled: list[BaseException] = []

    def note(_loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        unhandled.append(context.get("exception") or AssertionError(context["message"]))

    async def main() -> W:
        asyncio.get_running_loop().set_exception_handler(note)
        async with kind(**options) as world:
            await test(world)
        return world

    try:
        world = run_virtual(main())
    except Exception as error:
        for other in unhandled[:5]:
            error.add_note(f"unhandled in a task: {other!r}")
        raise
    if unhandled:
        raise ExceptionGroup(
            "unhandled exceptions in tasks", [e for e in unhandled if isinstance(e, Exception)]
        )
    return world
