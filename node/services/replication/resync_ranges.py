"""Plans the key ranges of one bucket's scan, adds up their results, and stores the cursor."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import msgspec

from node.base.errors import HoldfastError
from node.base.limits import MIB, REPLICATION_OPEN_S
from node.base.model.replication import ResyncProgress
from node.base.model.replication_findings import Findings
from node.services.jobs.progress import Progress
from node.services.object_jobs.bucket_ranges import BucketRange, list_range_page, plan_bucket_range
from node.services.objects.store import ObjectStore
from node.services.replication.comparison import Destination
from node.services.replication.comparison_ranges import (
    SearchRequest,
    SearchResult,
    decode_request,
    decode_result,
    encode,
)
from node.services.replication.resync_progress import ResyncScanStore

CONTENT_RANGE_BYTES = 256 * MIB  # a range ends with the key that reaches this


class ScanInterrupted(HoldfastError):
    """Ends a run of ranges, which the next run continues."""


@dataclass(slots=True)
class ScanRanges:
    """`enqueue` returns how many candidates it queued. `findings` covers the keys before the stored cursor."""

    objects: ObjectStore
    scans: ResyncScanStore
    bucket: str
    scan: ResyncProgress
    findings: dict[str, Findings]
    reachable: list[Destination]
    progress: Progress
    enqueue: Callable[[SearchResult], Awaitable[int]]
    # Results with the end of their range. Those beyond the cursor are repeated, and must not count twice.
    _unsaved: list[tuple[str, int, dict[str, Findings]]] = field(default_factory=list)

    def _encode_request(self, keys: BucketRange) -> bytes:
        repairs = self.scan.everything and not self.scan.queued_s
        return encode(SearchRequest(keys, repairs, tuple(self.reachable), self.scan.content))

    async def plan_range(self, cursor: BucketRange) -> tuple[bytes, BucketRange | None]:
        if self.scan.content:
            keys = await self._plan_by_size(cursor)
        else:
            keys = await plan_bucket_range(self.objects.cluster, cursor)
        following = BucketRange(self.bucket, after=keys.until) if keys.until else None
        return self._encode_request(keys), following

    async def _plan_by_size(self, cursor: BucketRange) -> BucketRange:
        versions, rest = await list_range_page(self.objects, cursor, noncurrent=True)
        until, size = rest.after if rest else "", 0
        for one in versions:
            size += one.size
            if size >= CONTENT_RANGE_BYTES:
                until = one.key
                break
        return msgspec.structs.replace(cursor, until=until)

    async def record_result(self, request: bytes, result: bytes) -> bytes | None:
        found = decode_result(result)
        queued = await self.enqueue(found)
        if not self.scan.queued_s:
            self.scan = msgspec.structs.replace(self.scan, lined_up=self.scan.lined_up + queued)
        self._unsaved.append((decode_request(request).keys.until, found.seen, found.findings))
        self.progress.add(found.seen)
        for name in self.findings:
            findings = found.findings.get(name, Findings(error="its rule changed meanwhile"))
            if findings.error:  # at once, because further ranges skip this destination
                failure = Findings(error=findings.error, is_permanent=findings.is_permanent)
                self.findings[name].add(failure)
                self.reachable = [one for one in self.reachable if one.name != name]
        return None if found.rest is None else self._encode_request(found.rest)

    async def save_cursor(self, cursor: BucketRange) -> None:
        self.add_up_results(cursor.after)
        await self.store_scan(key=cursor.after, version="", findings=self.findings)

    def add_up_results(self, last_key: str | None) -> None:
        """Counts the ranges up to `last_key`, or all."""
        later, seen = [], self.scan.seen
        for until, count, findings in self._unsaved:
            if last_key is not None and (not until or until > last_key):
                later.append((until, count, findings))
                continue
            seen += count
            for name in self.findings.keys() & findings.keys():
                self.findings[name].add(findings[name])
        self._unsaved, self.scan = later, msgspec.structs.replace(self.scan, seen=seen)

    async def store_scan(self, **changes: object) -> None:
        await self.require_not_replaced()
        self.scan = msgspec.structs.replace(self.scan, **changes)
        await self.scans.save(self.bucket, self.scan, deadline=self._new_deadline())

    async def require_not_replaced(self) -> None:
        stored = await self.scans.read(self.bucket, deadline=self._new_deadline())
        if stored.begun_s != self.scan.begun_s:
            raise ScanInterrupted("a new scan was requested")

    def _new_deadline(self) -> float:
        return self.objects.cluster.clock.monotonic() + REPLICATION_OPEN_S
