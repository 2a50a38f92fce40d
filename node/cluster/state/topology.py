"""Derives the cluster's nodes, erasure sets and key placement from format.json."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from hashlib import blake2b

import msgspec

from erasure.geometry import Geometry
from erasure.key_ranges import POINTS, KeyPoints, Ranges, find_owner, measure_moves, measure_shares
from erasure.placement import pool_index_for_key, set_index_for_key
from erasure.sites import default_pool_parity
from node.base.config.settings import ConfiguredPool, Settings
from node.cluster.drives.format_file import ClusterLayout, StepState
from node.cluster.drives.layout_edits import derive_layout
from node.cluster.drives.layout_sets import LayoutSet
from node.cluster.drives.members import MemberState
from node.cluster.state.node_identity import find_sites

# Incremented for every change that nodes of different versions would misinterpret.
PROTOCOL_VERSION = 1

# The placement and seal that drive requests carry. A third element marks the writes of a move.
Stamp = tuple[int, ...] | None


@dataclass(frozen=True, slots=True, kw_only=True)
class DriveSlot:
    """One slot of a set. `drive` is the number of its drive on its node. A vacant slot never serves again."""

    node: str
    drive: int
    drive_id: bytes
    slot_id: bytes  # what requests name
    since: int = 0  # the first layout revision with this slot
    path: str
    is_vacant: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ErasureSet:
    """The drives that hold the shards of the same keys, in slot order."""

    index: int  # across all pools
    pool: int = 0
    slots: tuple[DriveSlot, ...]
    geometry: Geometry
    system_geometry: Geometry  # parity n // 2, for identity and bucket configuration
    view: int = 0  # number of drive replacements; commits carry it
    starts: tuple[int, ...]  # the positions that shard 0 can have
    is_new: bool = False  # it is being prepared for its first keys

    @property
    def nodes(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(slot.node for slot in self.slots))


@dataclass(frozen=True, kw_only=True)
class Topology:
    """The cluster layout as this node knows it.

    `weights` has each pool's share of the keys, 0 for a draining or removed pool. During a relocation
    `former_weights` has the previous shares, and `revision` counts such changes. `sites` has each node's site from
    this node's volume list, and is empty if the list names none.

    With a stored layout, `points`, `ranges` and `former_ranges` take the place of the weights.
    """

    cluster_id: bytes
    nodes: tuple[str, ...]
    me: str
    sets: tuple[ErasureSet, ...]
    parity: int
    durability: str
    weights: tuple[int, ...] = (1,)
    former_weights: tuple[int, ...] | None = None
    coming_weights: tuple[int, ...] | None = None
    points: KeyPoints | None = field(default=None, compare=False)
    ranges: Ranges = ()
    former_ranges: Ranges | None = None
    revision: int = 0
    sites: Mapping[str, str] = field(default_factory=dict)
    has_layout: bool = False  # the layout is stored, and a majority can change it
    voters: tuple[str, ...] = ()  # empty: all nodes
    voters_revision: int = 0
    sealed: int = 0  # requests under an older placement revision are refused
    is_upgrade_finalized: bool = (
        True  # older releases can no longer join (node.cluster.state.upgrade)
    )
    uses_piece_checksums: bool = False  # new parts may have shard format 2

    def set_for_key(self, bucket: str, key: str) -> ErasureSet:
        if self.points:
            return self.sets_by_index[find_owner(self.ranges, self.points.point_of(bucket, key))]
        return self._set_for_key_with_weights(bucket, key, self.weights)

    def previous_set_for_key(self, bucket: str, key: str) -> ErasureSet | None:
        if self.points and self.former_ranges:
            point = self.points.point_of(bucket, key)
            index = find_owner(self.former_ranges, point)
            return None if index == find_owner(self.ranges, point) else self.sets_by_index[index]
        if self.former_weights is None:
            return None
        found = self._set_for_key_with_weights(bucket, key, self.former_weights)
        return None if found.index == self.set_for_key(bucket, key).index else found

    def _set_for_key_with_weights(
        self, bucket: str, key: str, weights: tuple[int, ...]
    ) -> ErasureSet:
        pool = pool_index_for_key(self.cluster_id, bucket, key, weights)
        sets = self._sets_by_pool[pool]
        return sets[set_index_for_key(self.cluster_id, bucket, key, len(sets))]

    @cached_property
    def _sets_by_pool(self) -> dict[int, tuple[ErasureSet, ...]]:
        pools = dict.fromkeys(s.pool for s in self.sets)
        return {pool: tuple(s for s in self.sets if s.pool == pool) for pool in pools}

    @property
    def placement(self) -> int:
        """Exceeds `revision`, which epochs use, in a step that has lost a target (node.cluster.layout.move_steps)."""
        return max(self.revision, self.sealed)

    @cached_property
    def stamp(self) -> Stamp:
        return (self.placement, self.sealed) if self.has_layout and self.revision else None

    @cached_property
    def sets_by_index(self) -> dict[int, ErasureSet]:
        return {each.index: each for each in self.sets}

    @property
    def is_rebalancing(self) -> bool:
        return bool(self.former_ranges or self.former_weights)

    @cached_property
    def shares(self) -> dict[int, float]:
        """The fraction of the keys that each set owns."""
        if self.points:
            points = measure_shares(self.ranges)
            return {each.index: points[each.index] / POINTS for each in self.sets}
        weights, pools = self.weights, self._sets_by_pool
        return {s.index: weights[s.pool] / sum(weights) / len(pools[s.pool]) for s in self.sets}

    @cached_property
    def _moves(self) -> Counter[tuple[int, int]]:
        return measure_moves(self.former_ranges, self.ranges) if self.former_ranges else Counter()

    @cached_property
    def sources(self) -> frozenset[int]:
        """The sets that keys may be leaving."""
        if self.former_weights:
            return frozenset(s.index for s in self.sets if self.former_weights[s.pool])
        return frozenset(source for source, _ in self._moves)

    @cached_property
    def targets(self) -> frozenset[int]:
        """The sets whose keys may still be in a previous set. With a stored layout, none is also a source."""
        if self.former_weights:
            return frozenset(index for index, share in self.shares.items() if share)
        return frozenset(target for _, target in self._moves)

    def may_hold_keys(self, index: int) -> bool:
        return bool(self.shares[index]) or index in self.sources

    @property
    def lock_servers(self) -> tuple[str, ...]:
        """The nodes whose majority grants a lock."""
        return self.voters or self.nodes

    def is_at_other_site(self, node: str) -> bool:
        return self.sites.get(node) != self.sites.get(self.me)

    @cached_property
    def local_slots(self) -> tuple[tuple[ErasureSet, int], ...]:
        """(set, position) of this node's drives, by drive index."""
        mine = [(s, i) for s in self.sets for i, slot in enumerate(s.slots) if slot.node == self.me]
        return tuple(sorted(mine, key=lambda found: found[0].slots[found[1]].drive))

    def find_slot(self, slot_id: bytes) -> DriveSlot | None:
        return self._slots_by_id.get(slot_id)

    @cached_property
    def _slots_by_id(self) -> dict[bytes, DriveSlot]:
        return {slot.slot_id: slot for erasure_set in self.sets for slot in erasure_set.slots}


def build_topology(settings: Settings, cluster: ClusterLayout) -> Topology:
    """Builds the topology of a formed cluster. `cluster` must already be validated against the settings."""
    layout = cluster if cluster.has_layout else derive_layout(cluster, settings.volumes)
    sets = [_build_erasure_set(layout, each) for each in layout.sets]
    return Topology(
        cluster_id=bytes.fromhex(cluster.cluster_id),
        nodes=cluster.nodes,
        me=settings.node,
        sets=tuple(sets),
        parity=sets[0].geometry.m,
        durability=cluster.durability,
        weights=cluster.weights,
        former_weights=cluster.former_weights,
        coming_weights=cluster.coming_weights,
        points=cluster.key_points if cluster.has_layout else None,
        ranges=cluster.ranges,
        former_ranges=cluster.former_ranges,
        revision=cluster.placement,
        sites=find_sites(settings, cluster),
        has_layout=cluster.has_layout,
        voters=layout.voters,
        voters_revision=layout.voters_revision,
        sealed=layout.sealed,
        is_upgrade_finalized=cluster.uses_segments,
        uses_piece_checksums=cluster.piece_checksums is StepState.STARTED,
    )


def _build_erasure_set(layout: ClusterLayout, stored: LayoutSet) -> ErasureSet:
    drives = [layout.drives_by_id[drive] for drive in stored.drives]
    slots = tuple(
        DriveSlot(
            node=drive.node,
            drive=drive.number,
            drive_id=bytes.fromhex(drive.id),
            slot_id=bytes.fromhex(slot.id),
            since=slot.since,
            path=drive.path,
            is_vacant=drive.state is MemberState.LOST,
        )
        for slot, drive in zip(stored.slots, drives, strict=True)
    )
    n = len(slots)
    return ErasureSet(
        index=stored.index,
        pool=layout.nodes_by_id[slots[0].node].pool,
        slots=slots,
        geometry=stored.geometry,
        system_geometry=Geometry(k=n - n // 2, n=n),
        view=stored.view,
        starts=stored.starts,
        is_new=stored.is_new,
    )


def choose_parity(pool: ConfiguredPool, configured: int | None) -> int:
    """Returns the parity for a new pool: the configured value, or the default for its geometry."""
    if configured is not None:
        return configured
    return default_pool_parity(len(pool.nodes), pool.drives_per_node, pool.sites)


# ---- handshake -----------------------------------------------------------------------------------
class ClusterFingerprint(msgspec.Struct, frozen=True, array_like=True):
    """The cluster identity that a node sends to a peer in the handshake."""

    protocol: int
    node: str
    cluster_id: str
    topology: str  # hash of the nodes, their order and the drive count
    parity: int
    durability: str
    nodes: tuple[str, ...]  # of the first pool, which is all that the hash covers
    drives_per_node: int
    revision: int = 0


def build_fingerprint(cluster: ClusterLayout, me: str) -> ClusterFingerprint:
    return ClusterFingerprint(
        protocol=PROTOCOL_VERSION,
        node=me,
        cluster_id=cluster.cluster_id,
        topology=topology_hash(cluster),
        parity=cluster.first_pool.parity,
        durability=cluster.durability,
        nodes=cluster.first_pool.nodes,
        drives_per_node=cluster.first_pool.drives_per_node,
        revision=cluster.revision,
    )


def topology_hash(cluster: ClusterLayout) -> str:
    """Hashes the immutable layout. Drive ids are excluded, because drives get replaced."""
    shape = msgspec.json.encode((cluster.first_pool.nodes, cluster.first_pool.drives_per_node))
    return blake2b(shape, digest_size=16).hexdigest()


def describe_fingerprint_mismatches(
    mine: ClusterFingerprint, theirs: ClusterFingerprint
) -> list[str]:
    peer = theirs.node
    if mine.protocol != theirs.protocol:
        return [
            f"{peer} uses protocol {theirs.protocol} and this node {mine.protocol}: run the "
            "same version on both"
        ]
    differences = []
    if mine.cluster_id != theirs.cluster_id:
        differences.append(
            f"{peer} belongs to cluster {theirs.cluster_id} and this node to {mine.cluster_id}: "
            "check that its drives are the right ones"
        )
    # With different revisions, the older node is about to learn the newer one.
    if mine.topology != theirs.topology and mine.revision == theirs.revision:
        differences.append(
            f"{peer} knows the nodes {', '.join(theirs.nodes)} with {theirs.drives_per_node} drives each "
            f"and this node {', '.join(mine.nodes)} with {mine.drives_per_node}: "
            "give both the same HOLDFAST_VOLUMES"
        )
    if mine.parity != theirs.parity:
        differences.append(f"{peer} has parity {theirs.parity} and this node {mine.parity}")
    if mine.durability != theirs.durability:
        differences.append(
            f"{peer} has durability {theirs.durability} and this node {mine.durability}"
        )
    return differences
