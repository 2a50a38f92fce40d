"""Measures Holdfast beside MinIO, Garage and SeaweedFS, and prints Markdown: make bench. Needs root.

  python -m bench.compare                  everything
  python -m bench.compare --layout 1x1     one node with one drive, about 7 minutes
  python -m bench.compare --system holdfast --system minio --case put-4k-32 --rounds 2
  python -m bench.compare --system holdfast --case get-1m-8 --checkout ../other-version
  python -m bench.compare --system holdfast --system holdfast-workers --case link-cut

In each round, every system gets a new node or cluster and runs alone; the order rotates. --checkout, --python
and --versus add a second Holdfast, "Holdfast B". The case `workers` is bench.core_scaling. The system `floor` is
bench.compare.floor_server, which runs the cases of one drive that have a target.

Without --rounds, Holdfast and MinIO run three rounds, and Garage and SeaweedFS one, or two where a target names either.
The link cut and the workers run once. Without --system, holdfast-workers (two workers per node) runs only the link
cut. The exit status is 1 if Holdfast had errors; a missed target does not change it.
"""

from __future__ import annotations

import argparse
import sys
from dataclasses import replace

from bench import cli, core_scaling
from bench.compare import command
from bench.compare.cases import CASES, IDLE, LINK_CUT, Case
from bench.compare.cluster import FOUR_NODES, ONE_DRIVE, Layout, System
from bench.compare.meter import BRIEF_IDLE_S, IDLE_S
from bench.compare.report import format_comparison
from bench.compare.rounds import Results, Runner
from bench.compare.systems import GARAGE, SEAWEEDFS, Floor, Garage, Minio, SeaweedFS
from bench.rounds import interleave
from chaos.lab.linux_helpers import LabError

ROUNDS = 3
WORKERS_CASE = "workers"
PEERS = {"minio": Minio, "garage": Garage, "seaweedfs": SeaweedFS}
LAYOUTS = {str(layout): layout for layout in CASES}
SYSTEMS = ("holdfast", *PEERS, "holdfast-workers", "floor")


def plan_systems(args: argparse.Namespace, layout: Layout) -> list[tuple[System, list[Case]]]:
    """Returns the selected systems that are installed, each with its cases."""
    cases = [case for case in CASES[layout] if not args.case or case.name in args.case]
    variants = command.list_holdfast_variants(args)
    plan: list[tuple[System, list[Case]]] = []
    for name in dict.fromkeys(args.system or SYSTEMS):
        if name == "holdfast":
            plan += [(variant, cases) for variant in variants]
        elif name == "holdfast-workers":
            chosen = [case for case in cases if args.system or case == LINK_CUT]
            plan += [(variant.with_workers(core_scaling.WORKERS), chosen) for variant in variants]
        elif name == "floor":
            plan.append((Floor(), [case for case in cases if layout == ONE_DRIVE and case.target]))
        elif (peer := PEERS[name]()).program:
            plan.append((peer, cases))
        elif args.system:
            raise LabError(f"{peer.name} is not installed: run `make test-setup`")
        else:
            print(f"{peer.name} is skipped: to install it, run `make test-setup`", file=sys.stderr)
    return [(system, cases) for system, cases in plan if cases]


def count_default_rounds(system: System, case: Case) -> int:
    """Three rounds of everything would take too long."""
    if system.name in (GARAGE, SEAWEEDFS):
        return 2 if case.below else 1
    return 1 if case == LINK_CUT else ROUNDS


def compare(args: argparse.Namespace, runner: Runner, results: Results) -> str:
    """Measures the runner's layout into `results`, and returns its part of the report."""
    if not (plan := plan_systems(args, runner.layout)):
        return ""
    report = f"## {runner.layout} (nodes x drives)\n\n"
    report += command.describe_setup(runner, [system for system, _ in plan])
    for number, (system, cases) in interleave(plan, args.rounds or ROUNDS):
        if not args.rounds:
            cases = [case for case in cases if number < count_default_rounds(system, case)]
        if cases:
            idle_s = IDLE_S if IDLE in cases else BRIEF_IDLE_S
            runner.run_turn(results, system, cases, number, idle_s)
    names = [system.name for system, _ in plan]
    return report + format_comparison(results, names, CASES[runner.layout])


def main() -> int:
    names = dict.fromkeys(case.name for cases in CASES.values() for case in cases)
    parser = command.build_parser("bench.compare", __doc__, [*names, WORKERS_CASE])
    parser.add_argument("--system", action="append", choices=SYSTEMS, help="default: all")
    parser.add_argument(
        "--layout", action="append", choices=LAYOUTS, help="nodes x drives (default: all)"
    )
    args, runner = command.parse_options(parser)
    layouts = [LAYOUTS[name] for name in dict.fromkeys(args.layout or LAYOUTS)]
    report, results, workers = "", Results(), Results()
    for layout in layouts:
        report += compare(args, replace(runner, layout=layout), measured := Results())
        results.rows += [row | {"layout": str(layout)} for row in measured.rows]
    if FOUR_NODES in layouts and (WORKERS_CASE in args.case if args.case else not args.system):
        variants = command.list_holdfast_variants(args)
        workers = core_scaling.measure(runner, variants, core_scaling.CASES, args.rounds or 1)
        report += core_scaling.format_report(workers, variants)
    if not report:
        parser.error("the selected layouts have none of the selected cases")
    return command.publish("compare", args.json, report, comparison=results, workers=workers)


if __name__ == "__main__":
    cli.run_main(main)
