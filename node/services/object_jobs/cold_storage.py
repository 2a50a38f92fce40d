"""Transitions object data to cold storage at remote targets, and deletes remote objects that are no longer used.

A document names the remote object before its first byte is sent. The version's record is rewritten only after the
upload is verified (node.services.object_jobs.cold_transfer), and the drives then free its shards. A crash before that
point leaves the version unchanged and an unreferenced remote object, as does a later delete or overwrite.

The leader node scans the documents daily, counts the cold data, and deletes each unreferenced remote object and
then its document. It first rewrites the version, so that no record on an offline drive can refer to the object
later. If in doubt, it keeps both. An object younger than COLD_GRACE_S may still be uploading.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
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
    COLD_GRACE_S,
    GIB,
    JOB_RETRY_INTERVAL_S,
    LIFECYCLE_CONCURRENCY,
    SLOW_FAILURE_S,
)
from node.base.model import cold_storage
from node.base.model.cold_storage import ColdLocation
from node.base.model.objects import ObjectReader
from node.base.protocol.record import Record, RecordKind
from node.cluster.quorum.cluster import SYSTEM_BUCKET, Cluster
from node.runtime.interfaces import Rng
from node.runtime.observe.log import Log
from node.services.buckets.listing import KeyLister
from node.services.documents.store import DocumentStore
from node.services.jobs.job import JobHandle
from node.services.object_jobs.cold_transfer import (
    ColdObjectMissing,
    ColdStorageClient,
    OpenReader,
    compute_digests,
)
from node.services.objects.store import ObjectStore
from node.services.remote_s3.client import AmbiguousRemoteError, RemoteTargets

MAX_COLD_BYTES = 5 * GIB  # the limit of a single PUT; larger objects stay local
COLD_DEADLINE_S = 30.0  # per document or record
COLD_INTERVAL_S = 300.0  # between checks of the targets
COLD_RUN_S = 40.0
COLD_REFUSALS = 8  # consecutive objects that a target refuses before transitions to it pause

_OBJECTS, _SWEEP = "cold/there/", "cold/sweep"
_PAGE = 500
_PAUSE_FACTOR = 12  # transitions pause this many times as long as a failed upload took
_RECOUNT_DELAY_FACTOR = 10  # an extra sweep waits this many times as long as the last one took


class _ColdObjectLink(msgspec.Struct, frozen=True):
    """The stored document that names the object version whose data a remote object holds."""

    bucket: str
    key: str
    version: str
    target: str
    size: int
    begun_s: float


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
        self._lister = lister
        self._transfer = ColdStorageClient(endpoints)
        self._classes = classes
        self._job = job
        self._rng = rng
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
        self.status = ColdStorageStatus()

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + COLD_DEADLINE_S

    async def transition(self, bucket: str, key: str, version: str, storage_class: str) -> bool:
        """Returns whether the data was moved. Small and very large objects, and cold ones, stay as they are.

        Raises Unavailable if the target cannot take it now, PreconditionFailed if the version has changed.
        """
        target = self._classes.get(storage_class)
        if target is None:
            raise TargetFailed(
                f"the storage class {storage_class} is not in HOLDFAST_STORAGE_CLASSES of this node"
            )
        if not (self.may_change_targets and self._cluster.supports_feature_level(COLD)):
            return False
        failures = self._failures.setdefault(target, _UploadBackoff())
        if self._clock.monotonic() < failures.pause_until:
            raise TargetDown(failures.reason)
        record = await self._objects.find_version(
            bucket, key, version, deadline=self._new_deadline()
        )
        if record is None or not _can_transition(record):
            return False
        name, begun_s = f"holdfast/{self._rng.bytes(16).hex()}", self._trusted.latest_s()
        link = _ColdObjectLink(bucket, key, version, target, record.size, begun_s)
        open_local = self._make_local_data_opener(link, record)
        digests = await compute_digests(open_local)
        parts = tuple(msgspec.structs.replace(part, data_id=b"") for part in record.parts)
        location = ColdLocation(target, name, digests.sums, parts)
        await self._write_json_document(_OBJECTS + name, link)
        began = self._clock.monotonic()
        try:
            await self._transfer.upload(open_local, record, location, digests)
        except (TargetFailed, CodedError) as error:
            failures.count, failures.reason = failures.count + 1, f"{target} {error}"
            failures.failed_s = self._clock.now()
            # One object that the target refuses must not hold up the others.
            is_refusal = isinstance(error, AmbiguousRemoteError | CodedError)
            if failures.count >= COLD_REFUSALS or not is_refusal:
                self._pause_transitions(failures, began)
            raise TargetFailed(failures.reason) from None
        failures.count = 0

        def leave(now: Record) -> Record:
            is_late = self._trusted.latest_s() > begun_s + COLD_GRACE_S / 2
            if _shard_file_ids(now) != _shard_file_ids(record) or is_late:
                raise PreconditionFailed()  # overwritten, or too close to being swept
            return cold_storage.with_cold_location(now, storage_class, location)

        await self._objects.update_version_record(
            bucket, key, version, leave, deadline=self._new_deadline()
        )
        return True

    def _pause_transitions(self, failures: _UploadBackoff, upload_began: float) -> None:
        """A timeout delays other buckets, so its pause is longer. It ends before lifecycle's hourly retry."""
        now = self._clock.monotonic()
        shortest_s, longest_s = min(COLD_INTERVAL_S, self._day_s / 50), self._day_s / 24
        pause_s = min(max(_PAUSE_FACTOR * (now - upload_began), shortest_s), longest_s)
        failures.pause_until = max(failures.pause_until, now + pause_s)

    def request_recount(self) -> None:
        """Tells the leader node's job that data was moved, by any node."""
        self._has_moved = True
        self._next_run_at = min(self._next_run_at, self._clock.monotonic() + JOB_RETRY_INTERVAL_S)

    def resume_transitions(self, recovered_s: float) -> None:
        """Ends the pauses after failures before `recovered_s` (wall clock), when a target was seen to recover."""
        self._failures = {
            target: failures
            for target, failures in self._failures.items()
            if not 0 < failures.failed_s <= recovered_s
        }

    def _make_local_data_opener(self, link: _ColdObjectLink, record: Record) -> OpenReader:
        """Returns a function that opens the local data of `record`, or raises PreconditionFailed if it is gone."""

        async def open_local() -> ObjectReader:
            reading = await self._objects.open_without_decrypting(
                link.bucket, link.key, link.version, deadline=self._new_deadline()
            )
            if _shard_file_ids(reading.record) != _shard_file_ids(record):
                await reading.close()
                raise PreconditionFailed()
            return reading

        return open_local

    async def run_once(self) -> None:
        """The leader node checks the targets every few minutes, and sweeps them at least once a day."""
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
        except HoldfastError as error:
            problem = problem or str(error)
        # Objects stay at their target when its storage class is removed from the settings.
        former = self._used_targets.difference(self._classes.values())
        problem = problem or await self._probe_remote_targets(former)
        if problem:
            self._next_run_at = min(self._next_run_at, now + JOB_RETRY_INTERVAL_S)
        problem = problem or self._sweep_problem
        if problem and problem != self.status.problem:
            self._log.warning("cold storage failing", reason=problem)
        self.status.problem = problem
        if problem:
            self._job.track().blocked = problem
        elif not self._is_sweeping:
            self._job.untrack_all()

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
            if is_unused and not any(await self._list_cold_object_documents("")):
                return  # storing only a new date would wake resting drives every day
        self._is_sweeping = True
        progress = self._job.track(total=sweep.last_objects, done=sweep.objects)
        progress.blocked = ""
        while self._clock.monotonic() < until:
            names, after = await self._list_cold_object_documents(sweep.after)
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
        self._job.untrack_all()
        self.status.objects, self.status.size_bytes = sweep.last_objects, sweep.last_bytes
        now = self._clock.monotonic()
        self._recounts_at = now + _RECOUNT_DELAY_FACTOR * (now - (self._sweep_began or now))
        self._retries_at = max(self._recounts_at, now + self._day_s / 24)

    async def _maintain_or_delete_remote_object(self, name: str) -> int:
        """Returns the size of the object if a version refers to it, else 0. Deletes unreferenced objects."""
        document = await self._documents.read(name, deadline=self._new_deadline())
        if document is None:
            return 0
        link = msgspec.json.decode(document.data, type=_ColdObjectLink)
        remote_name, size = name.removeprefix(_OBJECTS), 0
        try:
            record = await self._objects.find_version(
                link.bucket, link.key, link.version, deadline=self._new_deadline()
            )
            location = None if record is None else cold_storage.cold_location_of(record)
            if record is not None and location is not None and location.name == remote_name:
                size = link.size
                self._seen_targets.add(link.target)
                await self._expire_or_complete_restore(link, location, record)
            elif (
                self.may_change_targets
                and self._trusted.measure_age_s(link.begun_s) >= COLD_GRACE_S
            ):
                await self._invalidate_stale_references(link, remote_name)
                with self._unless_hung(link.target):
                    await self._delete_remote_object(link.target, remote_name)
                await self._documents.delete(
                    name, expected=document.version, deadline=self._new_deadline()
                )
        except HoldfastError as error:  # one object or endpoint must not hold up the others
            self._sweep_problem = f"{link.bucket}/{link.key} at {link.target}: {error}"
        return size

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

    async def _invalidate_stale_references(self, link: _ColdObjectLink, name: str) -> None:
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

    async def _delete_remote_object(self, target: str, name: str) -> None:
        try:
            await self._transfer.get_remote_bucket(target).send_or_raise("DELETE", name)
        except CodedError as error:
            if error.code != "NoSuchKey":
                raise

    async def _expire_or_complete_restore(
        self, link: _ColdObjectLink, location: ColdLocation, record: Record
    ) -> None:
        until_s = cold_storage.restore_expiry(record)
        name = link.bucket, link.key, link.version
        if until_s is None:
            return

        def expire(now: Record) -> Record:
            # The version may have been overwritten, or restored again, while the target was read.
            if (
                cold_storage.cold_location_of(now) != location
                or cold_storage.restore_expiry(now) != until_s
            ):
                raise PreconditionFailed()
            if now.parts and _shard_file_ids(now) != _shard_file_ids(record):
                raise PreconditionFailed()
            return cold_storage.without_restored_copy(now)

        with suppress(PreconditionFailed, NoSuchVersion, NoSuchBucket):  # it changed since
            if until_s > self._trusted.earliest_s():
                with self._unless_hung(link.target):
                    await self._objects.restore_data(*name, deadline=self._new_deadline())
                return
            if any(_shard_file_ids(record)):
                with self._unless_hung(link.target):
                    await self._verify_or_reupload(link, location, record)
            await self._objects.update_version_record(*name, expire, deadline=self._new_deadline())

    async def _verify_or_reupload(
        self, link: _ColdObjectLink, location: ColdLocation, record: Record
    ) -> None:
        try:
            await self._transfer.verify(record, location)
        except (DataCorrupt, ColdObjectMissing) as error:
            self._log.warning(
                "cold object damaged at its target",
                bucket=link.bucket,
                key=link.key,
                version_id=link.version,
                reason=str(error),
            )
            open_local = self._make_local_data_opener(link, record)
            digests = await compute_digests(open_local)
            if digests.sums != location.sums:
                raise
            await self._transfer.upload(open_local, record, location, digests)

    async def _write_json_document(self, name: str, value: msgspec.Struct) -> None:
        data = msgspec.json.encode(value)
        await self._documents.write(name, data, expected=None, deadline=self._new_deadline())

    async def _list_cold_object_documents(self, after: str) -> tuple[list[str], str]:
        """Returns a page of names, which may be empty, and the cursor after it, or "" at the end."""
        entries, cursor = await self._lister.list_entries(
            SYSTEM_BUCKET,
            prefix=_OBJECTS.encode(),
            after=after.encode(),
            limit=_PAGE,
            deadline=self._new_deadline(),
        )
        return [entry.key.decode() for entry in entries], (cursor or b"").decode()


def _can_transition(record: Record) -> bool:
    """Inline objects are not transitioned: keeping them in their records costs less than a request."""
    is_here = cold_storage.cold_location_of(record) is None and not record.inline
    return record.kind == RecordKind.OBJECT and is_here and 0 < record.size <= MAX_COLD_BYTES


def _shard_file_ids(record: Record) -> list[bytes]:
    """Returns the ids of the local shard files. They are empty if the data is only at its target."""
    return [part.data_id for part in record.parts]
