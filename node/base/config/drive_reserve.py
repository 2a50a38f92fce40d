"""The space that is kept free on each drive so that deletes and repair records can always be written."""

from __future__ import annotations

import re
from dataclasses import dataclass

from node.base.config.sizes import parse_binary_size
from node.base.limits import GIB

DRIVE_RESERVE_FRACTION = 0.01
DRIVE_RESERVE_BYTES = 1 * GIB
MAX_DRIVE_RESERVE_FRACTION = 0.05  # caps DRIVE_RESERVE_BYTES on small drives
KEPT_FROM_MOVES = 3 / 8  # of the reserve; the catalog's largest compaction needs it
MOVES_WAIT_BELOW = 7 / 16  # of the reserve, so that few copies are refused halfway


@dataclass(frozen=True, slots=True, kw_only=True)
class DriveReserve:
    """The free space to keep: `size_bytes`, capped at `max_fraction` of the drive, but at least `fraction` of it."""

    fraction: float = DRIVE_RESERVE_FRACTION
    size_bytes: int = DRIVE_RESERVE_BYTES
    max_fraction: float = MAX_DRIVE_RESERVE_FRACTION

    def reserved_bytes(self, total_bytes: int) -> int:
        return int(
            max(total_bytes * self.fraction, min(self.size_bytes, total_bytes * self.max_fraction))
        )


DEFAULT_RESERVE = DriveReserve()


def parse_reserve(text: str) -> DriveReserve:
    """Parses a percentage such as '2%' or a size such as '10GiB'."""
    if match := re.fullmatch(r"(\d{1,2}(?:\.\d{1,3})?)\s*%", text):
        return DriveReserve(fraction=float(match[1]) / 100, size_bytes=0)
    try:
        return DriveReserve(fraction=0.0, size_bytes=parse_binary_size(text), max_fraction=1.0)
    except ValueError:
        raise ValueError(
            f"{text!r} is not a valid reserve; use a percentage or a size, such as 2% or 10GiB"
        ) from None
