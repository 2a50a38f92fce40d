"""Builds the admin API's status of pools: state, capacity and rebalancing progress."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict

from node.api.admin import models
from node.app.status.reports import DriveReport, NodeReport
from node.base.config.settings import ConfiguredPool
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.layout import pools
from node.cluster.layout.assessment import assess
from node.cluster.state.pool_checks import list_new_pools
from node.cluster.state.topology import choose_parity


def describe_pools(
    cluster: ClusterLayout | None,
    listed: tuple[ConfiguredPool, ...],
    drives: Mapping[str, tuple[DriveReport, ...]],
) -> tuple[models.Pool, ...]:
    """Returns the cluster's pools, then the configured ones that are not yet added. `drives` is keyed by node."""
    found = [
        models.Pool(
            nodes=each.nodes,
            drives_per_node=each.drives_per_node,
            parity=choose_parity(each, None),
            state="listed",
        )
        for each in list_new_pools(cluster, listed)
    ]
    if cluster is not None and cluster.has_layout:
        found[:0] = (_describe_label(cluster, n) for n in pools.list_pool_numbers(cluster))
    elif cluster is not None:
        numbers = (number for number, pool in enumerate(cluster.pools) if not pool.removed)
        found[:0] = (_describe_unfinalized_pool(cluster, number) for number in numbers)
    return tuple(_add_capacity(pool, drives) for pool in found)


def _describe_label(layout: ClusterLayout, number: int) -> models.Pool:
    """If a pool has become irregular, reports its largest node and its lowest parity."""
    nodes, drives = layout.nodes_of_pool(number), pools.list_pool_drives(layout, number)
    sets = (*layout.final_plan, *(each.with_share(0) for each in layout.sets))
    original = layout.pools[number].parity if number < len(layout.pools) else None
    is_starting = current_rebalance_phase(layout) == "starting"
    counts = [len(layout.drives_of(node)) for node in nodes]
    return models.Pool(
        number=number + 1,
        nodes=nodes,
        drives_per_node=max(counts),
        drives=sum(counts) if len(set(counts)) > 1 else None,
        parity=min((s.parity for s in sets if drives.intersection(s.drives)), default=original),
        state=pools.find_pool_state(layout, number),
        share=pools.measure_share(
            layout.current_plan if is_starting else layout.final_plan, drives
        ),
    )


def _describe_unfinalized_pool(cluster: ClusterLayout, number: int) -> models.Pool:
    pool, before = cluster.pools[number], (cluster.former_weights or cluster.weights)[number]
    state: models.PoolState = "draining" if before else "empty"
    if cluster.final_weights[number]:
        state = "active" if before else "joining"
    return models.Pool(
        number=number + 1,
        nodes=pool.nodes,
        drives_per_node=pool.drives_per_node,
        parity=pool.parity,
        state=state,
        share=cluster.weights[number] / sum(cluster.weights),
    )


def _add_capacity(pool: models.Pool, drives: Mapping[str, tuple[DriveReport, ...]]) -> models.Pool:
    known = [d for node in pool.nodes for d in drives.get(node, ()) if not d.is_unmounted]
    total, free = sum(d.total_bytes for d in known), sum(d.free_bytes for d in known)
    return pool.model_copy(update={"total_bytes": total, "free_bytes": free})


def describe_tolerance(cluster: ClusterLayout | None) -> dict[str, int] | None:
    """The pools of a stored layout do not imply its tolerance."""
    return asdict(assess(cluster, {}).tolerance) if cluster and cluster.has_layout else None


def current_rebalance_phase(cluster: ClusterLayout | None) -> models.ChangeName:
    if cluster is None:
        return ""
    states = {n: pools.find_pool_state(cluster, n) for n in pools.list_pool_numbers(cluster)}
    joining = (pools.list_pool_drives(cluster, n) for n in states if states[n] == "joining")
    has_keys = all(pools.measure_share(cluster.current_plan, drives) for drives in joining)
    if cluster.coming_weights or not (has_keys or cluster.former_ranges):
        return "starting"
    return "moving" if cluster.is_placement_changing or "draining" in states.values() else ""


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
