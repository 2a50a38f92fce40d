"""Generates the reference of the limits and timeouts, by filling a template with the values of their constants."""

import importlib

from scripts.docs.markup import render_template

_UNITS = (("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10))


def render_page() -> str:
    return render_template("limits.md", limit=_format_cells)


def _format_cells(constant: str) -> str:
    module, _, name = constant.rpartition(".")
    value = getattr(importlib.import_module(module or "node.base.limits"), name)
    return f"{_format_value(name, value)} | `{constant}`"


def _format_value(name: str, value: float) -> str:
    if name.endswith("_S"):
        return f"{value:g} s"
    if not name.endswith("_BYTES"):
        return f"{value:,}"
    sizes = (f"{value // size} {unit}" for unit, size in _UNITS if value % size == 0)
    return next(sizes, f"{value:,} bytes")
