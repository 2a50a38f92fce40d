"""A background job that deletes the leftover records of finished uploads, which would keep shard files allocated.

CompleteMultipartUpload, AbortMultipartUpload and DeleteBucket clean up after they have taken effect, so a power failure
can leave records behind. The first online node scans the uploads and cleans up in three cases:

    the object stores this upload id      the upload was completed
    the bucket does not exist             the bucket was deleted
    parts exist without an upload         the upload was aborted, or its record was deleted first

The ids that have parts are collected before the uploads are scanned. A part is written only to an existing upload,
so a collected id that the scan does not find has ended permanently.

After a node has stopped or started, a whole pass runs at full speed. Otherwise leftovers come only from failed writes,
and a run reads ROUTINE_PAGES, however many uploads are open. A pass that outlasts a run stores its cursor.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import msgspec

from node.base.errors import HoldfastError
from node.base.limits import UPLOAD_SWEEP_S
from node.base.protocol import record as records
from node.base.protocol.record import RecordKind
from node.cluster.quorum.cluster import SYSTEM_BUCKET, Cluster, SetView
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.services.buckets.listing import KeyLister
from node.services.buckets.registry import BucketRegistry
from node.services.documents.store import DocumentStore
from node.services.jobs.job import JobHandle
from node.services.objects.upload_records import (
    PART_PREFIX,
    UPLOAD_PREFIX,
    UploadRecords,
    parse_upload_record_name,
)

PAGE_UPLOADS = 100
ROUTINE_PAGES = 10
MAX_COLLECTED_IDS = 200_000  # in memory; the next pass collects those that follow
_CURSOR_DOCUMENT = "jobs/upload-cleanup"
_WORKING_SHARE = 0.8  # of a run; the rest is for its last page and the cursor


class _Cursor(msgspec.Struct):
    parts_after: bytes = b""
    uploads_after: bytes = b""


@dataclass(slots=True)
class _Pass:
    is_urgent: bool
    is_collecting: bool = True  # the ids that have parts
    is_scanning: bool = True  # the uploads
    orphans: set[str] = field(default_factory=set)  # ids with parts that the scan has not found yet


@dataclass(frozen=True, slots=True)
class _Upload:
    record_name: bytes
    bucket: str
    key: str
    id: str


class UploadCleanupJob:
    def __init__(
        self,
        cluster: Cluster,
        lookup: QuorumLookup,
        lister: KeyLister,
        documents: DocumentStore,
        buckets: BucketRegistry,
        uploads: UploadRecords,
        job: JobHandle,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._lookup = lookup
        self._lister = lister
        self._documents = documents
        self._buckets = buckets
        self._records = uploads
        self._job = job
        self._stored: bytes | None = None  # the stored cursor, or None until this node has read it
        self._cursor = _Cursor()
        self._pass: _Pass | None = None
        self._online_at_start: object = None  # the nodes when the last whole pass began
        self._ran_at = float("-inf")  # the last run that left nothing urgent
        self._cleared = 0  # in this run
        self._problem: HoldfastError | None = None

    def is_due(self, *, are_drives_resting: bool = False) -> bool:
        """A routine pass waits for the next use of the drives, or one abandoned upload would keep waking them."""
        is_urgent = self._pass is not None and self._pass.is_urgent
        if (
            are_drives_resting
            and not is_urgent
            and self._list_online_nodes() == self._online_at_start
        ):
            return False
        return self._clock.monotonic() >= self._ran_at + UPLOAD_SWEEP_S

    async def run_once(self, *, deadline: float) -> int:
        """Returns the number of uploads cleaned up. After Unavailable, the next run resumes at the cursor."""
        if not self._cluster.is_leader():
            self._stored = self._pass = self._online_at_start = None
            self._job.untrack_all()
            return 0
        if self._job.paused:
            return 0
        began, self._cleared, self._problem = self._clock.monotonic(), 0, None
        try:
            await self._load_cursor(deadline)
            await self._run_passes(deadline)
            await self._store_cursor(deadline)
            if self._problem is not None:
                raise self._problem
        except HoldfastError as error:
            self._job.track().blocked = str(error)
            raise
        if self._pass is None or not self._pass.is_urgent:
            self._ran_at = began
        return self._cleared

    async def _load_cursor(self, deadline: float) -> None:
        if self._stored is not None:
            return
        document = await self._documents.read(_CURSOR_DOCUMENT, deadline=deadline)
        self._cursor = (
            _Cursor() if document is None else msgspec.json.decode(document.data, type=_Cursor)
        )
        self._stored = msgspec.json.encode(self._cursor)
        if self._cursor.uploads_after:
            # The collected ids are lost, so this pass finds no orphaned parts. A whole one follows.
            self._pass = _Pass(is_urgent=True, is_collecting=False)

    async def _store_cursor(self, deadline: float) -> None:
        if (data := msgspec.json.encode(self._cursor)) != self._stored:
            await self._documents.write(_CURSOR_DOCUMENT, data, expected=None, deadline=deadline)
            self._stored = data

    def _list_online_nodes(self) -> set[tuple[str, int]]:
        membership = self._cluster.membership
        return {
            (peer, membership.peer_state(peer).incarnation) for peer in membership.online_peers()
        }

    async def _run_passes(self, deadline: float) -> None:
        now = self._clock.monotonic
        until, pages = now() + _WORKING_SHARE * (deadline - now()), 0
        online = self._list_online_nodes()
        while now() < until and not self._job.paused:
            if self._pass is None:
                self._pass = _Pass(is_urgent=online != self._online_at_start)
                self._online_at_start = online
            current, is_outdated = self._pass, online != self._online_at_start
            if pages >= ROUTINE_PAGES and not current.is_urgent and not is_outdated:
                return
            pages += 1
            async with self._job.step():
                if now() < until:
                    await self._continue_pass(current, until, deadline)
            self._job.track().blocked = ""
            if not current.is_scanning and not current.orphans:
                self._pass = None
                self._job.track().finish()
                if not is_outdated:
                    return

    async def _continue_pass(self, current: _Pass, until: float, deadline: float) -> None:
        if current.is_collecting:
            await self._collect_ids_with_parts(current, deadline)
        elif current.is_scanning:
            await self._scan_uploads(current, until, deadline)
        else:
            upload_id = current.orphans.pop()
            for view in self._cluster.views:
                await self._records.delete_parts(view, None, upload_id)
            self._cleared += 1

    async def _collect_ids_with_parts(self, current: _Pass, deadline: float) -> None:
        found, end = await self._lister.list_entries(
            SYSTEM_BUCKET,
            prefix=PART_PREFIX.encode(),
            delimiter=b"/",
            after=self._cursor.parts_after,
            limit=PAGE_UPLOADS * 5,  # no key is looked up
            deadline=deadline,
        )
        current.orphans |= {
            each.key.decode().removeprefix(PART_PREFIX).rstrip("/") for each in found
        }
        current.is_collecting = end is not None and len(current.orphans) < MAX_COLLECTED_IDS
        self._cursor.parts_after = end or b""
        self._job.track(total=len(current.orphans))

    async def _scan_uploads(self, current: _Pass, until: float, deadline: float) -> None:
        entries, end = await self._lister.list_entries(
            SYSTEM_BUCKET,
            prefix=UPLOAD_PREFIX.encode(),
            after=self._cursor.uploads_after,
            limit=PAGE_UPLOADS,
            deadline=deadline,
        )
        uploads = [_parse_upload(entry.key) for entry in entries]
        names = sorted({upload.bucket for upload in uploads})
        buckets = {
            info.name for info in await self._buckets.lister.read_buckets(names, deadline=deadline)
        }
        objects = await self._look_up_objects(uploads, deadline)
        for upload in uploads:
            if self._clock.monotonic() >= until:
                return
            current.orphans.discard(upload.id)
            try:
                if upload.bucket not in buckets or await self._is_completed(
                    upload, objects, deadline
                ):
                    view = self._cluster.set_for_key(upload.bucket, upload.key)
                    await self._records.delete_parts_then_upload(
                        view, upload.bucket, upload.key, upload.id
                    )
                    self._cleared += 1
            except HoldfastError as error:  # one key must not block the others
                self._problem = error
            self._cursor.uploads_after = upload.record_name
            self._job.track().add(1)
        self._cursor.uploads_after, current.is_scanning = end or b"", end is not None

    async def _look_up_objects(
        self, uploads: list[_Upload], deadline: float
    ) -> dict[bytes, LookupResult]:
        """Returns the objects under the uploads' keys, as far as one request to each drive can tell."""
        by_set: dict[SetView, list[bytes]] = {}
        for upload in uploads:
            view = self._cluster.set_for_key(upload.bucket, upload.key)
            if view.previous_set_for_key(upload.bucket, upload.key) is None:
                by_set.setdefault(view, []).append(records.catalog_key(upload.bucket, upload.key))
        found: dict[bytes, LookupResult] = {}
        for view, keys in by_set.items():
            found |= await self._lookup.find_many_on_quorum(view, keys, deadline=deadline)
        return found

    async def _is_completed(
        self, upload: _Upload, objects: dict[bytes, LookupResult], deadline: float
    ) -> bool:
        bucket, key = upload.bucket, upload.key
        view, name = self._cluster.set_for_key(bucket, key), records.catalog_key(bucket, key)
        found = objects.get(name) or await self._lookup.find_in_current_or_previous_set(
            view, name, view.previous_set_for_key(bucket, key), deadline=deadline
        )
        record = found.record
        if record is None or record.kind != RecordKind.OBJECT:
            return False
        return record.system.get("upload_id") == upload.id


def _parse_upload(record_name: bytes) -> _Upload:
    bucket = record_name.decode().removeprefix(UPLOAD_PREFIX).partition("/")[0]
    return _Upload(record_name, bucket, *parse_upload_record_name(bucket, record_name))
