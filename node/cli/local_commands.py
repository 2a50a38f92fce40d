"""Commands that run locally: plan, version, healthcheck and export."""

from __future__ import annotations

import enum
import sys
from importlib.metadata import version as distribution_version
from pathlib import Path
from typing import Annotated

import typer

from erasure.errors import ErasureError
from erasure.geometry import Tolerance, compute_tolerance
from erasure.sites import SiteLoss, compute_site_losses, default_pool_parity
from node.base.config.settings import check_pool_geometry
from node.base.config.sizes import parse_decimal_or_binary_size
from node.base.config.sources import get_os_environ
from node.base.config.volumes import node_names, parse_volumes, sites_by_node
from node.base.errors import ConfigError
from node.base.limits import MAX_NODE_DRIVES
from node.base.model.quantities import format_count, format_size
from node.cli.healthcheck import DEFAULT_PATH, check_health
from node.cli.terminal_output import make_plain_console, make_table, print_line

_STATIC_DIR = Path(__file__).with_name("static")


class BundledFile(enum.StrEnum):
    """The bundled files that `holdfast export` prints."""

    ALERTS = "alerts"
    DASHBOARD = "dashboard"
    CONSTRAINTS = "constraints"


_FILES = {
    BundledFile.ALERTS: "alerts.yml",
    BundledFile.DASHBOARD: "dashboard.json",
    BundledFile.CONSTRAINTS: "constraints.txt",
}


def plan_capacity(
    context: typer.Context,
    nodes: Annotated[int, typer.Option(min=1, help="Number of nodes.")] = 4,
    drives: Annotated[
        int, typer.Option(min=1, max=MAX_NODE_DRIVES, help="Number of drives per node.")
    ] = 4,
    parity: Annotated[int | None, typer.Option(min=0, help="Show this parity only.")] = None,
    drive_size: Annotated[
        str, typer.Option(help="Size of a drive: 4TB is decimal, 4TiB is binary.")
    ] = "1TiB",
    sites: Annotated[
        int, typer.Option(min=1, help="Number of sites that the nodes are spread over.")
    ] = 1,
    volumes: Annotated[
        str | None,
        typer.Option(help="Derive nodes, drives and sites from this HOLDFAST_VOLUMES value."),
    ] = None,
    node: Annotated[
        list[str] | None,
        typer.Option(
            metavar="[SITE=]SIZES",
            help="The drives of one node, such as 4TB,2x8TB. Repeat it for each node.",
        ),
    ] = None,
    code: Annotated[
        str | None,
        typer.Option(metavar="K+M", help="Show this code only, as `layout set` would arrange it."),
    ] = None,
) -> None:
    """Calculate the usable space and redundancy of planned drives.

    It needs no running node. Each row is an erasure code: an object is split into data shards, and each parity shard
    lets it survive the failure of one more drive.
    """
    for name in ("nodes", "drives", "drive_size", "sites", "volumes") if node else ():
        if (source := context.get_parameter_source(name)) and source.name == "COMMANDLINE":
            raise ConfigError(f"--node describes the drives: omit --{name.replace('_', '-')}")
    try:
        node_sites = assign_sites_evenly(nodes, sites)
        if volumes is not None:
            nodes, drives, node_sites = _parse_topology(volumes)
        size = parse_decimal_or_binary_size(drive_size)
        if node or code is not None:
            equal = [f"{site}={drives}x{size}" for site in node_sites or [""] * nodes]
            from node.cli.mixed_plan import print_mixed_plan  # only this case needs the planner

            print_mixed_plan(node or equal, code, parity)
            return
        default = compute_tolerance(nodes, drives, default_pool_parity(nodes, drives, node_sites))
        chosen = [parity] if parity is not None else _list_parity_choices(default)
        rows = [compute_tolerance(nodes, drives, m) for m in chosen]
    except (ErasureError, ValueError) as error:
        raise ConfigError(str(error)) from error
    raw = nodes * drives * size
    n = default.geometry.n
    drive = format_size(size)
    if drive.replace(" ", "") != drive_size.replace(" ", ""):
        drive = f"{drive_size} ({drive})"
    print_line(
        f"{format_count(nodes, 'node')} with {format_count(drives, 'drive')} of {drive}: "
        f"{format_count(default.sets, 'erasure set')} of {format_count(n, 'drive')}, {format_size(raw)} before parity"
    )
    heads = [
        "data+parity",
        "usable",
        "objects survive losing",
        "writes survive losing",
        "to choose it",
    ]
    if node_sites:
        heads.insert(-1, "after a site failure")
    shown = make_table(*heads)
    for row in rows:
        m, after_site_loss = row.geometry.m, []
        if node_sites:
            losses = compute_site_losses(row.geometry, drives, node_sites)
            after_site_loss.append(_format_operations_after_site_loss(losses))
        shown.add_row(
            f"{row.geometry.k}+{m}",
            f"{format_size(row.usable_bytes(raw))} ({row.usable_fraction:.0%})",
            _format_fault_tolerance(
                row.read_nodes_dark, row.read_spare_drives, row.max_offline_drives_for_reads
            ),
            _format_fault_tolerance(
                row.write_nodes_dark, row.write_spare_drives, row.max_offline_drives_for_writes
            ),
            *after_site_loss,
            "default" if m == default.geometry.m else f"HOLDFAST_PARITY={m}",
        )
    make_plain_console().print(shown)
    chosen_one = default if parity is None else rows[0]
    for line in _describe_site_losses(compute_site_losses(chosen_one.geometry, drives, node_sites)):
        print_line(line)
    if not all(loss.writable for loss in compute_site_losses(default.geometry, drives, node_sites)):
        print_line(
            "With three sites of equal size, both reads and writes would tolerate the failure of any one site."
        )


def print_version() -> None:
    """Show the version."""
    print_line(f"holdfast {distribution_version('holdfast')}")


def healthcheck(
    path: Annotated[str, typer.Option(help="Path to request.")] = DEFAULT_PATH,
) -> None:
    """Check the health of the node on this machine, for use in containers. Exits with code 0 if it is healthy."""
    raise typer.Exit(check_health(get_os_environ(), path))


def print_bundled_file(
    what: Annotated[
        BundledFile,
        typer.Argument(
            help="alerts: Prometheus rules. dashboard: Grafana dashboard. constraints: tested "
            "dependency versions for pip."
        ),
    ],
) -> None:
    """Print a bundled file: alert rules, dashboard or pip constraints."""
    sys.stdout.buffer.write((_STATIC_DIR / _FILES[what]).read_bytes())


def assign_sites_evenly(nodes: int, sites: int) -> tuple[str, ...]:
    """Assigns consecutive nodes to sites of equal size. Returns an empty tuple for a single site."""
    if sites > nodes:
        raise ConfigError(f"{sites} sites need at least {sites} nodes, but there are {nodes}")
    if sites == 1:
        return ()
    return tuple(f"site{node * sites // nodes + 1}" for node in range(nodes))


def _format_operations_after_site_loss(losses: tuple[SiteLoss, ...]) -> str:
    if all(loss.writable for loss in losses):
        return "reads, writes"
    return "reads" if all(loss.readable for loss in losses) else "nothing"


def _describe_site_losses(losses: tuple[SiteLoss, ...]) -> list[str]:
    """Describes the effect of each site's failure, with one line for sites that have the same effect."""
    alike: dict[tuple[str, int], list[str]] = {}
    for loss in losses:
        if loss.writable:
            outcome = "reads and writes continue"
        elif loss.readable:
            outcome = "reads continue, writes fail until it returns"
        else:
            outcome = "reads and writes fail"
        alike.setdefault((outcome, loss.drives), []).append(loss.site)
    return [
        f"without {' or '.join(names)} ({format_count(drives, 'drive')} per erasure set): {outcome}"
        for (outcome, drives), names in alike.items()
    ]


def _parse_topology(volumes: str) -> tuple[int, int, tuple[str, ...]]:
    """Returns the number of nodes, the drives per node and each node's site."""
    listed = parse_volumes(volumes)
    if listed[-1].pool:
        raise ConfigError("plan one pool at a time: omit the other pools and the +")
    names = node_names(listed)
    problems: list[str] = []
    check_pool_geometry(listed, None, problems)
    if problems:
        raise ConfigError(problems[0].removeprefix("HOLDFAST_VOLUMES: "))
    return len(names), len(listed) // len(names), tuple(sites_by_node(listed).values())


def _list_parity_choices(default: Tolerance) -> list[int]:
    n = default.geometry.n
    return list(range(1, n // 2 + 1)) if n > 1 else [0]


def _format_fault_tolerance(nodes: int, spare: int, drives: int) -> str:
    if not nodes:
        return f"any {format_count(drives, 'drive')}" if drives else "nothing"
    more = f" and {format_count(spare, 'drive')}" if spare else ""
    return f"any {format_count(nodes, 'node')}{more}, or any {format_count(drives, 'drive')}"
