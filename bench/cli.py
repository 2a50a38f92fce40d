"""What the benchmark commands share: options, result files, and a clean exit after a failure or a signal."""

from __future__ import annotations

import argparse
import json
import os
import platform
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from chaos.http_client import UnexpectedResponse
from chaos.lab.linux_helpers import LabError

RESULTS = Path(__file__).resolve().parents[1] / "bench-results"
_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def build_parser(module: str, description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=f"python -m {module}", description=description)
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    return parser


def _parse_setting(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not (name and equals):
        raise argparse.ArgumentTypeError("expected KEY=VALUE")
    return name, value


def add_settings_option(parser: argparse.ArgumentParser, name: str, text: str) -> None:
    parser.add_argument(
        name, action="append", type=_parse_setting, default=[], metavar="KEY=VALUE", help=text
    )


def parse_result_path(text: str) -> Path:
    """Refuses an unusable path at the start, rather than losing the results at the end."""
    path = Path(text).absolute()
    nearest = next(each for each in (path, *path.parents) if os.path.exists(each))
    if (
        path.is_dir()
        or not (nearest == path or nearest.is_dir())
        or not os.access(nearest, os.W_OK)
    ):
        raise argparse.ArgumentTypeError(f"cannot write a file at {text}")
    return path


def machine_name() -> str:
    """Returns the host name and CPU model. Results are compared only between runs with the same value."""
    found = re.search(r"model name\s*:(.*)", Path("/proc/cpuinfo").read_text())
    model = found[1].strip() if found else platform.processor() or platform.machine()
    return f"{platform.node()}, {os.cpu_count()} x {model}"


def write_json(path: Path, content: object) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(content, indent=1))


def save_results(name: str, path: Path | None = None, /, **content: object) -> None:
    """Saves `content` with the time and the machine, by default in a new file in RESULTS."""
    stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    path = path or RESULTS / f"{name}-{stamp}.json"
    write_json(path, {"at": stamp, "machine": machine_name(), **content})
    print(f"results saved in {path}", file=sys.stderr)


def _stop_once(_number: int, _frame: object) -> None:
    """Interrupts the benchmark, and ignores further signals so that the clean-up can finish."""
    for number in _STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    raise KeyboardInterrupt


def run_main(main: Callable[[], int | None]) -> None:
    for number in _STOP_SIGNALS:
        if (number, signal.getsignal(number)) != (signal.SIGHUP, signal.SIG_IGN):  # nohup
            signal.signal(number, _stop_once)
    try:
        sys.exit(main())
    except (LabError, UnexpectedResponse, subprocess.TimeoutExpired) as error:
        sys.exit(f"bench: {error}")
    except KeyboardInterrupt:
        sys.exit("bench: interrupted")
