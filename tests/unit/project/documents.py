"""Parses the documentation for its tests, and generates the expected rows of its computed tables."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from textwrap import dedent

from erasure.geometry import Tolerance, compute_tolerance
from tests import ROOT

DOCUMENTS = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")])
_BLOCK = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)  # also when indented


@dataclass(frozen=True, slots=True)
class Block:
    """A fenced code block. `language` is "" for none."""

    language: str
    text: str


def read_document(name: str) -> str:
    return (ROOT / name).read_text(encoding="utf-8")


def parse_blocks(text: str) -> list[Block]:
    return [Block(language, dedent(body)) for _, language, body in _BLOCK.findall(text)]


def strip_blocks(text: str) -> str:
    """Returns the text without fenced blocks."""
    return _BLOCK.sub("", text)


def fenced_text(text: str) -> str:
    """Returns only the fenced blocks."""
    return "\n".join(match[0] for match in _BLOCK.finditer(text))


def code_spans(text: str) -> list[str]:
    return re.findall(r"`([^`\n]+)`", strip_blocks(text))


def find_table(text: str, header: str) -> list[str]:
    """Returns the rows of the table with this header line."""
    lines = text.splitlines()
    start = lines.index(header)
    assert re.fullmatch(r"\|( --- \|)+", lines[start + 1]), f"no table below {header}"
    rows = []
    for line in lines[start + 2 :]:
        if not line.startswith("|"):
            break
        rows.append(line)
    return rows


def split_cells(row: str) -> list[str]:
    return [cell.strip() for cell in row.strip("|").split("|")]


def heading_anchors(text: str) -> set[str]:
    """Returns the anchors that GitHub gives the headings."""
    headings = re.findall(r"^#+ (.+)$", strip_blocks(text), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", h.lower()).replace(" ", "-") for h in headings}


def find_commands(text: str) -> Iterator[list[str]]:
    """Yields the words of each `holdfast` command in code blocks and code spans."""
    lines = [line for block in parse_blocks(text) for line in block.text.splitlines()]
    for line in (*lines, *code_spans(text)):
        match = re.match(r"(?:.*\bexec node\d )?(?:\S*/bin/)?holdfast +(\S.*)", line.strip())
        if match is not None:
            yield match[1].partition("#")[0].split()


# ---- what tables should say ------------------------------------------------------------------------
GEOMETRIES_HEADER = (
    "| nodes x drives | stripe | usable | reads survive losing | writes survive losing | parity |"
)
# nodes, drives of each, parity (None: the default)
GEOMETRIES = (
    (4, 4, None), (4, 4, 6), (4, 4, 4), (4, 1, None), (3, 4, None),
    (1, 4, None), (6, 4, None), (8, 4, None), (4, 24, None), (1, 60, None), (16, 4, None),
)  # fmt: skip


def geometry_rows() -> list[str]:
    """A row for each of GEOMETRIES, by erasure.geometry.tolerance."""
    return [_geometry_row(compute_tolerance(*shape), shape[2]) for shape in GEOMETRIES]


def _geometry_row(found: Tolerance, parity: int | None) -> str:
    sets = "" if found.sets == 1 else f" ({found.sets} sets)"
    choice = "default" if parity is None else f"`HOLDFAST_PARITY={parity}`"
    return (
        f"| {found.nodes} x {found.drives_per_node} "
        f"| {found.geometry.k}+{found.geometry.m}{sets} "
        f"| {found.usable_fraction:.0%} "
        f"| {_lost(found.read_nodes_dark, found.read_spare_drives, found.max_offline_drives_for_reads)} "
        f"| {_lost(found.write_nodes_dark, found.write_spare_drives, found.max_offline_drives_for_writes)} "
        f"| {choice} |"
    )


def _lost(nodes: int, spare: int, drives: int) -> str:
    if not nodes:
        return _many(drives, "drive")
    more = f" and {_many(spare, 'drive')}" if spare else ""
    return f"{_many(nodes, 'node')}{more}, or {_many(drives, 'drive')}"


def _many(count: int, what: str) -> str:
    return f"{count} {what}" if count == 1 else f"{count} {what}s"
