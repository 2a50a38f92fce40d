"""Generates the index of the design decisions from their titles."""

from scripts.docs import ROOT
from scripts.docs.markup import format_table

_HEAD = """\
# Design decisions

Each record gives the context of a decision, its consequences, and the tests or benchmarks that prove it. Read the
[architecture](../design/architecture.md) first. `make docs` generates this index.

"""


def render_page() -> str:
    rows = []
    for path in sorted(ROOT.glob("docs/decisions/[0-9]*.md")):
        number, title = path.read_text("utf-8").splitlines()[0].removeprefix("# ").split(": ", 1)
        rows.append((number, f"[{title}]({path.name})"))
    return _HEAD + format_table(("number", "decision"), rows)
