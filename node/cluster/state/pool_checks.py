"""The checks that the `pool` commands and `node replace` make with and without a stored layout."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from erasure.errors import ErasureError
from erasure.geometry import Geometry
from node.base.config.settings import ConfiguredPool
from node.base.errors import ClientError
from node.cluster.drives.format_file import ID_BYTES, ClusterLayout, Pool, new_pool
from node.cluster.drives.members import MemberState
from node.cluster.state.topology import choose_parity
from node.runtime.interfaces import Rng


def list_new_pools(
    cluster: ClusterLayout | None, listed: Sequence[ConfiguredPool]
) -> list[ConfiguredPool]:
    """Returns the pools of the volume list that have no node in the cluster."""
    known = set(cluster.nodes if cluster else ())
    for node in cluster.members if cluster else ():
        if node.state is not MemberState.REMOVED:
            known |= {node.id, node.address}
    return [pool for pool in listed if known.isdisjoint(pool.nodes)]


def build_next_pool(
    cluster: ClusterLayout, listed: Sequence[ConfiguredPool], parity: int | None, rng: Rng
) -> Pool:
    """Groups the drives of the first new pool into erasure sets, under random ids."""
    if (new := next(iter(list_new_pools(cluster, listed)), None)) is None:
        raise ClientError(
            "every listed pool is already part of the cluster: append a + and the new nodes "
            "to HOLDFAST_VOLUMES on every node, start the new nodes, and restart the others "
            "one by one"
        )
    pool = new_pool(
        nodes=new.nodes_interleaved_by_site,
        drives_per_node=new.drives_per_node,
        parity=choose_parity(new, parity),
        drive_ids=tuple(rng.bytes(ID_BYTES) for _ in range(len(new.nodes) * new.drives_per_node)),
    )
    try:
        Geometry(k=len(pool.sets[0]) - pool.parity, n=len(pool.sets[0]))
    except ErasureError as error:
        raise ClientError(str(error)) from error
    return pool


def require_pool(numbers: Collection[int], number: int) -> None:
    if number not in numbers:
        names = ", ".join(str(each + 1) for each in numbers)
        raise ClientError(f"there is no pool {number + 1}; the pools are {names}")


def require_replaceable(
    cluster: ClusterLayout, old: str, new: str, *, is_listed: bool, is_old_online: bool
) -> None:
    if old not in cluster.nodes and not cluster.drives_of(old):
        raise ClientError(f"{old} is not a node of the cluster: {', '.join(cluster.nodes)}")
    if not is_listed:
        raise ClientError(
            f"this node does not list {new} instead of {old}: replace {old} with "
            f"{new} in HOLDFAST_VOLUMES on every node, start {new}, and restart the "
            "others one by one"
        )
    if is_old_online:
        raise ClientError(f"{old} is still online: stop it permanently before replacing it")


def refuse_older_nodes(level: int, nodes: Collection[str]) -> None:
    if nodes:
        raise ClientError(
            f"this needs feature level {level}, which is not supported by "
            f"{', '.join(nodes)}: upgrade them first, or unset their HOLDFAST_FEATURE_LEVEL"
        )


def refuse_other_volume_lists(nodes: Collection[str]) -> None:
    if nodes:
        raise ClientError(
            f"HOLDFAST_VOLUMES differs from this node's on {', '.join(nodes)}: give every "
            "node the same list and restart them one by one"
        )


def already_drained_error(number: int) -> ClientError:
    return ClientError(f"pool {number + 1} is already drained")


def only_pool_error(number: int) -> ClientError:
    return ClientError(
        f"pool {number + 1} is the only pool that accepts objects: add another one first"
    )


def not_drained_error(number: int) -> ClientError:
    return ClientError(
        f"pool {number + 1} holds objects: run `holdfast pool drain {number + 1}` first"
    )
