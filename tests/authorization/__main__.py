"""Compares authorization with the reference evaluator for new seeds, or repeats one seed."""

import argparse
import itertools
import secrets
import sys
import time
from collections import Counter
from concurrent.futures import BrokenExecutor, ProcessPoolExecutor

from tests.authorization.reference import Rule
from tests.authorization.run import check_seed, property_of
from tests.sim.__main__ import parse_duration


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.authorization", description=__doc__)
    parser.add_argument("--budget", type=parse_duration, default=60.0, help="such as 60s or 20m")
    parser.add_argument("--seed", type=int, help="run only this seed")
    args = parser.parse_args()
    first = secrets.randbelow(1 << 31) if args.seed is None else args.seed
    began, by_rule, failed = time.monotonic(), Counter(), []
    # A stopped node leaves memory and descriptors to the exit of its process, so the process is replaced regularly.
    pool = ProcessPoolExecutor(1, max_tasks_per_child=8)
    for seed in itertools.count(first):
        try:
            counts = pool.submit(check_seed, seed).result()
        except BrokenExecutor:
            raise
        except Exception as error:
            print(error.__cause__ or error, file=sys.stderr)  # the cause is the original traceback
            failed.append(seed)
        else:
            by_rule.update(rule for _, rule in counts.elements())
            print(
                f"seed {seed}: {counts.total()} decisions, {property_of(seed).__name__}", flush=True
            )
        if args.seed is not None or time.monotonic() - began >= args.budget:
            break
    pool.shutdown()
    for rule in Rule:
        print(f"{by_rule[rule]:9} {rule.value}")
    allowed = sum(count for rule, count in by_rule.items() if rule.allows)
    print(f"seeds      {seed - first + 1} ({first} to {seed}) in {time.monotonic() - began:.0f} s")
    print(f"decisions  {by_rule.total()} ({allowed} allowed)")
    print(f"failed     {', '.join(map(str, failed)) or 'none'}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
