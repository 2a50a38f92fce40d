"""Writes daily and weekly S3 Inventory reports to their destination buckets.

The leader node works on one report at a time, one data file per step:
1. Claim: record the file's key in the report's document, with a conditional write.
2. Write the rows of as many versions as fit into the file or the job run. All nodes build them (inventory_rows).
3. Record the file and the cursor in the document, with a conditional write.

The manifests are built from the document alone. No state is kept in memory between steps, so a crash loses one
file, which the next step deletes. If two nodes both act as the leader node, one fails to record its file and
deletes it. Steps are idempotent. As at AWS, a report is a rolling snapshot: each row was correct when its page was
read.

Reports are checked once a day and when their bucket changes, so an idle job reads nothing.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from uuid import UUID

import msgspec

from node.base.errors import ClientError, HoldfastError, NoSuchBucket
from node.base.limits import (
    INVENTORY_FILE_BYTES,
    INVENTORY_INTERVAL_S,
    INVENTORY_RUN_S,
    JOB_RETRY_INTERVAL_S,
)
from node.base.model.buckets import BucketInfo
from node.base.model.inventory_manifest import DataFile, build_manifests, data_file_key
from node.base.model.inventory_rules import (
    INVENTORY,
    InventoryConfig,
    parse_stored_inventory,
    read_inventory_documents,
)
from node.base.model.notifications import RequestOrigin
from node.base.model.objects import NewObjectMetadata
from node.base.model.operation_pairs import Operation, must_wait
from node.base.model.versions import version_id_or_null
from node.base.protocol.record import Record
from node.cluster.quorum.cluster import Cluster
from node.runtime.interfaces import CpuExecutor, Rng
from node.runtime.observe.log import Log
from node.runtime.observe.metrics.buckets import BucketMetrics
from node.services.buckets.change_feed import BucketChangeFeed
from node.services.buckets.listing import KeyLister
from node.services.documents.store import DocumentConflict, DocumentStore
from node.services.jobs.job import JobHandle
from node.services.object_jobs.bucket_ranges import BucketRange
from node.services.object_jobs.inventory_rows import InventoryRowBuilder, RowBatch
from node.services.objects.store import ObjectStore

INVENTORY_RETRY_S = 3600.0  # after a destination rejected a report
INVENTORY_DEADLINE_S = 30.0  # per page or file
_PREFIX = "inventory/"  # followed by BUCKET/CONFIGURATION_ID
_BUCKET_PAGE = 250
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
    expected_rows: int = 0  # those of the previous report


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

    def add_rows(self, batch: RowBatch) -> None:
        self.rows += batch.rows
        self._append_chunk(self._gzip.compress(batch.text))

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
        job: JobHandle,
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
        self._rows = InventoryRowBuilder(objects, job, day_s)
        self._job = job
        self._cpu = cpu
        self._rng = rng
        self._observer = observer
        self._log = log
        self._day_s = day_s
        self._poll_s = min(INVENTORY_INTERVAL_S, day_s / 20)
        self._retry_s = min(INVENTORY_RETRY_S, day_s / 20)
        self._next_run_at = 0.0
        self._changes = BucketChangeFeed(objects.buckets, cluster)
        self._checked_day = -1
        self._queue: dict[str, None] = {}  # the documents of reports that may need work, in turn
        self._deferred: dict[str, tuple[float, str]] = {}  # (retry time, reason)
        self.problem = ""

    async def run_once(self) -> None:
        """Works for at most INVENTORY_RUN_S. When idle, checks every INVENTORY_INTERVAL_S."""
        if not self._cluster.is_leader():
            self._deferred.clear()
            self._queue.clear()
            self._changes.mark_gap()
            self._job.untrack_all()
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
            self._job.track().blocked = self.problem
        else:
            self._job.track().finish()

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + INVENTORY_DEADLINE_S

    async def _work_on_due_reports(self, until: float) -> bool:
        """Returns whether more work is ready."""
        try:
            await self._queue_reports()
        except BaseException:
            self._changes.mark_gap()
            raise
        more = has_worked = False
        for name in list(self._queue):
            if self._job.paused or (has_worked and self._clock.monotonic() >= until):
                return True
            if self._deferred.get(name, (0.0, ""))[0] > self._clock.monotonic():
                continue
            has_worked = True
            self._queue[name] = self._queue.pop(name)  # the others go first next time
            more = await self._work_on_report(name, until) or more
        return more

    async def _queue_reports(self) -> None:
        """Queues the reports of changed buckets, or all of them on a new day or after missed changes."""
        changed, today = self._changes.take_changes(), int(self._clock.now() // self._day_s)
        if changed is not None and today == self._checked_day:
            for bucket in sorted(changed):
                async with self._job.step():
                    await self._queue_stored_reports(f"{_PREFIX}{bucket}/")
                    for task in await self._read_inventories(bucket):
                        self._queue.setdefault(task.document_name)
            return
        await self._queue_stored_reports(_PREFIX)
        after: str | None = ""
        while after is not None:
            async with self._job.step():
                page = await self._objects.list_bucket_page(
                    after, _BUCKET_PAGE, setting=INVENTORY, deadline=self._new_deadline()
                )
                for info in page.buckets:
                    for task in _enabled_inventories(info):
                        self._queue.setdefault(task.document_name)
            after = page.next_after
        self._checked_day = today

    async def _queue_stored_reports(self, prefix: str) -> None:
        """Their configurations may have been deleted."""
        async for entry in self._lister.scan_system_bucket(prefix, self._new_deadline):
            self._queue.setdefault(entry.key.decode())

    async def _read_inventories(self, bucket: str) -> list[_BucketInventory]:
        try:
            info = await self._objects.buckets.get(bucket, deadline=self._new_deadline())
        except NoSuchBucket:
            return []
        return list(_enabled_inventories(info))

    async def _work_on_report(self, name: str, until: float) -> bool:
        """Returns whether the report has more work ready. Removes it from the queue when nothing more is due."""
        subject = name.removeprefix(_PREFIX)
        tasks = await self._read_inventories(subject.partition("/")[0])
        task = next((task for task in tasks if task.document_name == name), None)
        try:
            if task is None:
                report, _ = await self._load_progress(name)
                await self._discard_data_files(report)
                await self._documents.delete(name, expected=None, deadline=self._new_deadline())
            elif must_wait(Operation.INVENTORY, task.info.settings):
                pass  # the end of the migration changes the bucket, which queues the report again
            elif not await self._continue_report(task, until):
                self._deferred.pop(name, None)
                return True
        except DocumentConflict:
            return False  # another node is writing this report
        except ClientError as error:  # the destination rejected it
            self._deferred[name] = (self._clock.monotonic() + self._retry_s, f"{subject}: {error}")
            self._job.track(subject).blocked = str(error)
            self._log.warning(
                "inventory delivery failed",
                inventory=subject,
                destination=task.inventory.bucket if task else "",
                reason=str(error),
            )
            return False
        del self._queue[name]
        self._deferred.pop(name, None)
        self._job.track(subject).finish()
        return False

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
        """Continues a report and returns whether nothing more is due."""
        report, version = await self._load_progress(task.document_name)
        now_s = self._clock.now()
        is_due = report.delivered and task.inventory.is_due(report.begun_s, now_s, self._day_s)
        if is_due or report.configuration != task.text:
            await self._discard_data_files(report)
            report = ReportProgress(task.text, now_s, expected_rows=report.rows)
        while not report.listed and not self._job.paused:
            report, version = await self._write_next_data_file(task, report, version, until)
            if self._clock.monotonic() >= until:
                break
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
        return not inventory.is_due(report.begun_s, self._clock.now(), self._day_s)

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
        file, subject = _DataFileWriter(), task.document_name.removeprefix(_PREFIX)
        progress = self._job.track(subject, total=report.expected_rows)
        progress.done, progress.blocked = report.rows, ""
        while True:
            start = BucketRange(task.info.name, task.inventory.prefix, report.key, report.version)
            batch = await self._rows.build_next_rows(task.text, start)
            await self._cpu.run(file.add_rows, batch)
            progress.add(batch.rows)
            if batch.rest is None:
                return file, msgspec.structs.replace(report, key="", version="", listed=True)
            key, version = batch.rest.after, batch.rest.after_version
            report = msgspec.structs.replace(report, key=key, version=version)
            is_full = file.size_bytes >= INVENTORY_FILE_BYTES
            if is_full or self._job.paused or self._clock.monotonic() >= until:
                return file, report


def _enabled_inventories(info: BucketInfo) -> Iterator[_BucketInventory]:
    for text in read_inventory_documents(info.settings).values():
        inventory = parse_stored_inventory(text)
        if inventory.enabled:
            yield _BucketInventory(info, text, inventory)
