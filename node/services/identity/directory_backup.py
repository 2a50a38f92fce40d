"""Reads and restores the identities and master keys of a backup, a page at a time."""

from __future__ import annotations

import re
from collections.abc import Sequence

from iam import backup_records
from iam.backup_records import IdentityRecord, RecordConflict
from iam.errors import AccessKeyExists, CorruptDirectory
from node.base.errors import CodedError
from node.base.limits import MIB
from node.services.identity.directory_store import DirectorySnapshot
from node.services.identity.replica import DirectoryReplica
from node.services.identity.steps import run_in_steps

EXPORT_PAGE_BYTES = 1 * MIB
_CURSOR = re.compile(r"([0-9]{1,20})-((?:[0-9a-f]{2})+)")  # a version and a row's key


class DirectoryBackup:
    def __init__(self, root_key: str, replica: DirectoryReplica) -> None:
        self._root_key = root_key
        self._replica = replica
        # Of the latest export with more pages, which can therefore finish while identities change.
        self._pinned: DirectorySnapshot | None = None

    async def export_page(
        self, cursor: str, *, deadline: float
    ) -> tuple[list[IdentityRecord], str]:
        """Returns records and the next cursor or "". All pages are of one version that a read quorum confirmed."""
        match = _CURSOR.fullmatch(cursor)
        if cursor and not match:
            raise CodedError("InvalidArgument", "The cursor is invalid.")
        snapshot = self._pinned
        if not match or snapshot is None or snapshot.version != int(match[1]):
            snapshot = await self._replica.read_fresh_snapshot(deadline=deadline)
        if match and snapshot.version != int(match[1]):
            raise CodedError("OperationAborted", "The identities changed meanwhile. Try again.")
        start = bytes.fromhex(match[2]) if match else b""
        records, following = await run_in_steps(
            backup_records.read_records(snapshot.directory.rows, start, EXPORT_PAGE_BYTES)
        )
        self._pinned = snapshot if following else None
        return records, f"{snapshot.version}-{following.hex()}" if following else ""

    async def restore_page(self, records: Sequence[IdentityRecord], *, deadline: float) -> None:
        """Adds the records in one change. Raises CodedError if one would replace something."""
        try:
            if self._root_key in backup_records.list_access_key_ids(records):
                raise AccessKeyExists(self._root_key)
            await self._replica.update(
                lambda directory: backup_records.add_records(directory, records),
                is_copy=True,
                deadline=deadline,
            )
        except RecordConflict as error:
            raise CodedError("ImportRefused", f"{error} differs from the backup") from None
        except CorruptDirectory as error:
            raise CodedError("InvalidArchive", str(error)) from None
