"""Runs fuzz targets with atheris. Corpora, logs and failing inputs are kept in var/fuzz/TARGET/."""

import argparse
import multiprocessing
import os
import re
import sys
from pathlib import Path

from tests.fuzz import TARGETS, load_target

FOLDER = Path(__file__).resolve().parents[2] / "var/fuzz"
INSTRUMENTED = ["iam", "node", "python_multipart", "zipfile"]


def fuzz(name, seconds):
    """Runs in a process of its own, because libFuzzer never returns."""
    import atheris

    folder = FOLDER / name
    with (folder / "log").open("w") as log:
        os.dup2(log.fileno(), 1)
        os.dup2(log.fileno(), 2)
    with atheris.instrument_imports(include=INSTRUMENTED):
        target = load_target(name)
    for number, data in enumerate([*target.SEEDS, *target.FINDINGS.values()]):
        (folder / f"corpus/seed-{number}").write_bytes(data)
    options = [
        f"-max_total_time={seconds}",
        f"-artifact_prefix={folder}/",
        "-max_len=32768",
        "-rss_limit_mb=512",
        "-timeout=20",
        "-print_final_stats=1",
    ]
    if tokens := getattr(target, "TOKENS", ()):
        escaped = ("".join(f"\\x{byte:02x}" for byte in token) for token in tokens)
        (folder / "tokens").write_text("".join(f'"{token}"\n' for token in escaped))
        options.append(f"-dict={folder}/tokens")

    def check(data):
        try:
            target.check(data)
        except Exception:
            (folder / "failed").write_bytes(data)
            print(f"the input is in {folder / 'failed'}", flush=True)
            raise

    atheris.Setup([name, *options, str(folder / "corpus")], check)
    atheris.Fuzz()


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    parser.add_argument("targets", nargs="*", help=f"default: {' '.join(TARGETS)}")
    parser.add_argument("--seconds", type=int, default=180, help="for each target")
    arguments = parser.parse_args()
    if unknown := set(arguments.targets) - set(TARGETS):
        parser.error(f"no target {', '.join(sorted(unknown))}; choose from {', '.join(TARGETS)}")
    failed = False
    for name in arguments.targets or TARGETS:
        (FOLDER / name / "corpus").mkdir(parents=True, exist_ok=True)
        (FOLDER / name / "log").write_text("")
        process = multiprocessing.get_context("fork").Process(
            target=fuzz, args=(name, arguments.seconds)
        )
        process.start()
        process.join()
        log = (FOLDER / name / "log").read_text(errors="replace")
        done = re.search(r"Done (\d+) runs in (\d+) second", log)
        if process.exitcode == 0 and done:
            print(f"{name}: {int(done[1]):,} executions in {done[2]} s, no finding", flush=True)
        else:
            failed = True
            print(log[-4000:])
            print(f"{name}: FAILED. Fix it, and add the input to its FINDINGS.", flush=True)
    return failed


if __name__ == "__main__":
    sys.exit(main())
