"""Object lock: versions that nobody deletes before their date, or while a legal hold is on them.

    lock/<bucket>/<key> NUL <version>      what was said of a version's protection after it was written

Theory of operation. What a version was written with stands in its record and never changes, so every copy of it says
the same. What is said later is a document of its own, which counts from then on. Two registers are one promise by the
order in which they are used:

    protect     write the document, then touch the version: the same data under a new record
    delete      read the version, read the document, delete on the condition that the version was not touched

So either the delete comes first, and who protects is told that there is no such version; or the touch does, and the
delete begins again and meets the document. A document whose version is gone says nothing to anybody.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

from node.buckets.documents import DocumentConflict, Documents
from node.buckets.listing import Lister
from node.errors import LockContended, NoSuchVersion
from node.limits import COMMIT_ATTEMPTS
from node.model.listings import ListedVersion
from node.model.protection import Protection, initial_protection, parse_protection
from node.protocol.record import Kind, Record
from node.quorum.sets import SYSTEM_BUCKET
from node.runtime.ports import Clock

_PREFIX = "lock/"


def document_name(bucket: str, key: str, record: Record) -> str:
    """A null version has no id; its time tells it from another that the key had or will have."""
    return f"{_PREFIX}{bucket}/{key}\0{record.version_id or record.mtime_ns}"


class ObjectLock:
    """What protects each version."""

    def __init__(self, clock: Clock, documents: Documents) -> None:
        self._clock = clock
        self._documents = documents

    async def read(self, bucket: str, key: str, record: Record, *, deadline: float) -> Protection:
        document = await self._documents.read(document_name(bucket, key, record), deadline=deadline)
        return (
            initial_protection(record)
            if document is None
            else parse_protection(document.data.decode())
        )

    async def said_later(
        self, lister: Lister, bucket: str, versions: Sequence[ListedVersion], *, deadline: float
    ) -> list[ListedVersion]:
        """Those of some versions, in the order of their keys, that have a document. One scan instead of many reads."""
        if not versions:
            return []
        root = f"{_PREFIX}{bucket}/"
        cursor: bytes | None = f"{root}{versions[0].key}".encode()
        last = f"{root}{versions[-1].key}\0".encode() + b"\xff"
        names: set[str] = set()
        while cursor is not None and cursor < last:
            entries, cursor = await lister.entries(
                SYSTEM_BUCKET, prefix=root.encode(), after=cursor, limit=1000, deadline=deadline
            )
            names.update(entry.key.decode() for entry in entries)
        return [one for one in versions if document_name(bucket, one.key, one.record) in names]

    async def change(
        self,
        bucket: str,
        key: str,
        find: Callable[[], Awaitable[Record]],
        touch: Callable[[Record], Awaitable[object]],
        change: Callable[[Protection], Protection],
        *,
        deadline: float,
    ) -> Protection:
        """`find` the version, and `touch` it once the new protection is written.

        NoSuchVersion, or what `change` raises.
        """
        for _attempt in range(COMMIT_ATTEMPTS):
            record = await find()
            name = document_name(bucket, key, record)
            document = await self._documents.read(name, deadline=deadline)
            there = (
                initial_protection(record)
                if document is None
                else parse_protection(document.data.decode())
            )
            changed = change(there)
            try:
                written = await self._documents.write(
                    name,
                    str(changed).encode(),
                    expected=document.version if document else 0,
                    deadline=deadline,
                )
            except DocumentConflict:
                continue
            try:
                await touch(record)
            except NoSuchVersion:
                await self._documents.delete(name, expected=written.version, deadline=deadline)
                raise
            return changed
        raise LockContended("the version's protection is changed by others too fast")

    async def check_delete(
        self, bucket: str, key: str, record: Record, *, bypass: bool, deadline: float
    ) -> None:
        """Protected where the version must stay. To be called between reading it and deleting it."""
        if record.kind == Kind.MARKER:
            return
        protection = await self.read(bucket, key, record, deadline=deadline)
        protection.check_delete(int(self._clock.now() * 1e9), bypass=bypass)

    async def forget(self, bucket: str, key: str, record: Record, *, deadline: float) -> None:
        """The version is gone, and nobody waits for this."""
        await self._documents.delete(
            document_name(bucket, key, record), expected=None, deadline=deadline
        )
