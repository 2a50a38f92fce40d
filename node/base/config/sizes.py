"""Parses human-readable sizes such as 4GiB."""

from __future__ import annotations

import re
from decimal import Decimal

from node.base.limits import GIB, KIB, MIB

_UNITS = {"": 1, "K": KIB, "M": MIB, "G": GIB, "T": 1024 * GIB}


def parse_binary_size(text: str) -> int:
    """Returns the bytes of '4GiB', '512M' or '1073741824'. Units are powers of 1024."""
    match = re.fullmatch(r"(\d{1,15})\s*([KMGT]?)(?:i?B)?", text, re.IGNORECASE)
    if match is None:
        raise ValueError(f"{text!r} is not a size; use bytes or a unit, such as 4GiB")
    return int(match[1]) * _UNITS[match[2].upper()]


def parse_decimal_or_binary_size(text: str) -> int:
    """Returns the bytes of a size as drives are sold: '4TB' and '1.92TB' are decimal, '4TiB' and '4T' are binary."""
    match = re.fullmatch(r"(\d{1,15}(?:\.\d{1,6})?)\s*([KMGT]?)(i?B)?", text, re.IGNORECASE)
    if match is None:
        raise ValueError(f"{text!r} is not a size; use bytes or a unit, such as 4TB or 512GiB")
    base = 1000 if (match[3] or "").upper() == "B" else 1024
    return int(Decimal(match[1]) * base ** list(_UNITS).index(match[2].upper()))
