"""Measures what workers cost and what they leave to the main process, and calculates larger nodes. Needs root.

  python -m bench.core_scaling                      one round of all cases, about two minutes
  python -m bench.core_scaling --case put-4k --case get-4k --rounds 2

Clusters without workers alternate with clusters that have two per node and get twice the connections. The method is
that of bench.compare. Shares and the projection exclude each process's idle cost; the CPU per operation includes it.
"""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from dataclasses import replace

from bench import cli
from bench.compare import command
from bench.compare.cases import LARGE, SMALL, Case
from bench.compare.meter import IDLE_S
from bench.compare.projection import NodeCosts, compute_limits, compute_share
from bench.compare.report import format_problems, format_table, judge
from bench.compare.rounds import Results, Runner, format_number, format_spread
from bench.compare.systems import Holdfast
from bench.cpu_breakdown import DRIVE, NODE
from bench.rounds import interleave

WORKERS = 2
CORES, DRIVE_COUNTS = 32, (4, 16)  # per calculated node
MAIN_TARGET_PERCENT, COST_TARGET = 5.0, 1.2
RATE_TARGETS = {
    Case(name="put-4k", size=SMALL, connections=32): 12_000,
    # A drive that limits the cluster has a queue, and one sync serves all of it. The case above leaves it none.
    Case(name="put-4k-queued", size=SMALL, connections=128): 12_000,
    Case(name="get-4k", op="get", size=SMALL, connections=32): 40_000,
    Case(name="put-64m", size=LARGE, connections=4): 8 * 1024,
    Case(name="get-64m", op="get", size=LARGE, connections=4): 8 * 1024,
}
CASES = tuple(RATE_TARGETS)


def measure(
    runner: Runner, variants: Sequence[Holdfast], cases: Sequence[Case], rounds: int
) -> Results:
    results = Results()
    turns = [(variant, workers) for variant in variants for workers in (1, WORKERS)]
    for number, (variant, workers) in interleave(turns, rounds):
        scaled = [replace(case, connections=case.connections * workers) for case in cases]
        runner.run_turn(results, variant.with_workers(workers), scaled, number, IDLE_S)
    return results


def _format_projection(
    case: Case, rounds: Sequence[Sequence[NodeCosts]], drives: int, errors: int
) -> list[str]:
    limits = [compute_limits(nodes, CORES, drives) for nodes in rounds]
    medians = {name: statistics.median(each[name] for each in limits) for name in limits[0]}
    lowest, target = [min(each.values()) for each in limits], RATE_TARGETS[case]
    return [
        *(case.name, f"{case.unit}/s", str(drives)),
        *map(format_number, medians.values()),
        format_spread(lowest),
        min(medians, key=medians.__getitem__),
        f"{target:,}: {judge(lowest, target, errors, at_least=True)}",
    ]


def _format_variant(results: Results, variant: Holdfast) -> str:
    plain, name = variant.name, variant.with_workers(WORKERS).name
    measured, calculated = [], []
    for case in CASES:
        rounds = [row["nodes"] for row in results.select(case.name, name) if not row["errors"]]
        if not rounds:
            continue
        errors, ratios = (
            results.count_errors(case.name, name),
            results.list_ratios(case.name, name, plain),
        )
        main, drives = ([compute_share(nodes, role) for nodes in rounds] for role in (NODE, DRIVE))
        measured.append(
            [
                *(
                    case.name,
                    f"{case.connections} and {case.connections * WORKERS}",
                    f"ms/{case.unit}",
                ),
                *(
                    format_spread(results.list_values(case.name, each, "cpu_ms"))
                    for each in (plain, name)
                ),
                *(format_spread(ratios), judge(ratios, COST_TARGET, errors)),
                format_spread(results.list_ratios(case.name, name, plain, "net_cpu_ms")),
                *(format_spread(main), judge(main, MAIN_TARGET_PERCENT, errors)),
                format_spread(drives),
            ]
        )
        calculated += [_format_projection(case, rounds, count, errors) for count in DRIVE_COUNTS]
    head = [
        "case",
        "connections",
        "unit",
        "no workers",
        "workers",
        "ratio",
        f"target {COST_TARGET:g}",
        "ratio without idle cost",
    ]
    head += ["main processes, %", f"target {MAIN_TARGET_PERCENT:g} %", "drive processes, %"]
    text = format_table(f"{name} per node, measured server CPU:", head, measured)
    head = ["case", "unit", "drives per node", "total CPU", "main process", "workers"]
    head += ["drive processes", "lowest limit", "bound by", "target"]
    title = (
        f"Calculated, not measured: the limits of four nodes with {CORES} cores and {CORES} evenly "
        "loaded workers each, if a process uses at most one core, the CPU per operation stays the "
        "same, and the devices and the network keep up:"
    )
    return text + format_table(title, head, calculated)


def format_report(results: Results, variants: Sequence[Holdfast]) -> str:
    return "".join(_format_variant(results, each) for each in variants) + format_problems(results)


def main() -> int:
    parser = command.build_parser("bench.core_scaling", __doc__, [case.name for case in CASES])
    args, runner = command.parse_options(parser)
    variants = command.list_holdfast_variants(args)
    report = command.describe_setup(runner, variants)
    cases = [case for case in CASES if not args.case or case.name in args.case]
    results = measure(runner, variants, cases, args.rounds or 1)
    return command.publish(
        "workers", args.json, report + format_report(results, variants), workers=results
    )


if __name__ == "__main__":
    cli.run_main(main)
