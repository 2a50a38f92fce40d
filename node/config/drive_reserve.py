"""How much of a drive stays free of shards, so that deletes and repair records always find room."""

from __future__ import annotations

import re
from dataclasses import dataclass

from node.config.sizes import parse_size
from node.limits import GIB

DRIVE_RESERVE_FRACTION = 0.01  # of each drive, that shards leave free
DRIVE_RESERVE_BYTES = 1 * GIB  # and no less than this,
MAX_DRIVE_RESERVE_FRACTION = 0.05  # unless it is more than this share of a small drive


@dataclass(frozen=True, slots=True, kw_only=True)
class DriveReserve:
    """`size_bytes`, but no more than `max_fraction` of the drive; and never less than `fraction` of it."""

    fraction: float = DRIVE_RESERVE_FRACTION
    size_bytes: int = DRIVE_RESERVE_BYTES
    max_fraction: float = MAX_DRIVE_RESERVE_FRACTION

    def of(self, total_bytes: int) -> int:
        """Of a drive of this size."""
        return int(
            max(total_bytes * self.fraction, min(self.size_bytes, total_bytes * self.max_fraction))
        )


DEFAULT_RESERVE = DriveReserve()


def parse_reserve(text: str) -> DriveReserve:
    """'2%' of each drive, or a size for each, as in '10GiB'."""
    if match := re.fullmatch(r"(\d{1,2}(?:\.\d{1,3})?)\s*%", text):
        return DriveReserve(fraction=float(match[1]) / 100, size_bytes=0)
    try:
        return DriveReserve(fraction=0.0, size_bytes=parse_size(text), max_fraction=1.0)
    except ValueError:
        raise ValueError(
            f"{text!r} is no reserve; write a share or a size, as in 2% or 10GiB"
        ) from None
