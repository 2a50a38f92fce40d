"""Object lock: protects a version from deletion until its retention date, or while it has a legal hold.

    lock/<bucket>/<key> NUL <version>      protection that was set after the version was written

The initial protection is part of the version's record and never changes, so all copies agree. Later changes go to a
separate document, which takes precedence. The order of operations keeps the two registers consistent:

    protect     write the document, then touch the version (a new record for the same data)
    delete      read the version, read the document, delete only if the version was not touched

If the delete commits first, the protect request gets NoSuchVersion. If the touch commits first, the delete restarts
and finds the document. A document whose version no longer exists has no effect.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from node.base.errors import LockContended, NoSuchVersion
from node.base.limits import COMMIT_ATTEMPTS
from node.base.model.listings import ListedVersion
from node.base.model.object_lock_rules import ObjectLockState, initial_lock_state, parse_lock_state
from node.base.model.replication_conflicts import change_times
from node.base.protocol.record import Record, RecordKind
from node.cluster.quorum.cluster import SYSTEM_BUCKET
from node.runtime.trusted_clock import TrustedClock
from node.services.buckets.listing import KeyLister
from node.services.documents.store import DocumentConflict, DocumentStore, SystemDocument

_PREFIX = "lock/"
_DAY_NS = 86_400 * 10**9
# Takes the version, its protection and the annotations of its document, and returns the last two as they shall be.
LockChange = Callable[
    [Record, ObjectLockState, Mapping[str, str]], tuple[ObjectLockState, Mapping[str, str]]
]


def object_lock_document_name(bucket: str, key: str, record: Record) -> str:
    """Returns the name of the version's lock document. A null version has no id, so its time identifies it."""
    return f"{_PREFIX}{bucket}/{key}\0{record.version_id or record.mtime_ns}"


def find_lock_state(
    record: Record, document: SystemDocument | None, clock: TrustedClock
) -> ObjectLockState:
    """Returns the version's protection. A default retention counts from the corrected time of the write."""
    initial = initial_lock_state(record)
    state = parse_lock_state(document.data.decode()) if document else initial
    # Only a default retention ends whole days after the write, to the nanosecond.
    is_default = (state.until_ns - record.mtime_ns) % _DAY_NS == 0
    if state.mode is None or state.until_ns != initial.until_ns or not is_default:
        return state
    shift_ns = clock.correct_ns(record.mtime_ns) - record.mtime_ns
    return replace(state, until_ns=state.until_ns + shift_ns)


class ObjectLockManager:
    """Reads, changes and enforces the retention and legal hold of versions."""

    def __init__(self, clock: TrustedClock, documents: DocumentStore) -> None:
        self._clock = clock
        self._documents = documents

    async def read_lock_state(
        self, bucket: str, key: str, record: Record, *, deadline: float
    ) -> ObjectLockState:
        state, _ = await self.read_with_change_times(bucket, key, record, deadline=deadline)
        return state

    async def read_with_change_times(
        self, bucket: str, key: str, record: Record, *, deadline: float
    ) -> tuple[ObjectLockState, dict[str, int]]:
        name = object_lock_document_name(bucket, key, record)
        document = await self._documents.read(name, deadline=deadline)
        return self.parse_with_change_times(record, document)

    def parse_with_change_times(
        self, record: Record, document: SystemDocument | None
    ) -> tuple[ObjectLockState, dict[str, int]]:
        times = change_times(document.annotations) if document else {}
        return find_lock_state(record, document, self._clock), times

    async def read_documents(
        self, bucket: str, versions: Sequence[tuple[str, Record]], *, deadline: float
    ) -> list[SystemDocument | None]:
        """Returns the lock document of each (key, record), or None if it has none."""
        names = [object_lock_document_name(bucket, key, record) for key, record in versions]
        found = await self._documents.read_many(names, deadline=deadline)
        return [found.get(name) for name in names]

    async def write_document(
        self,
        name: str,
        state: ObjectLockState,
        annotations: Mapping[str, str],
        previous: SystemDocument | None,
        *,
        deadline: float,
    ) -> SystemDocument:
        """Replaces `previous`, or raises DocumentConflict. The caller then touches or creates the version."""
        data, expected = str(state).encode(), previous.version if previous else 0
        return await self._documents.write(
            name, data, expected=expected, annotations=annotations, deadline=deadline
        )

    async def find_with_updated_lock_state(
        self, lister: KeyLister, bucket: str, versions: Sequence[ListedVersion], *, deadline: float
    ) -> list[ListedVersion]:
        """Returns those of `versions` (sorted by key) that have a lock document, using one scan."""
        if not versions:
            return []
        root = f"{_PREFIX}{bucket}/"
        cursor: bytes | None = f"{root}{versions[0].key}".encode()
        last = f"{root}{versions[-1].key}\0".encode() + b"\xff"
        names: set[str] = set()
        while cursor is not None and cursor < last:
            entries, cursor = await lister.list_entries(
                SYSTEM_BUCKET, prefix=root.encode(), after=cursor, limit=1000, deadline=deadline
            )
            names.update(entry.key.decode() for entry in entries)
        return [
            one
            for one in versions
            if object_lock_document_name(bucket, one.key, one.record) in names
        ]

    async def update_lock_state(
        self,
        bucket: str,
        key: str,
        find: Callable[[], Awaitable[Record]],
        touch: Callable[[Record], Awaitable[object]],
        change: LockChange,
        *,
        deadline: float,
    ) -> ObjectLockState:
        """Writes the new protection, then touches the version. Raises NoSuchVersion or the error of `change`."""
        for _attempt in range(COMMIT_ATTEMPTS):
            record = await find()
            name = object_lock_document_name(bucket, key, record)
            document = await self._documents.read(name, deadline=deadline)
            state = find_lock_state(record, document, self._clock)
            changed, annotations = change(record, state, document.annotations if document else {})
            try:
                written = await self.write_document(
                    name, changed, annotations, document, deadline=deadline
                )
            except DocumentConflict:
                continue
            try:
                await touch(record)
            except NoSuchVersion:
                await self.delete_lock_state(bucket, key, record, written, deadline=deadline)
                raise
            return changed
        raise LockContended("too many concurrent changes of the version's retention or legal hold")

    async def check_delete_allowed(
        self, bucket: str, key: str, record: Record, *, bypass: bool, deadline: float
    ) -> SystemDocument | None:
        """Returns the version's document, or raises ObjectLocked. Call it between reading and deleting the version."""
        if record.kind == RecordKind.MARKER:
            return None
        name = object_lock_document_name(bucket, key, record)
        document = await self._documents.read(name, deadline=deadline)
        await self._clock.wait_until_set()
        now_ns = self._clock.earliest_ns()
        find_lock_state(record, document, self._clock).check_delete(now_ns, bypass=bypass)
        return document

    async def delete_lock_state(
        self, bucket: str, key: str, record: Record, document: SystemDocument, *, deadline: float
    ) -> None:
        """Deletes the document unless it has changed: a replica can return under the same id and be protected."""
        name = object_lock_document_name(bucket, key, record)
        with suppress(DocumentConflict):
            await self._documents.delete(name, expected=document.version, deadline=deadline)
