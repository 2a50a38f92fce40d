"""Formats Markdown that GitHub, the site and the console render alike."""

import re
from collections.abc import Iterable, Sequence
from pathlib import Path

import jinja2


def render_template(name: str, **values: object) -> str:
    text = (Path(__file__).parent / "templates" / name).read_text("utf-8")
    environment = jinja2.Environment(undefined=jinja2.StrictUndefined, keep_trailing_newline=True)
    return environment.from_string(text).render(values)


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
