"""`holdfast pool`: expands and shrinks a cluster by adding, draining and removing pools."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict
from typing import Annotated

import typer

from erasure.errors import ErasureError
from erasure.sites import default_pool_parity
from erasure.survival import ClusterTolerance, combine_tolerances
from node.base.model.quantities import format_duration, format_size
from node.base.model.redundancy import Failures, describe_redundancy
from node.base.model.single_node import omit_single_node
from node.cli import responses
from node.cli.admin_requests import AdminApi, AsJson, Command, print_json
from node.cli.client import decode_response
from node.cli.terminal_output import Console, make_plain_console, make_table, print_line

Number = Annotated[int, typer.Argument(help="Pool number, as shown by `holdfast pool list`.")]

_STEPS = {
    "starting": "the nodes of the new pool are starting",
    "moving": "objects are moving",
}


def _list_pools(api: AdminApi, as_json: AsJson = False) -> None:
    """List the pools, with their space and share of objects."""
    response = api.request("GET", "/pools")
    if as_json:
        print_json(response)
    else:
        print_pools(decode_response(responses.Pools, response), make_plain_console())


def _add_pool(
    api: AdminApi,
    parity: Annotated[
        int | None,
        typer.Option(
            help="How many drive failures its objects survive. The default depends on its size."
        ),
    ] = None,
    weaker: Annotated[
        bool,
        typer.Option("--weaker", help="Add the pool even if objects then have less redundancy."),
    ] = False,
) -> None:
    """Start using the pool that you appended to HOLDFAST_VOLUMES. Objects move to it in the background."""
    before = api.fetch(responses.Pools, "GET", "/pools")
    _check_new_pool_fault_tolerance(before, parity, weaker=weaker)
    response = api.fetch(responses.Pools, "POST", "/pools", {"parity": parity})
    print_pools(response, make_plain_console())


def _check_new_pool_fault_tolerance(
    before: responses.Pools, parity: int | None, *, weaker: bool
) -> None:
    """Prints the fault tolerance with the new pool. Exits if that is lower than now, unless `weaker` is set."""
    pools, reported = before.pools, before.tolerance
    holding = [
        _get_nodes_drives_parity(pool) for pool in pools if pool.state not in ("listed", "empty")
    ]
    listed = next((pool for pool in pools if pool.state == "listed"), None)
    if listed is None or not holding:
        return  # the node reports the error
    try:
        now = (
            decode_response(ClusterTolerance, reported) if reported else combine_tolerances(holding)
        )
        new = asdict(combine_tolerances([_get_nodes_drives_parity(listed, parity)]))
    except ErasureError as error:
        raise typer.BadParameter(str(error)) from error
    then = ClusterTolerance(**{name: min(old, new[name]) for name, old in asdict(now).items()})
    if not then.is_less_than(now):
        print_line(f"With the new pool: {_describe(then, pools)}")
        return
    print_line(f"Now: {_describe(now, [each for each in pools if each is not listed])}")
    print_line(f"With the new pool: {_describe(then, pools)}")
    if not weaker:
        print_line(
            "Nothing was changed. Give the pool more nodes or more parity, or add it with --weaker.",
            err=True,
        )
        raise typer.Exit(1)


def _describe(tolerance: ClusterTolerance, pools: Sequence[responses.Pool]) -> str:
    return describe_redundancy(
        Failures(tolerance.read_drives, tolerance.read_nodes),
        Failures(tolerance.write_drives, tolerance.write_nodes),
        drives=sum(pool.drives or len(pool.nodes) * pool.drives_per_node for pool in pools),
        nodes=sum(len(pool.nodes) for pool in pools),
    )


def _get_nodes_drives_parity(
    pool: responses.Pool, parity: int | None = None
) -> tuple[int, int, int]:
    nodes, drives = len(pool.nodes), pool.drives_per_node
    if parity is None:
        parity = pool.parity
    return nodes, drives, default_pool_parity(nodes, drives) if parity is None else parity


def _drain_pool(
    api: AdminApi,
    number: Number,
    force: Annotated[
        bool,
        typer.Option(
            "--force", help="Drain even if the other pools appear to have too little free space."
        ),
    ] = False,
) -> None:
    """Move a pool's objects to the other pools. You can then remove it."""
    body = {"force": force}
    response = api.fetch(responses.Pools, "POST", f"/pools/{number}/drain", body)
    print_pools(response, make_plain_console())


def _remove_pool(api: AdminApi, number: Number) -> None:
    """Remove a drained pool from the cluster. Its nodes can then be shut down permanently."""
    api.request("DELETE", f"/pools/{number}")
    print_line(
        f"Pool {number} is removed. Now stop its nodes, and remove them from HOLDFAST_VOLUMES."
    )


def print_pools(answer: responses.Pools, console: Console) -> None:
    shown = make_table(
        "pool",
        "state",
        "share of objects",
        "free on drives",
        "size of drives",
        "drives",
        "parity",
        "nodes",
    )
    every = [node for pool in answer.pools for node in pool.nodes]
    for pool in answer.pools:
        nodes = pool.nodes
        shown.add_row(
            str(pool.number or "-"),
            pool.state,
            f"{100 * pool.share:.0f} %",
            format_size(pool.free_bytes),
            format_size(pool.total_bytes),
            str(pool.drives or f"{len(nodes)} x {pool.drives_per_node}"),
            "" if pool.parity is None else str(pool.parity),
            omit_single_node(" ".join(nodes), every),
        )
    console.print(shown)
    if any(pool.state == "listed" for pool in answer.pools):
        console.print(
            "A listed pool is not in use: run `holdfast pool add` or, if it has left, remove it from HOLDFAST_VOLUMES."
        )
    if answer.change:
        console.print(
            f"{_STEPS.get(answer.change, answer.change)}{_format_rebalance_progress(answer.move)}"
        )
    for pool in (each for each in answer.pools if each.state == "empty"):
        console.print(
            f"Pool {pool.number} has no objects left. Next: holdfast pool remove {pool.number}"
        )
    for reason in answer.awaited:
        console.print(f"  waiting: {reason}")


def _format_rebalance_progress(move: responses.RebalanceProgress | None) -> str:
    if move is None:
        return ""
    left = move.left
    eta = f", about {format_duration(move.eta_s)}" if left and move.eta_s is not None else ""
    problem = f" ({move.problem})" if move.problem else ""
    return (
        f": {move.moved} moved ({format_size(move.bytes)}), at most {left} keys "
        f"left to scan{eta}{problem}"
    )


COMMANDS: dict[str, Command] = {
    "list": _list_pools,
    "add": _add_pool,
    "drain": _drain_pool,
    "remove": _remove_pool,
}
