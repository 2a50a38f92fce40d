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
from bench.compare.rounds import Results, Runner
from bench.compare.systems import HOLDFAST, Holdfast
from chaos.lab.linux_helpers import LabError, run_command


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
        default=2.0,
        help="how long a case starts requests (default: %(default)s)",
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
    add("--checkout", type=Path, metavar="FOLDER", help="the source tree of Holdfast B")
    add("--python", metavar="PROGRAM", help="the interpreter of Holdfast B, with the dependencies")
    return parser


def parse_options(parser: argparse.ArgumentParser) -> tuple[argparse.Namespace, Runner]:
    """Parses the command line, and exits if it is invalid or this machine cannot run the clusters."""
    args = parser.parse_args()
    if not 0 < args.seconds < math.inf or (args.rounds is not None and args.rounds < 1):
        parser.error("--rounds and --seconds must be positive")
    if not args.dir.is_dir():
        parser.error(f"--dir: {args.dir} is not a directory")
    if args.checkout and not (args.checkout / "node/cli").is_dir():
        parser.error(f"--checkout: {args.checkout} is not a Holdfast source tree")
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
        checkout=(args.checkout or first.checkout).resolve(),
        # Resolving the symbolic link would leave the virtual environment.
        python=os.path.abspath(str(shutil.which(args.python or first.python))),
    )
    return [first, second]


def describe_setup(runner: Runner, systems: Sequence[System]) -> str:
    mounts = run_command("findmnt", "-n", "-o", "FSTYPE,SOURCE", "-T", str(runner.folder))
    kind, device = mounts.splitlines()[-1].split(maxsplit=1)
    lines = [
        f"Machine: {cli.machine_name()}",
        f"Data of all systems: {kind} on {'memory, not a disk' if kind == 'tmpfs' else device}",
        *(f"{system.name}: {system.describe(runner.layout)}" for system in systems),
        f"Cases start requests for {runner.seconds:g} s. Figures are the median (lowest to highest) "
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
