"""Converts between the IAM directory and its stored forms: a single document, or the head and segments of a log.

A directory is a single document (`iam.stored`) while it is small or older releases may read it. The first change
after that converts it: it writes the initial segments, which nothing refers to yet, and then replaces the document
with a head (`node.services.identity.directory_log`). Older releases refuse a head, and there is no way back.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from functools import partial

import msgspec
import structlog

from iam import stored
from iam.errors import CorruptDirectory, LimitExceeded
from iam.ids import bind_trust_policies_in_steps
from iam.model import Directory
from iam.row_map import RowMap
from node.base import limits
from node.base.errors import HoldfastError, Unavailable
from node.base.model.standby import StandbyLink
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import BACKGROUND_CALLS
from node.runtime.interfaces import Clock
from node.services.documents.store import DocumentStore
from node.services.identity import directory_log as log
from node.services.identity.directory_encryption import DecryptedDocument, DirectoryCipher
from node.services.identity.directory_log import Head, Segment, segment_name
from node.services.identity.interfaces import DirectoryCopyStore, LogSegments
from node.services.identity.steps import run_in_steps
from node.services.identity.stored_link import StoredLink, decode_link, encode_link

SEGMENT_PREFIX = "config/iam/log/"
CONVERSION_RETRY_S = 60.0
# A full directory still accepts a change that is this small, such as the deactivation of a key.
UNLIMITED_GROWTH_BYTES = 16
_READ = BACKGROUND_CALLS["identity_refresh"]


@dataclass(frozen=True, slots=True)
class DirectorySnapshot:
    """One version of the directory. `version` is the document's version, or 0 if none is stored yet.
    `head` is None while the directory is a single document.
    """

    directory: Directory
    version: int
    data_key: bytes | None = field(repr=False)
    head: Head | None = field(default=None, repr=False)
    stored_link: StoredLink | None = None

    @property
    def link(self) -> StandbyLink | None:
        return None if self.stored_link is None else self.stored_link.link


class DirectoryStore:
    def __init__(
        self,
        documents: DocumentStore,
        copies: DirectoryCopyStore,
        cipher: DirectoryCipher,
        guard: Guard,
        clock: Clock,
        can_use_log: Callable[[], bool],
    ) -> None:
        self._documents = documents
        self._copies = copies
        self._cipher = cipher
        self._guard = guard
        self._clock = clock
        self._can_use_log = can_use_log
        self._log = structlog.get_logger("holdfast.identity")
        self._next_conversion_at = float("-inf")
        self._last_base_version = -1  # of the latest attempt to commit a new log
        # By origin, segments that are garbage if a document after this version does not refer to them.
        self._doubtful_segments: dict[int, tuple[float, range]] = {}

    # ---- reading --------------------------------------------------------------------------------------
    async def load_snapshot(
        self,
        opened: DecryptedDocument,
        version: int,
        previous: DirectorySnapshot | None,
        *,
        is_local_copy: bool = False,
    ) -> DirectorySnapshot:
        """Returns a document's directory, reusing what it can of `previous`. Raises IamError or Unavailable."""
        key, link = opened.data_key, decode_link(opened.link)
        if not opened.is_head:
            known = None if previous is None else previous.directory
            directory = await run_in_steps(stored.decode_in_steps(opened.plain, known))
            directory = await run_in_steps(bind_trust_policies_in_steps(directory))
            return DirectorySnapshot(directory, version, key, None, link)
        head, rows = log.decode_log_record(opened.plain, Head), None
        read = partial(self._read_local_segment if is_local_copy else self._read_segment, key)
        if previous is not None and previous.head is not None and previous.data_key == key:
            rows = await log.catch_up(previous.directory.rows, previous.head, head, read)
        if rows is None:
            rows = await log.load_rows(head, read)
        return DirectorySnapshot(Directory.from_rows(rows), version, key, head, link)

    def describe_segments(self, snapshot: DirectorySnapshot) -> LogSegments | None:
        """Returns the segments that a copy of the snapshot needs, or None if it is a single document."""
        head, key = snapshot.head, snapshot.data_key
        if head is None or key is None:
            return None

        async def fetch(number: int) -> bytes:
            name = segment_name(head.origin, number)
            data = await self._fetch_segment(name)
            self._open_segment(key, name, data)
            return data

        return LogSegments(head.origin, range(head.first, head.end), fetch)

    async def _read_segment(self, key: bytes, origin: int, number: int) -> Segment:
        name = segment_name(origin, number)
        return self._open_segment(key, name, await self._fetch_segment(name))

    async def _read_local_segment(self, key: bytes, origin: int, number: int) -> Segment:
        name = segment_name(origin, number)
        segment = await self._copies.read_segment(name, partial(self._open_segment, key, name))
        if segment is None:
            raise CorruptDirectory(f"no local drive has segment {name} of the identity log")
        return segment

    async def _fetch_segment(self, name: str) -> bytes:
        found = await self._guard.run_with_retries(
            "job",
            "identity_refresh",
            _READ,
            None,
            lambda until: self._documents.read(SEGMENT_PREFIX + name, deadline=until),
            deadline=self._clock.monotonic() + self._guard.allow_for_spin_up(_READ).total_s,
            retry_on=(Unavailable,),
        )
        if found is None:
            raise CorruptDirectory(f"segment {name} of the identity log is missing")
        return found.data

    def _open_segment(self, key: bytes, name: str, data: bytes) -> Segment:
        return log.decode_log_record(self._cipher.decrypt_segment(data, name, key), Segment)

    # ---- writing --------------------------------------------------------------------------------------
    async def prepare_document(
        self,
        base: DirectorySnapshot,
        directory: Directory,
        link: StoredLink | None,
        key: bytes,
        deadline: float,
        new_log: Head | None = None,
    ) -> tuple[bytes, Head | None]:
        """Returns the document that commits `directory` after `base`, and its head if it has one.

        Any segment that the document refers to is stored first. If that fails, the change goes ahead in the present
        form, so that a revocation needs no erasure set other than the document's. Raises LimitExceeded.
        `new_log` comes from `store_new_log`, has the directory's rows, and replaces the present form.
        """
        old, new = base.directory.rows, directory.rows
        allowed = max(limits.IDENTITY_DIRECTORY_BYTES, old.size_bytes + UNLIMITED_GROWTH_BYTES)
        if new.size_bytes > allowed:
            raise LimitExceeded("bytes", "directory", limits.IDENTITY_DIRECTORY_BYTES)
        head, now = base.head, self._clock.monotonic()
        until = now + (deadline - now) / 2
        if new_log is not None:
            if head is not None:
                numbers = range(head.deleted, head.end + 1)
                self._doubtful_segments[head.origin] = base.version, numbers
            self._last_base_version = base.version
            data = msgspec.msgpack.encode(new_log)
            return self._cipher.encrypt_head(data, key, encode_link(link)), new_log
        if head is not None and head.next_changes:
            head = await self._store_next_segment(head, base.directory, key, until)
        elif head is None and self._is_conversion_due(directory):
            head = await self._store_initial_segments(base, key, until)
        if head is None:
            data = self._cipher.encrypt(directory, key, encode_link(link))
        else:
            head = log.append_change(head, old, new)
            data = self._cipher.encrypt_head(msgspec.msgpack.encode(head), key, encode_link(link))
        if len(data) > limits.IDENTITY_DOCUMENT_BYTES:
            what = "directory" if head is None else "change"
            raise LimitExceeded("bytes", what, limits.IDENTITY_DOCUMENT_BYTES)
        return data, head

    def _is_conversion_due(self, directory: Directory) -> bool:
        is_large = directory.rows.size_bytes > limits.IDENTITY_HEAD_BYTES
        return (
            is_large and self._clock.monotonic() >= self._next_conversion_at and self._can_use_log()
        )

    async def _store_initial_segments(
        self, base: DirectorySnapshot, key: bytes, deadline: float
    ) -> Head | None:
        origin, count = base.version, 0
        # Competing writers of the very first document have different data keys, so they must write no segment.
        segments = log.iter_initial_segments(base.directory.rows) if base.data_key else ()
        try:
            for count, segment in enumerate(segments, 1):
                _, known = self._doubtful_segments.get(origin, (origin, range(0)))
                self._doubtful_segments[origin] = origin, range(max(count, len(known)))
                await self._write_segment(segment_name(origin, count - 1), segment, key, deadline)
        except HoldfastError as error:
            self._next_conversion_at = self._clock.monotonic() + CONVERSION_RETRY_S
            self._log.warning("IAM directory conversion postponed", problem=str(error))
            return None
        return log.build_initial_head(origin, count)

    @contextlib.asynccontextmanager
    async def store_new_log(self, rows: RowMap, key: bytes) -> AsyncIterator[Head | None]:
        """Stores the segments of a log that has these rows, and yields its head for a commit within the block.

        This makes a change of any size atomic. It yields None if the directory must remain a single document.
        """
        if not self._can_use_log():
            yield None
            return
        origin, count = self._cipher.new_log_origin(), 0
        try:
            for count, segment in enumerate(log.iter_initial_segments(rows), 1):
                self._doubtful_segments[origin] = math.inf, range(count)
                deadline = self._clock.monotonic() + _READ.total_s
                await self._write_segment(segment_name(origin, count - 1), segment, key, deadline)
            yield log.build_initial_head(origin, count)
        finally:
            self._doubtful_segments[origin] = self._last_base_version, range(count)

    async def _store_next_segment(
        self, head: Head, directory: Directory, key: bytes, deadline: float
    ) -> Head:
        deadline = min(deadline, self._clock.monotonic() + _READ.attempt_s)
        segment = log.build_next_segment(head, directory.rows)
        try:
            await self._write_segment(segment_name(head.origin, head.end), segment, key, deadline)
        except HoldfastError as error:
            self._log.warning("IAM log segment not stored", problem=str(error))
            return head
        advanced = log.advance_head(head)
        with contextlib.suppress(HoldfastError):  # the next segment's writer tries again
            for number in log.list_segments_to_delete(head):
                await self._delete_segment(segment_name(head.origin, number), deadline)
                advanced = msgspec.structs.replace(advanced, deleted=number + 1)
        return advanced

    async def delete_abandoned_segments(self, current: DirectorySnapshot, deadline: float) -> None:
        """Deletes the logs that this process has replaced, or has begun and can no longer commit."""
        for origin, (version, numbers) in list(self._doubtful_segments.items()):
            if version >= current.version:
                continue
            if current.head is None or current.head.origin != origin:
                for number in reversed(numbers):
                    await self._delete_segment(segment_name(origin, number), deadline)
                    self._doubtful_segments[origin] = version, range(numbers.start, number)
            del self._doubtful_segments[origin]

    async def _write_segment(
        self, name: str, segment: Segment, key: bytes, deadline: float
    ) -> None:
        data = self._cipher.encrypt_segment(msgspec.msgpack.encode(segment), name, key)
        await self._documents.write(SEGMENT_PREFIX + name, data, expected=None, deadline=deadline)

    async def _delete_segment(self, name: str, deadline: float) -> None:
        await self._documents.delete(SEGMENT_PREFIX + name, expected=None, deadline=deadline)
