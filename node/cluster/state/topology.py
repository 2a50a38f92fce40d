"""Derives the cluster's nodes, erasure sets and key placement from format.json."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from hashlib import blake2b

import msgspec

from erasure.geometry import Geometry
from erasure.placement import pool_index_for_key, set_index_for_key
from erasure.sites import default_pool_parity
from node.base.config.settings import ConfiguredPool, Settings
from node.cluster.drives.format_file import DriveFormat, Pool
from node.cluster.drives.layout_edits import derive_layout
from node.cluster.drives.members import LayoutDrive, MemberState
from node.cluster.state.node_identity import find_sites

# Incremented for every change that nodes of different versions would misinterpret.
PROTOCOL_VERSION = 1

Stamp = tuple[int, int] | None  # the placement revision and seal that drive requests carry


@dataclass(frozen=True, slots=True, kw_only=True)
class DriveSlot:
    """One drive of a set. `drive` is its number on its node. A vacant slot's drive never serves again."""

    node: str
    drive: int
    drive_id: bytes
    path: str
    is_vacant: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ErasureSet:
    """The drives that hold the shards of the same keys, in slot order. A node's drives are consecutive."""

    index: int  # across all pools
    pool: int = 0
    slots: tuple[DriveSlot, ...]
    geometry: Geometry
    system_geometry: Geometry  # parity n // 2, for identity and bucket configuration
    view: int = 0  # number of drive replacements; commits carry it

    @property
    def nodes(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(slot.node for slot in self.slots))


@dataclass(frozen=True, kw_only=True)
class Topology:
    """The cluster layout as this node knows it.

    `weights` has each pool's share of the keys, 0 for a draining or removed pool. During a relocation
    `former_weights` has the previous shares, and `revision` counts such changes. `sites` has each node's site from
    this node's volume list, and is empty if the list names none.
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
    revision: int = 0
    sites: Mapping[str, str] = field(default_factory=dict)
    has_layout: bool = False  # the layout is stored, and a majority can change it
    voters: tuple[str, ...] = ()  # empty: all nodes
    voters_revision: int = 0
    sealed: int = 0  # requests under an older placement revision are refused
    is_upgrade_finalized: bool = (
        True  # older releases can no longer join (node.cluster.state.upgrade)
    )

    def set_for_key(self, bucket: str, key: str) -> ErasureSet:
        return self._set_for_key_with_weights(bucket, key, self.weights)

    def previous_set_for_key(self, bucket: str, key: str) -> ErasureSet | None:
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

    @cached_property
    def stamp(self) -> Stamp:
        return (self.revision, self.sealed) if self.has_layout and self.revision else None

    def pool_may_hold_objects(self, pool: int) -> bool:
        return any(each[pool] for each in (self.weights, self.former_weights or self.weights))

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

    def find_slot(self, drive_id: bytes) -> DriveSlot | None:
        return self._slots_by_drive_id.get(drive_id)

    @cached_property
    def _slots_by_drive_id(self) -> dict[bytes, DriveSlot]:
        return {slot.drive_id: slot for erasure_set in self.sets for slot in erasure_set.slots}


def build_topology(settings: Settings, cluster: DriveFormat) -> Topology:
    """Builds the topology of a formed cluster. `cluster` must already be validated against the settings."""
    layout = cluster if cluster.has_layout else derive_layout(cluster, settings.volumes)
    sets: list[ErasureSet] = []
    first_index = 0
    for number, pool in enumerate(cluster.pools):
        if not pool.removed:
            sets += _build_erasure_sets(pool, number, first_index, layout.drives_by_id)
        first_index += len(pool.sets)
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
        revision=cluster.placement,
        sites=find_sites(settings, cluster),
        has_layout=cluster.has_layout,
        voters=layout.voters,
        voters_revision=layout.voters_revision,
        sealed=layout.sealed,
        is_upgrade_finalized=cluster.uses_segments,
    )


def _build_erasure_sets(
    pool: Pool, number: int, first_index: int, drives: Mapping[str, LayoutDrive]
) -> list[ErasureSet]:
    found = []
    for row, ids in enumerate(pool.sets):
        slots = tuple(
            DriveSlot(
                node=drive.node,
                drive=drive.number,
                drive_id=bytes.fromhex(drive.id),
                path=drive.path,
                is_vacant=drive.state is MemberState.LOST,
            )
            for drive in (drives[drive_id] for drive_id in ids)
        )
        n = len(slots)
        found.append(
            ErasureSet(
                index=first_index + row,
                pool=number,
                slots=slots,
                geometry=Geometry(k=n - pool.parity, n=n),
                system_geometry=Geometry(k=n - n // 2, n=n),
                view=sum(pool.generations[row]),
            )
        )
    return found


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


def build_fingerprint(cluster: DriveFormat, me: str) -> ClusterFingerprint:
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


def topology_hash(cluster: DriveFormat) -> str:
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
