"""`holdfast chaos`: faults for a cluster that it starts, or that was started for it, and a verdict."""

from __future__ import annotations

import enum
import signal
import sys
import tempfile
from pathlib import Path
from typing import Annotated

import typer

from chaos import scenario as scenarios
from chaos.cluster import Cluster
from chaos.faults import FAULTS
from chaos.lab import LabError, missing
from chaos.nemesis import ACTS, lacking
from chaos.running import Compose, RunningDev
from chaos.scenario import Scenario, WrongScenario
from chaos.trial import Result, Trial
from chaos.world import LabWorld, LoopbackWorld, World
from node.config import text_files
from node.errors import ConfigError

app = typer.Typer(help="Faults for a test cluster, and what holds it to its promises.")


class Against(enum.StrEnum):
    DEV = "dev"
    LAB = "lab"
    COMPOSE = "compose"


_WORLDS: dict[Against, type[World]] = {
    Against.DEV: LoopbackWorld,
    Against.LAB: LabWorld,
    Against.COMPOSE: Compose,
}


def register(parent: typer.Typer) -> None:
    parent.add_typer(app, name="chaos", no_args_is_help=True)


@app.command(name="list")
def show_list() -> None:
    """Show the scenarios that come with the program, the faults there are, and who can do them."""
    for name in scenarios.shipped():
        made = scenarios.read(name)
        able = [
            against.value for against, world in _WORLDS.items() if not lacking(world, made.fault)
        ]
        typer.echo(f"{name:<20} {made.title} ({', '.join(able)})")
    typer.echo("\nFaults of a scenario file:")
    for kind, text in FAULTS.items():
        able = [against.value for against, world in _WORLDS.items() if kind in ACTS[world]]
        typer.echo(f"{kind:<20} {text} ({', '.join(able)})")


@app.command()
def validate(
    scenario: Annotated[
        list[str], typer.Argument(help="Files, or names of `holdfast chaos list`.")
    ],
) -> None:
    """Say what is wrong with scenarios; starts nothing."""
    for name, made in _read(scenario):
        typer.echo(f"{name}: fine: {made.title}")


@app.command()
def run(
    scenario: Annotated[list[str], typer.Argument(help="Files, names, or `all` that can be done.")],
    against: Annotated[
        Against,
        typer.Option(help="dev: processes on loopback. lab: the power-off laboratory (root)."),
    ] = Against.DEV,
    directory: Annotated[
        Path | None,
        typer.Option(
            "--dir", help="A running `holdfast dev --allow-chaos --dir` instead of a new one."
        ),
    ] = None,
    out: Annotated[Path, typer.Option(help="Folder of the results.")] = Path("var/chaos"),
) -> None:
    """Play scenarios on four nodes that are started for it, or allow it. Exit code 1: a verdict is "failed"."""
    if directory is not None and against is not Against.DEV:
        raise ConfigError("--dir names a cluster of `holdfast dev`: use it with --against dev")
    world_type = _WORLDS[against] if directory is None else RunningDev
    if scenario == ["all"]:
        chosen = [
            each for each in _read(scenarios.shipped()) if not lacking(world_type, each[1].fault)
        ]
    else:
        chosen = _read(scenario)
    for name, made in chosen:
        if unable := lacking(world_type, made.fault):
            raise ConfigError(f"{name}: {against} cannot do {', '.join(unable)}; use --against lab")
    if against is Against.LAB and (reason := missing()):
        raise ConfigError(f"{reason}; --against dev needs nothing")
    from chaos.report import save  # templates: no other command needs them

    results: list[Result] = []
    for workers in (False, True):  # what wants workers gets a cluster that has them
        some = [each for each in chosen if each[1].wants_workers is workers]
        if some:
            settings = {"extra_env": {"HOLDFAST_WORKERS": "2"}} if workers else {}
            world = _WORLDS[against](**settings) if directory is None else RunningDev(directory)
            results += _play(world, some)
    save(results, out, world_type.claims)
    typer.echo(f"\nkept in {out}: report.html, table.md, results.json")
    if len(results) < len(chosen) or not all(result.passed for result in results):
        raise typer.Exit(1)


def _read(names: list[str]) -> list[tuple[str, Scenario]]:
    """All of them, or every problem of all."""
    made, problems = [], []
    for name in names:
        try:
            made.append((Path(name).stem, scenarios.read(name, text_files.decode)))
        except WrongScenario as error:
            problems.append(str(error))
    if problems:
        raise ConfigError("\n".join(problems))
    return made


def _play(world: World, chosen: list[tuple[str, Scenario]]) -> list[Result]:
    """Stops at a cluster that does not get whole again: what came after would say nothing."""
    results: list[Result] = []
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that what was started is ended
    typer.echo(f"four nodes; {world.claims}")
    with tempfile.TemporaryDirectory(prefix="holdfast-chaos-") as folder:
        try:
            world.up()
        except (OSError, LabError) as error:
            raise ConfigError(f"the cluster cannot be had: {error}") from error
        try:
            cluster = Cluster(world, Path(folder))
            for name, made in chosen:
                typer.echo(f"\n{name}: {made.title}")
                trial = Trial(cluster, name, made, typer.echo)
                try:
                    trial.run()
                except (OSError, LabError) as error:
                    trial.result.problems.append(str(error))
                    break
                finally:
                    results.append(trial.result)
                    _tell(trial.result)
        finally:
            world.down()
    return results


def _tell(result: Result) -> None:
    for problem in result.problems:
        typer.echo(f"  {problem}")
    typer.secho(
        f"{result.name}: {'passed' if result.passed else 'FAILED'}",
        fg="green" if result.passed else "red",
    )
