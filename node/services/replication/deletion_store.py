"""Stores the deletions that replication has to deliver, one document for each deleted version."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

import msgspec

from node.base.errors import LockContended
from node.base.limits import COMMIT_ATTEMPTS
from node.base.model.replication_deletions import VersionDeletion
from node.services.documents.store import DocumentConflict, DocumentStore, SystemDocument

PREFIX = "replication/deletions/"
_decode = msgspec.json.Decoder(VersionDeletion).decode


class StoredDeletion(NamedTuple):
    """`revision` grows with each write, and `written_s` is the wall-clock time of the last one."""

    deletion: VersionDeletion
    revision: int
    written_s: float


def deletion_document_name(bucket: str, key: str, replica_id: str) -> str:
    return f"{PREFIX}{bucket}/{key}\0{replica_id}"


def _name_of(deletion: VersionDeletion) -> str:
    return deletion_document_name(deletion.bucket, deletion.key, deletion.replica_id)


def _to_stored(document: SystemDocument) -> StoredDeletion:
    return StoredDeletion(_decode(document.data), document.version, document.mtime_ns / 1e9)


class DeletionStore:
    """All methods may raise Unavailable."""

    def __init__(self, documents: DocumentStore) -> None:
        self._documents = documents

    async def read(self, name: str, *, deadline: float) -> StoredDeletion | None:
        document = await self._documents.read(name, deadline=deadline)
        return None if document is None else _to_stored(document)

    async def read_many(self, names: Sequence[str], *, deadline: float) -> list[StoredDeletion]:
        documents = await self._documents.read_many(names, deadline=deadline)
        return [_to_stored(document) for document in documents.values()]

    async def write(
        self, deletion: VersionDeletion, *, expected: int | None, deadline: float
    ) -> StoredDeletion:
        """Raises DocumentConflict unless the stored revision is `expected`, or that is None."""
        name, data = _name_of(deletion), msgspec.json.encode(deletion)
        written = await self._documents.write(name, data, expected=expected, deadline=deadline)
        return StoredDeletion(deletion, written.version, written.mtime_ns / 1e9)

    async def update(
        self,
        name: str,
        change: Callable[[VersionDeletion], VersionDeletion | None],
        *,
        deadline: float,
    ) -> StoredDeletion | None:
        """Returns None, and writes nothing, if there is no such deletion or `change` returns None."""
        for _attempt in range(COMMIT_ATTEMPTS):
            stored = await self.read(name, deadline=deadline)
            if stored is None or (changed := change(stored.deletion)) is None:
                return None
            with suppress(DocumentConflict):
                return await self.write(changed, expected=stored.revision, deadline=deadline)
        raise LockContended("too many concurrent changes of a replicated deletion")

    async def remove_if_unchanged(self, stored: StoredDeletion, *, deadline: float) -> None:
        name = _name_of(stored.deletion)
        with suppress(DocumentConflict):
            await self._documents.delete(name, expected=stored.revision, deadline=deadline)
