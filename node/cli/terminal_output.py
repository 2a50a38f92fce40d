"""Prints for every command. Names and messages come from users and servers, so all text is escaped here.

Only progress displays use Rich, because importing it takes longer than most commands.
"""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Iterator
from itertools import zip_longest
from typing import TYPE_CHECKING, Any

from node.base.escaping import escape_document, escape_line

if TYPE_CHECKING:
    import rich.console
    import rich.text

_GAP = "  "
_STYLES = {"bold": "1", "dim": "2", "red": "31", "green": "32", "yellow": "33"}


def print_line(text: str = "", *, err: bool = False) -> None:
    """Prints exactly one line: a line break in `text` is escaped too."""
    print(f"{escape_line(text)}\n", end="", file=sys.stderr if err else sys.stdout, flush=True)


def print_document(text: str) -> None:
    """Prints JSON, TOML or a script, with its own line ends and without changing what it means."""
    print(escape_document(text), end="", flush=True)


class Text:
    """One line with a colour, for a cell or a spinner."""

    def __init__(self, text: str, style: str = "") -> None:
        self.plain, self.style = escape_line(text), style

    def __str__(self) -> str:
        return self.plain

    def __rich__(self) -> rich.text.Text:
        from rich.text import Text

        return Text(self.plain, style=self.style)


class Table:
    """Columns without borders. On a terminal, long cells wrap instead of being cut off."""

    def __init__(self, *heads: str) -> None:
        self._rows = [[Text(head, "bold") for head in heads]]

    @property
    def row_count(self) -> int:
        return len(self._rows) - 1

    def add_row(self, *cells: str | Text) -> None:
        self._rows.append([cell if isinstance(cell, Text) else Text(cell) for cell in cells])

    def format_lines(self, width: int, *, has_colours: bool) -> Iterator[str]:
        columns = zip_longest(*self._rows, fillvalue=Text(""))
        widths = [max(_measure(cell.plain) for cell in column) for column in columns]
        while sum(widths) + len(_GAP) * (len(widths) - 1) > width and max(widths) > 2:
            widths[widths.index(max(widths))] -= 1
        for row in self._rows:
            cells = [_wrap(cell.plain, size) for cell, size in zip(row, widths, strict=False)]
            for pieces in zip_longest(*cells, fillvalue=""):
                yield _GAP.join(
                    _paint(piece, cell.style if has_colours else "")
                    + " " * (size - _measure(piece))
                    for piece, cell, size in zip(pieces, row, widths, strict=False)
                ).rstrip()


class Console:
    """Prints lines and tables to standard output, in colour if that is a terminal."""

    def print(self, shown: str | Text | Table = "", *, style: str = "") -> None:
        has_colours = (
            sys.stdout.isatty()
            and not os.environ.get("NO_COLOR")
            and os.environ.get("TERM") != "dumb"
        )
        if isinstance(shown, Table):
            width = get_terminal_width() or sys.maxsize
            lines = list(shown.format_lines(width, has_colours=has_colours))
        else:
            text = shown if isinstance(shown, Text) else Text(shown, style)
            lines = [_paint(text.plain, text.style if has_colours else "")]
        print("".join(f"{line}\n" for line in lines), end="", flush=True)


def make_plain_console() -> Console:
    return Console()


def make_text(text: str, style: str = "") -> Text:
    return Text(text, style)


def make_table(*heads: str) -> Table:
    return Table(*heads)


def make_progress_console() -> rich.console.Console:
    """Returns a console for spinners and progress bars on standard error, which interprets no markup."""
    from rich.console import Console

    class EscapingConsole(Console):
        def render_str(self, text: str, **options: Any) -> rich.text.Text:
            """Rich calls this for every string that it prints or measures."""
            return super().render_str(escape_line(text), **options)

    return EscapingConsole(stderr=True, highlight=False, markup=False, emoji=False)


def get_terminal_width() -> int:
    """Returns the number of columns, or 0 if standard output is not a terminal."""
    if not sys.stdout.isatty():
        return 0
    import shutil

    return shutil.get_terminal_size().columns


def enable_output_escaping() -> None:
    """Makes a non-Unicode terminal print unsupported characters as escape sequences instead of failing."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and not stream.encoding.lower().startswith("utf"):
            stream.reconfigure(errors="backslashreplace")


def _paint(text: str, style: str) -> str:
    codes = ";".join(_STYLES[name] for name in style.split())
    return f"\x1b[{codes}m{text}\x1b[0m" if codes and text else text


def _measure(text: str) -> int:
    """Returns the number of terminal columns that the text takes."""
    if text.isascii():
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)


def _wrap(text: str, width: int) -> list[str]:
    if _measure(text) <= width:
        return [text]
    import textwrap

    # A character takes at most two columns.
    characters = width if _measure(text) <= len(text) else width // 2
    return textwrap.wrap(text, characters, break_on_hyphens=False)
