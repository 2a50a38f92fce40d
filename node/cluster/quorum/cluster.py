"""Maps keys to erasure sets, tracks which nodes and drives of a set are reachable, and sends requests to them.

Requests identify slots by id, so a replacement never responds for its predecessor.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from math import gcd

import msgspec

from erasure.geometry import Geometry
from erasure.placement import compute_rotation
from erasure.shard_map import get_shard_maps
from node.base.config.feature_levels import OLDEST
from node.base.errors import PlacementChanged
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.cluster.drives.slot_masks import SLOTS_REBUILDING, SLOTS_STARTING
from node.cluster.quorum import messages
from node.cluster.quorum.latency_tracker import LatencyTracker
from node.cluster.quorum.local_member import LocalSetMember
from node.cluster.quorum.move_hints import MoveHints
from node.cluster.quorum.old_views import OldViews, PlacementUse
from node.cluster.rpc.client import PeerClient
from node.cluster.rpc.methods import RpcMethod
from node.cluster.state.heartbeat_fields import LEVEL
from node.cluster.state.membership import Membership
from node.cluster.state.topology import ErasureSet, Stamp, Topology
from node.runtime.guard.backpressure import Backpressure
from node.runtime.interfaces import Clock
from node.runtime.trusted_clock import TrustedClock

SYSTEM_BUCKET = records.SYSTEM_BUCKET
DRIVES_ONLINE = "drives_online"  # heartbeat field: bit mask of the node's drives
DRIVES_REBUILDING = "drives_filling"  # heartbeat field: mask of drives being rebuilt
DRIVES_AVOIDED = "drives_avoided"  # heartbeat field: mask of drives that reads avoid
DRIVES_FULL = "drives_full"  # heartbeat field: mask of drives without space for moves
VIEW = "view"  # heartbeat field: see Cluster.replacements_known_to_process
_REVISION_BASE = 1 << 20  # above any number of replacements without a stored layout
CLIENTS = "clients"  # heartbeat field: client requests in the last half second
LASTING_FAILURE_S = 60.0  # longer than a drive needs to restart and be checked
_PLACED_WITH_OBJECT = ("multipart/", "part/", records.VERSION_PREFIX)


@dataclass(frozen=True, slots=True)
class SetMember:
    """One node of an erasure set, with its slots and their drives in order. Vacant slots are left out."""

    node: str
    slots: tuple[int, ...]
    drives: tuple[bytes, ...]
    set_index: int = 0
    stamp: Stamp = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Reachability:
    """The nodes that requests to a set can reach. Valid until a node's status changes."""

    online_members: tuple[SetMember, ...]  # in set order
    nearest: tuple[SetMember, ...]  # online members: this node, its site, the rest
    slots: int  # number of slots of online members
    all_lock_servers: tuple[str, ...]
    lock_servers: tuple[SetMember, ...]  # online ones, with their drives in the set
    can_lock: bool  # the online lock servers are a majority
    do_all_members_lock: bool  # every online member is a lock server
    not_offline: tuple[SetMember, ...]  # recipients of one-way messages


class SetView:
    """A snapshot of one erasure set's nodes, drives and geometry.

    A request keeps the view that it started with, and so the placement of that moment: `revision` and the previous
    sets of keys. Cluster.oldest_placement_revision_in_use uses the live views to detect requests in flight.
    """

    def __init__(
        self, erasure_set: ErasureSet, topology: Topology, *, is_move: bool = False
    ) -> None:
        self.is_move = is_move
        self._topology = topology
        self.revision = topology.revision
        self.stamp = topology.stamp
        self.use = PlacementUse(self.revision)
        self._previous_sets: dict[int, SetView] = {}
        # The first epoch of later placements.
        self.horizon = ep.first_epoch_of_revision(self.revision + 1)
        self.index = erasure_set.index
        self.number = erasure_set.view
        self.geometry: Geometry = erasure_set.geometry
        self.system_geometry: Geometry = erasure_set.system_geometry
        self.slots = erasure_set.slots
        self.n = len(erasure_set.slots)
        self.slot_ids = tuple(slot.slot_id for slot in erasure_set.slots)
        self.newest_slot = max(slot.since for slot in self.slots)
        self.node_of = tuple(slot.node for slot in erasure_set.slots)
        # A vacant slot counts towards the size of quorums, but gets no request and no repair.
        self.vacant = frozenset(i for i, slot in enumerate(self.slots) if slot.is_vacant)
        self.occupied = tuple(i for i in range(self.n) if i not in self.vacant)
        names = list(dict.fromkeys(self.node_of))
        self.members = tuple(
            SetMember(
                name,
                tuple(i for i in self.occupied if self.node_of[i] == name),
                tuple(self.slot_ids[i] for i in self.occupied if self.node_of[i] == name),
                erasure_set.index,
                (*self.stamp, 1) if self.stamp and is_move else self.stamp,
            )
            for name in names
        )
        self.by_node = {member.node: member for member in self.members}
        self.is_local = names == [topology.me]  # as on a single node
        self.drive_masks = dict.fromkeys(names, 0)  # by node, as in its heartbeats
        for at in self.occupied:
            self.drive_masks[self.node_of[at]] |= 1 << self.slots[at].drive
        self.drives_per_node = max(map(self.node_of.count, names))  # the most that a node holds
        self.stride = gcd(self.n, *erasure_set.starts)  # slots per unit of rotation
        self.rotations = tuple(start // self.stride for start in erasure_set.starts)
        # Indexed by a record's rotation, then by slot: the shard number.
        self.shards = get_shard_maps(self.stride, self.n)
        self.read_quorum = self.n - self.n // 2
        self.is_rebalancing = self.index in topology.sources or self.index in topology.targets
        self.reach: tuple[int, Topology, Reachability] | None = None  # cached by Cluster
        sites = [topology.sites.get(node, "") for node in self.node_of]
        self.slots_by_site = tuple(
            frozenset(slot for slot in range(self.n) if sites[slot] == site)
            for site in dict.fromkeys(sites)
        )

    def previous_set_for_key(self, bucket: str, key: str) -> SetView | None:
        """Returns the previous erasure set that may still hold a key of this set."""
        if not self.is_rebalancing:
            return None
        found = self._topology.previous_set_for_key(bucket, key)
        if found is None:
            return None
        if found.index not in self._previous_sets:
            self._previous_sets[found.index] = self._derive_view(found)
        return self._previous_sets[found.index]

    @property
    def for_moves(self) -> SetView:
        """The same set, for writes that may use a part of the drives' reserve."""
        if not self.stamp:
            return self
        return self._derive_view(self._topology.sets_by_index[self.index], is_move=True)

    def _derive_view(self, erasure_set: ErasureSet, *, is_move: bool = False) -> SetView:
        view = SetView(erasure_set, self._topology, is_move=is_move)
        view.use = self.use  # so a download from the previous set counts as a request in flight
        return view

    @cached_property
    def move_hints(self) -> MoveHints:
        """For a view from `previous_set_for_key`."""
        return MoveHints()

    @cached_property
    def move_rank(self) -> int:
        """Keys move only to sets of a higher rank."""
        return int(bool(self.stamp) and self.index in self._topology.targets)

    @property
    def carries_seal(self) -> bool:
        """Whether its requests make the drives refuse all earlier placements."""
        return bool(self.stamp) and self._topology.sealed >= self.revision

    def is_stray_write(self, key: bytes, epoch: bytes) -> bool:
        """Returns whether a write is from a sealed placement, and its key has belonged to another set since."""
        topology, (bucket, name) = self._topology, records.split_catalog_key(key)
        if epoch >= ep.first_epoch_of_revision(min(topology.sealed, self.revision)) or (
            bucket == SYSTEM_BUCKET and name.startswith(_PLACED_WITH_OBJECT)
        ):
            return False
        if previous := topology.previous_set_for_key(bucket, name):
            return previous.index != self.index or topology.sealed >= self.revision
        return topology.set_for_key(bucket, name).index != self.index

    def geometry_for(self, bucket: str) -> Geometry:
        return self.system_geometry if bucket == SYSTEM_BUCKET else self.geometry

    def shard_at(self, slot: int, rotation_index: int) -> int:
        return self.shards[rotation_index][slot]


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalState:
    """Callbacks that report this node's own drives (as bit masks), slow peers and worker revisions."""

    online_drives: Callable[[], int]
    rebuilding_drives: Callable[[], int]
    slot_masks: Callable[[], Mapping[str, int]]
    full_drives: Callable[[], int]
    avoided_drives: Callable[[], int]  # reads prefer other drives
    avoided_for_reads: Callable[[], Collection[str]]  # slow peers that are read last
    avoided_for_writes: Callable[[], Collection[str]]  # slow peers that writes do not wait for
    worker_revisions: Callable[[], tuple[int, int]]  # the workers' oldest view and placement


class Cluster:
    """Maps keys to erasure sets and sends requests to the members of a set."""

    def __init__(
        self,
        topology: Topology,
        member: LocalSetMember,
        peers: PeerClient,
        membership: Membership,
        clock: Clock,
        trusted_clock: TrustedClock,
        local: LocalState,
        backpressure: Backpressure,
    ) -> None:
        self.me = topology.me
        self.cluster_id = topology.cluster_id
        self.old_views = OldViews()
        self.views: tuple[SetView, ...] = ()
        self.update_topology(topology)
        self.member = member
        self.peers = peers
        self.membership = membership
        self.clock = clock
        self.trusted_clock = trusted_clock
        self.backpressure = backpressure
        self.latencies = LatencyTracker(clock, lambda node: self.topology.sites.get(node, ""))
        self.own_drives = local.online_drives
        self.own_rebuilding = local.rebuilding_drives
        self._own_slot_masks = local.slot_masks
        self.own_full = local.full_drives
        self.own_avoided = local.avoided_drives
        self.avoided_for_reads = local.avoided_for_reads
        self.avoided_for_writes = local.avoided_for_writes
        self.worker_revisions = local.worker_revisions
        self._tasks: set[asyncio.Task[object]] = set()
        self._rebuilding_nodes: dict[int, set[str]] = {}  # by set
        # Sets that recently had a write quorum (node.cluster.quorum.write_check).
        self.writable_sets: set[int] = set()
        self._half_failed_since: dict[int, float] = {}  # by set

    def update_topology(self, topology: Topology) -> None:
        """Applies a drive replacement or pool change to all requests that start from now on."""
        self.old_views.add(view.use for view in self.views)
        self.nodes = topology.nodes
        self.lock_servers = topology.lock_servers
        self.topology = topology
        # A pool that is waiting for its share or was drained owns no keys, and its nodes may be offline.
        self.views = tuple(
            SetView(s, topology) for s in topology.sets if topology.may_hold_keys(s.index)
        )
        self.coming_views = tuple(SetView(s, topology) for s in topology.sets if s.is_new)
        self._newest_slot = max(slot.since for each in topology.sets for slot in each.slots)
        self._by_index = {view.index: view for view in self.views}

    def set_for_key(self, bucket: str, key: str) -> SetView:
        if len(self.views) == 1:
            return self.views[0]
        return self._by_index[self.topology.set_for_key(bucket, key).index]

    @property
    def is_rebalancing(self) -> bool:
        """Whether keys may still be in a previous erasure set."""
        return self.topology.is_rebalancing

    def oldest_placement_revision_in_use(self) -> int:
        """Returns the oldest placement revision that a request on this node still uses."""
        own = self.old_views.find_oldest_revision(self.topology.revision)
        return min(own, self.worker_revisions()[1])

    def release_unused_views(self) -> None:
        self.old_views.release_unused(self.topology, self.clock.monotonic())

    def set_replacement_count(self, view: SetView) -> int:
        return self._by_index.get(view.index, view).number

    def check_placement_is_current(self, highest: bytes, view: SetView) -> None:
        """Raises PlacementChanged if a drive has seen a newer placement than that of `view`."""
        if highest >= view.horizon:  # heartbeats update this node shortly
            raise PlacementChanged("objects are being relocated to other drives; try again")

    def is_leader(self) -> bool:
        """Returns whether this is the first online node, which runs cluster-wide jobs. Two may briefly both be."""
        return self.find_leader() == self.me

    def find_leader(self) -> str | None:
        alive = {self.me, *self.membership.online_peers()}
        return next((node for node in self.nodes if node in alive), None)

    def shard_rotation(self, view: SetView, bucket: str, key: str) -> int:
        return view.rotations[compute_rotation(self.cluster_id, bucket, key, len(view.rotations))]

    def set_for_slot(self, slot_id: bytes) -> SetView | None:
        for view in self.views:
            if slot_id in view.slot_ids:
                return view
        return None

    def supports_feature_level(self, level: int) -> bool:
        """Returns whether this node and every node it has ever seen support a feature level."""
        if level <= OLDEST:
            return True
        published = [state.versions for state in self.membership.peer_states() if state.versions]
        mine = self.membership.local_heartbeat_value(LEVEL)
        return min([mine, *(versions.get(LEVEL, OLDEST) for versions in published)]) >= level

    @property
    def is_upgrade_finalized(self) -> bool:
        """Whether a downgrade is ruled out, so that new stored formats may be used."""
        return self.topology.is_upgrade_finalized

    @property
    def uses_piece_checksums(self) -> bool:
        """Whether new parts may use shard format 2. It never becomes False again (node.cluster.state.upgrade)."""
        return self.topology.uses_piece_checksums

    def reachability(self, view: SetView) -> Reachability:
        known, changes = view.reach, self.membership.changes
        if known is None or known[0] != changes or known[1] is not self.topology:
            known = view.reach = changes, self.topology, self._compute_reachability(view)
        return known[2]

    def _compute_reachability(self, view: SetView) -> Reachability:
        def members(nodes: Iterable[str]) -> tuple[SetMember, ...]:
            return tuple(view.by_node.get(node) or SetMember(node, (), ()) for node in nodes)

        alive, is_far = {self.me, *self.membership.online_peers()}, self.topology.is_at_other_site
        serving = {member.node for member in view.members if member.slots} & alive
        online_members = members(node for node in view.by_node if node in serving)
        lock_servers = members(node for node in self.lock_servers if node in alive)
        # Each node starts at another member. Otherwise the first member would serve a part of every read.
        order = list(view.by_node)
        callers = order if self.me in order else sorted({self.me, *self.nodes})
        first = callers.index(self.me) % len(order)
        in_turn = members(node for node in order[first:] + order[:first] if node in serving)
        nearest = sorted(in_turn, key=lambda member: is_far(member.node))
        return Reachability(
            online_members=online_members,
            nearest=tuple(nearest),
            slots=sum(len(member.slots) for member in online_members),
            all_lock_servers=self.lock_servers,
            lock_servers=lock_servers,
            can_lock=len(lock_servers) > len(self.lock_servers) // 2,
            do_all_members_lock=all(m.node in self.lock_servers for m in online_members),
            not_offline=members(self.non_offline_nodes()),
        )

    def online_members(self, view: SetView) -> list[SetMember]:
        """Returns the online members in set order."""
        return list(self.reachability(view).online_members)

    def members_by_preference(self, view: SetView) -> list[SetMember]:
        """Returns the online members by preference: this node, its site, the rest; quiet and slow ones last.

        Within a site, nodes with a replacement drive come last, because asking them may cost another round trip.
        """
        found = list(self.reachability(view).nearest)
        if rebuilding := self._rebuilding_nodes.get(view.index):
            is_far = self.topology.is_at_other_site
            found.sort(key=lambda member: (is_far(member.node), member.node in rebuilding))
        if last := self._nodes_avoided_for_reads():
            found.sort(key=lambda member: member.node in last)
        return found

    def update_rebuilding_nodes(self) -> None:
        """Notes which members have a replacement drive. Call it periodically, so that requests need not check."""
        self.writable_sets.clear()
        self._rebuilding_nodes = {
            view.index: {view.node_of[slot] for slot in self.rebuilding_slots(view)}
            for view in self.views
        }

    def update_drive_failures(self) -> None:
        """Notes since when each set has been without half of its drives. Call it periodically."""
        self._half_failed_since = {
            view.index: self._half_failed_since.get(view.index, self.clock.monotonic())
            for view in self.views
            if self._is_half_failed(view)
        }

    def has_lasting_drive_failure(self, view: SetView) -> bool:
        since = self._half_failed_since.get(view.index)
        is_long = since is not None and self.clock.monotonic() - since >= LASTING_FAILURE_S
        return is_long and self._is_half_failed(view)

    def _is_half_failed(self, view: SetView) -> bool:
        """Returns whether all nodes are online and report that half of the drives, or more, cannot vote."""
        are_all_online = self.reachability(view).slots == len(view.occupied)
        return are_all_online and view.n >= 2 * len(self.voting_slots(view))

    def is_set_responsive(self, view: SetView) -> bool:
        """Returns whether every member is online and none is unresponsive."""
        all_live = self.reachability(view).slots == view.n
        return all_live and view.by_node.keys().isdisjoint(
            self.membership.peers_without_recent_traffic()
        )

    def non_offline_nodes(self) -> tuple[str, ...]:
        """Returns the nodes that are not declared offline, which receive one-way messages."""
        return tuple(n for n in self.nodes if n == self.me or not self.membership.is_offline(n))

    def is_straggler(self, node: str) -> bool:
        """Returns whether requests should not wait for a node, because it is unresponsive, slow or degraded."""
        if self.latencies.is_slow(node):
            return True
        return self.is_unresponsive(node) or (node != self.me and node in self.avoided_for_writes())

    def is_unresponsive(self, node: str) -> bool:
        """Returns whether nothing was received from a node recently. It may be offline."""
        return node != self.me and self.membership.has_no_recent_traffic(node)

    def _nodes_avoided_for_reads(self) -> frozenset[str]:
        return self.latencies.slow.union(
            self.membership.peers_without_recent_traffic(), self.avoided_for_reads()
        )

    def slots_avoided_for_reads(self, view: SetView) -> frozenset[int]:
        """Returns the slots that reads avoid while others suffice, because the drive or its node is degraded."""
        found = self._slots_from_heartbeat_mask(view, DRIVES_AVOIDED, self.own_avoided)
        last = self._nodes_avoided_for_reads()
        return found.union(*(m.slots for m in view.members if m.node in last))

    def can_reconstruct(self, view: SetView, held: int, k: int, needed: int) -> bool:
        """Returns whether data on `held` drives can be rebuilt from k shards onto `needed` drives."""
        return held >= k and len(self.online_slots(view)) >= needed

    def online_slots(self, view: SetView) -> frozenset[int]:
        """Returns the slots that serve, according to heartbeats."""
        found = self._slots_from_heartbeat_mask(view, DRIVES_ONLINE, self.own_drives)
        if self._newest_slot:
            found -= self._slots_from_set_mask(view, SLOTS_STARTING)
            found -= self._slots_unknown_to_their_nodes(view)
        return found

    def rebuilding_slots(self, view: SetView) -> frozenset[int]:
        """Returns the slots that report a rebuild. It never guesses, because rebuilds do not wait for these."""
        found = self._slots_from_heartbeat_mask(view, DRIVES_REBUILDING, self.own_rebuilding)
        if self._newest_slot:
            found |= self._slots_from_set_mask(view, SLOTS_REBUILDING)
        return found and found - self._slots_unknown_to_their_nodes(view)

    def build_slot_fields(self) -> dict[str, int]:
        """Returns the heartbeat fields from which peers derive the state of this node's slots."""
        return {
            DRIVES_ONLINE: self.own_drives(),
            DRIVES_REBUILDING: self.own_rebuilding(),
            VIEW: self.replacements_known_to_node,
            **self._own_slot_masks(),
        }

    def _slots_from_set_mask(self, view: SetView, prefix: str) -> frozenset[int]:
        name = f"{prefix}{view.index}"
        if view.n == 2 and view.slots[0].drive_id == view.slots[1].drive_id:
            return frozenset(at for at in (0, 1) if self._slots_from_field(view, f"{name}-{at}"))
        return self._slots_from_field(view, name)

    def _slots_from_field(self, view: SetView, name: str) -> frozenset[int]:
        return self._slots_from_heartbeat_mask(
            view, name, lambda: self._own_slot_masks().get(name, 0)
        )

    def _slots_unknown_to_their_nodes(self, view: SetView) -> set[int]:
        unknown: set[int] = set()
        for member in view.members if view.newest_slot else ():
            known = max(0, self.membership.peer_heartbeat_value(member.node, VIEW) - _REVISION_BASE)
            if known < view.newest_slot and member.node != self.me:
                unknown.update(slot for slot in member.slots if view.slots[slot].since > known)
        return unknown

    def full_slots(self, view: SetView) -> frozenset[int]:
        """Returns the slots whose drive has no space for moves, according to heartbeats."""
        return self._slots_from_heartbeat_mask(view, DRIVES_FULL, self.own_full)

    def voting_slots(self, view: SetView) -> frozenset[int]:
        """Returns the slots that serve and know every key, according to heartbeats."""
        return self.online_slots(view) - self.rebuilding_slots(view)

    def latest_set_view(self, view: SetView) -> SetView:
        """Returns the latest view of the same set, or `view` itself if its pool was removed."""
        return self._by_index.get(view.index, view)

    @property
    def replacements_known_to_process(self) -> int:
        """A process with at least this value knows of every slot that this one knows of.

        The number of replacements falls when a set is dropped, so a stored layout uses its newest slot's revision.
        """
        if self._newest_slot:
            return _REVISION_BASE + self._newest_slot
        return sum(view.number for view in self.views)

    @property
    def replacements_known_to_node(self) -> int:
        return min(self.replacements_known_to_process, self.worker_revisions()[0])

    def do_all_nodes_know_replacements(self) -> bool:
        if self.replacements_known_to_node < self.replacements_known_to_process:
            return False
        alive = set(self.membership.online_peers())
        states = [self.membership.peer_state(node) for node in self.nodes if node in alive]
        return all(
            state.versions.get(VIEW, 0) >= self.replacements_known_to_process for state in states
        )

    def _slots_from_heartbeat_mask(
        self, view: SetView, name: str, own: Callable[[], int]
    ) -> frozenset[int]:
        found: list[int] = []
        for member in self.reachability(view).online_members:
            if member.node == self.me:
                mask = own()
            else:
                mask = self.membership.peer_heartbeat_value(member.node, name)
            if not view.drive_masks[member.node] & ~mask:
                found += member.slots
            elif mask:
                found += [slot for slot in member.slots if mask >> view.slots[slot].drive & 1]
        return frozenset(found)

    def spawn_task[T](self, work: Coroutine[object, None, T]) -> asyncio.Future[T]:
        """Runs `work` as a background task. An exception that is never awaited is not logged."""
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)
        return task

    def _on_task_done(self, task: asyncio.Task[object]) -> None:
        self._tasks.discard(task)
        ignore_result(task)

    # ---- requests to one member, as futures -----------------------------------------------------
    def send_prepare(
        self, member: SetMember, key: bytes, lock: bytes, *, epochs: bool = True, deadline: float
    ) -> asyncio.Future[bytes]:
        """Sends PREPARE and returns an encoded PrepareResponse. `epochs`: also read the highest epochs."""
        request = messages.PrepareRequest(lock, key, member.drives if epochs else (), member.stamp)
        if member.node == self.me:
            return self.member.handle_prepare(request, deadline=deadline)
        return self.peers.call(
            member.node, RpcMethod.PREPARE, messages.encode(request), deadline=deadline
        )

    def send_commit(
        self, member: SetMember, request: messages.CommitRequest, *, deadline: float
    ) -> asyncio.Future[bytes]:
        """Sends COMMIT and returns encoded Replies."""
        if member.node == self.me:
            return self.member.handle_commit(request, deadline=deadline)
        return self.peers.call(
            member.node, RpcMethod.COMMIT, messages.encode(request), deadline=deadline
        )

    def run_drive_ops(
        self, member: SetMember, items: tuple[tuple[bytes, bytes], ...], *, deadline: float
    ) -> asyncio.Future[tuple[bytes, ...] | bytes]:
        if member.node == self.me:
            return self.member.run_drive_ops(items, tuple, member.stamp, deadline=deadline)
        request = messages.encode(messages.DriveOpsRequest(items, member.stamp))
        return self.peers.call(member.node, RpcMethod.DRIVE_OPS, request, deadline=deadline)  # type: ignore[return-value]

    def send_commit_notification(
        self,
        members: Iterable[SetMember],
        notification: messages.CommitNotification,
        *,
        deadline: float,
    ) -> None:
        """Sends the commit notification and lock release to each member, addressed to its own drives."""
        for member in members:
            request = msgspec.structs.replace(notification, drives=member.drives)
            if member.node == self.me:
                self.member.handle_commit_notification(request, deadline=deadline)
            else:
                self.peers.send_one_way(member.node, RpcMethod.FINISH, messages.encode(request))

    def send_one_way_ops(
        self, view: SetView, slots: Collection[int], *ops: drive_ops.DriveOp, deadline: float
    ) -> None:
        """Sends operations and ignores their replies. Background jobs recover from a lost one."""
        encoded = [drive_ops.encode(op) for op in ops]
        for member in self.members_by_preference(view):
            drives = [view.slot_ids[slot] for slot in member.slots if slot in slots]
            items = tuple((drive, op) for drive in drives for op in encoded)
            if items:
                self.run_drive_ops(member, items, deadline=deadline).add_done_callback(
                    ignore_result
                )


def unpack_replies(response: tuple[bytes, ...] | bytes) -> tuple[bytes, ...]:
    return messages.decode_replies(response).replies if isinstance(response, bytes) else response


def ignore_result[T](future: asyncio.Future[T]) -> None:
    if not future.cancelled():
        future.exception()
