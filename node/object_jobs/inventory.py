"""Writes daily and weekly S3 Inventory reports to their destination buckets.

The leader node works on one report at a time, one data file per step:
1. Claim: record the file's key in the report's document, with a conditional write.
2. Write the rows of as many versions as fit into the file or the job run.
3. Record the file and the cursor in the document, with a conditional write.

The manifests are built from the document alone. No state is kept in memory between steps, so a crash loses one
file, which the next step deletes. If two nodes both act as the leader node, one fails to record its file and
deletes it. Steps are idempotent. As at AWS, a report is a rolling snapshot: each row was correct when its page was
read.
"""

from __future__ import annotations

import zlib
from collections.abc import Container, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from uuid import UUID

import msgspec

from node.buckets.listing import KeyLister, decode_entry_record
from node.buckets.system_documents import DocumentConflict, DocumentStore
from node.buckets.version_listing import to_listed_version
from node.errors import ClientError, HoldfastError
from node.jobs.job import Job
from node.limits import (
    INVENTORY_FILE_BYTES,
    INVENTORY_INTERVAL_S,
    INVENTORY_RUN_S,
    JOB_RETRY_INTERVAL_S,
)
from node.model.buckets import BucketInfo
from node.model.inventory_columns import EXPIRATION, OBJECT_LOCK_FIELDS, InventoryEntry, format_row
from node.model.inventory_manifest import DataFile, build_manifests, data_file_key
from node.model.inventory_rules import (
    InventoryConfig,
    parse_stored_inventory,
    read_inventory_documents,
)
from node.model.lifecycle_rules import LIFECYCLE, parse_stored_rules
from node.model.listings import ListedVersion
from node.model.notifications import RequestOrigin
from node.model.object_lock_rules import OBJECT_LOCK, ObjectLockState, initial_lock_state
from node.model.objects import NewObjectMetadata
from node.model.versions import version_id_or_null
from node.objects.object_lock import ObjectLockManager
from node.objects.store import ObjectStore
from node.observe.log import Log
from node.observe.metrics.buckets import BucketMetrics
from node.protocol.record import Record
from node.quorum.erasure_sets import Cluster
from node.runtime.interfaces import CpuExecutor, Rng

INVENTORY_RETRY_S = 3600.0  # after a destination rejected a report
INVENTORY_DEADLINE_S = 30.0  # per page or file
_PREFIX = "inventory/"  # followed by BUCKET/CONFIGURATION_ID
PAGE_KEYS = 200  # rows are built on the event loop; this many take 3 ms
_ORIGIN = RequestOrigin(principal="s3.amazonaws.com")


class ReportProgress(msgspec.Struct, frozen=True):
    """The stored progress of an inventory report, which resumes after `version` of `key`.

    `configuration` is the XML as of `begun_s`. `writing` is the key of a data file that is not in `files` yet.
    """

    configuration: str = ""
    begun_s: float = 0.0
    key: str = ""
    version: str = ""
    files: tuple[DataFile, ...] = ()
    writing: str = ""
    rows: int = 0
    listed: bool = False
    delivered: bool = False


@dataclass(frozen=True, slots=True)
class _BucketInventory:
    """One inventory configuration of a bucket. `name` is the key of its report's document."""

    info: BucketInfo
    text: str
    inventory: InventoryConfig

    @property
    def document_name(self) -> str:
        return f"{_PREFIX}{self.info.name}/{self.inventory.inventory_id}"


class _DataFileWriter:
    """A data file whose rows are compressed as they are added."""

    def __init__(self) -> None:
        self._gzip = zlib.compressobj(6, zlib.DEFLATED, 16 + zlib.MAX_WBITS)
        self._chunks: list[bytes] = []
        self.size_bytes = 0
        self.rows = 0

    def add_rows(self, rows: Sequence[str]) -> None:
        self.rows += len(rows)
        self._append_chunk(self._gzip.compress("".join(rows).encode()))

    def _append_chunk(self, chunk: bytes) -> None:
        self._chunks.append(chunk)
        self.size_bytes += len(chunk)

    def finish(self) -> bytes:
        self._append_chunk(self._gzip.flush())
        return b"".join(self._chunks)


class InventoryJob:
    """Writes the S3 Inventory reports that are due. `problem` explains why a report is blocked."""

    def __init__(
        self,
        cluster: Cluster,
        objects: ObjectStore,
        documents: DocumentStore,
        lister: KeyLister,
        object_lock: ObjectLockManager,
        job: Job,
        cpu: CpuExecutor,
        rng: Rng,
        observer: BucketMetrics,
        log: Log,
        day_s: float,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._objects = objects
        self._documents = documents
        self._lister = lister
        self._object_lock = object_lock
        self._job = job
        self._cpu = cpu
        self._rng = rng
        self._observer = observer
        self._log = log
        self._day_s = day_s
        self._poll_s = min(INVENTORY_INTERVAL_S, day_s / 20)
        self._retry_s = min(INVENTORY_RETRY_S, day_s / 20)
        self._next_run_at = 0.0
        self._last = ""  # the last report worked on
        self._deferred: dict[str, tuple[float, str]] = {}  # (retry time, reason)
        self.problem = ""

    async def run_once(self) -> None:
        """Works for at most INVENTORY_RUN_S. When idle, checks every INVENTORY_INTERVAL_S."""
        if not self._cluster.is_leader():
            self._deferred.clear()
            self.problem = ""
            return
        now = self._clock.monotonic()
        if now < self._next_run_at or self._job.paused:
            return
        self._next_run_at = now + self._poll_s
        try:
            if await self._work_on_due_reports(now + INVENTORY_RUN_S):
                self._next_run_at = 0.0
            self.problem = next((why for _, why in self._deferred.values()), "")
        except HoldfastError as error:
            if self.problem != str(error):
                self._log.warning("inventory job blocked", reason=str(error))
            self.problem = str(error)
            self._next_run_at = min(self._next_run_at, now + JOB_RETRY_INTERVAL_S)

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + INVENTORY_DEADLINE_S

    async def _work_on_due_reports(self, until: float) -> bool:
        """Returns whether more work is ready."""
        buckets = await self._objects.list_buckets(deadline=self._new_deadline())
        tasks = {
            task.document_name: task for info in buckets for task in _enabled_inventories(info)
        }
        await self._delete_orphaned_reports(tasks)
        self._deferred = {name: why for name, why in self._deferred.items() if name in tasks}
        more = False
        for name in sorted(tasks, key=lambda name: (name <= self._last, name)):
            if self._clock.monotonic() >= until:
                return True
            if self._deferred.get(name, (0.0, ""))[0] > self._clock.monotonic():
                continue
            self._last = name
            try:
                more = not await self._continue_report(tasks[name], until) or more
                self._deferred.pop(name, None)
            except DocumentConflict:
                continue  # another node is writing this report
            except ClientError as error:  # the destination rejected it
                why = f"{name.removeprefix(_PREFIX)}: {error}"
                self._deferred[name] = (self._clock.monotonic() + self._retry_s, why)
                self._log.warning(
                    "inventory delivery failed",
                    inventory=name.removeprefix(_PREFIX),
                    destination=tasks[name].inventory.bucket,
                    reason=str(error),
                )
        return more

    async def _delete_orphaned_reports(self, names: Container[str]) -> None:
        async for entry in self._lister.scan_system_bucket(_PREFIX, self._new_deadline):
            if (name := entry.key.decode()) not in names:
                report, _ = await self._load_progress(name)
                await self._discard_data_files(report)
                await self._documents.delete(name, expected=None, deadline=self._new_deadline())

    async def _load_progress(self, name: str) -> tuple[ReportProgress, int]:
        document = await self._documents.read(name, deadline=self._new_deadline())
        if document is None:
            return ReportProgress(), 0
        return msgspec.json.decode(document.data, type=ReportProgress), document.version

    async def _save_progress(
        self, task: _BucketInventory, report: ReportProgress, version: int
    ) -> int:
        """Returns the new document version. Raises DocumentConflict if another node wrote first."""
        data = msgspec.json.encode(report)
        written = await self._documents.write(
            task.document_name, data, expected=version, deadline=self._new_deadline()
        )
        return written.version

    async def _continue_report(self, task: _BucketInventory, until: float) -> bool:
        """Continues a report and returns whether it is delivered."""
        report, version = await self._load_progress(task.document_name)
        now_s = self._clock.now()
        is_due = report.delivered and task.inventory.is_due(report.begun_s, now_s, self._day_s)
        if is_due or report.configuration != task.text:
            await self._discard_data_files(report)
            report = ReportProgress(configuration=task.text, begun_s=now_s)
        while not report.listed and self._clock.monotonic() < until:
            report, version = await self._write_next_data_file(task, report, version, until)
        if not report.listed or report.delivered:
            return report.delivered
        inventory = task.inventory
        manifests = build_manifests(task.info.name, inventory, report.begun_s, report.files)
        for key, kind, data in manifests:
            await self._put_report_file(task, key, kind, data)
        done = msgspec.structs.replace(report, files=(), delivered=True)
        await self._save_progress(task, done, version)
        self._observer.count_inventory_report()
        self._log.info(
            "inventory delivered",
            inventory=task.document_name.removeprefix(_PREFIX),
            destination=inventory.bucket,
            rows=report.rows,
            files=len(report.files),
        )
        return True

    async def _write_next_data_file(
        self, task: _BucketInventory, report: ReportProgress, version: int, until: float
    ) -> tuple[ReportProgress, int]:
        name = str(UUID(bytes=self._rng.bytes(16), version=4))
        key = data_file_key(task.info.name, task.inventory, name)
        claimed = msgspec.structs.replace(report, writing=key)
        version = await self._save_progress(task, claimed, version)
        if report.writing:  # left by a crash
            await self._delete_file(task.inventory.bucket, report.writing)
        report = msgspec.structs.replace(report, writing="")
        file, report = await self._build_data_file(task, report, until)
        if file.rows:
            data = await self._cpu.run(file.finish)
            written = await self._put_report_file(task, key, "application/gzip", data)
            files = (*report.files, DataFile(key, len(data), written.etag))
            report = msgspec.structs.replace(report, files=files, rows=report.rows + file.rows)
        try:
            return report, await self._save_progress(task, report, version)
        except DocumentConflict:
            await self._delete_file(task.inventory.bucket, key)
            raise

    async def _put_report_file(
        self, task: _BucketInventory, key: str, kind: str, data: bytes
    ) -> Record:
        """Raises NoSuchBucket if the destination no longer belongs to the source bucket's owner."""
        inventory = task.inventory
        new = NewObjectMetadata(headers={"content-type": kind}, encryption=inventory.encryption)
        deadline = self._new_deadline()
        written = await self._objects.put_log_or_inventory_file(
            task.info.owner, inventory.bucket, key, data, deadline, new
        )
        await self._objects.publish_event(
            inventory.bucket, key, "ObjectCreated:Put", written, _ORIGIN
        )
        return written

    async def _discard_data_files(self, report: ReportProgress) -> None:
        """Deletes the data files of an abandoned report, unless its manifests may already refer to them."""
        if report.listed or not report.configuration:
            return
        bucket = parse_stored_inventory(report.configuration).bucket
        keys = [file.key for file in report.files] + ([report.writing] if report.writing else [])
        for key in keys:  # also during a pause, because the caller forgets the files
            async with self._job.step():
                await self._delete_file(bucket, key)

    async def _delete_file(self, bucket: str, key: str) -> None:
        """Deletes an object permanently, even in a versioned bucket."""
        with suppress(ClientError):  # never written, or locked
            there = await self._objects.find_version(bucket, key, "", deadline=self._new_deadline())
            if there is not None:
                await self._objects.delete(
                    bucket, key, version=version_id_or_null(there), deadline=self._new_deadline()
                )

    async def _build_data_file(
        self, task: _BucketInventory, report: ReportProgress, until: float
    ) -> tuple[_DataFileWriter, ReportProgress]:
        """Adds rows until the file is full or the time is up. Returns the file and the advanced report."""
        file, source, inventory = _DataFileWriter(), task.info.name, task.inventory
        while True:
            async with self._job.step():
                versions, key, version = await self._list_versions_page(task, report)
                rows = [
                    format_row(source, entry, inventory.fields, all_versions=inventory.all_versions)
                    for entry in await self._build_entries(task, versions)
                ]
            await self._cpu.run(file.add_rows, rows)
            report = msgspec.structs.replace(report, key=key, version=version, listed=not key)
            full = file.size_bytes >= INVENTORY_FILE_BYTES
            if report.listed or full or self._clock.monotonic() >= until:
                return file, report

    async def _list_versions_page(
        self, task: _BucketInventory, report: ReportProgress
    ) -> tuple[Sequence[ListedVersion], str, str]:
        """Returns a page of versions and the key and version to resume after, which are "" at the end."""
        source, prefix = task.info.name, task.inventory.prefix
        if task.inventory.all_versions:
            page = await self._objects.list_versions(
                source,
                prefix=prefix,
                after=report.key,
                after_version=report.version,
                limit=PAGE_KEYS,
                deadline=self._new_deadline(),
            )
            return page.versions, page.next_key, page.next_version
        entries, cursor = await self._lister.list_entries(
            source,
            prefix=prefix.encode(),
            after=report.key.encode(),
            limit=PAGE_KEYS,
            with_records=True,
            deadline=self._new_deadline(),
        )
        current = [
            to_listed_version(entry.key, decode_entry_record(entry), latest=True)
            for entry in entries
        ]
        return current, (cursor or b"").decode(), ""

    async def _build_entries(
        self, task: _BucketInventory, versions: Sequence[ListedVersion]
    ) -> list[InventoryEntry]:
        info, fields = task.info, task.inventory.fields
        later: dict[tuple[str, str], ObjectLockState] = {}
        if OBJECT_LOCK in info.settings and not OBJECT_LOCK_FIELDS.isdisjoint(fields):
            later = await self._read_updated_object_locks(info.name, versions)
        text = info.settings.get(LIFECYCLE) if EXPIRATION in fields else None
        rules = parse_stored_rules(text) if text else ()
        day_ns = int(self._day_s * 1e9)
        entries = []
        for one in versions:
            protection = later.get((one.key, one.version_id), initial_lock_state(one.record))
            entries.append(InventoryEntry(one, info.owner, protection, rules, day_ns))
        return entries

    async def _read_updated_object_locks(
        self, bucket: str, versions: Sequence[ListedVersion]
    ) -> dict[tuple[str, str], ObjectLockState]:
        """Returns the Object Lock state, by key and version id, of versions where it changed after the write."""

        async def read(one: ListedVersion) -> tuple[tuple[str, str], ObjectLockState]:
            protection = await self._objects.get_object_lock_state(
                bucket, one.key, one.record, deadline=self._new_deadline()
            )
            return (one.key, one.version_id), protection

        changed = await self._object_lock.find_with_updated_lock_state(
            self._lister, bucket, versions, deadline=self._new_deadline()
        )
        return dict([await read(one) for one in changed])


def _enabled_inventories(info: BucketInfo) -> Iterator[_BucketInventory]:
    for text in read_inventory_documents(info.settings).values():
        inventory = parse_stored_inventory(text)
        if inventory.enabled:
            yield _BucketInventory(info, text, inventory)
