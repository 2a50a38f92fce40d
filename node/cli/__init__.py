"""The `holdfast` command line: runs a node or a local cluster, and administers a cluster through the admin API."""

import gc
import os
import sys

_EXIT_INTERRUPTED = 130


def main() -> None:
    """Runs the command. Ctrl-C and a closed pipe end it without a traceback, even while it loads."""
    try:
        _run(sys.argv[1:])
    except KeyboardInterrupt:
        sys.exit(_EXIT_INTERRUPTED)
    except BrokenPipeError:
        for stream in (sys.stdout, sys.stderr):  # Python flushes them again when it exits
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
        sys.exit(1)


def _run(words: list[str]) -> None:
    """A health check and the list of commands do without Typer, whose import would be most of their cost."""
    if words[:1] == ["healthcheck"]:
        from node.cli import healthcheck

        if (path := healthcheck.parse_command_line(words)) is not None:
            sys.exit(healthcheck.check_health(os.environ, path))
    if words in (["--help"], ["-h"], ["help"]):
        from node.cli.help_overview import format_overview
        from node.cli.terminal_output import print_document

        print_document(format_overview() + "\n")
        return
    gc.disable()  # imports create no garbage
    from node.cli.runner import run_command

    run_command()
