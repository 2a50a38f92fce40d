"""Commands about one node and its configuration: serve, config, plan, version, healthcheck, export."""

from __future__ import annotations

import enum
import gc
from importlib.metadata import version as distribution_version
from pathlib import Path
from typing import Annotated

import typer

from erasure.errors import ErasureError
from erasure.geometry import Tolerance, tolerance
from erasure.sites import SiteLoss, losses, pool_parity
from node.cli.client import get_status
from node.cli.declare import declaring
from node.cli.screen import screen, table
from node.config.options import parse_listen
from node.config.settings import InvalidConfig, build, check_pool, load
from node.config.sizes import parse_drive_size
from node.config.sources import environment, resolve
from node.config.volumes import join_address, node_names, parse_volumes, site_names
from node.errors import ConfigError

_SHIPPED = Path(__file__).with_name("static")


class Shipped(enum.StrEnum):
    """Files that come with the program, by what they are."""

    ALERTS = "alerts"
    DASHBOARD = "dashboard"
    CONSTRAINTS = "constraints"


_FILES = {
    Shipped.ALERTS: "alerts.yml",
    Shipped.DASHBOARD: "dashboard.json",
    Shipped.CONSTRAINTS: "constraints.txt",
}


def register(app: typer.Typer) -> None:
    app.command()(serve)
    app.add_typer(_config_app(), name="config")
    app.command()(plan)
    app.command()(version)
    app.command()(healthcheck)
    app.command()(export)


def _config_app() -> typer.Typer:
    app = typer.Typer(
        invoke_without_command=True,
        help="Show the settings of a node; or what the cluster has, from a file and into one.",
        pretty_exceptions_enable=False,
    )
    app.callback()(show_config)
    app.command()(declaring.apply)
    app.command()(declaring.export)
    return app


def serve(
    volumes: Annotated[str | None, typer.Option(help="Drives of all nodes.")] = None,
    node: Annotated[str | None, typer.Option(help="Which host:port of them is this node.")] = None,
    s3_listen: Annotated[str | None, typer.Option(help="Address of the S3 API.")] = None,
    console_listen: Annotated[str | None, typer.Option(help="Address of the console.")] = None,
    peer_listen: Annotated[str | None, typer.Option(help="Address for peers.")] = None,
    parity: Annotated[str | None, typer.Option(help="Parity shards of a stripe.")] = None,
    durability: Annotated[str | None, typer.Option(help="strict or relaxed.")] = None,
    workers: Annotated[str | None, typer.Option(help="Processes that serve clients.")] = None,
    log_level: Annotated[str | None, typer.Option(help="debug, info, warning, error.")] = None,
    config: Annotated[str | None, typer.Option(help="Configuration file (TOML).")] = None,
) -> None:
    """Run one node until it is told to stop. Flags go before HOLDFAST_ variables, these before the file."""
    flags = {
        "volumes": volumes,
        "node": node,
        "s3_listen": s3_listen,
        "console_listen": console_listen,
        "peer_listen": peer_listen,
        "parity": parity,
        "durability": durability,
        "workers": workers,
        "log_level": log_level,
        "config": config,
    }
    settings = load(flags)
    gc.disable()  # nothing that a start makes is garbage; freeze_gc looks again
    from node.app import process  # the whole node: others start without it

    process.serve(settings, process.nursery_of(settings))


def show_config(
    context: typer.Context,
    config: Annotated[str | None, typer.Option(help="Configuration file (TOML).")] = None,
) -> None:
    """Show the effective values with their origin, secrets hidden, and what is wrong with them."""
    if context.invoked_subcommand:
        return
    resolved = resolve({"config": config}, environment())
    problem: InvalidConfig | None = None
    try:
        build(resolved)
    except InvalidConfig as error:
        problem = error
    shown = table("name", "value", "origin")
    for value in resolved.values.values():
        shown.add_row(value.option.variable, value.shown, value.origin if value.text else "not set")
    screen().print(shown)
    for warning in resolved.warnings:
        typer.echo(f"warning: {warning}", err=True)
    if problem is not None:
        raise problem


def plan(
    nodes: Annotated[int, typer.Option(min=1, help="Nodes of the cluster.")] = 4,
    drives: Annotated[int, typer.Option(min=1, help="Drives of each node.")] = 4,
    parity: Annotated[int | None, typer.Option(min=0, help="Show this parity only.")] = None,
    drive_size: Annotated[
        str, typer.Option(help="Size of a drive: 4TB is decimal, 4TiB is binary.")
    ] = "1TiB",
    sites: Annotated[int, typer.Option(min=1, help="Sites that the nodes are spread over.")] = 1,
    volumes: Annotated[
        str | None, typer.Option(help="Take nodes, drives and sites from these.")
    ] = None,
) -> None:
    """Show capacity and tolerance of a geometry, for each parity it may have."""
    try:
        places = even_sites(nodes, sites)
        if volumes is not None:
            nodes, drives, places = _shape_of(volumes)
        size = parse_drive_size(drive_size)
        default = tolerance(nodes, drives, pool_parity(nodes, drives, places))
        chosen = [parity] if parity is not None else _parities(default)
        rows = [tolerance(nodes, drives, m) for m in chosen]
    except (ErasureError, ValueError) as error:
        raise ConfigError(str(error)) from error
    raw = nodes * drives * size
    n = default.geometry.n
    drive = _size(size)
    if drive.replace(" ", "") != drive_size.replace(" ", ""):
        drive = f"{drive_size} ({drive})"
    typer.echo(
        f"{_many(nodes, 'node')} with {_many(drives, 'drive')} of {drive}: "
        f"{_many(default.sets, 'erasure set')} of {_many(n, 'drive')}, {_size(raw)} raw"
    )
    heads = ["stripe", "usable", "reads survive", "writes survive", ""]
    if places:
        heads.insert(-1, "without a site")
    shown = table(*heads)
    for row in rows:
        m = row.geometry.m
        shown.add_row(
            f"{row.geometry.k}+{m}",
            f"{_size(row.usable_bytes(raw))} ({row.usable_fraction:.0%})",
            _survives(row.read_nodes_dark, row.read_spare_drives, row.read_drives_dark),
            _survives(row.write_nodes_dark, row.write_spare_drives, row.write_drives_dark),
            *([_worst(losses(row.geometry, drives, places))] if places else []),
            "default" if m == default.geometry.m else f"HOLDFAST_PARITY={m}",
        )
    screen().print(shown)
    chosen_one = default if parity is None else rows[0]
    for line in _without_sites(losses(chosen_one.geometry, drives, places)):
        typer.echo(line)
    if not all(loss.writable for loss in losses(default.geometry, drives, places)):
        typer.echo("Three sites of equal size could spare any one of them, for writes as well.")


def version() -> None:
    """Show the version."""
    typer.echo(f"holdfast {distribution_version('holdfast')}")


def show_version(wanted: bool) -> None:
    """For the option `--version`, which is what most programs have."""
    if wanted:
        version()
        raise typer.Exit


def healthcheck(
    path: Annotated[str, typer.Option(help="What to ask for.")] = "/health/live",
) -> None:
    """Ask the node on this machine whether it lives; for containers. Exit code 0 when it does."""
    resolved = resolve({}, environment())
    try:
        host, port = parse_listen(resolved.values["s3_listen"].text or "")
    except ValueError as error:
        raise ConfigError(f"HOLDFAST_S3_LISTEN: {error}") from error
    local = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)
    scheme = "https" if resolved.values["tls_certificate"].text else "http"
    endpoint = f"{scheme}://{join_address(local, port)}"
    status = get_status(endpoint, path)
    typer.echo(f"{endpoint}{path}: {status or 'no answer'}")
    raise typer.Exit(0 if status == 200 else 1)


def export(
    what: Annotated[
        Shipped,
        typer.Argument(
            help="alerts: rules for Prometheus. dashboard: for Grafana. constraints: for pip, the versions "
            "that were tested together."
        ),
    ],
) -> None:
    """Print a file that comes with the program."""
    typer.echo((_SHIPPED / _FILES[what]).read_bytes(), nl=False)


def even_sites(nodes: int, sites: int) -> tuple[str, ...]:
    """The site of each node, where nodes that follow each other share one; none for a single site."""
    if sites > nodes:
        raise ConfigError(f"{sites} sites need as many nodes, and there are {nodes}")
    if sites == 1:
        return ()
    return tuple(f"site{node * sites // nodes + 1}" for node in range(nodes))


def _worst(found: tuple[SiteLoss, ...]) -> str:
    """What goes on whichever site is dark."""
    if all(loss.writable for loss in found):
        return "reads, writes"
    return "reads" if all(loss.readable for loss in found) else "nothing"


def _without_sites(found: tuple[SiteLoss, ...]) -> list[str]:
    """One line for all sites that are missed alike."""
    alike: dict[tuple[str, int], list[str]] = {}
    for loss in found:
        outcome = (
            "reads and writes go on"
            if loss.writable
            else "reads go on, writes wait for its return"
            if loss.readable
            else "neither reads nor writes go on"
        )
        alike.setdefault((outcome, loss.drives), []).append(loss.site)
    return [
        f"without {' or '.join(names)} ({_many(drives, 'drive')} of a set): {outcome}"
        for (outcome, drives), names in alike.items()
    ]


def _shape_of(volumes: str) -> tuple[int, int, tuple[str, ...]]:
    """Nodes, drives of each, and the site of each."""
    listed = parse_volumes(volumes)
    if listed[-1].pool:
        raise ConfigError("plan one pool at a time: leave the others and the + out")
    names = node_names(listed)
    problems: list[str] = []
    check_pool(listed, None, problems)
    if problems:
        raise ConfigError(problems[0].removeprefix("HOLDFAST_VOLUMES: "))
    return len(names), len(listed) // len(names), tuple(site_names(listed).values())


def _parities(default: Tolerance) -> list[int]:
    n = default.geometry.n
    return list(range(1, n // 2 + 1)) if n > 1 else [0]


def _survives(nodes: int, spare: int, drives: int) -> str:
    if not nodes:
        return f"any {_many(drives, 'drive')}"
    more = f" and {_many(spare, 'drive')}" if spare else ""
    return f"any {_many(nodes, 'node')}{more}, or any {_many(drives, 'drive')}"


def _many(count: int, what: str) -> str:
    return f"{count} {what}" if count == 1 else f"{count} {what}s"


def _size(count: int) -> str:
    value, units = float(count), ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"]
    while value >= 1024 and len(units) > 1:
        value /= 1024
        units.pop(0)
    return f"{value:.4g} {units[0]}"
