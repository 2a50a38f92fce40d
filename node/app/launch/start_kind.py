"""Classifies a start, and so decides whether it may create an empty store. It does no I/O."""

from __future__ import annotations

import enum


class StartKind(enum.Enum):
    WAITING = enum.auto()  # writes nothing until the drives appear
    EXISTING = enum.auto()  # includes a takeover that has begun
    JOINING = enum.auto()  # empty drives get the layout that the join stored
    TAKEOVER = enum.auto()  # creates a store beside MinIO's data
    NEW = enum.auto()  # creates a store, unless the bootstrap finds that listed peers have one

    @property
    def is_first(self) -> bool:
        return self in (StartKind.TAKEOVER, StartKind.NEW)


def classify_start(
    *,
    is_single: bool,
    awaits_drives: bool,
    is_formatted: bool,
    is_invited: bool,
    has_minio_data: bool,
) -> StartKind:
    """Returns the kind of start. `is_formatted` and `has_minio_data` are true if they hold for any folder.

    `is_single` means that the volume list names one node. With several, the cluster bootstrap waits and joins.
    `is_invited` means that the node has a join token, or its folders have traces of a join.
    """
    if is_single and awaits_drives:
        return StartKind.WAITING
    if is_formatted:
        return StartKind.EXISTING
    if is_single and is_invited:
        return StartKind.JOINING
    return StartKind.TAKEOVER if has_minio_data else StartKind.NEW
