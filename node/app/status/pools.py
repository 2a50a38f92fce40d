"""Builds the admin API's status of pools: state, capacity and rebalancing progress."""

from __future__ import annotations

from collections.abc import Mapping

from node.api.admin import models
from node.app.status.reports import DriveReport, NodeReport
from node.base.config.settings import ConfiguredPool
from node.cluster.drives.format_file import DriveFormat
from node.cluster.state.topology import choose_parity


def describe_pools(
    cluster: DriveFormat | None,
    listed: tuple[ConfiguredPool, ...],
    drives: Mapping[str, tuple[DriveReport, ...]],
) -> tuple[models.Pool, ...]:
    """Returns the cluster's pools, then the configured ones that are not yet added. `drives` is keyed by node."""
    found = []
    for number, pool in enumerate(cluster.pools if cluster is not None else ()):
        if cluster is not None and not pool.removed:
            nodes = cluster.nodes_of_pool(number)
            known = [drive for node in nodes for drive in drives.get(node, ())]
            if cluster.has_layout:  # its nodes may have other drives too
                ids = set(pool.drive_ids)
                known = [drive for drive in known if drive.drive_id in ids]
            found.append(
                models.Pool(
                    number=number + 1,
                    nodes=nodes,
                    drives_per_node=pool.drives_per_node,
                    parity=pool.parity,
                    state=_pool_state(cluster, number),
                    share=cluster.weights[number] / sum(cluster.weights),
                    **_sum_capacity(known),
                )
            )
    members = cluster.nodes if cluster is not None else ()
    if cluster is not None and cluster.has_layout:
        members += tuple(cluster.nodes_by_id[node].address for node in members)
        listed = listed if len(listed) > 1 else ()  # a sole entry only tells this node its drives
    for each in listed:
        if not set(each.nodes) & set(members):
            found.append(
                models.Pool(
                    nodes=each.nodes,
                    drives_per_node=each.drives_per_node,
                    parity=choose_parity(each, None),
                    state="listed",
                    **_sum_capacity([d for node in each.nodes for d in drives.get(node, ())]),
                )
            )
    return tuple(found)


def current_rebalance_phase(cluster: DriveFormat | None) -> models.ChangeName:
    if cluster is None or not cluster.is_placement_changing:
        return ""
    return "moving" if cluster.former_weights else "starting"


def _pool_state(cluster: DriveFormat, number: int) -> models.PoolState:
    before = cluster.former_weights or cluster.weights
    after = cluster.coming_weights or cluster.weights
    if before[number] and after[number]:
        return "active"
    if after[number]:
        return "joining"
    return "draining" if before[number] or _has_departing_voters(cluster, number) else "empty"


def _has_departing_voters(cluster: DriveFormat, number: int) -> bool:
    """Returns whether stopping the nodes that hold only this pool would stop a lock server."""
    weights = cluster.final_weights
    staying = {
        node for n, weight in enumerate(weights) if weight for node in cluster.nodes_of_pool(n)
    }
    return not staying.issuperset(set(cluster.voters) & set(cluster.nodes_of_pool(number)))


def _sum_capacity(known: list[DriveReport]) -> dict[str, int]:
    return {
        "total_bytes": sum(drive.total_bytes for drive in known),
        "free_bytes": sum(drive.free_bytes for drive in known),
    }


def describe_rebalance_progress(reports: Mapping[str, NodeReport]) -> models.RebalanceProgress:
    """Returns the combined rebalancing progress of the nodes, each of which moves the keys of its erasure sets."""
    every = [(node, each.move) for node, each in reports.items()]
    runs = [run for each in reports.values() for run in each.list_runs("rebalance")]
    left, rate = sum(run.remaining for run in runs), sum(run.rate_per_s for run in runs)
    return models.RebalanceProgress(
        moved=sum(m.moved for _, m in every),
        left=left,
        bytes=sum(m.moved_bytes for _, m in every),
        rate_per_s=rate,
        eta_s=left / rate if rate > 0 else None,
        problem="; ".join(f"{node}: {m.problem}" for node, m in every if m.problem),
    )
