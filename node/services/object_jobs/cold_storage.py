"""Transitions object data to cold storage at remote targets, and deletes remote objects that are no longer used.

A document names the remote object before its first byte is sent. The version's record is rewritten only after the
upload is verified (node.services.object_jobs.cold_transfer), and the drives then free its shards. A crash before that
point leaves the version unchanged and an unreferenced remote object, as does a later delete or overwrite. Large objects
are only queued here, for node.services.object_jobs.cold_uploads.

The leader node scans the documents daily, counts the cold data, and deletes each unreferenced remote object and
then its document. It first rewrites the version, so that no record on an offline drive can refer to the object
later. If in doubt, it keeps both. It also keeps an object that may still be uploading (see ColdLinks).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass

import msgspec

from node.base.config.feature_levels import COLD
from node.base.errors import (
    CodedError,
    DataCorrupt,
    HoldfastError,
    NoSuchBucket,
    NoSuchVersion,
    PreconditionFailed,
    TargetDown,
    TargetFailed,
    Unavailable,
)
from node.base.limits import (
    GIB,
    JOB_RETRY_INTERVAL_S,
    LIFECYCLE_CONCURRENCY,
    SLOW_FAILURE_S,
)
from node.base.model import cold_storage
from node.base.model.cold_storage import ColdLocation
from node.base.protocol.record import Record, RecordKind
from node.cluster.quorum.cluster import Cluster
from node.runtime.interfaces import Rng
from node.runtime.observe.log import Log
from node.services.buckets.listing import KeyLister
from node.services.documents.store import DocumentStore
from node.services.jobs.job import JobHandle
from node.services.object_jobs.cold_deletion import ColdDeleter
from node.services.object_jobs.cold_links import (
    COLD_DEADLINE_S,
    LINKS,
    ColdLink,
    ColdLinks,
    commit_transition,
    without_shard_files,
)
from node.services.object_jobs.cold_transfer import (
    ColdObjectMissing,
    ColdStorageClient,
    Digests,
    OpenReader,
    compute_digests,
    identify_local_data,
    open_local_range,
)
from node.services.object_jobs.cold_uploads import UPLOADS_SUBJECT, LargeUploads
from node.services.objects.store import ObjectStore
from node.services.remote_s3.client import AmbiguousRemoteError, RemoteTargets

MAX_SINGLE_BYTES = 5 * GIB  # the limit of a single PUT; larger objects are uploaded in parts
COLD_INTERVAL_S = 300.0  # between checks of the targets
COLD_RUN_S = 40.0
COLD_REFUSALS = 8  # consecutive objects that a target refuses before transitions to it pause

_SWEEP = "cold/sweep"
_LARGE_RESTORES, _WAITING_RESTORES = 2, 1000  # running at once; the others wait for the next sweep
_PAUSE_FACTOR = 12  # transitions pause this many times as long as a failed upload took
_RECOUNT_DELAY_FACTOR = 10  # an extra sweep waits this many times as long as the last one took


class _SweepProgress(msgspec.Struct, frozen=True):
    """The stored progress of the daily scan for unreferenced remote objects. `after` is "" between scans."""

    day: int = 0
    after: str = ""
    objects: int = 0
    size_bytes: int = 0
    last_objects: int = msgspec.field(default=0, name="told_objects")  # last full sweep
    last_bytes: int = msgspec.field(default=0, name="told_bytes")
    targets: tuple[str, ...] = ()  # those that hold objects
    last_targets: tuple[str, ...] = ()


@dataclass(slots=True)
class ColdStorageStatus:
    objects: int = 0
    size_bytes: int = 0
    problem: str = ""


@dataclass(slots=True)
class _UploadBackoff:
    """Consecutive failed uploads to one target. No upload is tried before `pause_until` (monotonic)."""

    count: int = 0
    reason: str = ""
    pause_until: float = 0.0
    failed_s: float = 0.0  # wall clock


class ColdStorageJob:
    """Moves data to cold storage and cleans up there. `classes` maps each storage class to its TARGET/BUCKET."""

    def __init__(
        self,
        cluster: Cluster,
        objects: ObjectStore,
        documents: DocumentStore,
        lister: KeyLister,
        endpoints: RemoteTargets,
        classes: Mapping[str, str],
        job: JobHandle,
        rng: Rng,
        log: Log,
        day_s: float,
    ) -> None:
        self._cluster = cluster
        self._trusted = cluster.trusted_clock
        self._clock = cluster.clock
        self._objects = objects
        self._documents = documents
        self._transfer = ColdStorageClient(endpoints)
        self._links = links = ColdLinks(cluster, documents, lister, rng)
        self._uploads = LargeUploads(
            objects,
            documents,
            links,
            self._transfer,
            classes,
            job,
            min(COLD_INTERVAL_S, day_s / 50),
        )
        self._deleter = ColdDeleter(self._transfer, links, log)
        self._large_restores: dict[str, asyncio.Future[None]] = {}  # by remote name
        self._restore_slots = asyncio.Semaphore(_LARGE_RESTORES)
        self._classes = classes
        self._job = job
        self._log = log
        self._day_s = day_s
        self._next_run_at = 0.0
        self._failures: dict[str, _UploadBackoff] = {}  # by target
        self._unusable: set[str] = set()  # targets that failed their last check
        self._sweep_problem = ""  # the last object that the current or last sweep failed on
        self._hung_targets: dict[str, str] = {}  # their errors in the current sweep
        self._sweep_began = 0.0
        self._is_sweeping = False
        self._used_targets: set[str] = set()  # by the last full sweep
        self._seen_targets: set[str] = set()  # in the current page of a sweep
        self._has_moved = False  # since the last sweep began, so its counts are out of date
        self._recounts_at = self._retries_at = 0.0
        self.target_recovered_s = 0.0  # wall clock
        # Not in a copy of the store. Its original needs the same objects, and would never delete new ones.
        self.may_change_targets = True
        # Nor at a former primary. An object that it no longer refers to may be the only copy of an unsent write.
        self.is_standby: Callable[[], bool] = lambda: False
        self.status = ColdStorageStatus()

    @property
    def _owns_targets(self) -> bool:
        return self.may_change_targets and not self.is_standby()

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + COLD_DEADLINE_S

    async def transition(self, bucket: str, key: str, version: str, storage_class: str) -> bool:
        """Returns whether the data was moved, or queued if it is large. Small objects and cold ones stay as they are.

        Raises Unavailable if the target cannot take it now, PreconditionFailed if the version has changed.
        """
        target = self._classes.get(storage_class)
        if target is None:
            raise TargetFailed(
                f"the storage class {storage_class} is not in HOLDFAST_STORAGE_CLASSES of this node"
            )
        if not (self._owns_targets and self._cluster.supports_feature_level(COLD)):
            return False
        failures = self._failures.setdefault(target, _UploadBackoff())
        if self._clock.monotonic() < failures.pause_until:
            raise TargetDown(failures.reason)
        record = await self._objects.find_version(
            bucket, key, version, deadline=self._new_deadline()
        )
        if record is None or not _can_transition(record):
            return False
        if record.size > MAX_SINGLE_BYTES:
            return await self._uploads.enqueue(bucket, key, version, record, storage_class)
        data_id = identify_local_data(record)
        open_local = open_local_range(
            self._objects, (bucket, key, version), data_id, 0, record.size
        )
        digests = await compute_digests(open_local)
        name = self._links.make_name()
        location = ColdLocation(target, name, digests.sums, without_shard_files(record.parts))
        async with self._links.hold(
            name, ColdLink(bucket, key, version, target, record.size)
        ) as lease:
            await self._upload(open_local, record, location, digests, failures)
            await commit_transition(self._objects, lease, data_id, storage_class, location)
        return True

    async def _upload(
        self,
        open_local: OpenReader,
        record: Record,
        location: ColdLocation,
        digests: Digests,
        failures: _UploadBackoff,
    ) -> None:
        began = self._clock.monotonic()
        try:
            await self._transfer.upload(open_local, record, location, digests)
        except (TargetFailed, CodedError) as error:
            failures.count, failures.reason = failures.count + 1, f"{location.target} {error}"
            failures.failed_s = self._clock.now()
            # One object that the target refuses must not hold up the others.
            is_refusal = isinstance(error, AmbiguousRemoteError | CodedError)
            if failures.count >= COLD_REFUSALS or not is_refusal:
                self._pause_transitions(failures, began)
            raise TargetFailed(failures.reason) from None
        failures.count = 0

    def _pause_transitions(self, failures: _UploadBackoff, upload_began: float) -> None:
        """A timeout delays other buckets, so its pause is longer. It ends before lifecycle's hourly retry."""
        now = self._clock.monotonic()
        shortest_s, longest_s = min(COLD_INTERVAL_S, self._day_s / 50), self._day_s / 24
        pause_s = min(max(_PAUSE_FACTOR * (now - upload_began), shortest_s), longest_s)
        failures.pause_until = max(failures.pause_until, now + pause_s)

    def request_recount(self) -> None:
        """Tells the leader node's job that data was moved or queued, by any node."""
        self._has_moved = True
        self._next_run_at = min(self._next_run_at, self._clock.monotonic() + JOB_RETRY_INTERVAL_S)

    def resume_transitions(self, recovered_s: float) -> None:
        """Ends the pauses after failures before `recovered_s` (wall clock), when a target was seen to recover."""
        self._failures = {
            target: failures
            for target, failures in self._failures.items()
            if not 0 < failures.failed_s <= recovered_s
        }

    async def run_once(self) -> None:
        """The leader node checks the targets every few minutes, sweeps them daily, and uploads large objects."""
        now = self._clock.monotonic()
        if not self._cluster.is_leader():
            self._job.untrack_all()
            return
        if now < self._next_run_at or self._job.paused:
            return
        self._next_run_at = now + min(COLD_INTERVAL_S, self._day_s / 20)
        problem = await self._probe_remote_targets(set(self._classes.values()))
        try:
            await self._sweep_unreferenced_objects(self._clock.monotonic() + COLD_RUN_S)
            if self._owns_targets:
                await self._upload_large_objects()
        except HoldfastError as error:
            problem = problem or str(error)
        # Objects stay at their target when its storage class is removed from the settings.
        former = self._used_targets.difference(self._classes.values())
        problem = problem or await self._probe_remote_targets(former)
        if problem:
            self._next_run_at = min(self._next_run_at, now + JOB_RETRY_INTERVAL_S)
        problem = problem or self._uploads.problem or self._sweep_problem
        if problem and problem != self.status.problem:
            self._log.warning("cold storage failing", reason=problem)
        self.status.problem = problem
        if problem:
            self._job.track().blocked = problem
        elif not self._is_sweeping:
            self._job.untrack_all(keep=(UPLOADS_SUBJECT,))

    async def _upload_large_objects(self) -> None:
        # Each run ends by waiting for its last parts, so it is long unless the sweep is waiting.
        until = self._clock.monotonic() + (COLD_RUN_S if self._is_sweeping else COLD_INTERVAL_S)
        if not await self._uploads.run(self._unusable, until, self.request_recount):
            self._next_run_at = 0.0

    async def _probe_remote_targets(self, targets: set[str]) -> str:
        """Returns the errors of unusable targets, whose objects cannot be read even if no transition is due."""
        problems = []
        for target in sorted(targets):
            try:
                await self._transfer.get_remote_bucket(target).check_connection()
            except HoldfastError as error:
                problems.append(f"{target} {error}")
                self._unusable.add(target)
            else:
                if target in self._unusable:
                    self._unusable.remove(target)
                    self._hung_targets.pop(target, None)
                    self.target_recovered_s = self._clock.now()
        return "; ".join(problems)

    async def _sweep_unreferenced_objects(self, until: float) -> None:
        document = await self._documents.read(_SWEEP, deadline=self._new_deadline())
        sweep = _SweepProgress()
        if document is not None:
            sweep = msgspec.json.decode(document.data, type=_SweepProgress)
        self.status.objects, self.status.size_bytes = sweep.last_objects, sweep.last_bytes
        self._used_targets = set(sweep.last_targets)
        today, now = int(self._trusted.earliest_s() / self._day_s), self._clock.monotonic()
        self._is_sweeping = bool(sweep.after)
        if not sweep.after:
            recount = self._has_moved and now >= self._recounts_at
            retry = bool(self._sweep_problem) and now >= self._retries_at
            if sweep.day == today and not recount and not retry:
                return
            self._sweep_began, self._has_moved, self._sweep_problem = now, False, ""
            self._hung_targets.clear()
            is_unused = document is not None and not self._classes and not sweep.last_objects
            if is_unused and not any(await self._links.list_documents(LINKS, "")):
                return  # storing only a new date would wake resting drives every day
        self._is_sweeping = True
        progress = self._job.track(total=sweep.last_objects, done=sweep.objects)
        progress.blocked = ""
        while self._clock.monotonic() < until:
            names, after = await self._links.list_documents(LINKS, sweep.after)
            self._seen_targets = set()
            kept = await self._job.run_all(
                names, self._maintain_or_delete_remote_object, concurrency=LIFECYCLE_CONCURRENCY
            )
            progress.add(len(kept), sum(kept))
            if len(kept) < len(names):
                break  # paused; the page is repeated
            sweep = msgspec.structs.replace(
                sweep,
                day=today,
                after=after,
                objects=sweep.objects + sum(size > 0 for size in kept),
                size_bytes=sweep.size_bytes + sum(kept),
                targets=tuple(sorted(self._seen_targets.union(sweep.targets))),
            )
            if not after:
                finished = _SweepProgress(
                    today, "", 0, 0, sweep.objects, sweep.size_bytes, last_targets=sweep.targets
                )
                await self._record_sweep_completion(finished)
                return
            await self._write_json_document(_SWEEP, sweep)
        self._next_run_at = 0.0

    async def _record_sweep_completion(self, sweep: _SweepProgress) -> None:
        await self._write_json_document(_SWEEP, sweep)
        self._is_sweeping, self._used_targets = False, set(sweep.last_targets)
        self._job.untrack_all(keep=(UPLOADS_SUBJECT,))
        self.status.objects, self.status.size_bytes = sweep.last_objects, sweep.last_bytes
        now = self._clock.monotonic()
        self._recounts_at = now + _RECOUNT_DELAY_FACTOR * (now - (self._sweep_began or now))
        self._retries_at = max(self._recounts_at, now + self._day_s / 24)

    async def _maintain_or_delete_remote_object(self, name: str) -> int:
        """Returns the size of the object if a version refers to it, else 0. Deletes unreferenced objects."""
        link, size = await self._links.read(name), 0
        if link is None:
            return 0
        with self._report_failure(link):
            record = await self._objects.find_version(
                link.bucket, link.key, link.version, deadline=self._new_deadline()
            )
            location = None if record is None else cold_storage.cold_location_of(record)
            if record is not None and location is not None and location.name == name:
                size = link.size
                self._seen_targets.add(link.target)
                if not location.has_pages:
                    await self._expire_or_complete_restore(link, location, record)
                elif cold_storage.restore_expiry(record) is not None:
                    self._start_large_restore_task(link, name)
            elif self._owns_targets and await self._is_abandoned(name, link):
                await self._invalidate_stale_references(link, name)
                with self._unless_hung(link.target):
                    await self._deleter.delete(name, link)
        return size

    async def _is_abandoned(self, name: str, link: ColdLink) -> bool:
        if not self._links.has_expired(link):
            return False
        if not link.pages:
            return True
        # In this order: an upload renews the link, and commits only if it is still queued after that.
        return (
            not await self._uploads.is_queued(name, link) and await self._links.read(name) == link
        )

    @contextmanager
    def _report_failure(self, link: ColdLink) -> Iterator[None]:
        try:
            yield
        except HoldfastError as error:  # one object or endpoint must not hold up the others
            self._sweep_problem = f"{link.bucket}/{link.key} at {link.target}: {error}"

    def _start_large_restore_task(self, link: ColdLink, name: str) -> None:
        """Reading a large object may take days, which is longer than a run of this job may."""

        async def expire_or_complete() -> None:
            async with self._restore_slots:
                with self._report_failure(link):
                    record = await self._objects.find_version(
                        link.bucket, link.key, link.version, deadline=self._new_deadline()
                    )
                    if record is not None and (location := cold_storage.cold_location_of(record)):
                        await self._expire_or_complete_restore(link, location, record)

        tasks = self._large_restores
        if name not in tasks and len(tasks) < _WAITING_RESTORES:
            tasks[name] = self._cluster.spawn_task(expire_or_complete())
            tasks[name].add_done_callback(lambda _: tasks.pop(name))

    @contextmanager
    def _unless_hung(self, target: str) -> Iterator[None]:
        """Raises TargetDown after a slow failure in this sweep, which would otherwise time out for each object."""
        if target in self._hung_targets:
            raise TargetDown(self._hung_targets[target])
        began = self._clock.monotonic()
        try:
            yield
        except Unavailable as error:
            is_refusal = isinstance(error, AmbiguousRemoteError | ColdObjectMissing)
            if not is_refusal and self._clock.monotonic() - began >= SLOW_FAILURE_S:
                self._hung_targets[target] = str(error)
            raise

    async def _invalidate_stale_references(self, link: ColdLink, name: str) -> None:
        """Rewrites the version to supersede any record on an offline drive that still refers to the object `name`."""

        def same(now: Record) -> Record:
            location = cold_storage.cold_location_of(now)
            if location is not None and location.name == name:
                raise PreconditionFailed()
            return now

        with suppress(NoSuchVersion, NoSuchBucket):  # a delete supersedes it too
            await self._objects.update_version_record(
                link.bucket, link.key, link.version, same, deadline=self._new_deadline()
            )

    async def _expire_or_complete_restore(
        self, link: ColdLink, location: ColdLocation, record: Record
    ) -> None:
        until_s = cold_storage.restore_expiry(record)
        name = link.bucket, link.key, link.version
        if until_s is None:
            return
        is_intact = True

        def expire(now: Record) -> Record:
            # The version may have been overwritten, or restored again, while the target was read.
            if (
                cold_storage.cold_location_of(now) != location
                or cold_storage.restore_expiry(now) != until_s
            ):
                raise PreconditionFailed()
            if identify_local_data(now) != identify_local_data(record):
                raise PreconditionFailed()
            if is_intact:
                return cold_storage.without_restored_copy(now)
            return cold_storage.without_cold_location(now)  # its rule uploads it again

        with suppress(PreconditionFailed, NoSuchVersion, NoSuchBucket):  # it changed since
            if until_s > self._trusted.earliest_s():
                with self._unless_hung(link.target):
                    await self._objects.restore_data(*name, deadline=self._new_deadline())
                return
            if any(part.data_id for part in record.parts):
                with self._unless_hung(link.target):
                    is_intact = await self._is_intact(link, location, record)
            await self._objects.update_version_record(*name, expire, deadline=self._new_deadline())

    async def _is_intact(self, link: ColdLink, location: ColdLocation, record: Record) -> bool:
        try:
            await self._transfer.verify(record, location, 0, record.size)
        except (DataCorrupt, ColdObjectMissing) as error:
            self._log.warning(
                "cold object damaged at its target",
                bucket=link.bucket,
                key=link.key,
                version_id=link.version,
                reason=str(error),
            )
            return False
        return True

    async def _write_json_document(self, name: str, value: msgspec.Struct) -> None:
        data = msgspec.json.encode(value)
        await self._documents.write(name, data, expected=None, deadline=self._new_deadline())


def _can_transition(record: Record) -> bool:
    """Inline objects are not transitioned: keeping them in their records costs less than a request."""
    is_here = cold_storage.cold_location_of(record) is None and not record.inline
    return record.kind == RecordKind.OBJECT and is_here and record.size > 0
