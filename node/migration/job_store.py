"""Stores migration state in system documents, so that any node can resume a migration.

`migration/jobs/<bucket>` is the migration (node.migration.job).
`migration/deleted/<bucket>/<key> NUL <suffix>` records a version that a client deleted, so it is not copied again.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable

import msgspec

from node.base.errors import LockContended
from node.base.limits import COMMIT_ATTEMPTS
from node.cluster.quorum.cluster import SYSTEM_BUCKET
from node.migration.job import MigrationJob
from node.services.buckets.listing import KeyLister
from node.services.documents.store import DocumentConflict, DocumentStore

_JOBS, _DELETED = "migration/jobs/", "migration/deleted/"
_PAGE = 1000


class JobStore:
    """Reads and updates the stored state of migrations. All methods may raise Unavailable."""

    def __init__(self, documents: DocumentStore, lister: KeyLister) -> None:
        self._documents = documents
        self._lister = lister

    async def list_migrating_buckets(self, *, deadline: float) -> list[str]:
        names = await self._list_document_names(_JOBS, "", "", deadline)
        return [name.removeprefix(_JOBS) for name in names]

    async def iter_jobs(self, new_deadline: Callable[[], float]) -> AsyncIterator[MigrationJob]:
        for bucket in await self.list_migrating_buckets(deadline=new_deadline()):
            if (job := await self.read(bucket, deadline=new_deadline())) is not None:
                yield job

    async def read(self, bucket: str, *, deadline: float) -> MigrationJob | None:
        document = await self._documents.read(_JOBS + bucket, deadline=deadline)
        return None if document is None else msgspec.json.decode(document.data, type=MigrationJob)

    async def create(self, job: MigrationJob, *, deadline: float) -> None:
        """Creates the document. Raises DocumentConflict if the bucket already has one."""
        data = msgspec.json.encode(job)
        await self._documents.write(_JOBS + job.bucket, data, expected=0, deadline=deadline)

    async def update(
        self, bucket: str, change: Callable[[MigrationJob], MigrationJob | None], *, deadline: float
    ) -> MigrationJob | None:
        """Applies `change`, retrying on conflicts, and returns the job, or None if it does not exist.

        If `change` returns None, the job is left unchanged.
        """
        for _attempt in range(COMMIT_ATTEMPTS):
            document = await self._documents.read(_JOBS + bucket, deadline=deadline)
            if document is None:
                return None
            job = msgspec.json.decode(document.data, type=MigrationJob)
            changed = change(job)
            if changed is None or changed == job:
                return job
            data = msgspec.json.encode(changed)
            try:
                await self._documents.write(
                    _JOBS + bucket, data, expected=document.version, deadline=deadline
                )
            except DocumentConflict:
                continue
            return changed
        raise LockContended("too many concurrent updates of the migration")

    async def delete(self, bucket: str, *, deadline: float) -> None:
        await self._documents.delete(_JOBS + bucket, expected=None, deadline=deadline)

    async def record_client_deletion(
        self, bucket: str, key: str, suffix: str, *, deadline: float
    ) -> None:
        name = f"{_DELETED}{bucket}/{key}\0{suffix}"
        await self._documents.write(name, b"-", expected=None, deadline=deadline)

    async def has_client_deleted(
        self, bucket: str, key: str, suffix: str, *, deadline: float
    ) -> bool:
        name = f"{_DELETED}{bucket}/{key}\0{suffix}"
        return await self._documents.read(name, deadline=deadline) is not None

    async def list_client_deletions(
        self, bucket: str, after: str, until: str, *, deadline: float
    ) -> dict[str, set[str]]:
        """Returns the id suffixes of deleted versions by key, after `after` up to `until` ("" for no limit)."""
        root = f"{_DELETED}{bucket}/"
        found: dict[str, set[str]] = {}
        for name in await self._list_document_names(root, after, until, deadline):
            key, _, suffix = name.removeprefix(root).rpartition("\0")
            found.setdefault(key, set()).add(suffix)
        return found

    async def list_deletions_of_key(self, bucket: str, key: str, *, deadline: float) -> set[str]:
        """Returns the id suffixes of one key's deleted versions."""
        names = await self._list_document_names(f"{_DELETED}{bucket}/{key}\0", "", "", deadline)
        return {name.rpartition("\0")[2] for name in names}

    async def clear_client_deletion(
        self, bucket: str, key: str, suffix: str, *, deadline: float
    ) -> None:
        name = f"{_DELETED}{bucket}/{key}\0{suffix}"
        await self._documents.delete(name, expected=None, deadline=deadline)

    async def clear_all_client_deletions(self, bucket: str, *, deadline: float) -> None:
        for name in await self._list_document_names(f"{_DELETED}{bucket}/", "", "", deadline):
            await self._documents.delete(name, expected=None, deadline=deadline)

    async def _list_document_names(
        self, root: str, after: str, until: str, deadline: float
    ) -> list[str]:
        """Lists the documents under `root`. `after` and `until` are object keys, without the id suffix."""
        found: list[str] = []
        cursor: bytes | None = f"{root}{after}".encode() + (b"\0\xff" if after else b"")
        end = f"{root}{until}\0".encode() + b"\xff"
        while cursor is not None and (not until or cursor < end):
            entries, cursor = await self._lister.list_entries(
                SYSTEM_BUCKET, prefix=root.encode(), after=cursor, limit=_PAGE, deadline=deadline
            )
            found += [e.key.decode() for e in entries if not until or e.key <= end]
        return found
