"""The options, checks and output that bench.compare and bench.core_scaling share."""

from __future__ import annotations

import argparse
import math
import os
import shutil
import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from bench import cli
from bench.compare.cluster import System
from bench.compare.rounds import BURST_SECONDS, SECONDS, Results, Runner
from bench.compare.syncs import describe_mount
from bench.compare.systems import HOLDFAST, Holdfast
from chaos.lab.linux_helpers import LabError


def parse_source_tree(text: str) -> Path:
    if not Path(text, "node/cli").is_dir():
        raise argparse.ArgumentTypeError(f"{text} is not a Holdfast source tree")
    return Path(text).resolve()


def build_parser(
    module: str, description: str | None, cases: Sequence[str]
) -> argparse.ArgumentParser:
    parser = cli.build_parser(module, description)
    add = parser.add_argument
    add("--case", action="append", choices=cases, metavar="NAME", help=" ".join(cases))
    add("--rounds", type=int, help="rounds of every selected case")
    add(
        "--seconds",
        type=float,
        help=f"how long a case starts requests (default: {SECONDS:g}, or {BURST_SECONDS:g} side by side)",
    )
    add("--dir", type=Path, default=Path("/var/tmp"), help="for the data (default: %(default)s)")
    add("--keep", action="store_true", help="keep the data and the server logs")
    add(
        "--json",
        type=cli.parse_result_path,
        metavar="FILE",
        help="default: a new file in bench-results/",
    )
    cli.add_settings_option(parser, "--env", "a setting for Holdfast")
    cli.add_settings_option(parser, "--versus", "a setting for Holdfast B")
    add(
        "--checkout", type=parse_source_tree, metavar="FOLDER", help="the source tree of Holdfast B"
    )
    add("--python", metavar="PROGRAM", help="the interpreter of Holdfast B, with the dependencies")
    return parser


def parse_options(parser: argparse.ArgumentParser) -> tuple[argparse.Namespace, Runner]:
    """Parses the command line, and exits if it is invalid or this machine cannot run the clusters."""
    args = parser.parse_args()
    if any(each is not None and not 0 < each < math.inf for each in (args.seconds, args.rounds)):
        parser.error("--rounds and --seconds must be positive")
    if not args.dir.is_dir():
        parser.error(f"--dir: {args.dir} is not a directory")
    if args.python and not shutil.which(args.python):
        parser.error(f"--python: {args.python} is not a program")
    if os.geteuid() != 0 or not shutil.which("ip"):
        raise LabError(
            "network namespaces need root and `ip` (iproute2); "
            "`python -m bench.run` measures Holdfast alone without them"
        )
    return args, Runner(folder=args.dir.resolve(), seconds=args.seconds, keep=args.keep)


def list_holdfast_variants(args: argparse.Namespace) -> list[Holdfast]:
    first = Holdfast(settings=dict(args.env))
    if not (args.versus or args.checkout or args.python):
        return [first]
    second = replace(
        first,
        name=f"{HOLDFAST} B",
        settings=dict(args.env + args.versus),
        checkout=args.checkout or first.checkout,
        # Resolving the symbolic link would leave the virtual environment.
        python=os.path.abspath(str(shutil.which(args.python or first.python))),
    )
    return [first, second]


def describe_setup(runner: Runner, systems: Sequence[System]) -> str:
    kind, device = describe_mount(runner.folder)
    lines = [
        f"Machine: {cli.machine_name()}",
        f"Data of all systems: {kind} on {'memory, not a disk' if kind == 'tmpfs' else device}",
        *(f"{system.name}: {system.describe(runner.layout)}" for system in systems),
        f"Cases start requests for {runner.seconds or SECONDS:g} s on a system that runs alone, and for "
        f"{runner.seconds or BURST_SECONDS:g} s side by side. Figures are the median (lowest to highest) "
        "of the rounds without errors; those without a range are from one round.",
    ]
    return "".join(f"- {line}\n" for line in lines) + "\n"


def publish(name: str, path: Path | None, report: str, **sections: Results) -> int:
    """Prints the report and saves it with all figures. Returns the exit status: 1 if Holdfast had errors."""
    print(report, end="")
    rows = {section: results.rows for section, results in sections.items()}
    cli.save_results(name, path, options=sys.argv[1:], report=report, **rows)
    return int(
        any(
            row["errors"] and row["system"].startswith(HOLDFAST)
            for each in rows.values()
            for row in each
        )
    )
