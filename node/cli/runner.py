"""Runs a command, and turns its errors into messages and exit codes."""

from __future__ import annotations

import gc
import sys

from node.base.errors import ConfigError, InvalidConfig
from node.cli.client import RequestFailed
from node.cli.loader import build_app_for
from node.cli.minio_command_line import normalize_minio_command_line
from node.cli.terminal_output import enable_output_escaping, print_line

EXIT_FAILED = 1
EXIT_CONFIG = 2


def run_command() -> None:
    """Runs the command. Exits with code 2 on a configuration error and code 1 on a failed request."""
    enable_output_escaping()
    try:
        words = normalize_minio_command_line(sys.argv[1:])
        app = build_app_for(words)
        gc.freeze()  # no collection scans the modules, not even the one at exit
        gc.enable()
        app(words)
    except InvalidConfig as error:
        print_line("holdfast: invalid configuration:", err=True)
        for problem in error.problems:
            print_line(f"  - {problem}", err=True)
        sys.exit(EXIT_CONFIG)
    except ConfigError as error:
        # Each problem in the operator's input has its own line.
        for line in f"holdfast: {error}".split("\n"):
            print_line(line, err=True)
        sys.exit(EXIT_CONFIG)
    except RequestFailed as error:
        print_line(f"holdfast: {error}", err=True)
        sys.exit(EXIT_FAILED)
