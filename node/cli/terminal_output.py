"""Prints for every command. Names and messages come from users and servers, so all text is escaped here.

Rich is imported on demand, because it would multiply the cost of a health check.
"""

from __future__ import annotations

import io
import sys
from typing import TYPE_CHECKING, Any

from node.base.escaping import escape_document, escape_line

if TYPE_CHECKING:
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

_PIPE_COLUMNS = 10_000  # wider than any row, so that rows are never wrapped


def print_line(text: str = "", *, err: bool = False) -> None:
    """Prints exactly one line: a line break in `text` is escaped too."""
    print(f"{escape_line(text)}\n", end="", file=sys.stderr if err else sys.stdout, flush=True)


def print_document(text: str) -> None:
    """Prints JSON, TOML or a script, with its own line ends and without changing what it means."""
    print(escape_document(text), end="", flush=True)


def make_plain_console(*, err: bool = False) -> Console:
    """Returns a console that prints each string as one line, without interpreting markup or emoji codes."""
    from rich.console import Console

    class EscapingConsole(Console):
        def render_str(self, text: str, **options: Any) -> Text:
            """Rich calls this for every string that it prints or measures, including the cells of tables."""
            return super().render_str(escape_line(text), **options)

    return EscapingConsole(
        stderr=err,
        soft_wrap=not err,  # progress displays must know their height
        highlight=False,
        markup=False,
        emoji=False,
        width=None if err or sys.stdout.isatty() else _PIPE_COLUMNS,
    )


def make_text(text: str, style: str = "") -> Text:
    """Returns one line for a coloured cell or a spinner."""
    from rich.text import Text

    return Text(escape_line(text), style=style)


def make_table(*heads: str) -> Table:
    """Returns a borderless table that wraps long cells instead of truncating them."""
    from rich.table import Column, Table

    return Table(*(Column(head, overflow="fold") for head in heads), box=None, pad_edge=False)


def enable_output_escaping() -> None:
    """Makes a non-Unicode terminal print unsupported characters as escape sequences instead of failing."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and not stream.encoding.lower().startswith("utf"):
            stream.reconfigure(errors="backslashreplace")
