"""Applies a bucket's lifecycle rules to one range of keys, or to its incomplete uploads, in any process.

Concurrent and repeated runs are safe: each delete re-evaluates the rule in its write condition, and Object Lock still
applies. A version that has not reached its replication target does not expire. Listings and deletes need only a
quorum. Drives that are offline get the deletes by repair, and the tombstones stay until then.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

import msgspec

from node.base.errors import ClientError, DataCorrupt, HoldfastError, NoSuchBucket, QuorumLost
from node.base.limits import EXPIRATION_BATCH, LIFECYCLE_CONCURRENCY
from node.base.model.buckets import BucketInfo
from node.base.model.cold_storage import cold_location_of
from node.base.model.lifecycle_rules import (
    LIFECYCLE,
    LifecycleRule,
    action_due_ns,
    earliest_expiration,
    find_due_transition_class,
    merge_prefixes,
    parse_stored_rules,
)
from node.base.model.listings import ListedVersion, ListRequest, UploadInfo
from node.base.model.object_lock_rules import ObjectLocked
from node.base.model.operation_pairs import Operation, must_wait
from node.base.model.replication_changes import has_unreplicated_data
from node.base.model.versions import AT_SOURCE, VERSIONING
from node.base.protocol.record import Record, RecordKind
from node.cluster.quorum.cluster import Cluster
from node.services.jobs.job import JobHandle
from node.services.object_jobs.bucket_ranges import (
    PAGE_KEYS,
    REQUEST_PAGES,
    BucketRange,
    list_range_page,
)
from node.services.object_jobs.cold_storage import ColdStorageJob
from node.services.object_jobs.expiration_events import EventsNotQueued, ExpirationEvents, Outcomes
from node.services.objects.store import ObjectStore

LIFECYCLE_DEADLINE_S = 30.0  # per delete or page
TRANSITION_CONCURRENCY = 2  # per range


class PreviousVersion(msgspec.Struct, array_like=True, frozen=True):
    """The version that was listed last. `older` counts its key's noncurrent versions so far."""

    key: str = ""
    older: int = 0
    written_ns: int = 0


class LifecycleRequest(msgspec.Struct, frozen=True):
    """A range of keys or, with `uploads`, all uploads after its start. Returns LifecycleResult.

    `target_recovered_s` is when the leader node last saw a cold storage target recover.
    """

    keys: BucketRange
    generation: int = 0  # of the bucket, when the range was planned
    uploads: bool = False
    previous: PreviousVersion = PreviousVersion()
    target_recovered_s: float = 0.0


class LifecycleResult(msgspec.Struct):
    """`expired` counts deletions by kind. `rest` is the request for what remains of the range.

    `waits_for` has the reason for each `EventsNotQueued.target` that has held up expirations.
    """

    listed: int = 0
    expired: dict[str, int] = {}
    protected: int = 0  # due, but locked or not yet replicated
    transitioned: int = 0
    failure: str = ""
    rest: LifecycleRequest | None = None
    waits_for: dict[str, str] = {}

    def count_expiration(self, what: str) -> None:
        self.expired[what] = self.expired.get(what, 0) + 1

    def record_failure(self, bucket: str, key: str, error: HoldfastError) -> None:
        """Ignores a version that changed since it was listed. The next scan retries the others."""
        if not isinstance(error, ClientError) or isinstance(error, DataCorrupt):
            self.failure = self.failure or f"{bucket}/{key}: {error}"


encode = msgspec.msgpack.Encoder().encode
decode_request = msgspec.msgpack.Decoder(LifecycleRequest).decode
decode_result = msgspec.msgpack.Decoder(LifecycleResult).decode


@dataclass(frozen=True, slots=True, kw_only=True)
class _Expiration:
    """A deletion that is due. `version` is "" for the current version."""

    what: str
    key: str
    version: str
    record: Record  # as listed
    is_still_due: Callable[[Record, bool], bool]


def require_write_quorums(cluster: Cluster) -> None:
    """Raises QuorumLost if a set cannot take writes, where every attempt would leave an in-doubt write behind."""
    for view in cluster.views:
        online = len(cluster.online_slots(view))
        if online < view.geometry.write_quorum:
            raise QuorumLost(
                f"erasure set {view.index} has no write quorum: {view.n - online} drives are offline"
            )


async def read_rules(
    objects: ObjectStore, bucket: str, generation: int = 0
) -> tuple[BucketInfo, tuple[LifecycleRule, ...]] | None:
    """Returns a bucket and its enabled rules as of `generation` or later, or None if it is gone or none applies now."""
    deadline = objects.cluster.clock.monotonic() + LIFECYCLE_DEADLINE_S
    try:
        info = await objects.buckets.get(bucket, deadline=deadline)
        if info.generation < generation:
            info = await objects.buckets.get(bucket, fresh=True, deadline=deadline)
    except NoSuchBucket:
        return None
    if all(must_wait(each, info.settings) for each in (Operation.EXPIRATION, Operation.TRANSITION)):
        return None
    rules = parse_stored_rules(info.settings[LIFECYCLE]) if LIFECYCLE in info.settings else ()
    return (info, rules) if rules else None


class LifecycleActions:
    """Handles the ranges of the lifecycle job."""

    def __init__(
        self,
        objects: ObjectStore,
        cold: ColdStorageJob,
        events: ExpirationEvents,
        job: JobHandle,
        day_s: float,
    ) -> None:
        self._clock = objects.cluster.clock
        self._trusted = objects.cluster.trusted_clock
        self._objects = objects
        self._cold = cold
        self._events = events
        self._job = job
        self._day_ns = int(day_s * 1e9)

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + LIFECYCLE_DEADLINE_S

    async def run_range(self, data: bytes) -> bytes:
        result = LifecycleResult(rest=decode_request(data))
        await self._trusted.wait_until_set()
        for _ in range(REQUEST_PAGES):
            request = result.rest
            if request is None:
                break
            bucket = request.keys.bucket
            found = bucket and await read_rules(self._objects, bucket, request.generation)
            if not found:
                result.rest = None
                break
            require_write_quorums(self._objects.cluster)
            self._cold.resume_transitions(request.target_recovered_s)
            run_page = self._abort_uploads if request.uploads else self._apply_rules
            result.rest = await run_page(*found, request, result)
            if self._job.paused:
                break
        return encode(result)

    async def _run_actions[T](
        self,
        info: BucketInfo,
        items: Sequence[T],
        act: Callable[[T], Awaitable[None]],
        concurrency: int,
    ) -> bool:
        """Returns False if the job was paused or the bucket's settings changed, so that the page must be repeated."""

        async def act_if_unchanged(item: T) -> bool:
            found = await read_rules(self._objects, info.name)  # the step may have waited for long
            if found is None or found[0].settings != info.settings:
                return False
            await act(item)
            return True

        done = await self._job.run_all(items, act_if_unchanged, concurrency=concurrency)
        return sum(done) == len(items)

    # ---- versions ----
    async def _apply_rules(
        self,
        info: BucketInfo,
        rules: tuple[LifecycleRule, ...],
        request: LifecycleRequest,
        result: LifecycleResult,
    ) -> LifecycleRequest | None:
        """Handles one page and returns the rest of the range, which includes the page if it was interrupted."""
        due: list[_Expiration] = []
        transitions: list[tuple[ListedVersion, str]] = []
        previous = request.previous
        async with self._job.step():
            versions, rest, has_all_versions = await self._list_page(info, rules, request.keys)
            for version, following in zip(versions, (*versions[1:], None), strict=False):
                found = self._find_due_expiration(rules, version, previous)
                if found is not None and found.what == "marker":
                    if following is not None and has_all_versions:
                        is_alone = following.key != version.key
                    else:
                        is_alone = await self._is_only_version(info.name, version)
                    found = found if is_alone else None
                if found is not None and has_unreplicated_data(version.record, info.settings):
                    result.protected += 1
                elif found is not None:
                    due.append(_add_replication_precondition(found, info))
                elif name := self._find_due_transition(rules, version, previous):
                    transitions.append((version, name))
                older = 0 if version.is_latest or version.key != previous.key else previous.older
                previous = PreviousVersion(
                    version.key, older + (not version.is_latest), version.mtime_ns
                )
        move = partial(self._transition_version, info.name, result)
        if not (
            await self._expire_versions(info, due, result)
            and await self._run_actions(info, transitions, move, TRANSITION_CONCURRENCY)
        ):
            return request
        result.listed += len(versions)
        if rest is None:
            return None
        return msgspec.structs.replace(request, keys=rest, previous=previous)

    async def _list_page(
        self, info: BucketInfo, rules: tuple[LifecycleRule, ...], keys: BucketRange
    ) -> tuple[Sequence[ListedVersion], BucketRange | None, bool]:
        """Returns a page, the rest of the range, and whether the page includes noncurrent versions.

        It does only if a rule acts on them, or a due delete marker must be its key's last.
        """
        if VERSIONING not in info.settings or not any(
            rule.acts_on_noncurrent_versions and keys.overlaps_prefix(rule.prefix) for rule in rules
        ):
            versions, rest = await list_range_page(self._objects, keys, noncurrent=False)
            if not any(self._is_due_marker(rules, version) for version in versions):
                return versions, rest, False
        return *await list_range_page(self._objects, keys, noncurrent=True), True

    async def _is_only_version(self, bucket: str, version: ListedVersion) -> bool:
        page = await self._objects.version_lister.list_page(
            bucket,
            ListRequest(prefix=version.key, limit=2),
            last_key=version.key,
            deadline=self._new_deadline(),
        )
        return [one.version_id for one in page.versions] == [version.version_id]

    def _is_due_marker(self, rules: tuple[LifecycleRule, ...], version: ListedVersion) -> bool:
        """Returns whether a current version is a delete marker that expires if its key has no other version."""
        now_ns = self._trusted.earliest_ns()
        written_ns = self._trusted.correct_ns(version.mtime_ns)
        return version.is_delete_marker and any(
            rule.expired_markers
            or ((end := rule.expiration_ns(written_ns, self._day_ns)) and end <= now_ns)
            for rule in rules
            if rule.filters_by_prefix_only and version.key.startswith(rule.prefix)
        )

    def _find_due_transition(
        self, rules: tuple[LifecycleRule, ...], version: ListedVersion, previous: PreviousVersion
    ) -> str:
        """Returns the storage class that the version is due to transition to, or ""."""
        record = version.record
        if version.is_delete_marker or record.inline or cold_location_of(record) is not None:
            return ""
        if AT_SOURCE in record.system:
            return ""
        if not version.is_latest and previous.key != version.key:
            return ""  # unknown when it became noncurrent
        since_ns, older = version.mtime_ns, None
        if not version.is_latest:
            since_ns, older = previous.written_ns, previous.older
        now_ns, day_ns = self._trusted.earliest_ns(), self._day_ns
        since_ns = self._trusted.correct_ns(since_ns)
        key, size, tags = version.key, version.size, version.tags
        return find_due_transition_class(
            rules, key, size, tags, since_ns, now_ns, older=older, day_ns=day_ns
        )

    def _find_due_expiration(
        self,
        rules: tuple[LifecycleRule, ...],
        version: ListedVersion,
        previous: PreviousVersion,
    ) -> _Expiration | None:
        """Returns the deletion that is due, if any. A delete marker must also be its key's only version."""
        now_ns, day_ns, key = self._trusted.earliest_ns(), self._day_ns, version.key
        what, named = "current", ""
        if version.is_latest and not version.is_delete_marker:

            def ended(about: Record | ListedVersion) -> bool:
                written_ns = self._trusted.correct_ns(about.mtime_ns)
                first = earliest_expiration(rules, key, about.size, about.tags, written_ns, day_ns)
                return first is not None and first[0] <= now_ns

            is_due = ended(version)

            def still(record: Record, current: bool) -> bool:
                return current and record.kind == RecordKind.OBJECT and ended(record)

        elif version.is_latest:
            what, named = "marker", version.version_id
            is_due = self._is_due_marker(rules, version)

            def still(record: Record, current: bool) -> bool:
                return (
                    current
                    and record.kind == RecordKind.MARKER
                    and record.mtime_ns == version.mtime_ns
                )

        elif previous.key != key:
            return None  # unknown when it became noncurrent
        else:
            what, named = "noncurrent", version.version_id
            newer, since_ns = previous.older, self._trusted.correct_ns(previous.written_ns)

            is_due = any(
                rule.is_noncurrent_version_due(since_ns, newer, now_ns, day_ns)
                and rule.matches(key, version.size, version.tags)
                for rule in rules
            )

            def still(record: Record, current: bool) -> bool:
                # Another record may have new tags, have been current again, or be a later null version.
                return not current and record.epoch == version.record.epoch

        if not is_due:
            return None
        return _Expiration(
            what=what, key=key, version=named, record=version.record, is_still_due=still
        )

    async def _transition_version(
        self, bucket: str, result: LifecycleResult, transition: tuple[ListedVersion, str]
    ) -> None:
        version, name = transition
        try:
            if await self._cold.transition(bucket, version.key, version.version_id, name):
                result.transitioned += 1
        except HoldfastError as error:
            result.record_failure(bucket, version.key, error)

    async def _expire_versions(
        self, info: BucketInfo, due: Sequence[_Expiration], result: LifecycleResult
    ) -> bool:
        """Deletes the due versions of a page. Returns False if the page must be repeated."""
        if must_wait(Operation.EXPIRATION, info.settings):
            return True
        due = [one for one in due if not self._events.must_keep(info, one)]
        batches = [due[at : at + EXPIRATION_BATCH] for at in range(0, len(due), EXPIRATION_BATCH)]
        expire = partial(self._expire_batch, info, result)
        try:
            if any(self._events.has_rule(info, one.key) for one in due):
                async with self._job.step():
                    await self._events.resolve_bucket(info.name)
            return await self._run_actions(info, batches, expire, 1)
        except EventsNotQueued as error:  # a rescan deletes the rest, once the wait is over
            result.waits_for[error.target] = f"{info.name}: {error}"
            return True

    async def _expire_batch(
        self, info: BucketInfo, result: LifecycleResult, due: Sequence[_Expiration]
    ) -> None:
        """Deletes a batch. A key that fails does not block the others."""

        def count(outcomes: Outcomes) -> None:
            for one, outcome in zip(due, outcomes, strict=True):
                if isinstance(outcome, ObjectLocked):
                    result.protected += 1
                elif isinstance(outcome, HoldfastError):
                    result.record_failure(info.name, one.key, outcome)
                else:
                    result.count_expiration(one.what)

        with suppress(NoSuchBucket):
            await self._events.expire_batch(info, due, count)

    # ---- uploads ----
    async def _abort_uploads(
        self,
        info: BucketInfo,
        rules: tuple[LifecycleRule, ...],
        request: LifecycleRequest,
        result: LifecycleResult,
    ) -> LifecycleRequest | None:
        """Handles one page of uploads, and returns the request for the next page or prefix."""
        keys, now_ns = request.keys, self._trusted.earliest_ns()
        prefixes = merge_prefixes(rule.prefix for rule in rules if rule.upload_days is not None)
        prefixes = [prefix for prefix in prefixes if prefix >= keys.prefix]
        if not prefixes:
            return None

        def is_due(upload: UploadInfo) -> bool:
            begun_ns = self._trusted.correct_ns(int(upload.initiated_s * 1e9))
            return any(
                rule.upload_days is not None
                and upload.key.startswith(rule.prefix)
                and action_due_ns(begun_ns, rule.upload_days, self._day_ns) <= now_ns
                for rule in rules
            )

        async def abort(upload: UploadInfo) -> None:
            try:
                await self._objects.abort_upload(
                    info.name, upload.key, upload.upload_id, deadline=self._new_deadline()
                )
            except HoldfastError as error:
                result.record_failure(info.name, upload.key, error)
            else:
                result.count_expiration("upload")

        async with self._job.step():
            page = await self._objects.list_uploads(
                info.name,
                ListRequest(
                    prefix=prefixes[0],
                    after=keys.after,
                    after_id=keys.after_version,
                    limit=PAGE_KEYS,
                ),
                deadline=self._new_deadline(),
            )
        due = [upload for upload in page.uploads if is_due(upload)]
        if not await self._run_actions(info, due, abort, LIFECYCLE_CONCURRENCY):
            return request
        if page.next_key is not None:
            rest = BucketRange(info.name, prefixes[0], page.next_key, page.next_upload_id or "")
        elif prefixes[1:]:
            rest = BucketRange(info.name, prefixes[1])
        else:
            return None
        return msgspec.structs.replace(request, keys=rest)


def _add_replication_precondition(due: _Expiration, info: BucketInfo) -> _Expiration:
    """A resync may mark the version as pending between the listing and its deletion."""

    def still(record: Record, current: bool) -> bool:
        return due.is_still_due(record, current) and not has_unreplicated_data(
            record, info.settings
        )

    return replace(due, is_still_due=still)
