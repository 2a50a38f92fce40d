"""One delete of many: what is wanted, and what a group of them has in common."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field

from node.protocol import epoch as ep
from node.protocol.record import Record
from node.quorum.lookup import LookupResult


@dataclass(frozen=True, slots=True, kw_only=True)
class Removal:
    """One delete. `version` "": of the current version, which may be kept behind a delete marker.

    `check(there, current)` raises ClientError where what is there has to stay; None: nothing is there.
    `alone` does the whole by itself.
    """

    key: str
    version: str
    check: Callable[[Record | None, bool], None]
    alone: Callable[[], Awaitable[Record | None]]
    system: Mapping[str, str] = field(
        default_factory=dict
    )  # annotations of the marker or tombstone
    bypass_governance: bool = False


Group = Mapping[int, Removal]  # by their places in the answer


def is_settled_base(found: LookupResult) -> bool:
    """Whether a write on the highest epoch that was found replaces just what was found (as Writer judges a
    condition).
    """
    highest, record = found.highest, found.record
    if highest == (record.epoch if record is not None else ep.ZERO):
        return True
    agreeing = sum(state.highest >= highest for state in found.answers.values())
    return agreeing >= found.view.read_quorum
