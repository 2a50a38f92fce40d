"""An erasure set as a coordinator sees it, and the messages to its members.

A slot is a position in the set; slots of one node follow each other. Every request to a node names
the drives it means by id, so a replaced drive never answers for the one that was there before.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable, Collection, Coroutine, Iterable
from dataclasses import dataclass
from functools import cache
from typing import Any, TypeVar

import msgspec

from erasure.geometry import Geometry
from erasure.placement import rotation, shard_of_slot
from node.cluster.membership import Membership
from node.cluster.pools import LEVEL
from node.cluster.topology import ErasureSet, Topology
from node.config.feature_levels import OLDEST
from node.errors import PlacementChanged
from node.protocol import drive_ops
from node.protocol import epoch as ep
from node.protocol import record as records
from node.quorum import messages
from node.quorum.latencies import LatencyTracker
from node.quorum.local_member import LocalMember
from node.rpc.client import Peers
from node.rpc.methods import Method
from node.runtime.ports import Clock

SYSTEM_BUCKET = records.SYSTEM_BUCKET
DRIVES_ONLINE = "drives_online"  # in heartbeats: a mask of the node's drives, by index
DRIVES_REBUILDING = (
    "drives_filling"  # in heartbeats: likewise, those that were replaced and are being filled
)
DRIVES_AVOIDED = (
    "drives_avoided"  # in heartbeats: likewise, those that do badly or are out: reads prefer others
)
VIEW = "view"  # in heartbeats: how often drives of the cluster were replaced, as the node knows
CLIENTS = "clients"  # in heartbeats: client requests of the node in the last half second
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class SetMember:
    """One node of a set: its slots and their drives, in order."""

    node: str
    slots: tuple[int, ...]
    drives: tuple[bytes, ...]
    set_index: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Reachability:
    """Whom requests of a set can ask, from one change of a node's state to the next."""

    online_members: tuple[SetMember, ...]  # in the set's order
    nearest: tuple[SetMember, ...]  # the same: this node, its site, the others
    slots: int  # of these
    all_lock_servers: tuple[str, ...]
    lock_servers: tuple[SetMember, ...]  # the living ones, each with its drives of the set
    can_lock: bool  # they are a majority
    not_dead: tuple[SetMember, ...]  # all nodes that may hear what is said one way


class SetView:
    """One erasure set, indexed the ways a coordinator needs it.

    A request keeps the view that it began with, and by it the placement of that moment: `revision`, and the homes
    that keys may still lie in. Cluster.oldest_revision tells by it what is under way.
    """

    def __init__(self, erasure_set: ErasureSet, topology: Topology) -> None:
        self._topology = topology
        self.revision = topology.revision
        self.horizon = ep.horizon(self.revision + 1)  # epochs from here on are of later ones
        self.index = erasure_set.index
        self.number = erasure_set.view
        self.geometry: Geometry = erasure_set.geometry
        self.system_geometry: Geometry = erasure_set.system_geometry
        self.slots = erasure_set.slots
        self.n = len(erasure_set.slots)
        self.drive_of = tuple(slot.drive_id for slot in erasure_set.slots)
        self.node_of = tuple(slot.node for slot in erasure_set.slots)
        names = list(dict.fromkeys(self.node_of))
        self.members = tuple(
            SetMember(
                name,
                tuple(i for i, node in enumerate(self.node_of) if node == name),
                tuple(slot.drive_id for slot in erasure_set.slots if slot.node == name),
                erasure_set.index,
            )
            for name in names
        )
        self.by_node = {member.node: member for member in self.members}
        self.drives_per_node = len(self.members[0].slots)
        # By a record's rotation: the shard at each slot.
        self.shards = _shards_by_rotation(self.drives_per_node, self.n)
        self.read_quorum = self.n - self.n // 2
        self.moving = topology.former_weights is not None  # keys may lie in a previous placement
        self.reach: tuple[int, Topology, Reachability] | None = None  # kept by Cluster.reach
        sites = [topology.sites.get(node, "") for node in self.node_of]
        self.slots_by_site = tuple(
            frozenset(slot for slot in range(self.n) if sites[slot] == site)
            for site in dict.fromkeys(sites)
        )

    def previous_placement(self, bucket: str, key: str) -> SetView | None:
        """The other set in which a key that belongs here may still lie."""
        if not self.moving:
            return None
        found = self._topology.previous_placement(bucket, key)
        return None if found is None else SetView(found, self._topology)

    def geometry_for(self, bucket: str) -> Geometry:
        return self.system_geometry if bucket == SYSTEM_BUCKET else self.geometry

    def shard_at(self, slot: int, turned: int) -> int:
        """The shard that a record with rotation `turned` has at `slot`."""
        return self.shards[turned % self.n][slot]


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalState:
    """Live state of this node that does not come from heartbeats. Sets of drives are bit masks."""

    online_drives: Callable[[], int]
    rebuilding_drives: Callable[[], int]
    avoided_drives: Callable[[], int]  # reads prefer other drives
    avoided_for_reads: Callable[[], Collection[str]]  # slow peers that are read last
    avoided_for_writes: Callable[[], Collection[str]]  # slow peers that writes do not wait for
    worker_revisions: Callable[[], tuple[int, int]]  # the workers' oldest view and placement


class Cluster:
    """The sets of the cluster and how to reach their members."""

    def __init__(
        self,
        topology: Topology,
        member: LocalMember,
        peers: Peers,
        membership: Membership,
        clock: Clock,
        local: LocalState,
    ) -> None:
        self.me = topology.me
        self.cluster_id = topology.cluster_id
        self._earlier: list[weakref.ref[SetView]] = []
        self.update(topology)
        self.member = member
        self.peers = peers
        self.membership = membership
        self.clock = clock
        self.latencies = LatencyTracker(clock, lambda node: self.topology.sites.get(node, ""))
        self.own_drives = local.online_drives
        self.own_rebuilding = local.rebuilding_drives
        self.own_avoided = local.avoided_drives
        self.avoided_for_reads = local.avoided_for_reads
        self.avoided_for_writes = local.avoided_for_writes
        self.worker_revisions = local.worker_revisions
        self._tasks: set[asyncio.Future[Any]] = set()

    def update(self, topology: Topology) -> None:
        """Drives were replaced, or pools changed: requests that begin from now on mean the new ones."""
        self._earlier = [seen for seen in self._earlier if seen() is not None]
        self._earlier += [weakref.ref(view) for view in getattr(self, "views", ())]
        self.nodes = topology.nodes
        self.lock_servers = topology.lock_servers
        self.topology = topology
        # Nothing belongs to a pool that waits for its share, or was drained: its nodes may be dark.
        self.views = tuple(SetView(s, topology) for s in topology.sets if topology.holds(s.pool))
        self._by_index = {view.index: view for view in self.views}

    def view(self, bucket: str, key: str) -> SetView:
        """The set that a key belongs to."""
        if len(self.views) == 1:
            return self.views[0]
        return self._by_index[self.topology.home(bucket, key).index]

    @property
    def moving(self) -> bool:
        """Whether keys may lie in a previous placement."""
        return self.topology.former_weights is not None

    def oldest_revision(self) -> int:
        """Of the placements that requests of this node still go by."""
        alive = (seen() for seen in self._earlier)
        own = min(
            (view.revision for view in alive if view is not None), default=self.topology.revision
        )
        return min(own, self.worker_revisions()[1])

    def view_number_of(self, view: SetView) -> int:
        """How often drives of a set were replaced, as this node knows by now."""
        return self._by_index.get(view.index, view).number

    def check_placement(self, highest: bytes, view: SetView) -> None:
        """PlacementChanged where a drive has heard of a newer placement than `view` goes by."""
        if highest >= view.horizon:  # heartbeats tell this node within a moment
            raise PlacementChanged("objects are moving to other drives; try again")

    def is_leader(self) -> bool:
        """Whether this node does what one does for all: the first of those alive. Two may think so for a moment."""
        alive = {self.me, *self.membership.alive()}
        return next(node for node in self.nodes if node in alive) == self.me

    def rotation(self, view: SetView, bucket: str, key: str) -> int:
        return rotation(self.cluster_id, bucket, key, len(view.members))

    def view_of_drive(self, drive_id: bytes) -> SetView | None:
        for view in self.views:
            if drive_id in view.drive_of:
                return view
        return None

    def supports(self, level: int) -> bool:
        """Whether this node and all that it ever heard of are of a feature level (node.config.feature_levels)."""
        if level <= OLDEST:
            return True
        told = [state.versions for state in self.membership.states() if state.versions]
        mine = self.membership.published(LEVEL)
        return min([mine, *(versions.get(LEVEL, OLDEST) for versions in told)]) >= level

    def reach(self, view: SetView) -> Reachability:
        """As of now."""
        known, changes = view.reach, self.membership.changes
        if known is None or known[0] != changes or known[1] is not self.topology:
            known = view.reach = changes, self.topology, self._reach(view)
        return known[2]

    def _reach(self, view: SetView) -> Reachability:
        def members(nodes: Iterable[str]) -> tuple[SetMember, ...]:
            return tuple(view.by_node.get(node) or SetMember(node, (), ()) for node in nodes)

        alive, is_far = {self.me, *self.membership.alive()}, self.topology.is_far
        online_members = members(node for node in view.by_node if node in alive)
        lock_servers = members(node for node in self.lock_servers if node in alive)
        return Reachability(
            online_members=online_members,
            nearest=tuple(
                sorted(online_members, key=lambda m: (m.node != self.me, is_far(m.node)))
            ),
            slots=sum(len(member.slots) for member in online_members),
            all_lock_servers=self.lock_servers,
            lock_servers=lock_servers,
            can_lock=len(lock_servers) > len(self.lock_servers) // 2,
            not_dead=members(self.not_dead()),
        )

    def online_members(self, view: SetView) -> list[SetMember]:
        """Members not known dead, in the set's order."""
        return list(self.reach(view).online_members)

    def reachable(self, view: SetView) -> list[SetMember]:
        """The living ones in the order to ask them: this node, its site, the others; quiet and slow ones last."""
        found = list(self.reach(view).nearest)
        if last := self._deprioritized_nodes():
            found.sort(key=lambda member: member.node in last)
        return found

    def all_responsive(self, view: SetView) -> bool:
        """Whether no member is dead, or silent so that it may be."""
        all_live = self.reach(view).slots == view.n
        return all_live and view.by_node.keys().isdisjoint(self.membership.quiet())

    def not_dead(self) -> tuple[str, ...]:
        """Every node that may hear what is said one way."""
        return tuple(n for n in self.nodes if n == self.me or not self.membership.is_dead(n))

    def is_quiet(self, node: str) -> bool:
        """Whether nobody waits for a node: it has kept silent for a while, or is known to be slow."""
        if self.latencies.is_slow(node):
            return True
        return self.is_unresponsive(node) or (node != self.me and node in self.avoided_for_writes())

    def is_unresponsive(self, node: str) -> bool:
        """Whether nothing was heard of a node for a while: it may be dark."""
        return node != self.me and self.membership.is_quiet(node)

    def _deprioritized_nodes(self) -> frozenset[str]:
        """Nodes that reads prefer others to."""
        return self.latencies.slow.union(self.membership.quiet(), self.avoided_for_reads())

    def deprioritized_slots(self, view: SetView) -> frozenset[int]:
        """Slots that reads leave alone while others suffice, by how the drive does or how its node does."""
        found = self._masked(view, DRIVES_AVOIDED, self.own_avoided)
        last = self._deprioritized_nodes()
        return found.union(*(m.slots for m in view.members if m.node in last))

    def can_reconstruct(self, view: SetView, held: int, k: int, needed: int) -> bool:
        """Whether data that `held` drives have can get to as many as are needed, out of k shards of it."""
        return held >= k and len(self.online(view)) >= needed

    def online(self, view: SetView) -> frozenset[int]:
        """Slots whose drive serves, as its node's heartbeats say."""
        return self._masked(view, DRIVES_ONLINE, self.own_drives)

    def filling(self, view: SetView) -> frozenset[int]:
        """Slots whose drive was replaced and is being filled, as its node's heartbeats say."""
        return self._masked(view, DRIVES_REBUILDING, self.own_rebuilding)

    def current(self, view: SetView) -> SetView:
        """The same set as it is now; the one given where its pool was removed meanwhile."""
        return self._by_index.get(view.index, view)

    @property
    def view_number(self) -> int:
        """How often drives were replaced, as this process knows it."""
        return sum(view.number for view in self.views)

    @property
    def node_view_number(self) -> int:
        """The same as every process of this node knows it."""
        return min(self.view_number, self.worker_revisions()[0])

    def views_agree(self) -> bool:
        """Whether every living node has heard of every replacement that this one knows."""
        if self.node_view_number < self.view_number:
            return False
        alive = set(self.membership.alive())
        states = [self.membership.state(node) for node in self.nodes if node in alive]
        return all(state.versions.get(VIEW, 0) >= self.view_number for state in states)

    def _masked(self, view: SetView, name: str, own: Callable[[], int]) -> frozenset[int]:
        found: set[int] = set()
        for member in self.online_members(view):
            if member.node == self.me:
                mask = own()
            else:
                mask = self.membership.published_by(member.node, name)
            for slot in member.slots:
                if mask >> view.slots[slot].drive & 1:
                    found.add(slot)
        return frozenset(found)

    def spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Future[T]:
        """Runs on; its error is consumed by whoever gathers it."""
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._finished)
        return task

    def _finished(self, task: asyncio.Future[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            task.exception()

    # ---- requests to one member, as futures -----------------------------------------------------
    def prepare(
        self, member: SetMember, key: bytes, lock: bytes, *, epochs: bool = True, deadline: float
    ) -> asyncio.Future[bytes]:
        """`epochs`: read the highest ones, too. -> an encoded Prepared."""
        ask = messages.Prepare(lock, key, member.drives if epochs else ())
        if member.node == self.me:
            return self.member.prepare(ask, deadline=deadline)
        return self.peers.call(member.node, Method.PREPARE, messages.encode(ask), deadline=deadline)

    def commit(
        self, member: SetMember, ask: messages.CommitRequest, *, deadline: float
    ) -> asyncio.Future[bytes]:
        """-> encoded Replies."""
        if member.node == self.me:
            return self.member.commit(ask, deadline=deadline)
        return self.peers.call(member.node, Method.COMMIT, messages.encode(ask), deadline=deadline)

    def run_ops(
        self, member: SetMember, items: tuple[tuple[bytes, bytes], ...], *, deadline: float
    ) -> asyncio.Future[tuple[bytes, ...] | bytes]:
        if member.node == self.me:
            return self.member.run_ops(items, tuple, deadline=deadline)
        return self.peers.call(  # type: ignore[return-value]
            member.node,
            Method.VERBS,
            messages.encode(messages.DriveOpsRequest(items)),
            deadline=deadline,
        )

    def finish(
        self, members: Iterable[SetMember], word: messages.Finish, *, deadline: float
    ) -> None:
        """One way to each, with its own drives: the epoch is decided, the lock may go."""
        for member in members:
            ask = msgspec.structs.replace(word, drives=member.drives)
            if member.node == self.me:
                self.member.finish(ask, deadline=deadline)
            else:
                self.peers.tell(member.node, Method.FINISH, messages.encode(ask))

    def notify_slots(
        self, view: SetView, slots: Collection[int], *told: drive_ops.DriveOp, deadline: float
    ) -> None:
        """Verbs whose answers nobody needs: what they would have changed is found again by the jobs."""
        encoded = [drive_ops.encode(op) for op in told]
        for member in self.reachable(view):
            drives = [view.drive_of[slot] for slot in member.slots if slot in slots]
            items = tuple((drive, op) for drive in drives for op in encoded)
            if items:
                self.run_ops(member, items, deadline=deadline).add_done_callback(_consume)


@cache
def _shards_by_rotation(drives_per_node: int, n: int) -> tuple[tuple[int, ...], ...]:
    return tuple(
        tuple(shard_of_slot(slot, turned, drives_per_node, n) for slot in range(n))
        for turned in range(n)
    )


def replies(answer: tuple[bytes, ...] | bytes) -> tuple[bytes, ...]:
    return messages.decode_replies(answer).replies if isinstance(answer, bytes) else answer


def _consume(future: asyncio.Future[Any]) -> None:
    if not future.cancelled():
        future.exception()
