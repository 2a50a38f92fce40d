"""Measures each case at a size and at ten times that size. Exits with 1 if a case fails or misses a target."""

from __future__ import annotations

import argparse
import dataclasses

import bench.scale
from bench import cli
from bench.scale.frame import GROWTH, CaseSkipped, find_cases, format_table, run_case


def build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m bench.scale", description=__doc__)
    add = parser.add_argument
    add("--only", action="append", default=[], metavar="CASE", help="AREA or AREA.CASE; repeatable")
    add("--size", choices=["small", "default", "full"], default="default")
    add("--at", type=int, metavar="N", help="measure at this one size, without a ratio")
    add(
        "--json",
        type=cli.parse_result_path,
        metavar="FILE",
        help="also write the results to this file",
    )
    add("--list", action="store_true", help="print the cases and their sizes, and exit")
    return parser


def main(argv: list[str] | None = None) -> int:
    parser = build_parser()
    args = parser.parse_args(argv)
    try:
        cases = find_cases(bench.scale, args.only)
    except LookupError as error:
        parser.error(f"{error}; see --list")
    if args.at is not None and args.at < 1:
        parser.error("--at must be at least 1")
    results = []
    for name, case in cases.items():
        size = getattr(case.sizes, args.size)
        sizes = [args.at] if args.at else [size, GROWTH * size]
        print(f"{name}: {' and '.join(f'{n:,}' for n in sizes)} {case.counts}", flush=True)
        if args.list:
            continue
        try:
            results.append(run_case(name, case, sizes))
        except CaseSkipped as reason:
            print(f"  skipped: {reason}", flush=True)
            continue
        print(f"  took {results[-1].elapsed_s:.0f} s", flush=True)
        if args.json:  # after every case, so that an interrupted run keeps its results
            cli.write_json(args.json, list(map(dataclasses.asdict, results)))
    if results:
        print(f"\n{format_table(results)}")
    if args.size == "small" and not args.at:
        print("Small sizes only show that the cases run; their figures are mostly noise.")
        return int(any(result.error for result in results))
    return 0 if all(result.has_passed for result in results) else 1


if __name__ == "__main__":
    cli.run_main(main)
