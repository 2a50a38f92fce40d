"""`holdfast chaos`: injects faults into a test cluster and checks its guarantees."""

from __future__ import annotations

import enum
import signal
import sys
import tempfile
from pathlib import Path
from typing import Annotated

import typer

from chaos import scenario as scenarios
from chaos.cluster import ClusterHarness
from chaos.environments import ClusterEnvironment, LabEnvironment, LoopbackEnvironment
from chaos.faults import FAULTS
from chaos.injector import ACTIONS, find_unsupported_faults
from chaos.lab import LabError, find_missing_requirement
from chaos.runner import ScenarioResult, ScenarioRunner
from chaos.running_clusters import ComposeCluster, RunningDevCluster
from chaos.scenario import InvalidScenario, Scenario
from node.base.config import text_files
from node.base.errors import ConfigError
from node.cli.admin_requests import Command
from node.cli.terminal_output import make_plain_console, print_line


class ChaosEnvironmentKind(enum.StrEnum):
    DEV = "dev"
    LAB = "lab"
    COMPOSE = "compose"


_ENVIRONMENTS: dict[ChaosEnvironmentKind, type[ClusterEnvironment]] = {
    ChaosEnvironmentKind.DEV: LoopbackEnvironment,
    ChaosEnvironmentKind.LAB: LabEnvironment,
    ChaosEnvironmentKind.COMPOSE: ComposeCluster,
}


def list_scenarios() -> None:
    """List the built-in scenarios and types of fault.

    Each line ends with the test clusters that support it: see --against of `holdfast chaos run`.
    """
    for name in scenarios.builtin_scenario_names():
        parsed = scenarios.read_scenario(name)
        supported = [
            against.value
            for against, environment in _ENVIRONMENTS.items()
            if not find_unsupported_faults(environment, parsed.fault)
        ]
        print_line(f"{name:<20} {parsed.title} ({', '.join(supported)})")
    print_line()
    print_line("Fault types for scenario files:")
    for kind, text in FAULTS.items():
        supported = [
            against.value for against, each in _ENVIRONMENTS.items() if kind in ACTIONS[each]
        ]
        print_line(f"{kind:<20} {text} ({', '.join(supported)})")


def validate_scenarios(
    scenario: Annotated[
        list[str], typer.Argument(help="Scenario files, or names from `holdfast chaos list`.")
    ],
) -> None:
    """Check scenarios for errors without running them."""
    for name, parsed in _load_scenarios(scenario):
        print_line(f"{name}: valid: {parsed.title}")


def run_chaos_tests(
    scenario: Annotated[
        list[str],
        typer.Argument(help="Scenario files, names, or `all` for every supported scenario."),
    ],
    against: Annotated[
        ChaosEnvironmentKind,
        typer.Option(
            metavar="CLUSTER",
            help="Test cluster to use. dev: a temporary cluster of local processes. lab: a temporary cluster on "
            "virtual drives and networks, which supports all faults but needs sudo. compose: the Docker Compose "
            "cluster that you started with `ALLOW_CHAOS=yes make up`.",
        ),
    ] = ChaosEnvironmentKind.DEV,
    directory: Annotated[
        Path | None,
        typer.Option(
            "--dir", help="Use the running `holdfast dev --allow-chaos` cluster in this folder."
        ),
    ] = None,
    out: Annotated[Path, typer.Option(help="Folder for the results.")] = Path("var/chaos"),
) -> None:
    """Run scenarios on a four-node test cluster. Exits with code 1 if a scenario fails."""
    if directory is not None and against is not ChaosEnvironmentKind.DEV:
        raise ConfigError("--dir refers to a `holdfast dev` cluster; use it with --against dev")
    environment_type = _ENVIRONMENTS[against] if directory is None else RunningDevCluster
    if scenario == ["all"]:
        every = _load_scenarios(scenarios.builtin_scenario_names())
        chosen = [
            each for each in every if not find_unsupported_faults(environment_type, each[1].fault)
        ]
    else:
        chosen = _load_scenarios(scenario)
    for name, parsed in chosen:
        if unsupported := find_unsupported_faults(environment_type, parsed.fault):
            raise ConfigError(
                f"{name}: {against} does not support {', '.join(unsupported)}; use --against lab"
            )
    if against is ChaosEnvironmentKind.LAB and (reason := find_missing_requirement()):
        raise ConfigError(f"{reason}; --against dev has no such requirement")
    from chaos.report import write_reports  # imported late: only this command needs the templates

    results: list[ScenarioResult] = []
    for workers in (False, True):  # scenarios that need workers get a separate cluster
        some = [each for each in chosen if each[1].needs_workers is workers]
        if some:
            settings = {"extra_env": {"HOLDFAST_WORKERS": "2"}} if workers else {}
            environment = (
                _ENVIRONMENTS[against](**settings)
                if directory is None
                else RunningDevCluster(directory)
            )
            results += _run_scenarios(environment, some)
    write_reports(results, out, environment_type.description)
    print_line()
    print_line(f"results saved in {out}: report.html, table.md, results.json")
    if len(results) < len(chosen) or not all(result.passed for result in results):
        raise typer.Exit(1)


def _load_scenarios(names: list[str]) -> list[tuple[str, Scenario]]:
    """Reads the scenarios. Raises one ConfigError that lists the problems of all of them."""
    parsed, problems = [], []
    for name in names:
        try:
            parsed.append((Path(name).stem, scenarios.read_scenario(name, text_files.decode)))
        except InvalidScenario as error:
            problems.append(str(error))
    if problems:
        raise ConfigError("\n".join(problems))
    return parsed


def _run_scenarios(
    environment: ClusterEnvironment, chosen: list[tuple[str, Scenario]]
) -> list[ScenarioResult]:
    """Runs the scenarios in order. Stops if the cluster does not recover, since later results would be meaningless."""
    results: list[ScenarioResult] = []
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that `finally` stops the cluster
    print_line(f"Starting a test cluster of four nodes: {environment.description}")
    with tempfile.TemporaryDirectory(prefix="holdfast-chaos-") as folder:
        try:
            environment.set_up()
        except (OSError, LabError) as error:
            raise ConfigError(f"cannot set up the cluster: {error}") from error
        try:
            cluster = ClusterHarness(environment, Path(folder))
            for name, parsed in chosen:
                print_line()
                print_line(f"{name}: {parsed.title}")
                runner = ScenarioRunner(cluster, name, parsed, print_line)
                try:
                    runner.run()
                except (OSError, LabError) as error:
                    runner.result.problems.append(str(error))
                    break
                finally:
                    results.append(runner.result)
                    _print_result(runner.result)
        finally:
            environment.tear_down()
    return results


def _print_result(result: ScenarioResult) -> None:
    for problem in result.problems:
        print_line(f"  {problem}")
    outcome, style = ("passed", "green") if result.passed else ("FAILED", "red")
    make_plain_console().print(f"{result.name}: {outcome}", style=style)


COMMANDS: dict[str, Command] = {
    "list": list_scenarios,
    "run": run_chaos_tests,
    "validate": validate_scenarios,
}
