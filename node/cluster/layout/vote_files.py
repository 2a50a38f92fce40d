"""Stores a node's votes on the layout on all of its drives.

A vote waits for half of the drives, and after a restart the votes are intact if more than half can be read. A node
that has lost most of its drives must be able to replace them, so it votes on those that work. Such a vote goes missing
unnoticed only if the failed drives return and all the others fail (decision 0050).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Protocol

import msgspec
from xxhash import xxh3_64_digest

from node.base.errors import Unavailable
from node.base.protocol import drive_ops
from node.cluster.layout.responses import collect
from node.cluster.layout.voting_rules import Votes

_CHECKSUM_BYTES = 8


class VoteRecord(msgspec.Struct, frozen=True):
    """The contents of a drive's `votes` file. `drives` has the ids of all drives that it was sent to.

    `layout` is the encoded format that the votes build on. It replaces the votes that chose it.
    """

    votes: Votes
    layout: bytes
    drives: tuple[str, ...]


def encode_record(record: VoteRecord) -> bytes:
    data = msgspec.msgpack.encode(record)
    return xxh3_64_digest(data) + data


def decode_record(stored: bytes) -> VoteRecord | None:
    """Returns None for a missing or damaged file."""
    checksum, data = stored[:_CHECKSUM_BYTES], stored[_CHECKSUM_BYTES:]
    if checksum != xxh3_64_digest(data):
        return None
    return msgspec.msgpack.decode(data, type=VoteRecord)


def are_intact(records: Mapping[str, VoteRecord], expected: Collection[str]) -> bool:
    """Returns whether the records, by drive id, hold every vote of a node whose drives are `expected`."""
    groups = filter(None, (expected, *(record.drives for record in records.values())))
    is_complete = bool(records) and all(2 * len(records.keys() & ids) > len(ids) for ids in groups)
    return is_complete and all(record.votes.is_intact for record in records.values())


class DriveRequest(Protocol):
    async def __call__(
        self, index: int, op: drive_ops.DriveOp, /, *, deadline: float
    ) -> drive_ops.Reply: ...


class VoteFiles:
    """Reads and writes the copies. `list_drives()` maps the ids of the node's formatted drives to their indexes."""

    def __init__(self, list_drives: Callable[[], Mapping[str, int]], request: DriveRequest) -> None:
        self._list_drives = list_drives
        self._request = request
        self._read: set[str] = set()
        self._written: set[str] = set()

    @property
    def has_drives(self) -> bool:
        return bool(self._list_drives())

    @property
    def has_drive_without_copy(self) -> bool:
        return not self._list_drives().keys() <= self._written

    async def read_new_drives(self, deadline: float) -> dict[str, VoteRecord]:
        """Returns the valid records of the drives not read before. Raises Unavailable until one can be read."""
        drives = self._list_drives()
        calls = {
            drive: self._request(index, drive_ops.VotesRead(drive), deadline=deadline)
            for drive, index in drives.items()
            if drive not in self._read
        }
        replies, errors = await collect(
            calls, lambda found: bool(self._read) or 2 * len(found) > len(drives)
        )
        self._read.update(replies)
        if drives and not self._read:
            raise Unavailable(f"no drive could read the votes ({next(iter(errors.values()))})")
        records = {}
        for drive, reply in replies.items():
            assert isinstance(reply, drive_ops.FileContents)
            # The file may be left from before the drive was emptied and got a new id.
            if (record := decode_record(reply.data)) and drive in record.drives:
                records[drive] = record
        self._written.update(records)
        return records

    async def write(self, votes: Votes, layout: bytes, deadline: float) -> None:
        """Syncs the votes. Raises Unavailable if no drive could."""
        drives = self._list_drives()
        data = encode_record(VoteRecord(votes, layout, tuple(drives)))
        calls = {
            drive: self._request(index, drive_ops.VotesWrite(drive, data), deadline=deadline)
            for drive, index in drives.items()
            if drive in self._read  # another may hold the only copy of a vote
        }
        stored, errors = await collect(calls, lambda found: 2 * len(found) >= len(drives))
        if not stored:
            reason = next(iter(errors.values()), "none is working")
            raise Unavailable(f"no drive could store the vote ({reason})")
        self._written.update(drives)  # a drive that failed is tried again with the next vote
