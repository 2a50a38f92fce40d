"""Stores what the comparisons and failed deliveries of each bucket have shown, and reports it as problems."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import islice

import msgspec

from node.base.errors import LockContended, NoSuchBucket
from node.base.limits import COMMIT_ATTEMPTS, REPLICATION_OPEN_S
from node.base.model.buckets import BucketInfo
from node.base.model.replication_findings import DestinationReport
from node.base.protocol import epoch as ep
from node.runtime.interfaces import Clock
from node.runtime.observe.problems import Problem, make_problem
from node.services.buckets.listing import KeyLister
from node.services.buckets.registry import BucketRegistry
from node.services.documents.store import DocumentConflict, DocumentStore
from node.services.objects.store import ObjectStore
from node.services.replication.comparison_ranges import list_destinations
from node.services.replication.outbox import target_of
from node.services.replication.resync_progress import ResyncScanStore

PREFIX = "replication/reports/"
UNVERIFIED_AFTER_S = 86400.0  # for which comparisons may fail, as during an outage of the target
_MAX_REPORTED = 20  # buckets; the next ones appear as these are resolved

Reports = dict[str, DestinationReport]  # by destination


class _BucketReports(msgspec.Struct, frozen=True):
    created_s: float  # of the bucket, whose name may be used again
    destinations: Reports


class ReportStore:
    """`servers` identifies the server of each target. All methods may raise Unavailable."""

    def __init__(self, documents: DocumentStore, servers: Mapping[str, str]) -> None:
        self._documents = documents
        self._servers = servers

    async def read(self, info: BucketInfo, *, deadline: float) -> Reports:
        """Returns a report for each destination of the enabled rules, which is empty if nothing is known."""
        document = await self._documents.read(PREFIX + info.name, deadline=deadline)
        return self._decode(info, document.data if document else None)

    def _decode(self, info: BucketInfo, data: bytes | None) -> Reports:
        stored = msgspec.json.decode(data, type=_BucketReports) if data else None
        known = stored.destinations if stored and stored.created_s == info.created_s else {}
        reports = {}
        for name in list_destinations(info.settings):
            report = known.get(name, DestinationReport())
            server = self._servers.get(target_of(name), report.server)
            reports[name] = report if report.server == server else DestinationReport(server)
        return reports

    async def update(
        self,
        info: BucketInfo,
        change: Callable[[str, DestinationReport], DestinationReport],
        *,
        deadline: float,
    ) -> None:
        """Replaces each destination's report, without losing what another process writes at the same time."""
        name = PREFIX + info.name
        for _ in range(COMMIT_ATTEMPTS):
            document = await self._documents.read(name, deadline=deadline)
            reports = self._decode(info, document.data if document else None)
            changed = {each: change(each, report) for each, report in reports.items()}
            data = msgspec.json.encode(_BucketReports(info.created_s, changed))
            expected = document.version if document else 0
            with suppress(DocumentConflict):
                await self._documents.write(name, data, expected=expected, deadline=deadline)
                return
        raise LockContended(f"the replication report of {info.name} keeps changing")

    async def delete(self, bucket: str, *, deadline: float) -> None:
        await self._documents.delete(PREFIX + bucket, expected=None, deadline=deadline)


class ReportMonitor:
    """Keeps the reports that need attention on the leader node."""

    def __init__(
        self, store: ReportStore, buckets: BucketRegistry, lister: KeyLister, clock: Clock
    ) -> None:
        self._store = store
        self._buckets = buckets
        self._lister = lister
        self._clock = clock
        self._versions: dict[str, int] = {}  # of the documents, by bucket
        self._troubled: dict[str, Reports] = {}  # in the order in which they were read
        self._changed: set[str] = set()
        buckets.cache.change_listeners.append(self._note_change)

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + REPLICATION_OPEN_S

    def clear(self) -> None:
        self._versions, self._troubled, self._changed = {}, {}, set()

    async def read_changed(self) -> list[str]:
        """Returns the buckets among them with a destination that has never been compared."""
        uncompared = []
        async for entry in self._lister.scan_system_bucket(PREFIX, self._new_deadline):
            bucket, version = entry.key.decode().removeprefix(PREFIX), ep.epoch_number(entry.epoch)
            if self._versions.get(bucket) != version:
                reports = await self.read_bucket(bucket)
                self._versions[bucket] = version
                if not all(one.verified_s or one.error for one in reports.values()):
                    uncompared.append(bucket)
        return uncompared

    def _note_change(self, bucket: str) -> None:
        if bucket in self._troubled:
            self._changed.add(bucket)

    async def follow_rule_changes(self) -> None:
        """Ends the problems of deleted rules and buckets. A notice can be lost, so each call also reads one in turn."""
        self._changed.update(islice(self._troubled, 1))
        while self._changed:
            await self.read_bucket(self._changed.pop())

    async def read_bucket(self, bucket: str) -> Reports:
        try:
            info = await self._buckets.get(bucket, fresh=True, deadline=self._new_deadline())
        except NoSuchBucket:
            self._troubled.pop(bucket, None)
            return {}
        reports = await self._store.read(info, deadline=self._new_deadline())
        self._troubled.pop(bucket, None)
        if any(
            one.error or one.findings.unsent or one.describe_differences()
            for one in reports.values()
        ):
            self._troubled[bucket] = reports
        return reports

    def list_problems(self) -> Iterator[Problem]:
        problems = {bucket: list(self._list_problems_of(bucket)) for bucket in self._troubled}
        for bucket in sorted(name for name, found in problems.items() if found)[:_MAX_REPORTED]:
            yield from problems[bucket]

    def _list_problems_of(self, bucket: str) -> Iterator[Problem]:
        for name, report in self._troubled[bucket].items():
            if differences := report.describe_differences():
                summary = f"the copy of {bucket} at {name} is incomplete (versions: {differences})"
                remedy = (
                    f"see `holdfast replication status {bucket}`, which names them and what to do"
                )
                yield make_problem("ReplicationIncomplete", target_of(name), summary, remedy)
            if count := report.findings.unsent:
                summary = f"the copy of {bucket} at {name} lacks what is older than the rules (versions: {count:,})"
                remedy = f"to send them, run `holdfast replication resync {bucket}`"
                yield make_problem("ReplicationPartial", target_of(name), summary, remedy)
            is_lasting = self._clock.now() - report.error_since_s >= UNVERIFIED_AFTER_S
            if report.error and (report.is_permanent or is_lasting):
                summary = f"{bucket} cannot be compared with its copy at {name}: {report.error}"
                remedy = f"remove that cause, and run `holdfast replication verify {bucket}`"
                yield make_problem("ReplicationUnverified", target_of(name), summary, remedy)


async def store_delivery_failures(
    objects: ObjectStore, scans: ResyncScanStore, reports: ReportStore
) -> None:
    """Requests scans for the versions that this process could not queue, and reports those it could not send."""
    queue, clock = objects.replication, objects.cluster.clock
    for bucket in list(queue.buckets_to_rescan):
        deadline = clock.monotonic() + REPLICATION_OPEN_S
        await scans.start_scan(bucket, everything=False, deadline=deadline)
        queue.buckets_to_rescan.discard(bucket)
    for (bucket, destination), noted in list(queue.new_failures.items()):
        reasons, deadline = noted.copy(), clock.monotonic() + REPLICATION_OPEN_S
        with suppress(NoSuchBucket):
            info = await objects.head_bucket(bucket, deadline=deadline)
            change = partial(_add_failures, destination, reasons)
            await reports.update(info, change, deadline=deadline)
            await scans.notify_leader(deadline=deadline)
        noted -= reasons
        if not noted:
            del queue.new_failures[bucket, destination]


def _add_failures(
    destination: str, reasons: Counter[str], name: str, report: DestinationReport
) -> DestinationReport:
    if name != destination:
        return report
    ((reason, _),) = reasons.most_common(1)
    count = report.new_failures + reasons.total()
    return msgspec.structs.replace(report, new_failures=count, failure_reason=reason)
