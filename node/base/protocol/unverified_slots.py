"""The drive operations for slots that no longer serve, and whose data is not yet known to be elsewhere (decision 0070).

They are sent only to local drives, by index.
"""

from __future__ import annotations

import msgspec


class SlotOrigin(msgspec.Struct, frozen=True, kw_only=True):
    """A slot's erasure set, in the last layout under which it served. The default stands for an unknown one."""

    set_index: int = -1
    peers: tuple[str, ...] = ()  # the ids of the set's other slots
    change: tuple[int, str] = (0, "")  # the last entry of that layout's history
    was_rebuilt: bool = False  # the same drive has since got all keys and data from those peers


class ListUnverified(msgspec.Struct, array_like=True, frozen=True, tag=94):
    """Lists the live records of a folder in unverified/ that follow the key `after`. Returns UnverifiedPage."""

    folder: str
    after: bytes = b""


class DeleteVerified(msgspec.Struct, array_like=True, frozen=True, tag=95):
    """Deletes such a folder, once the sender has verified all its pages. Synced. Returns Done."""

    folder: str


class LiveRecord(msgspec.Struct, array_like=True, frozen=True):
    key: bytes
    record: bytes
    is_committed: bool


class UnverifiedPage(msgspec.Struct, array_like=True, frozen=True, tag=165):
    """`next_after` is the cursor, or None at the end. With `is_damaged`, the remaining records cannot be read."""

    records: tuple[LiveRecord, ...] = ()
    next_after: bytes | None = None
    is_damaged: bool = False
    origin: SlotOrigin = SlotOrigin()
