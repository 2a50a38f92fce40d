"""Formats Markdown that GitHub, the site and the console render alike."""

import re
from collections.abc import Iterable, Sequence


def format_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = (header, ["---"] * len(header), *rows)
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def format_names(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def format_help(text: str) -> str:
    """Puts a help text on one line. Example URLs become code, and markup outside code spans is escaped."""
    parts = " ".join(text.split()).split("`")
    for at in range(0, len(parts), 2):
        escaped = re.sub(r"[*|\[\]]", r"\\\g<0>", parts[at]).replace("<", "&lt;")
        parts[at] = re.sub(r"[\w=]+://\S*[\w/]", r"`\g<0>`", escaped)
    return "`".join(parts)
