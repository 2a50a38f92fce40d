"""The `holdfast` command line: runs a node or a local cluster, and administers a cluster through the admin API."""

import gc
import os
import sys


def main() -> None:
    """Runs the command. A container's health check runs often, so it skips the import of all other commands."""
    from node.cli import healthcheck

    path = healthcheck.parse_command_line(sys.argv[1:])
    if path is not None:
        sys.exit(healthcheck.check_health(os.environ, path))
    gc.disable()  # imports create no garbage
    from node.cli.runner import run_command

    gc.freeze()  # no collection scans the modules, not even the one at exit
    gc.enable()
    run_command()
