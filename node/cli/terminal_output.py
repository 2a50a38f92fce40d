"""Prints for every command. Names and messages come from users and servers, so all text is escaped here."""

from __future__ import annotations

import io
import sys
from typing import Any

import typer
from rich.console import Console
from rich.table import Column, Table
from rich.text import Text

from node.observe.escaping import escape_document, escape_line

_PIPE_COLUMNS = 10_000  # wider than any row, so that rows are never wrapped


def print_line(text: str = "", *, err: bool = False) -> None:
    """Prints exactly one line: a line break in `text` is escaped too."""
    typer.echo(escape_line(text), err=err)


def print_document(text: str) -> None:
    """Prints JSON, TOML or a script, with its own line ends and without changing what it means."""
    typer.echo(escape_document(text), nl=False)


class _EscapingConsole(Console):
    def render_str(self, text: str, **options: Any) -> Text:
        """Rich calls this for every string that it prints or measures, including the cells of tables."""
        return super().render_str(escape_line(text), **options)


def make_plain_console(*, err: bool = False) -> Console:
    """Returns a console that prints each string as one line, without interpreting markup or emoji codes."""
    return _EscapingConsole(
        stderr=err,
        soft_wrap=not err,  # progress displays must know their height
        highlight=False,
        markup=False,
        emoji=False,
        width=None if err or sys.stdout.isatty() else _PIPE_COLUMNS,
    )


def make_text(text: str, style: str = "") -> Text:
    """Returns one line for a coloured cell or a spinner."""
    return Text(escape_line(text), style=style)


def make_table(*heads: str) -> Table:
    """Returns a borderless table that wraps long cells instead of truncating them."""
    return Table(*(Column(head, overflow="fold") for head in heads), box=None, pad_edge=False)


def enable_output_escaping() -> None:
    """Makes a non-Unicode terminal print unsupported characters as escape sequences instead of failing."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and not stream.encoding.lower().startswith("utf"):
            stream.reconfigure(errors="backslashreplace")
