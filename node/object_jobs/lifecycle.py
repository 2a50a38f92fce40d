"""Applies lifecycle rules: expires objects, transitions them to cold storage and aborts incomplete uploads.

The leader node scans each bucket with rules once per day (UTC), and again after its settings change. The cursor
is stored, so the scan resumes after a restart or on another node. Concurrent scans are safe: each delete
re-evaluates the rule in its write condition, and Object Lock still applies. Nothing is deleted while a drive is
offline, because the space could not be reclaimed. A version that has not reached its replication target does not
expire. After a failure, the bucket is rescanned hourly, and the failure stays in the status until a scan succeeds.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

import msgspec

from node.buckets.system_documents import DocumentStore
from node.errors import ClientError, DataCorrupt, HoldfastError
from node.jobs.job import Job
from node.limits import (
    EXPIRATION_BATCH,
    JOB_RETRY_INTERVAL_S,
    LIFECYCLE_CONCURRENCY,
    LIFECYCLE_INTERVAL_S,
)
from node.model.buckets import BucketInfo
from node.model.cold_storage import cold_location_of
from node.model.lifecycle_rules import (
    LIFECYCLE,
    LifecycleRule,
    action_due_ns,
    earliest_expiration,
    find_due_transition_class,
    parse_stored_rules,
)
from node.model.listings import ListedVersion, UploadInfo
from node.model.object_lock_rules import ObjectLocked
from node.model.replication_changes import has_unreplicated_data
from node.object_jobs.cold_storage import ColdStorageJob
from node.objects.store import ObjectStore
from node.observe.log import Log
from node.observe.metrics.buckets import BucketMetrics
from node.protocol.record import Record, RecordKind
from node.quorum.erasure_sets import Cluster

LIFECYCLE_RUN_S = 50.0
LIFECYCLE_DEADLINE_S = 30.0  # per delete or page
TRANSITION_CONCURRENCY = 2  # while no clients are being served
_NAME = "lifecycle/progress"
_PAGE = 1000


class LifecycleCursor(msgspec.Struct, frozen=True):
    """The last version that a bucket's scan has processed.

    `older` counts the key's noncurrent versions so far. `written_ns` is this version's modification time.
    """

    bucket: str = ""
    key: str = ""
    version: str = ""
    older: int = 0
    written_ns: int = 0


class LifecycleProgress(msgspec.Struct):
    """The stored progress of the job. `done` has the day and generation of each bucket's last scan.

    `failure` is the first failure of the scan at `place`, and `failed` that of each bucket's last finished scan.
    """

    done: dict[str, str] = {}
    place: LifecycleCursor = LifecycleCursor()
    finished_s: float = 0.0  # wall-clock time when all buckets were last complete
    failure: str = ""
    failed: dict[str, str] = {}


@dataclass(slots=True)
class LifecycleStatus:
    """Counters since this node started. `bucket` is the one being scanned, or "" when idle."""

    bucket: str = ""
    expired: int = 0
    protected: int = 0  # due, but locked or not yet replicated
    finished_s: float = 0.0
    problem: str = ""
    cold_objects: int = 0  # as of the last cold storage sweep
    cold_bytes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class _Expiration:
    """A deletion that is due. `version` is "" for the current version. `place` is the cursor before it."""

    what: str
    key: str
    version: str
    is_still_due: Callable[[Record, bool], bool]
    cursor: LifecycleCursor


class LifecycleJob:
    """Scans buckets daily and applies their lifecycle rules."""

    def __init__(
        self,
        cluster: Cluster,
        objects: ObjectStore,
        cold: ColdStorageJob,
        documents: DocumentStore,
        job: Job,
        observer: BucketMetrics,
        log: Log,
        day_s: float,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._objects = objects
        self._cold = cold
        self._documents = documents
        self._job = job
        self._observer = observer
        self._log = log
        self._day_ns = int(day_s * 1e9)
        self._poll_s = min(LIFECYCLE_INTERVAL_S, day_s / 20)
        self._retry_s = day_s / 24
        self._next_run_at = self._retries_at = 0.0
        self._problem = ""  # why no scan can run
        self._failure = ""  # see Progress
        self._failed: dict[str, str] = {}
        self._cold_problem = ""
        self.status = LifecycleStatus()

    async def run_once(self) -> None:
        """Works for at most LIFECYCLE_RUN_S. When idle, checks every LIFECYCLE_INTERVAL_S."""
        status, there = self.status, self._cold.status
        if not self._cluster.is_leader():
            status.bucket = status.problem = ""
            status.cold_objects = status.cold_bytes = 0
            return
        status.cold_objects, status.cold_bytes = there.objects, there.size_bytes
        if self._cold_problem and not there.problem:  # a target has recovered
            self._next_run_at = self._retries_at = 0.0
        self._cold_problem = there.problem
        now = self._clock.monotonic()
        if now >= self._next_run_at and not self._job.paused:
            self._next_run_at = now + self._poll_s
            try:
                await self._scan_due_buckets(now + LIFECYCLE_RUN_S)
            except HoldfastError as error:
                self._problem = str(error)
            if self._problem or self._failed:
                self._next_run_at = min(self._next_run_at, now + JOB_RETRY_INTERVAL_S)
        self._update_reported_problem()

    def _record_failure(self, failure: str) -> None:
        self._failure = self._failure or failure
        self._update_reported_problem()

    def _update_reported_problem(self) -> None:
        failure = self._failure or min(self._failed.values(), default="")
        of_targets = self._cold.status.problem
        both = (failure, "" if of_targets in failure else of_targets)
        problem = self._problem or "; ".join(filter(None, both))
        if problem and problem != self.status.problem:
            self._log.warning("lifecycle job failing", reason=problem)
        self.status.problem = problem

    def _count_offline_drives(self) -> int:
        return sum(view.n - len(self._cluster.online_slots(view)) for view in self._cluster.views)

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + LIFECYCLE_DEADLINE_S

    async def _scan_due_buckets(self, until: float) -> None:
        buckets = await self._objects.list_buckets(deadline=self._new_deadline())
        with_rules = {info.name: info for info in buckets if LIFECYCLE in info.settings}
        progress = await self._load_progress() if with_rules else LifecycleProgress()
        status = self.status
        status.finished_s = progress.finished_s
        today = int(self._clock.now() * 1e9) // self._day_ns
        marks = {name: f"{today}.{info.generation}" for name, info in with_rules.items()}
        progress.failed = {name: text for name, text in progress.failed.items() if name in marks}
        self._failed, self._failure = progress.failed, ""
        if self._clock.monotonic() >= self._retries_at:
            progress.done = {n: mark for n, mark in progress.done.items() if n not in self._failed}
        left = [name for name, mark in marks.items() if progress.done.get(name) != mark]
        offline = self._count_offline_drives()
        self._problem = f"{offline} drives are offline" if left and offline else ""
        if not left or offline:
            status.bucket = ""
            return
        self._next_run_at = 0.0
        progress.done = {name: mark for name, mark in progress.done.items() if name in marks}
        begun = progress.place.bucket
        for name in sorted(left, key=lambda name: (name != begun, name)):
            status.bucket = name
            cursor = progress.place if name == begun else LifecycleCursor(bucket=name)
            self._failure = progress.failure if name == begun else ""
            progress.place = await self._scan_bucket(with_rules[name], cursor, until)
            if progress.place.bucket:
                break
            progress.done[name] = marks[name]
            progress.failed.pop(name, None)
            if self._failure:
                progress.failed[name], self._failure = self._failure, ""
                self._retries_at = self._clock.monotonic() + self._retry_s
        else:
            status.bucket = ""
            status.finished_s = progress.finished_s = self._clock.now()
        progress.failure = self._failure
        data = msgspec.json.encode(progress)
        await self._documents.write(_NAME, data, expected=None, deadline=self._new_deadline())

    async def _load_progress(self) -> LifecycleProgress:
        document = await self._documents.read(_NAME, deadline=self._new_deadline())
        if document is None:
            return LifecycleProgress()
        return msgspec.json.decode(document.data, type=LifecycleProgress)

    async def _scan_bucket(
        self, info: BucketInfo, cursor: LifecycleCursor, until: float
    ) -> LifecycleCursor:
        """Returns the cursor to resume from, which is empty when the bucket is complete."""
        rules = parse_stored_rules(info.settings[LIFECYCLE])
        if not cursor.key and any(rule.upload_days for rule in rules):
            await self._abort_uploads(info.name, rules, until)
        while self._clock.monotonic() < until and not self._count_offline_drives():
            page = await self._objects.list_versions(
                info.name,
                after=cursor.key,
                after_version=cursor.version,
                limit=_PAGE,
                deadline=self._new_deadline(),
            )
            # The last entry is left for the next page, which shows whether it is its key's only version.
            versions = page.versions[:-1] if page.next_key else page.versions
            due: list[_Expiration] = []
            transitions: list[tuple[ListedVersion, str]] = []
            for version, following in zip(versions, (*page.versions[1:], None), strict=False):
                is_only_version = version.is_latest and (
                    following is None or following.key != version.key
                )
                found = self._find_due_expiration(rules, version, cursor, lone=is_only_version)
                if found is not None and has_unreplicated_data(version.record, info.settings):
                    self.status.protected += 1
                elif found is not None:
                    due.append(_add_replication_precondition(found, info))
                if found is None and (name := self._find_due_transition(rules, version, cursor)):
                    transitions.append((version, name))
                older = 0 if version.is_latest or version.key != cursor.key else cursor.older
                cursor = LifecycleCursor(
                    info.name,
                    version.key,
                    version.version_id,
                    older + (not version.is_latest),
                    version.mtime_ns,
                )
            size = EXPIRATION_BATCH
            groups = [due[at : at + size] for at in range(0, len(due), size)]
            expire = partial(self._expire_batch, info.name)
            done = await self._job.run_all(groups, expire, concurrency=1, until=until)
            if len(done) < len(groups):
                return groups[len(done)][0].cursor
            move = partial(self._transition_version, info.name)
            await self._job.run_all(
                transitions, move, concurrency=TRANSITION_CONCURRENCY, until=math.inf
            )
            if self._job.paused:
                return LifecycleCursor(info.name)
            if not page.next_key:
                return LifecycleCursor()
        return cursor

    def _find_due_transition(
        self, rules: tuple[LifecycleRule, ...], version: ListedVersion, cursor: LifecycleCursor
    ) -> str:
        """Returns the storage class that the version is due to transition to, or ""."""
        record = version.record
        if version.is_delete_marker or record.inline or cold_location_of(record) is not None:
            return ""
        if not version.is_latest and cursor.key != version.key:
            return ""  # unknown when it became noncurrent
        since_ns, older = version.mtime_ns, None
        if not version.is_latest:
            since_ns, older = cursor.written_ns, cursor.older
        now_ns, day_ns = int(self._clock.now() * 1e9), self._day_ns
        key, size, tags = version.key, version.size, version.tags
        return find_due_transition_class(
            rules, key, size, tags, since_ns, now_ns, older=older, day_ns=day_ns
        )

    async def _transition_version(
        self, bucket: str, transitions: tuple[ListedVersion, str]
    ) -> None:
        """Transitions one version. If the target is offline, the next scan retries it."""
        version, name = transitions
        try:
            await self._cold.transition(bucket, version.key, version.version_id, name)
        except HoldfastError as error:
            if not _is_version_changed_error(error):
                self._record_failure(f"{bucket}/{version.key}: {error}")

    def _find_due_expiration(
        self,
        rules: tuple[LifecycleRule, ...],
        version: ListedVersion,
        cursor: LifecycleCursor,
        *,
        lone: bool,
    ) -> _Expiration | None:
        """Returns the deletion that is due, if any. `cursor` is the previous version; `lone` means the only one."""
        now_ns, day_ns, key = int(self._clock.now() * 1e9), self._day_ns, version.key
        what, named = "current", ""
        if version.is_latest and not version.is_delete_marker:

            def ended(about: Record | ListedVersion) -> bool:
                first = earliest_expiration(
                    rules, key, about.size, about.tags, about.mtime_ns, day_ns
                )
                return first is not None and first[0] <= now_ns

            is_due = ended(version)

            def still(record: Record, current: bool) -> bool:
                return current and record.kind == RecordKind.OBJECT and ended(record)

        elif version.is_latest:
            what, named = "marker", version.version_id
            is_due = lone and any(
                rule.expired_markers
                or ((end := rule.expiration_ns(version.mtime_ns, day_ns)) and end <= now_ns)
                for rule in rules
                if rule.filters_by_prefix_only and key.startswith(rule.prefix)
            )

            def still(record: Record, current: bool) -> bool:
                return current and record.kind == RecordKind.MARKER

        elif cursor.key != key:
            return None  # unknown when it became noncurrent
        else:
            what, named = "noncurrent", version.version_id
            newer = cursor.older

            def fits(size: int, tags: Mapping[str, str]) -> bool:
                return any(
                    rule.noncurrent_days is not None
                    and newer >= rule.newest_kept
                    and action_due_ns(cursor.written_ns, rule.noncurrent_days, day_ns) <= now_ns
                    and rule.matches(key, size, tags)
                    for rule in rules
                )

            is_due = fits(version.size, version.tags)

            def still(record: Record, current: bool) -> bool:
                return not current and fits(record.size, record.tags)

        if not is_due:
            return None
        return _Expiration(what=what, key=key, version=named, is_still_due=still, cursor=cursor)

    async def _expire_batch(self, bucket: str, due: Sequence[_Expiration]) -> None:
        """Deletes a batch. A key that fails does not block the others, and the next scan retries it."""
        outcomes = await self._objects.expire_batch(bucket, due, deadline=self._new_deadline())
        for one, outcome in zip(due, outcomes, strict=True):
            if outcome is None:
                self._record_expiration(one.what)
            elif isinstance(outcome, ObjectLocked):
                self.status.protected += 1
            elif not _is_version_changed_error(outcome):
                self._record_failure(f"{bucket}/{one.key}: {outcome}")

    def _record_expiration(self, what: str) -> None:
        self.status.expired += 1
        self._observer.count_lifecycle_expiration(what)

    async def _abort_uploads(
        self, bucket: str, rules: tuple[LifecycleRule, ...], until: float
    ) -> None:
        now_ns = int(self._clock.now() * 1e9)

        def is_due(upload: UploadInfo) -> bool:
            begun_ns = int(upload.initiated_s * 1e9)
            return any(
                rule.upload_days is not None
                and upload.key.startswith(rule.prefix)
                and action_due_ns(begun_ns, rule.upload_days, self._day_ns) <= now_ns
                for rule in rules
            )

        async def abort(upload: UploadInfo) -> None:
            try:
                await self._objects.abort_upload(
                    bucket, upload.key, upload.upload_id, deadline=self._new_deadline()
                )
            except ClientError:
                pass  # completed or aborted since it was listed
            except HoldfastError as error:  # the next scan retries it
                self._record_failure(f"{bucket}/{upload.key}: {error}")
            else:
                self._record_expiration("upload")

        key: str | None = ""
        upload_id: str | None = ""
        while key is not None:
            page = await self._objects.list_uploads(
                bucket,
                after_key=key,
                after_upload_id=upload_id or "",
                limit=_PAGE,
                deadline=self._new_deadline(),
            )
            due = [upload for upload in page.uploads if is_due(upload)]
            await self._job.run_all(due, abort, concurrency=LIFECYCLE_CONCURRENCY, until=until)
            key, upload_id = page.next_key, page.next_upload_id


def _add_replication_precondition(due: _Expiration, info: BucketInfo) -> _Expiration:
    """A resync may mark the version as pending between the listing and its deletion."""

    def still(record: Record, current: bool) -> bool:
        return due.is_still_due(record, current) and not has_unreplicated_data(
            record, info.settings
        )

    return replace(due, is_still_due=still)


def _is_version_changed_error(error: HoldfastError) -> bool:
    return isinstance(error, ClientError) and not isinstance(error, DataCorrupt)
