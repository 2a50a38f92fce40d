"""Describes how long a process waits for the local drives.

Each process of a node sees only its own operations. The processes exchange what they see, so that an idle one neither
reports a busy drive as idle nor takes it for hung.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import zip_longest

import msgspec


class DriveLoad(msgspec.Struct, array_like=True, frozen=True):
    """The delay and the time of the last progress of each drive, and how long stripes queue for the drives."""

    delays_s: tuple[float, ...]
    progress_at: tuple[float, ...]  # on the monotonic clock, which the processes share
    stripe_delay_s: float


def merge_drive_loads(loads: Iterable[DriveLoad | None]) -> DriveLoad | None:
    """Returns the longest delays and the latest progress. None stands for no delay."""
    found = [load for load in loads if load is not None]
    if not found:
        return None
    return DriveLoad(
        tuple(map(max, zip_longest(*(load.delays_s for load in found), fillvalue=0.0))),
        tuple(map(max, zip_longest(*(load.progress_at for load in found), fillvalue=0.0))),
        max(load.stripe_delay_s for load in found),
    )
