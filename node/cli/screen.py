"""What commands print on: a terminal, whatever it can show, or a pipe that a program reads."""

from __future__ import annotations

import io
import sys

from rich.console import Console
from rich.table import Column, Table

_PIPE_COLUMNS = 10_000  # wider than any row: each stays one line


def screen() -> Console:
    """Names of users, buckets and files are printed as they are: nothing in them is markup or an emoji."""
    return Console(
        soft_wrap=True,
        highlight=False,
        markup=False,
        emoji=False,
        width=None if sys.stdout.isatty() else _PIPE_COLUMNS,
    )


def table(*heads: str) -> Table:
    """Columns without lines around them. What is too long for a terminal is folded, never cut: its end matters."""
    return Table(*(Column(head, overflow="fold") for head in heads), box=None, pad_edge=False)


def use_known_characters() -> None:
    """A terminal that is not Unicode gets what it lacks as \\xe9 or \\u2026, and no command fails on it."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and not stream.encoding.lower().startswith("utf"):
            stream.reconfigure(errors="backslashreplace")
