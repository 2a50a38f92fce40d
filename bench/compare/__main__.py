"""Measures Holdfast beside MinIO, Garage and SeaweedFS, and prints Markdown: make bench. Needs root.

  python -m bench.compare                  everything
  python -m bench.compare --layout 1x1     one node with one drive, about 7 minutes
  python -m bench.compare --system holdfast --system minio --case put-4k-32 --rounds 2
  python -m bench.compare --system holdfast --case get-1m-8 --checkout ../other-version
  python -m bench.compare --system holdfast --system holdfast-workers --case link-cut
  python -m bench.compare --layout 1x1 --suite realistic --system holdfast --system minio --release
  python -m bench.compare --layout 4x4 --system holdfast --code 2+2 --syncs --case put-4k --case range-16k

The suite `transfers` sends whole objects as root. In each round, every system gets a new node or cluster and runs
alone; the order rotates. The suite `realistic` sends the requests of applications to Holdfast and MinIO. These run side
by side, and take turns with short bursts. --side-by-side measures the transfers in that way too.

--checkout, --python and --versus add a second Holdfast, "Holdfast B". The case `workers` is bench.core_scaling. The
system `floor` is bench.compare.floor_server, which runs the transfers of one drive that have a target.

Without --rounds, Holdfast and MinIO run three rounds, and Garage and SeaweedFS one, or two where a target names either.
The link cut and the workers run once. Side by side there are five rounds, or three for idle clusters and transfers from
64 MiB, and twice as many if a case looks slower than the release. Without --system, holdfast-workers (two workers per
node) runs only the link cut. The exit status is 1 if Holdfast had errors; a missed target does not change it.
"""

from __future__ import annotations

import argparse
import re
import sys
from dataclasses import replace
from pathlib import Path

from bench import cli, core_scaling
from bench.compare import command
from bench.compare.cases import CASES, IDLE, LINK_CUT, RESTING, Case
from bench.compare.cluster import FOUR_NODES, ONE_DRIVE, Layout, System
from bench.compare.meter import BRIEF_IDLE_S, IDLE_S
from bench.compare.realistic.cases import list_realistic_cases
from bench.compare.report import format_comparison
from bench.compare.rounds import ROUNDS, Plan, Results, Runner
from bench.compare.syncs import find_tracepoint
from bench.compare.systems import (
    GARAGE,
    HOLDFAST,
    RELEASE,
    SEAWEEDFS,
    Floor,
    Garage,
    Holdfast,
    Minio,
    SeaweedFS,
)
from bench.rounds import interleave
from chaos.lab.linux_helpers import LabError

WORKERS_CASE = "workers"
PEERS = {"minio": Minio, "garage": Garage, "seaweedfs": SeaweedFS}
LAYOUTS = {str(layout): layout for layout in CASES}
SYSTEMS = ("holdfast", *PEERS, "holdfast-workers", "floor")
SUITES = ("transfers", "realistic")
FROM_HISTORY = Path()  # --release without a folder


def list_cases(layout: Layout) -> list[Case]:
    return [*CASES[layout], *list_realistic_cases(layout)]


def select_cases(args: argparse.Namespace, layout: Layout) -> list[Case]:
    return [
        case
        for case in list_cases(layout)
        if case.name in (args.case or [case.name])
        and case.name not in args.skip
        and ("realistic" if case.is_realistic else "transfers") in (args.suite or SUITES)
    ]


def find_release(folder: Path, settings: dict[str, str]) -> Holdfast:
    if folder is not FROM_HISTORY:
        return Holdfast(name=RELEASE, checkout=folder, settings=settings)
    # Imported here, because only this option needs the helpers of the tests.
    import pytest

    from tests.cluster.release import OLDEST_PEER, unpack_release

    try:
        folder = unpack_release(OLDEST_PEER)
    except (AssertionError, pytest.skip.Exception) as error:
        raise LabError(f"{error}; give --release a source tree") from None
    return Holdfast(name=RELEASE, checkout=folder, commit=OLDEST_PEER, settings=settings)


def parse_code(text: str) -> str:
    if not re.fullmatch(r"\d+\+\d+", text):
        raise argparse.ArgumentTypeError("expected K+M, such as 2+2")
    return text


def plan_systems(args: argparse.Namespace, layout: Layout) -> Plan:
    """Returns the selected systems that are installed, each with its cases."""
    cases = select_cases(args, layout)
    transfers = [case for case in cases if not case.is_realistic and case != RESTING]
    variants = command.list_holdfast_variants(args)
    plan: list[tuple[System, list[Case]]] = []
    for name in dict.fromkeys(args.system or SYSTEMS):
        if name == "holdfast":
            plan += [(variant, cases) for variant in variants]
            if args.code:
                recoded = replace(variants[0], name=f"{HOLDFAST} {args.code}", code=args.code)
                plan.append((recoded, cases))
        elif name == "holdfast-workers":
            chosen = [case for case in cases if args.system or case == LINK_CUT]
            plan += [(variant.with_workers(core_scaling.WORKERS), chosen) for variant in variants]
        elif name == "floor":
            plan.append(
                (Floor(), [case for case in transfers if layout == ONE_DRIVE and case.target])
            )
        elif (peer := PEERS[name]()).program:
            plan.append((peer, cases if name == "minio" else transfers))
        elif args.system:
            raise LabError(f"{peer.name} is not installed: run `make test-setup`")
        else:
            print(f"{peer.name} is skipped: to install it, run `make test-setup`", file=sys.stderr)
    if args.release:
        plan.append((find_release(args.release, dict(args.env)), cases))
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

    def is_side_by_side(case: Case) -> bool:
        return case.is_realistic or case == RESTING or (args.side_by_side and case != LINK_CUT)

    together = [(system, list(filter(is_side_by_side, cases))) for system, cases in plan]
    runner.run_side_by_side(results, together, args.rounds)
    for number, (system, cases) in interleave(plan, args.rounds or ROUNDS):
        cases = [case for case in cases if not is_side_by_side(case)]
        if not args.rounds:
            cases = [case for case in cases if number < count_default_rounds(system, case)]
        if cases:
            idle_s = IDLE_S if IDLE in cases else BRIEF_IDLE_S
            runner.run_turn(results, system, cases, number, idle_s)
    names = [system.name for system, _ in plan]
    return report + format_comparison(results, names, list_cases(runner.layout))


def main() -> int:
    names = dict.fromkeys(case.name for layout in CASES for case in list_cases(layout))
    parser = command.build_parser("bench.compare", __doc__, [*names, WORKERS_CASE])
    parser.add_argument("--system", action="append", choices=SYSTEMS, help="default: all")
    parser.add_argument(
        "--layout", action="append", choices=LAYOUTS, help="nodes x drives (default: all)"
    )
    add = parser.add_argument
    add("--suite", action="append", choices=SUITES, help="default: both")
    add("--skip", action="append", default=[], choices=names, metavar="NAME", help="omit a case")
    add("--side-by-side", action="store_true", help="also for the transfers, except the link cut")
    add(
        "--release",
        nargs="?",
        const=FROM_HISTORY,
        type=command.parse_source_tree,
        metavar="FOLDER",
        help=f"add {RELEASE}, from the git history or a source tree, and name the slower cases",
    )
    add("--code", type=parse_code, metavar="K+M", help="add a Holdfast with this erasure code")
    add("--syncs", action="store_true", help="count the syncs of each write; needs perf")
    args, runner = command.parse_options(parser)
    if args.syncs:
        find_tracepoint(runner.folder)
        runner = replace(runner, syncs=True)
    layouts = [LAYOUTS[name] for name in dict.fromkeys(args.layout or LAYOUTS)]
    report, results, workers = "", Results(), Results()
    for layout in layouts:
        report += compare(args, replace(runner, layout=layout), measured := Results())
        results.rows += [row | {"layout": str(layout)} for row in measured.rows]
    is_everything = not (args.system or args.suite)
    if FOUR_NODES in layouts and (WORKERS_CASE in args.case if args.case else is_everything):
        variants = command.list_holdfast_variants(args)
        workers = core_scaling.measure(runner, variants, core_scaling.CASES, args.rounds or 1)
        report += core_scaling.format_report(workers, variants)
    if not report:
        parser.error("the selected layouts have none of the selected cases")
    return command.publish("compare", args.json, report, comparison=results, workers=workers)


if __name__ == "__main__":
    cli.run_main(main)
