"""Output helpers for terminals and pipes."""

from __future__ import annotations

import io
import sys

from rich.console import Console
from rich.table import Column, Table

_PIPE_COLUMNS = 10_000  # wider than any row, so that rows are never wrapped


def make_plain_console() -> Console:
    """Returns a console that prints names literally, without interpreting markup or emoji codes."""
    return Console(
        soft_wrap=True,
        highlight=False,
        markup=False,
        emoji=False,
        width=None if sys.stdout.isatty() else _PIPE_COLUMNS,
    )


def make_table(*heads: str) -> Table:
    """Returns a borderless table that wraps long cells instead of truncating them."""
    return Table(*(Column(head, overflow="fold") for head in heads), box=None, pad_edge=False)


def enable_output_escaping() -> None:
    """Makes a non-Unicode terminal print unsupported characters as escape sequences instead of failing."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and not stream.encoding.lower().startswith("utf"):
            stream.reconfigure(errors="backslashreplace")
