"""Scans replicated buckets for versions that are pending replication but not queued, and queues them.

The record of a version has its replication status, so a scan recovers events that a full outbox rejected or that a
crash lost. A scan runs every RESYNC_INTERVAL_S and after each rejection. An operator can request one that includes
failed versions and those that predate the rules. The leader node runs the scan and stores its
cursor, so another node can resume it. The scan pauses while the queue is long, which leaves capacity for client
writes.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import groupby

import msgspec

from node.buckets.listing import KeyLister
from node.buckets.resync_progress import PREFIX, ResyncScanStore
from node.errors import HoldfastError, NoSuchBucket, QuorumLost, Undecided
from node.jobs.job import Job
from node.limits import REPLICATION_OPEN_S, RESYNC_POLL_INTERVAL_S
from node.model.buckets import BucketInfo
from node.model.listings import ListedVersion
from node.model.replication import (
    NOT_REPLICATED,
    REPLICATION,
    ReplicationState,
    ResyncProgress,
    destination_states,
    find_destinations,
    with_destination_states,
)
from node.object_jobs.event_delivery import DeliveryJob
from node.objects.store import ObjectStore
from node.observe.log import Log
from node.quorum.erasure_sets import Cluster

MAX_RESYNC_BACKLOG = 2000  # the scan pauses while this many versions are queued
RESYNC_INTERVAL_S = 86400.0
RESYNC_RUN_S = 40.0
RESYNC_CONCURRENCY = 8
RESYNC_PAGE = 1000


class ResyncJob:
    """Finds versions that still need replication and queues them again."""

    def __init__(
        self,
        cluster: Cluster,
        objects: ObjectStore,
        scans: ResyncScanStore,
        lister: KeyLister,
        delivery: DeliveryJob,
        job: Job,
        log: Log,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._objects = objects
        self._scans = scans
        self._lister = lister
        self._delivery = delivery
        self._job = job
        self._log = log
        self._next_run_at = self._searches_at = 0.0

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + REPLICATION_OPEN_S

    async def run_once(self) -> None:
        """Works for at most RESYNC_RUN_S. When idle, checks every RESYNC_POLL_INTERVAL_S."""
        now = self._clock.monotonic()
        if now < self._next_run_at:
            return
        self._next_run_at = now + RESYNC_POLL_INTERVAL_S
        try:
            await self._rescan_after_outbox_overflow()
            if self._cluster.is_leader():
                await self._start_initial_scans()
                if await self._run_scans(now + RESYNC_RUN_S):
                    self._next_run_at = 0.0
        except HoldfastError as error:
            self._log.warning("resync blocked", reason=str(error))

    async def _rescan_after_outbox_overflow(self) -> None:
        refused = self._objects.replication.buckets_to_rescan
        for bucket in list(refused):
            await self._scans.start_scan(bucket, everything=False, deadline=self._new_deadline())
            refused.discard(bucket)

    async def _start_initial_scans(self) -> None:
        now = self._clock.monotonic()
        if now < self._searches_at:
            return
        for info in await self._objects.list_buckets(deadline=self._new_deadline()):
            if REPLICATION in info.settings:
                scan = await self._scans.read(info.name, deadline=self._new_deadline())
                if not scan.begun_s:
                    await self._scans.start_scan(
                        info.name, everything=False, deadline=self._new_deadline()
                    )
        self._searches_at = now + RESYNC_INTERVAL_S

    async def _run_scans(self, until: float) -> bool:
        """Returns whether more work is ready."""
        more = False
        async for entry in self._lister.scan_system_bucket(PREFIX, self._new_deadline):
            bucket = entry.key.decode().removeprefix(PREFIX)
            scan = await self._scans.read(bucket, deadline=self._new_deadline())
            if not scan.is_running:
                if self._clock.now() - scan.finished_s < RESYNC_INTERVAL_S:
                    continue
                scan = await self._scans.start_scan(
                    bucket, everything=False, deadline=self._new_deadline()
                )
            info = await self._get_replicated_bucket(bucket)
            if info is None:
                await self._scans.delete(bucket, deadline=self._new_deadline())
                continue
            while (
                scan.is_running and self._clock.monotonic() < until and self._has_queue_capacity()
            ):
                scan = await self._scan_versions_page(info, scan)
            more = more or (scan.is_running and self._has_queue_capacity())
        return more

    async def _get_replicated_bucket(self, bucket: str) -> BucketInfo | None:
        """Returns None if the bucket or its replication rules no longer exist."""
        try:
            info = await self._objects.head_bucket(bucket, deadline=self._new_deadline())
        except NoSuchBucket:
            return None
        return info if REPLICATION in info.settings else None

    def _has_queue_capacity(self) -> bool:
        return not self._job.paused and self._delivery.status.waiting.total() < MAX_RESYNC_BACKLOG

    def _is_any_drive_offline(self) -> bool:
        return any(len(self._cluster.online_slots(view)) < view.n for view in self._cluster.views)

    async def _scan_versions_page(self, info: BucketInfo, scan: ResyncProgress) -> ResyncProgress:
        page = await self._objects.list_versions(
            info.name,
            after=scan.key,
            after_version=scan.version,
            limit=RESYNC_PAGE,
            deadline=self._new_deadline(),
        )
        keys = [list(versions) for _, versions in groupby(page.versions, key=lambda one: one.key)]
        counts = await self._job.run_all(
            keys,
            lambda versions: self._enqueue_versions(info, versions, everything=scan.everything),
            concurrency=RESYNC_CONCURRENCY,
        )
        if len(counts) < len(keys):
            return scan  # paused
        there = await self._scans.read(info.name, deadline=self._new_deadline())
        if there.begun_s != scan.begun_s:
            return there  # a new scan was requested meanwhile
        done = msgspec.structs.replace(
            scan,
            key=page.next_key,
            version=page.next_version,
            seen=scan.seen + len(page.versions),
            lined_up=scan.lined_up + sum(counts),
            finished_s=0.0 if page.next_key else self._clock.now(),
        )
        await self._scans.save(info.name, done, deadline=self._new_deadline())
        return done

    async def _enqueue_versions(
        self, info: BucketInfo, versions: Sequence[ListedVersion], *, everything: bool
    ) -> int:
        """Queues the pending versions of one key, oldest first, and returns their number."""
        count = 0
        for one in reversed(versions):
            if (
                not everything
                and ReplicationState.PENDING not in destination_states(one.record).values()
            ):
                continue
            try:
                record = await self._objects.find_version(
                    info.name, one.key, one.version_id, deadline=self._new_deadline()
                )
            except (QuorumLost, Undecided) as error:
                if self._is_any_drive_offline():
                    raise  # retry when the drive is online
                self._log.warning("resync skipped an unreadable key", reason=str(error))
                return count
            if record is None or record.system.get(REPLICATION) in (
                ReplicationState.REPLICA,
                NOT_REPLICATED,
            ):
                continue
            there = destination_states(record)
            wanted = find_destinations(info.settings, one.key, record) if everything else []
            changes = {
                name: ReplicationState.PENDING
                for name in wanted
                if there.get(name) not in (ReplicationState.PENDING, ReplicationState.COMPLETED)
            }
            if changes:
                await self._objects.update_replication_metadata(
                    info.name,
                    one.key,
                    one.version_id,
                    partial(with_destination_states, changes=changes),
                    deadline=self._new_deadline(),
                )
                record = with_destination_states(record, changes)
            if ReplicationState.PENDING in destination_states(record).values():
                await self._objects.replication.add(info.name, one.key, record, late=True)
                count += 1
        return count
