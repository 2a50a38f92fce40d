"""Formats `holdfast --help` from the catalog alone, so that it loads no command."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator, Sequence

from node.cli.catalog import ENTRIES, SECTIONS
from node.cli.terminal_output import get_terminal_width

_WIDEST = 80
_NARROWEST = 50
_INTRODUCTION = """\
Holdfast is an S3-compatible object store for one machine or a cluster.

Usage: holdfast COMMAND [ARGUMENTS] [OPTIONS]
"""
_FIRST_STEPS = """\
First steps:
  holdfast serve /data
  holdfast bucket create photos
  holdfast key create --bucket photos
"""
_CLOSING = (
    "Run `holdfast help COMMAND` for a command's options and examples.",
    "To manage a node on another machine, set HOLDFAST_ENDPOINT, HOLDFAST_ROOT_USER and HOLDFAST_ROOT_PASSWORD.",
)


def format_overview() -> str:
    lines, name_width = [_INTRODUCTION], max(map(len, ENTRIES))
    for title, entries in SECTIONS.items():
        rows = [(entry.name, entry.summary) for entry in entries]
        lines += [f"{title}:", *format_definitions(rows, name_width), ""]
    lines += [_FIRST_STEPS, *(line for text in _CLOSING for line in wrap_text(text))]
    return "\n".join(lines)


def format_definitions(rows: Sequence[tuple[str, str]], name_width: int) -> Iterator[str]:
    """Yields two columns. A name that is wider than its column gets a line of its own."""
    indent = " " * (name_width + 4)
    for name, text in rows:
        lines = wrap_text(text, indent) or [""]
        if len(name) > name_width:
            yield f"  {name}"
        else:
            lines[0] = f"  {name:<{name_width}}  {lines[0].lstrip()}"
        yield from lines


def wrap_text(text: str, indent: str = "") -> list[str]:
    return textwrap.wrap(
        " ".join(text.split()),
        max(_NARROWEST, min(get_terminal_width() or _WIDEST, _WIDEST)),
        initial_indent=indent,
        subsequent_indent=indent,
        break_long_words=False,
        break_on_hyphens=False,
    )
