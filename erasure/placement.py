"""Maps an object key to its pool and erasure set, and each of its shards to a drive.

A keyed hash of bucket and key selects the pool by weight, the set, and the number of nodes by which the shard order
is rotated. When a pool is added or its weight changes, only keys that enter or leave that pool move. Shards stay
grouped by node, so one peer's shards are contiguous in the stripe buffer. The rotation spreads data and parity, and
thus read load, evenly over the nodes.

These functions are part of the storage format: changing one makes stored objects unreachable.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import blake2b

from erasure.errors import GeometryError

_HASH_BYTES = 8
_HASH_RANGE = 1 << 8 * _HASH_BYTES
_POOL_PERSON = b"hf-pool"
_SET_PERSON = b"hf-set"
_ROTATION_PERSON = b"hf-rotation"


@dataclass(frozen=True, slots=True, kw_only=True)
class Placement:
    """The location of one key's shards. Slots are positions in the set, in the order of `group_drives`."""

    set_index: int
    rotation: int
    drives_per_node: int
    n: int

    def slot(self, shard: int) -> int:
        return slot_of_shard(shard, self.rotation, self.drives_per_node, self.n)

    def shard(self, slot: int) -> int:
        return shard_of_slot(slot, self.rotation, self.drives_per_node, self.n)


def place_key(
    cluster_id: bytes, bucket: str, key: str, *, sets: int, nodes_in_set: int, drives_per_node: int
) -> Placement:
    """Returns a key's placement. `drives_per_node` is the number of drives that each node has in one set."""
    return Placement(
        set_index=set_index_for_key(cluster_id, bucket, key, sets),
        rotation=compute_rotation(cluster_id, bucket, key, nodes_in_set),
        drives_per_node=drives_per_node,
        n=nodes_in_set * drives_per_node,
    )


def pool_index_for_key(cluster_id: bytes, bucket: str, key: str, weights: Sequence[int]) -> int:
    """Returns the index of a key's pool. A pool with weight 0 receives no keys.

    Starting with the newest, each pool takes its share of the keys that would go to the older pools. A new pool
    therefore takes keys from the others but moves none between them.
    """
    total = sum(weights)
    if total <= 0 or min(weights) < 0:
        raise GeometryError(f"invalid pool weights {tuple(weights)}")
    for pool in range(len(weights) - 1, 0, -1):
        weight = weights[pool]
        if weight == total:
            return pool
        if weight:
            personalization = _POOL_PERSON + pool.to_bytes(2, "little")
            if hash_key(cluster_id, bucket, key, personalization) * total < weight * _HASH_RANGE:
                return pool
            total -= weight
    return 0


def set_index_for_key(cluster_id: bytes, bucket: str, key: str, sets: int) -> int:
    return hash_key(cluster_id, bucket, key, _SET_PERSON) % _require_positive(sets, "sets")


def compute_rotation(cluster_id: bytes, bucket: str, key: str, nodes_in_set: int) -> int:
    """Returns the index, within the set, of the node whose first drive holds shard 0."""
    return hash_key(cluster_id, bucket, key, _ROTATION_PERSON) % _require_positive(
        nodes_in_set, "nodes"
    )


def slot_of_shard(shard: int, rotation: int, drives_per_node: int, n: int) -> int:
    if not 0 <= shard < n:
        raise GeometryError(f"shard {shard} of a set of {n}")
    return (shard + rotation * drives_per_node) % n


def shard_of_slot(slot: int, rotation: int, drives_per_node: int, n: int) -> int:
    if not 0 <= slot < n:
        raise GeometryError(f"slot {slot} of a set of {n}")
    return (slot - rotation * drives_per_node) % n


def hash_key(cluster_id: bytes, bucket: str, key: str, personalization: bytes) -> int:
    # The length prefix distinguishes ("a", "b/c") from ("ab", "/c").
    name = bucket.encode("utf-8", "surrogatepass")
    digest = blake2b(
        len(name).to_bytes(4, "little") + name + key.encode("utf-8", "surrogatepass"),
        digest_size=_HASH_BYTES,
        key=cluster_id,
        person=personalization,
    )
    return int.from_bytes(digest.digest(), "little")


def _require_positive(count: int, what: str) -> int:
    if count < 1:
        raise GeometryError(f"cannot place a key on {count} {what}")
    return count


# Former names, kept for code that imports them.
place = place_key
rotation = compute_rotation
pool_of = pool_index_for_key
set_of = set_index_for_key
