"""Serves the bundled manual and its alert runbooks, so that operators can read them during an outage.

The `docs` directory next to this module is a symlink to the project's docs. An installed package contains copies.
"""

from __future__ import annotations

import posixpath
import re
from pathlib import Path

from markdown_it import MarkdownIt
from markdown_it.token import Token

_DOCS = Path(__file__).parent / "docs"
_ALERTS = "ALERTS"
# The names that pages have in the URLs of 0.1.0 and 0.2.0. A page that was split shows all of its parts,
# because browsers do not send the anchor that would select one.
_RELEASED_NAMES = {
    "ARCHITECTURE": "design/architecture",
    "AUDIT": "operate/audit",
    "BUCKETS": "buckets/README buckets/lifecycle buckets/events buckets/replication",
    "CHAOS": "operate/chaos",
    "CLI": "start/cli",
    "CLIENTS": "start/clients",
    "CONSOLE": "start/console",
    "DEPLOYMENT": "deploy/cluster deploy/planning deploy/network operate/monitoring reference/settings",
    "DEVELOPMENT": "design/development",
    "FAILURE_MODEL": "design/failure-model",
    "GLOSSARY": "reference/glossary",
    "GROWING": "operate/growing",
    "IAM_COMPATIBILITY": "reference/iam",
    "JOBS": "operate/jobs",
    "KUBERNETES": "deploy/kubernetes",
    "LIMITS": "reference/limits",
    "MIGRATION": "minio/migration",
    "MINIO_CLIENT": "minio/client",
    "MINIO_COMPATIBILITY": "minio/compatibility",
    "MINIO_IDENTITIES": "minio/identities",
    "OPERATIONS": "operate/troubleshooting operate/repair operate/replace operate/restart operate/pools "
    "operate/upgrade operate/backup deploy/network",
    "PERFORMANCE": "design/performance",
    "RECIPES": "deploy/recipes",
    "REPLACING_MINIO": "minio/README",
    "S3_COMPATIBILITY": "reference/s3",
    "SECURITY": "operate/security deploy/openid",
    "SINGLE_NODE": "start/single-node",
    "VAULT": "deploy/vault",
}

# Read at import time, because the disk may be unresponsive later.
_PAGES = {
    str(path.relative_to(_DOCS).with_suffix("")): path.read_text("utf-8")
    for path in _DOCS.rglob("*.md")
}
_IMAGE_TYPES = {".svg": "image/svg+xml", ".png": "image/png"}
_IMAGES = {
    str(path.relative_to(_DOCS)): (path.read_bytes(), _IMAGE_TYPES[path.suffix])
    for path in _DOCS.glob("images/*")
    if path.suffix in _IMAGE_TYPES
}


def find_image(name: str) -> tuple[bytes, str] | None:
    """Returns the content and media type of a picture such as "images/architecture.svg"."""
    return _IMAGES.get(name)


def find_runbook(alert: str) -> str:
    """Returns the Markdown section about an alert, or "" if there is none."""
    found = re.search(
        rf"^## {re.escape(alert)}\n(.*?)(?=^## |\Z)", _PAGES.get(_ALERTS, ""), re.M | re.S
    )
    return found[1].strip() if found else ""


def render_manual_page(name: str, base: str = "") -> tuple[str, str] | None:
    """Returns the title and HTML of a page such as "start/cli", or of the index for ""."""
    parts = _RELEASED_NAMES[name].split() if name in _RELEASED_NAMES else [name or "README"]
    if parts[0] not in _PAGES:
        return None
    title = _PAGES[parts[0]].partition("\n")[0].removeprefix("# ")
    return title, "".join(render_markdown(_PAGES[part], part, base) for part in parts)


def render_markdown(text: str, name: str = _ALERTS, base: str = "") -> str:
    """Renders Markdown from the page `name` as HTML, for a console at the path `base`. Embedded HTML is escaped."""
    reader = MarkdownIt("commonmark", {"html": False}).enable("table")
    tokens = reader.parse(re.sub(r"^<!--.*?-->\n", "", text, flags=re.M | re.S))
    for at, token in enumerate(tokens):
        if token.type == "heading_open":
            token.attrSet("id", _heading_anchor(tokens[at + 1].content))
        for inner in token.children or ():
            _rewrite_link(inner, name, base)
        token.children = [
            each for each in token.children or () if each.type != "image" or each.attrGet("src")
        ]
    html = str(reader.renderer.render(tokens, reader.options, {}))
    return html.replace("<pre>", '<pre tabindex="0">')  # allows keyboard scrolling


def _heading_anchor(heading: str) -> str:
    """Returns the anchor that GitHub generates for a heading."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def _rewrite_link(token: Token, name: str, base: str) -> None:
    """Rewrites links to pages and pictures to their console URLs, and disables links to other files."""
    attribute = {"link_open": "href", "image": "src"}.get(token.type)
    if attribute is None:
        return
    target = str(token.attrGet(attribute))
    file, mark, anchor = target.partition("#")
    if file:
        name = posixpath.normpath(posixpath.join(posixpath.dirname(name), file)).removesuffix(".md")
    if name in _IMAGES or (name in _PAGES and attribute == "href"):
        token.attrSet(attribute, f"{base}/manual/{name}{mark}{anchor}")
    elif attribute == "src" or not target.startswith("https://"):
        token.attrs.pop(attribute)
