"""Describes one delete of a batch (DeleteObjects or lifecycle expiration)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field

from node.base.protocol.record import Record


@dataclass(frozen=True, slots=True, kw_only=True)
class BatchDeleteEntry:
    """One delete in a batch. An empty `version` deletes the current version, or adds a delete marker over it.

    `check(existing, is_current)` raises ClientError to refuse the delete. `delete_singly` performs it outside the
    batch.
    """

    key: str
    version: str
    check: Callable[[Record | None, bool], None]
    delete_singly: Callable[[], Awaitable[Record | None]]
    system: Mapping[str, str] = field(default_factory=dict)  # for the marker or tombstone
    bypass_governance: bool = False
    may_promote: bool = True  # whether an older version may become current
    is_batchable: bool = True


Group = Mapping[int, BatchDeleteEntry]  # keyed by position in the response
