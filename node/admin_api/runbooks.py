"""The manual as it is installed with the program: what alerts mean and what to do, readable when nothing else is.

`docs` beside this module leads to the project's own pages; an installed package has copies of them.
"""

from __future__ import annotations

import re
from pathlib import Path

from markdown_it import MarkdownIt
from markdown_it.token import Token

_DOCS = Path(__file__).parent / "docs"
_ALERTS = "ALERTS"


# All of them, read when the console is loaded: later their disk may not answer.
_PAGES = {path.stem: path.read_text("utf-8") for path in sorted(_DOCS.glob("*.md"))}


def runbook(alert: str) -> str:
    """The part about an alert, as Markdown; "" where there is none."""
    found = re.search(
        rf"^## {re.escape(alert)}\n(.*?)(?=^## |\Z)", _PAGES.get(_ALERTS, ""), re.M | re.S
    )
    return found[1].strip() if found else ""


def page(name: str) -> str | None:
    """A page of the manual as HTML. None: there is none."""
    text = _PAGES.get(name)
    return None if text is None else shown(text, name)


def shown(text: str, name: str = _ALERTS) -> str:
    """Markdown of ours as HTML; HTML within it stays text. `name`: of the page that it is from."""
    reader = MarkdownIt("commonmark", {"html": False}).enable("table")
    tokens = reader.parse(re.sub(r"^<!--.*?-->\n", "", text, flags=re.M | re.S))
    for at, token in enumerate(tokens):
        if token.type == "heading_open":
            token.attrSet("id", _anchor(tokens[at + 1].content))
        for inner in token.children or ():
            _lead(inner, name)
        token.children = [each for each in token.children or () if each.type != "image"]
    html = str(reader.renderer.render(tokens, reader.options, {}))
    return html.replace("<pre>", '<pre tabindex="0">')  # for those who scroll it by keys


def _anchor(heading: str) -> str:
    """As the project's host makes them of headings."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def _lead(token: Token, name: str) -> None:
    """Links between pages lead to where they are here; those to other files lead nowhere."""
    if token.type != "link_open":
        return
    target = str(token.attrGet("href"))
    found = re.fullmatch(r"(?:([A-Z0-9_]+)\.md)?(#[\w-]+)?", target)
    if found is not None and (found[1] or name) in _PAGES:
        token.attrSet("href", f"/manual/{found[1] or name}{found[2] or ''}")
    elif not target.startswith("https://"):
        token.attrs.pop("href")
