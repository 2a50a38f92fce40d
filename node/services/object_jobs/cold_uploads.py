"""Transitions objects that are too large for one request, as multipart uploads.

Such an upload may take days, so lifecycle only queues it. Its document in the queue has its progress, from which it
resumes after a restart or on another leader node. Each part is a range of the cold storage job, and runs on any node.

An upload that cannot succeed is only removed from the queue. The sweep then finds its link, and cleans up the target.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass, field

import msgspec
import xxhash

from node.base.config.feature_levels import LARGE_COLD
from node.base.errors import (
    CodedError,
    DataCorrupt,
    HoldfastError,
    NoSuchBucket,
    PreconditionFailed,
    Unavailable,
)
from node.base.limits import COLD_BLOCK_BYTES, COLD_PAGE_BLOCKS, MAX_PARTS, MIB
from node.base.model import cold_storage
from node.base.model.cold_storage import SUM_BYTES, ColdLocation
from node.base.model.lifecycle_rules import LIFECYCLE, parse_stored_rules
from node.base.protocol.record import Record, RecordKind
from node.services.documents.store import DocumentConflict, DocumentStore
from node.services.jobs.job import JobHandle
from node.services.object_jobs.cold_links import (
    COLD_DEADLINE_S,
    ColdLink,
    ColdLinks,
    commit_transition,
    without_shard_files,
)
from node.services.object_jobs.cold_transfer import (
    ColdObjectMissing,
    ColdStorageClient,
    compute_digests,
    identify_local_data,
    make_altered_data_error,
    open_local_range,
)
from node.services.objects.store import ObjectStore
from node.services.remote_s3.client import AmbiguousRemoteError

COLD_PART_BYTES = 128 * MIB  # or more, to stay within MAX_PARTS
PARALLEL_PARTS = 16  # in the cluster
PART_RETRY_DELAYS_S = (1.0, 5.0)
UPLOADS_SUBJECT = "large objects"  # of the job's progress

_QUEUE = "cold/uploads/"
_MAX_FAILURES = 1000  # uploads that wait for a retry
_FAILURE_KEEP_FACTOR = 12  # a failure is reported for this many times the delay of a retry
# The target has lost or altered the upload, so it has to start again.
_FATAL_CODES = ("BadDigest", "InvalidPart", "InvalidRange", "NoSuchKey", "NoSuchUpload")


class _Upload(msgspec.Struct, kw_only=True):
    """The stored progress of an upload."""

    bucket: str
    key: str
    version: str
    size: int
    data_id: str  # see identify_local_data
    storage_class: str
    target: str
    part_bytes: int
    name: str = ""  # "" until the upload has begun
    upload_id: str = ""
    etags: list[str] = []  # of the first parts
    has_md5_etags: bool = True
    page_sums: bytes = b""  # of the pages at the target
    block_sums: bytes = b""  # for the next page
    is_complete: bool = False
    verified_parts: int = 0  # that were read back

    @property
    def parts(self) -> int:
        return -(-self.size // self.part_bytes)

    def make_link(self, upload_id: str | None) -> ColdLink:
        pages = -(-self.size // (COLD_PAGE_BLOCKS * COLD_BLOCK_BYTES))
        name = self.bucket, self.key, self.version
        return ColdLink(*name, self.target, self.size, pages=pages, upload_id=upload_id)

    def compute_etag(self) -> str:
        """Returns the ETag that proves the whole object intact, or "" if the target's ETags prove nothing."""
        if not self.has_md5_etags:
            return ""
        digest = hashlib.md5(bytes.fromhex("".join(self.etags)), usedforsecurity=False)
        return f"{digest.hexdigest()}-{self.parts}"


class _PartRequest(msgspec.Struct, frozen=True):
    """Sends the part `index` (from 0) or, once the upload is complete, reads it back. Returns _PartResult."""

    upload: _Upload  # without its ETags and block checksums
    index: int


class _PartResult(msgspec.Struct, frozen=True):
    etag: str = ""
    md5: str = ""
    sums: bytes = b""


@dataclass(slots=True)
class _PartRanges:
    """Plans one range per part. `store` takes the results of the next parts, in order."""

    upload: _Upload
    first: int
    store: Callable[[list[_PartResult]], Awaitable[None]]
    results: dict[int, _PartResult] = field(default_factory=dict)

    async def plan_range(self, cursor: int) -> tuple[bytes, int | None]:
        upload = msgspec.structs.replace(self.upload, etags=[], block_sums=b"")
        request = msgspec.msgpack.encode(_PartRequest(upload, cursor))
        return request, cursor + 1 if cursor + 1 < upload.parts else None

    async def record_result(self, request: bytes, result: bytes) -> None:
        index = msgspec.msgpack.decode(request, type=_PartRequest).index
        self.results[index] = msgspec.msgpack.decode(result, type=_PartResult)

    async def save_cursor(self, cursor: int) -> None:
        first, self.first = self.first, cursor
        await self.store([self.results.pop(index) for index in range(first, cursor)])


@dataclass(slots=True)
class _QueueEntry:
    """An upload's document. `stored` is its content as last read or written."""

    documents: DocumentStore
    new_deadline: Callable[[], float]
    name: str
    stored: bytes

    async def require_unchanged(self) -> int:
        """Raises DocumentConflict if another node has taken over. A version alone may repeat after a delete."""
        document = await self.documents.read(self.name, deadline=self.new_deadline())
        if document is None or document.data != self.stored:
            raise DocumentConflict()
        return document.version

    async def save(self, upload: _Upload) -> None:
        data, version = msgspec.json.encode(upload), await self.require_unchanged()
        await self.documents.write(self.name, data, expected=version, deadline=self.new_deadline())
        self.stored = data

    async def remove(self) -> None:
        version = await self.require_unchanged()
        await self.documents.delete(self.name, expected=version, deadline=self.new_deadline())


def choose_part_bytes(size: int) -> int:
    """Parts are whole blocks, so that each can be checksummed alone, and equal, which some targets require."""
    return max(COLD_PART_BYTES, -(-size // (MAX_PARTS * COLD_BLOCK_BYTES)) * COLD_BLOCK_BYTES)


class LargeUploads:
    """The queue of large objects. An upload that fails is tried again after `retry_s`."""

    def __init__(
        self,
        objects: ObjectStore,
        documents: DocumentStore,
        links: ColdLinks,
        transfer: ColdStorageClient,
        classes: Mapping[str, str],
        job: JobHandle,
        retry_s: float,
    ) -> None:
        self._clock = objects.cluster.clock
        self._objects = objects
        self._documents = documents
        self._links = links
        self._transfer = transfer
        self._classes = classes
        self._job = job
        self._retry_s = retry_s
        self._after = ""  # where this pass over the queue continues
        self._is_empty = False
        self._failures: dict[str, tuple[float, str]] = {}  # by document: next try, and reason
        job.handle_ranges(self._run_part)

    @property
    def problem(self) -> str:
        return min((reason for _, reason in self._failures.values()), default="")

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + COLD_DEADLINE_S

    async def enqueue(
        self, bucket: str, key: str, version: str, record: Record, storage_class: str
    ) -> bool:
        """Returns whether the version was added. One that is queued already keeps its progress."""
        if not self._objects.cluster.supports_feature_level(LARGE_COLD):
            return False
        upload = _Upload(
            bucket=bucket,
            key=key,
            version=version,
            size=record.size,
            data_id=identify_local_data(record),
            storage_class=storage_class,
            target=self._classes[storage_class],
            part_bytes=choose_part_bytes(record.size),
        )
        name, data = _name_document(bucket, key, version), msgspec.json.encode(upload)
        try:
            await self._documents.write(name, data, expected=0, deadline=self._new_deadline())
        except DocumentConflict:
            return False
        return True

    async def is_queued(self, name: str, link: ColdLink) -> bool:
        """Returns whether the remote object `name` belongs to an upload that will continue."""
        queued = _name_document(link.bucket, link.key, link.version)
        document = await self._documents.read(queued, deadline=self._new_deadline())
        return document is not None and _decode(document.data).name == name

    # ---- the leader node ----
    async def run(
        self, unusable: Collection[str], until: float, on_moved: Callable[[], None]
    ) -> bool:
        """Continues a pass over the queue, one upload at a time. Returns whether the pass is complete."""
        if self._is_empty and not self._classes:
            return True
        # A failure outlasts its document, so that an upload that has to start again is noticed.
        oldest = self._clock.monotonic() - _FAILURE_KEEP_FACTOR * self._retry_s
        self._failures = {name: each for name, each in self._failures.items() if each[0] > oldest}
        while True:
            names, after = await self._links.list_documents(_QUEUE, self._after)
            self._is_empty = not (names or after or self._after)
            for name in (_QUEUE + each for each in names):
                if self._clock.monotonic() >= until or self._job.paused:
                    return False
                if not await self._try_upload(name, unusable, until, on_moved):
                    return False
                self._after = name
            self._after = after
            if not after:
                return True

    async def _try_upload(
        self, name: str, unusable: Collection[str], until: float, on_moved: Callable[[], None]
    ) -> bool:
        """Returns False if the upload has only run out of time."""
        if name in self._failures and self._clock.monotonic() < self._failures[name][0]:
            return True
        document = await self._documents.read(name, deadline=self._new_deadline())
        if document is None:
            return True
        upload = _decode(document.data)
        entry = _QueueEntry(self._documents, self._new_deadline, name, document.data)
        is_finished = True
        try:
            record = await self._find_wanted_version(upload)
            if record is None:
                await entry.remove()
            elif upload.target not in unusable:
                is_finished = await self._continue_upload(entry, upload, record, until)
                if is_finished:
                    on_moved()
            self._failures.pop(name, None)
        except PreconditionFailed:
            pass  # the version or the document has changed, which the next pass finds
        except HoldfastError as error:
            if name in self._failures or len(self._failures) < _MAX_FAILURES:
                reason = f"{upload.bucket}/{upload.key}: {upload.target} {error}"
                self._failures[name] = self._clock.monotonic() + self._retry_s, reason
            if isinstance(error, CodedError) and error.code in _FATAL_CODES:
                await entry.remove()
        if is_finished:
            self._job.track(UPLOADS_SUBJECT).finish()
        return is_finished

    async def _find_wanted_version(self, upload: _Upload) -> Record | None:
        """Returns None if the version is gone, changed or cold, or if no rule moves it to this target any more."""
        try:
            info = await self._objects.buckets.get(upload.bucket, deadline=self._new_deadline())
        except NoSuchBucket:
            return None
        record = await self._find_version(upload)
        if record is None or self._classes.get(upload.storage_class) != upload.target:
            return None
        rules = parse_stored_rules(info.settings[LIFECYCLE]) if LIFECYCLE in info.settings else ()
        has_rule = any(
            transition.storage_class == upload.storage_class
            for rule in rules
            if rule.matches(upload.key, record.size, record.tags)
            for transition in rule.transitions
        )
        return record if has_rule else None

    async def _find_version(self, upload: _Upload) -> Record | None:
        record = await self._objects.find_version(
            upload.bucket, upload.key, upload.version, deadline=self._new_deadline()
        )
        if record is None or record.kind != RecordKind.OBJECT:
            return None
        return record if identify_local_data(record) == upload.data_id else None

    async def _continue_upload(
        self, entry: _QueueEntry, upload: _Upload, record: Record, until: float
    ) -> bool:
        """Returns whether the version is now cold."""
        if not upload.name:
            await self._begin(upload)
            await entry.save(upload)
        if not upload.is_complete:
            if not await self._send_parts(entry, upload, until):
                return False
            await self._complete(upload)
            await entry.save(upload)
        etag = upload.compute_etag()
        is_proven = await self._transfer.has_etag(upload.target, upload.name, upload.size, etag)
        if not is_proven and not await self._read_back(entry, upload, until):
            return False
        lease = await self._links.renew(upload.name, upload.make_link(None))
        await entry.require_unchanged()  # otherwise the sweep may have begun before the renewal
        location = _make_location(upload, record)
        await commit_transition(
            self._objects, lease, upload.data_id, upload.storage_class, location
        )
        await entry.remove()
        return True

    async def _begin(self, upload: _Upload) -> None:
        """Each attempt has its own name and link, so that the sweep finds the upload of one that was interrupted."""
        name = self._links.make_name()
        await self._links.renew(name, upload.make_link(""))
        try:
            upload_id = await self._transfer.begin_upload(upload.target, name)
        except AmbiguousRemoteError, CodedError:  # refused, so there is nothing to clean up
            await self._links.delete(name)
            raise
        await self._links.renew(name, upload.make_link(upload_id))
        upload.name, upload.upload_id = name, upload_id

    async def _send_parts(self, entry: _QueueEntry, upload: _Upload, until: float) -> bool:
        async def store(results: list[_PartResult]) -> None:
            for result in results:
                upload.etags.append(result.etag)
                upload.has_md5_etags &= result.etag == result.md5
                upload.block_sums += result.sums
            page_bytes, is_last = COLD_PAGE_BLOCKS * SUM_BYTES, len(upload.etags) == upload.parts
            while len(upload.block_sums) >= (1 if is_last else page_bytes):
                page = upload.block_sums[:page_bytes]
                name = cold_storage.page_name(upload.name, len(upload.page_sums) // SUM_BYTES)
                await self._transfer.upload_page(upload.target, name, page)
                upload.page_sums += xxhash.xxh3_64_digest(page)
                upload.block_sums = upload.block_sums[page_bytes:]
            await entry.save(upload)

        return await self._run_parts(upload, len(upload.etags), store, until)

    async def _complete(self, upload: _Upload) -> None:
        try:
            await self._transfer.complete_upload(
                upload.target, upload.name, upload.upload_id, upload.etags
            )
        except CodedError as error:
            # An earlier attempt may have succeeded, which the verification shows.
            if error.code != "NoSuchUpload":
                raise
        await self._links.renew(upload.name, upload.make_link(None))
        upload.is_complete = True

    async def _read_back(self, entry: _QueueEntry, upload: _Upload, until: float) -> bool:
        async def store(results: list[_PartResult]) -> None:
            upload.verified_parts += len(results)
            await entry.save(upload)

        return await self._run_parts(upload, upload.verified_parts, store, until)

    async def _run_parts(
        self,
        upload: _Upload,
        first: int,
        store: Callable[[list[_PartResult]], Awaitable[None]],
        until: float,
    ) -> bool:
        """Returns whether the last part is done."""
        progress = self._job.track(UPLOADS_SUBJECT, total=1)

        async def count_and_store(results: list[_PartResult]) -> None:
            progress.add(0, len(results) * upload.part_bytes)
            await store(results)

        if first < upload.parts:
            ranges = _PartRanges(upload, first, count_and_store)
            if not await self._job.run_ranges(
                ranges, first, until=until, max_ranges=PARALLEL_PARTS
            ):
                return False
            await ranges.save_cursor(upload.parts)
        return True

    # ---- any process ----
    async def _run_part(self, data: bytes) -> bytes:
        request = msgspec.msgpack.decode(data, type=_PartRequest)
        upload, start = request.upload, request.index * request.upload.part_bytes
        end = min(start + upload.part_bytes, upload.size)
        if upload.is_complete:
            await self._verify_part(upload, start, end)
            return msgspec.msgpack.encode(_PartResult())
        return msgspec.msgpack.encode(await self._send_part(upload, request.index + 1, start, end))

    async def _send_part(self, upload: _Upload, number: int, start: int, end: int) -> _PartResult:
        name = upload.bucket, upload.key, upload.version
        open_local = open_local_range(self._objects, name, upload.data_id, start, end)
        # Only this pass takes steps: a step that waited for a slow target would keep the sweep from its turn.
        digests = await compute_digests(open_local, self._job.step)
        delays = list(PART_RETRY_DELAYS_S)
        while True:
            try:
                etag = await self._transfer.upload_part(
                    open_local, upload.target, upload.name, upload.upload_id, number, digests
                )
            except Unavailable, CodedError:
                if not delays:
                    raise
                await asyncio.sleep(delays.pop(0))
            else:
                return _PartResult(etag, digests.md5, digests.sums)

    async def _verify_part(self, upload: _Upload, start: int, end: int) -> None:
        async with self._job.step():
            record = await self._find_version(upload)
        if record is None:
            raise PreconditionFailed()
        try:
            await self._transfer.verify(record, _make_location(upload, record), start, end)
        except DataCorrupt, ColdObjectMissing:
            raise make_altered_data_error() from None


def _name_document(bucket: str, key: str, version: str) -> str:
    return _QUEUE + hashlib.sha256(msgspec.json.encode((bucket, key, version))).hexdigest()


def _decode(data: bytes) -> _Upload:
    return msgspec.json.decode(data, type=_Upload)


def _make_location(upload: _Upload, record: Record) -> ColdLocation:
    parts = without_shard_files(record.parts)
    return ColdLocation(upload.target, upload.name, upload.page_sums, parts, has_pages=True)
