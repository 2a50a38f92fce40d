"""Compares the CPU time of `holdfast --help` and `holdfast status` between checkouts.

    python -m bench.start_up . ../older-checkout

It starts a node of the first checkout, and runs the commands of all checkouts in turn with this interpreter.
"""

from __future__ import annotations

import argparse
import os
import resource
import secrets
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path

_PROGRAM = (sys.executable, "-P", "-m", "node.cli")
_START_S = 120.0


def measure_cpu_ms(tree: Path, command: str, environ: dict[str, str]) -> float:
    """Returns the user and system time of one run."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(
        [*_PROGRAM, command],
        env=environ | {"PYTHONPATH": str(tree)},
        capture_output=True,
        check=True,
    )
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return 1000 * (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)


def wait_until_ready(tree: Path, environ: dict[str, str]) -> None:
    deadline = time.monotonic() + _START_S
    while True:
        try:
            measure_cpu_ms(tree, "status", environ)
        except subprocess.CalledProcessError as error:
            if time.monotonic() > deadline:
                sys.exit(f"the node did not start: {error.stderr.decode()}")
            time.sleep(0.5)
        else:
            return


def compare(trees: list[Path], runs: int, environ: dict[str, str]) -> None:
    times: dict[tuple[str, Path], list[float]] = defaultdict(list)
    for _ in range(runs + 1):
        for command in ("--help", "status"):
            for tree in trees:
                times[command, tree].append(measure_cpu_ms(tree, command, environ))
    # The first run compiles the modules, which an installation has done in advance.
    medians = {case: statistics.median(values[1:]) for case, values in times.items()}
    for (command, tree), median in medians.items():
        share = medians[command, trees[0]] / median
        note = "" if tree == trees[0] else f" (the first checkout needs {share:.0%} of this)"
        print(f"{command:<7} {median:6.1f} ms  {tree}{note}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("checkouts", nargs="+", type=lambda text: Path(text).resolve())
    parser.add_argument("--runs", type=int, default=21)
    parser.add_argument("--port", type=int, default=19000, help="the first of three free ports")
    parser.add_argument(
        "--stored-credentials",
        action="store_true",
        help="let the node generate its credentials, and the commands find them",
    )
    options = parser.parse_args()
    environ = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("HOLDFAST_", "PYTHON"))
    }
    if not options.stored_credentials:
        environ |= {"HOLDFAST_ROOT_USER": "bench", "HOLDFAST_ROOT_PASSWORD": secrets.token_hex(16)}
    with tempfile.TemporaryDirectory() as folder:
        environ |= {"HOME": folder, "PYTHONPYCACHEPREFIX": f"{folder}/bytecode"}
        addresses = [
            f"--{name}-listen=127.0.0.1:{options.port + offset}"
            for offset, name in enumerate(("s3", "console", "peer"))
        ]
        with subprocess.Popen(
            [*_PROGRAM, "serve", f"{folder}/data", "--workers=1", *addresses],
            env=environ | {"PYTHONPATH": str(options.checkouts[0])},
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        ) as node:
            try:
                environ["HOLDFAST_ENDPOINT"] = f"http://127.0.0.1:{options.port}"
                wait_until_ready(options.checkouts[0], environ)
                compare(options.checkouts, options.runs, environ)
            finally:
                node.terminate()


if __name__ == "__main__":
    main()
