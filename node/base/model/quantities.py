"""Formats sizes, counts and durations for messages, the command line and the console.

An unknown size or duration (None) becomes the empty string, which leaves its table cell blank.
"""

from __future__ import annotations


def format_size(size_bytes: float | None) -> str:
    """Formats a size in binary units, with up to four significant digits."""
    if size_bytes is None:
        return ""
    value, unit = float(round(size_bytes)), "B"
    for larger in ("KiB", "MiB", "GiB", "TiB", "PiB", "EiB"):
        if abs(value) < 1024:
            break
        value, unit = value / 1024, larger
    return f"{value:.4g} {unit}"


def format_count(count: int, noun: str) -> str:
    """Formats a number with a noun whose plural ends in "s"."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def format_duration(seconds: float | None) -> str:
    """Formats a duration in the largest unit that gives a value of at least 2."""
    if seconds is None:
        return ""
    for unit, length in (("d", 86400), ("h", 3600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} s"
