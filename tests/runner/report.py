"""Prints the CPU time of each stage and of its most expensive files: `python -m tests.runner.report RESULTS ...`."""

from __future__ import annotations

import argparse
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from tests.runner.cpu_clock import CpuClock
from tests.runner.results import START, read_results

# Seconds of CPU time for CI's cases on a 2 GHz Xeon. With the installations, they fill two cores for 50 minutes.
# Exceeding a budget fails nothing, because CPU time depends on the machine.
BUDGETS_S = {
    "core": 580,
    "simulation": 1330,
    "faults": 400,
    "containers": 420,
    "operations": 400,
    "clusters": 580,
    "interop": 1750,
}


def describe_stage(file: Path, *, rows: int, by_test: bool, budget: bool) -> Iterator[str]:
    results = read_results(file)
    tests = {each.test: each for each in results if each.test != START}
    costs = Counter({START: sum(each.cpu_s for each in results if each.test == START)})
    for name, result in tests.items():
        costs[name if by_test else name.partition("::")[0]] += result.cpu_s
    line = f"{file.stem}: {costs.total():.0f} s of CPU time for {len(tests)} tests"
    if budget and (budget_s := BUDGETS_S.get(file.stem)):
        verdict = "OVER" if costs.total() > budget_s else "within"
        line += f", {verdict} its budget of {budget_s} s"
    yield line
    yield from (f"{cpu_s:8.1f} s  {name}" for name, cpu_s in costs.most_common(rows))


def main() -> None:
    parser = argparse.ArgumentParser("python -m tests.runner.report")
    parser.add_argument("results", nargs="+", type=Path, help="such as test-results/ci/core.jsonl")
    parser.add_argument("--rows", type=int, default=10, help="for each stage; the default is 10")
    parser.add_argument("--by-test", action="store_true", help="list tests instead of files")
    parser.add_argument("--budget", action="store_true", help="compare with the budgets of CI")
    options = vars(parser.parse_args())
    for file in options.pop("results"):
        if not file.is_file():
            parser.error(f"{file} is not a file")
        print(*describe_stage(file, **options), sep="\n")
    if not CpuClock().counts_orphans:
        print("perf_event_open is not allowed here, so these times omit orphans and containers.")


if __name__ == "__main__":
    main()
