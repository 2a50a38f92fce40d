"""Serves the bundled manual and its alert runbooks, so that operators can read them during an outage.

The `docs` directory next to this module is a symlink to the project's docs. An installed package contains copies.
"""

from __future__ import annotations

import re
from pathlib import Path

from markdown_it import MarkdownIt
from markdown_it.token import Token

_DOCS = Path(__file__).parent / "docs"
_ALERTS = "ALERTS"


# Read at import time, because the disk may be unresponsive later.
_PAGES = {path.stem: path.read_text("utf-8") for path in sorted(_DOCS.glob("*.md"))}


def find_runbook(alert: str) -> str:
    """Returns the Markdown section about an alert, or "" if there is none."""
    found = re.search(
        rf"^## {re.escape(alert)}\n(.*?)(?=^## |\Z)", _PAGES.get(_ALERTS, ""), re.M | re.S
    )
    return found[1].strip() if found else ""


def render_manual_page(name: str) -> str | None:
    text = _PAGES.get(name)
    return None if text is None else render_markdown(text, name)


def render_markdown(text: str, name: str = _ALERTS) -> str:
    """Renders Markdown from the page `name` as HTML. Embedded HTML is escaped."""
    reader = MarkdownIt("commonmark", {"html": False}).enable("table")
    tokens = reader.parse(re.sub(r"^<!--.*?-->\n", "", text, flags=re.M | re.S))
    for at, token in enumerate(tokens):
        if token.type == "heading_open":
            token.attrSet("id", _heading_anchor(tokens[at + 1].content))
        for inner in token.children or ():
            _rewrite_link(inner, name)
        token.children = [each for each in token.children or () if each.type != "image"]
    html = str(reader.renderer.render(tokens, reader.options, {}))
    return html.replace("<pre>", '<pre tabindex="0">')  # allows keyboard scrolling


def _heading_anchor(heading: str) -> str:
    """Returns the anchor that GitHub generates for a heading."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def _rewrite_link(token: Token, name: str) -> None:
    """Rewrites links between pages to their console URLs, and disables links to other files."""
    if token.type != "link_open":
        return
    target = str(token.attrGet("href"))
    found = re.fullmatch(r"(?:([A-Z0-9_]+)\.md)?(#[\w-]+)?", target)
    if found is not None and (found[1] or name) in _PAGES:
        token.attrSet("href", f"/manual/{found[1] or name}{found[2] or ''}")
    elif not target.startswith("https://"):
        token.attrs.pop("href")
