"""Sizes as people write them."""

from __future__ import annotations

import re

from node.limits import GIB, KIB, MIB

_UNITS = {"": 1, "K": KIB, "M": MIB, "G": GIB, "T": 1024 * GIB}


def parse_size(text: str) -> int:
    """Bytes: '4GiB', '512M', '1073741824'. Units are powers of 1024."""
    match = re.fullmatch(r"(\d{1,15})\s*([KMGT]?)(?:i?B)?", text, re.IGNORECASE)
    if match is None:
        raise ValueError(f"{text!r} is no size; write bytes or a unit, as in 4GiB")
    return int(match[1]) * _UNITS[match[2].upper()]
