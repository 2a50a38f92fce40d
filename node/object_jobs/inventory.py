"""Inventories: what is in a bucket, written down as objects of another one, each day or each week.

Theory of operation. The node in charge works at one report after the other, in steps of one data file:

    claim       the report's document says which file is being written     (conditional on what was read)
    write       rows of as many versions as fit into the file or into the turn
    record      the document names the file, and behind which version the next one goes on    (conditional)

When all is listed, the manifests are written out of the document alone. So nothing is kept in memory between two
steps, a power-off costs the file it hit, and whoever goes on removes that. Of two nodes that think they are in charge
one fails to record, and removes its own file. A step that is done again does the same again.

A report is a rolling snapshot, as at AWS: each row was true when its page was read.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Container, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol
from uuid import UUID

import msgspec

from node.buckets.documents import DocumentConflict, Documents
from node.buckets.listing import Lister, decoded
from node.buckets.throttle import Throttle
from node.buckets.version_listing import listed
from node.errors import ClientError, HoldfastError
from node.limits import (
    INVENTORY_FILE_BYTES,
    INVENTORY_INTERVAL_S,
    INVENTORY_RUN_S,
    JOB_RETRY_INTERVAL_S,
)
from node.model.buckets import BucketInfo
from node.model.inventory_columns import EXPIRATION, OBJECT_LOCK_FIELDS, InventoryEntry, row
from node.model.inventory_manifest import DataFile, data_key, manifests
from node.model.inventory_rules import Inventory, documents_of, inventory_of
from node.model.lifecycle_rules import LIFECYCLE, rules_of
from node.model.listings import ListedVersion
from node.model.notifications import RequestOrigin
from node.model.objects import NewObject
from node.model.protection import OBJECT_LOCK, Protection, initial_protection
from node.model.versions import public_id
from node.objects.object_lock import ObjectLock
from node.objects.store import ObjectStore
from node.observe.log import Log
from node.protocol.record import Record
from node.quorum.sets import SYSTEM_BUCKET, Cluster
from node.runtime.ports import Cpu, Rng

INVENTORY_RETRY_S = 3600.0  # after a destination refused a report
INVENTORY_DEADLINE_S = 30.0  # of one page, or one file
INVENTORY_CONCURRENCY = 8
_PREFIX = "inventory/"  # and the bucket and the id of the configuration
PAGE_KEYS = 200  # rows are made on the event loop: 3 ms of it
_ORIGIN = RequestOrigin(principal="s3.amazonaws.com")


class Observer(Protocol):
    def inventory_delivered(self) -> None: ...


class Report(msgspec.Struct, frozen=True):
    """The newest report by one configuration. It goes on behind `version` of `key`.

    `configuration`: as it was when the report was begun, on the wall clock. `writing`: the key of a data file that is
    not among `files` yet.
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
class _Task:
    """A configuration of a bucket. `name`: of its report's document."""

    info: BucketInfo
    text: str
    inventory: Inventory

    @property
    def name(self) -> str:
        return f"{_PREFIX}{self.info.name}/{self.inventory.inventory_id}"


class _File:
    """The rows of a data file, compressed as they come."""

    def __init__(self) -> None:
        self._gzip = zlib.compressobj(6, zlib.DEFLATED, 16 + zlib.MAX_WBITS)
        self._pieces: list[bytes] = []
        self.size_bytes = 0
        self.rows = 0

    def add(self, rows: Sequence[str]) -> None:
        self.rows += len(rows)
        self._take(self._gzip.compress("".join(rows).encode()))

    def _take(self, piece: bytes) -> None:
        self._pieces.append(piece)
        self.size_bytes += len(piece)

    def finish(self) -> bytes:
        self._take(self._gzip.flush())
        return b"".join(self._pieces)


class InventoryJob:
    """This node's share of the work. `problem`: why a report waits."""

    def __init__(
        self,
        cluster: Cluster,
        objects: ObjectStore,
        documents: Documents,
        lister: Lister,
        object_lock: ObjectLock,
        throttle: Throttle,
        cpu: Cpu,
        rng: Rng,
        observer: Observer,
        log: Log,
        day_s: float,
    ) -> None:
        """`day_s`: 86400 but in tests."""
        self._cluster = cluster
        self._clock = cluster.clock
        self._objects = objects
        self._documents = documents
        self._lister = lister
        self._object_lock = object_lock
        self._throttle = throttle
        self._cpu = cpu
        self._rng = rng
        self._observer = observer
        self._log = log
        self._day_s = day_s
        self._look_s = min(INVENTORY_INTERVAL_S, day_s / 20)
        self._retry_s = min(INVENTORY_RETRY_S, day_s / 20)
        self._next_run_at = 0.0
        self._last = ""  # the report that had its turn last
        self._deferred: dict[str, tuple[float, str]] = {}  # reports: until when, and why
        self.problem = ""

    async def run_once(self) -> None:
        """Works for INVENTORY_RUN_S at the most. Where there is nothing to do, it looks every INVENTORY_INTERVAL_S."""
        if not self._cluster.is_leader():
            self._deferred.clear()
            self.problem = ""
            return
        now = self._clock.monotonic()
        if now < self._next_run_at:
            return
        self._next_run_at = now + self._look_s
        try:
            if await self._work(now + INVENTORY_RUN_S):
                self._next_run_at = 0.0
            self.problem = next((why for _, why in self._deferred.values()), "")
        except HoldfastError as error:
            if self.problem != str(error):
                self._log.warning("inventories wait", reason=str(error))
            self.problem = str(error)
            self._next_run_at = min(self._next_run_at, now + JOB_RETRY_INTERVAL_S)

    def _deadline(self) -> float:
        return self._clock.monotonic() + INVENTORY_DEADLINE_S

    async def _work(self, until: float) -> bool:
        """-> whether there is more to do at once."""
        buckets = await self._objects.list_buckets(deadline=self._deadline())
        tasks = {task.name: task for info in buckets for task in _tasks(info)}
        await self._forget_others(tasks)
        self._deferred = {name: why for name, why in self._deferred.items() if name in tasks}
        more = False
        for name in sorted(tasks, key=lambda name: (name <= self._last, name)):
            if self._clock.monotonic() >= until:
                return True
            if self._deferred.get(name, (0.0, ""))[0] > self._clock.monotonic():
                continue
            self._last = name
            try:
                more = not await self._report(tasks[name], until) or more
                self._deferred.pop(name, None)
            except DocumentConflict:
                continue  # another node is at it
            except ClientError as error:  # its destination does not take it; others go on
                why = f"{name.removeprefix(_PREFIX)}: {error}"
                self._deferred[name] = (self._clock.monotonic() + self._retry_s, why)
                self._log.warning(
                    "an inventory waits",
                    inventory=name.removeprefix(_PREFIX),
                    destination=tasks[name].inventory.bucket,
                    reason=str(error),
                )
        return more

    async def _forget_others(self, names: Container[str]) -> None:
        """Reports whose bucket or configuration is gone."""
        cursor: bytes | None = b""
        while cursor is not None:
            entries, cursor = await self._lister.entries(
                SYSTEM_BUCKET,
                prefix=_PREFIX.encode(),
                after=cursor,
                limit=1000,
                deadline=self._deadline(),
            )
            for name in [entry.key.decode() for entry in entries]:
                if name not in names:
                    report, _ = await self._read(name)
                    await self._discard(report)
                    await self._documents.delete(name, expected=None, deadline=self._deadline())

    # ---- one report ------------------------------------------------------------------------------
    async def _read(self, name: str) -> tuple[Report, int]:
        """-> the report and its document's version."""
        document = await self._documents.read(name, deadline=self._deadline())
        if document is None:
            return Report(), 0
        return msgspec.json.decode(document.data, type=Report), document.version

    async def _save(self, task: _Task, report: Report, version: int) -> int:
        """DocumentConflict where another node was faster."""
        data = msgspec.json.encode(report)
        written = await self._documents.write(
            task.name, data, expected=version, deadline=self._deadline()
        )
        return written.version

    async def _report(self, task: _Task, until: float) -> bool:
        """-> whether it is delivered."""
        report, version = await self._read(task.name)
        now_s = self._clock.now()
        is_due = report.delivered and task.inventory.is_due(report.begun_s, now_s, self._day_s)
        if is_due or report.configuration != task.text:
            await self._discard(report)
            report = Report(configuration=task.text, begun_s=now_s)
        while not report.listed and self._clock.monotonic() < until:
            report, version = await self._next_file(task, report, version, until)
        if not report.listed or report.delivered:
            return report.delivered
        inventory = task.inventory
        for key, kind, data in manifests(task.info.name, inventory, report.begun_s, report.files):
            await self._put(task, key, kind, data)
        done = msgspec.structs.replace(report, files=(), delivered=True)
        await self._save(task, done, version)
        self._observer.inventory_delivered()
        self._log.info(
            "an inventory was delivered",
            inventory=task.name.removeprefix(_PREFIX),
            destination=inventory.bucket,
            rows=report.rows,
            files=len(report.files),
        )
        return True

    async def _next_file(
        self, task: _Task, report: Report, version: int, until: float
    ) -> tuple[Report, int]:
        name = str(UUID(bytes=self._rng.bytes(16), version=4))
        key = data_key(task.info.name, task.inventory, name)
        version = await self._save(task, msgspec.structs.replace(report, writing=key), version)
        if report.writing:  # whoever was at it lost power
            await self._remove(task.inventory.bucket, report.writing)
        file, report = await self._build_file(
            task, msgspec.structs.replace(report, writing=""), until
        )
        if file.rows:
            data = await self._cpu.run(file.finish)
            written = await self._put(task, key, "application/gzip", data)
            files = (*report.files, DataFile(key, len(data), written.etag))
            report = msgspec.structs.replace(report, files=files, rows=report.rows + file.rows)
        try:
            return report, await self._save(task, report, version)
        except DocumentConflict:
            await self._remove(task.inventory.bucket, key)
            raise

    async def _put(self, task: _Task, key: str, kind: str, data: bytes) -> Record:
        """NoSuchBucket where the destination is not the source's owner's any more."""
        inventory = task.inventory
        new = NewObject(headers={"content-type": kind}, encryption=inventory.encryption)
        deadline = self._deadline()
        written = await self._objects.deliver(
            task.info.owner, inventory.bucket, key, data, deadline, new
        )
        await self._objects.announce(inventory.bucket, key, "ObjectCreated:Put", written, _ORIGIN)
        return written

    async def _discard(self, report: Report) -> None:
        """The data files of a report that nobody will finish. When all is listed, manifests may name them already."""
        if report.listed or not report.configuration:
            return
        bucket = inventory_of(report.configuration).bucket
        keys = [file.key for file in report.files] + ([report.writing] if report.writing else [])
        await self._throttle.each(
            keys,
            lambda key: self._remove(bucket, key),
            concurrency=INVENTORY_CONCURRENCY,
            until=math.inf,
        )

    async def _remove(self, bucket: str, key: str) -> None:
        """For good, also where versions are kept."""
        with suppress(ClientError):  # it never came to be, or is locked
            there = await self._objects.version(bucket, key, "", deadline=self._deadline())
            if there is not None:
                await self._objects.delete(
                    bucket, key, version=public_id(there), deadline=self._deadline()
                )

    # ---- rows ------------------------------------------------------------------------------------
    async def _build_file(self, task: _Task, report: Report, until: float) -> tuple[_File, Report]:
        """-> as many rows as fit into a file or into the time, and the report behind them."""
        file, source, inventory = _File(), task.info.name, task.inventory
        while True:
            began = self._clock.monotonic()
            versions, key, version = await self._page(task, report)
            rows = [
                row(source, entry, inventory.fields, all_versions=inventory.all_versions)
                for entry in await self._entries(task, versions)
            ]
            await self._cpu.run(file.add, rows)
            report = msgspec.structs.replace(report, key=key, version=version, listed=not key)
            await self._throttle.delay(self._clock.monotonic() - began)
            full = file.size_bytes >= INVENTORY_FILE_BYTES
            if report.listed or full or self._clock.monotonic() >= until:
                return file, report

    async def _page(self, task: _Task, report: Report) -> tuple[Sequence[ListedVersion], str, str]:
        """-> versions, and the key and the version behind which the next page begins; "" where there is none."""
        source, prefix = task.info.name, task.inventory.prefix
        if task.inventory.all_versions:
            page = await self._objects.list_versions(
                source,
                prefix=prefix,
                after=report.key,
                after_version=report.version,
                limit=PAGE_KEYS,
                deadline=self._deadline(),
            )
            return page.versions, page.next_key, page.next_version
        entries, cursor = await self._lister.entries(
            source,
            prefix=prefix.encode(),
            after=report.key.encode(),
            limit=PAGE_KEYS,
            with_records=True,
            deadline=self._deadline(),
        )
        current = [listed(entry.key, decoded(entry), latest=True) for entry in entries]
        return current, (cursor or b"").decode(), ""

    async def _entries(
        self, task: _Task, versions: Sequence[ListedVersion]
    ) -> list[InventoryEntry]:
        info, fields = task.info, task.inventory.fields
        later: dict[tuple[str, str], Protection] = {}
        if OBJECT_LOCK in info.settings and not OBJECT_LOCK_FIELDS.isdisjoint(fields):
            later = await self._changed_protection(info.name, versions)
        text = info.settings.get(LIFECYCLE) if EXPIRATION in fields else None
        rules = rules_of(text) if text else ()
        day_ns = int(self._day_s * 1e9)
        return [
            InventoryEntry(
                one,
                info.owner,
                later.get((one.key, one.version_id), initial_protection(one.record)),
                rules,
                day_ns,
            )
            for one in versions
        ]

    async def _changed_protection(
        self, bucket: str, versions: Sequence[ListedVersion]
    ) -> dict[tuple[str, str], Protection]:
        """What protects versions now, by key and id, where that is not what they were written with."""

        async def read(one: ListedVersion) -> tuple[tuple[str, str], Protection]:
            protection = await self._objects.protection(
                bucket, one.key, one.record, deadline=self._deadline()
            )
            return (one.key, one.version_id), protection

        changed = await self._object_lock.said_later(
            self._lister, bucket, versions, deadline=self._deadline()
        )
        found = await self._throttle.each(
            changed, read, concurrency=INVENTORY_CONCURRENCY, until=math.inf
        )
        return dict(found)


def _tasks(info: BucketInfo) -> Iterator[_Task]:
    for text in documents_of(info.settings).values():
        inventory = inventory_of(text)
        if inventory.enabled:
            yield _Task(info, text, inventory)
