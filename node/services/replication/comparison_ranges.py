"""Compares one key range of a bucket with its replication destinations. It runs in any process, and only reads."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Mapping, Sequence
from dataclasses import dataclass, replace

import msgspec

from node.base.errors import CodedError, TargetDown, TargetFailed
from node.base.limits import REPLICATION_OPEN_S
from node.base.model.buckets import BucketInfo
from node.base.model.listings import ListedVersion
from node.base.model.replication import (
    REPLICATION,
    ReplicationState,
    destination_states,
    is_replica,
    parse_stored_rules,
)
from node.base.model.replication_changes import has_missed_changes, pending_changes
from node.base.model.replication_findings import Findings
from node.base.model.versions import AT_SOURCE
from node.services.jobs.job import JobHandle
from node.services.object_jobs.bucket_ranges import REQUEST_PAGES, BucketRange, list_range_page
from node.services.objects.store import ObjectStore
from node.services.remote_s3.client import RemoteBucket, RemoteTargets, UnknownRemoteTarget
from node.services.replication.comparison import (
    Action,
    Destination,
    KeyComparison,
    RemoteVersion,
    Repair,
    check_key_without_listing,
    compare_key,
)
from node.services.replication.comparison_content import Unreadable, VersionPair
from node.services.replication.comparison_listing import (
    OpenLister,
    PermissionMissing,
    is_stored_but_unlisted,
    list_versions_of_keys,
)

RESYNC_BATCH_KEYS = 250  # a result ends with the page that reaches this many candidates
MAX_KEY_VERSIONS = 100_000  # compared together; a longer history is divided
READ_CONCURRENCY = 8  # remote reads of one range
CATCH_UP_S = 5.0  # for a write at the destination to arrive here, if both sides replicate
_RECENT_NS = 60 * 10**9
REMOTE_ERRORS = (TargetFailed, TargetDown, CodedError)

Keys = dict[str, list[ListedVersion]]  # newest first


class SearchRequest(msgspec.Struct, frozen=True):
    """`everything` asks for repairs. Destinations that are not in `reachable` are not listed."""

    keys: BucketRange
    everything: bool
    reachable: tuple[Destination, ...] = ()
    content: bool = False


class SearchResult(msgspec.Struct):
    """`candidates` has the ids of the versions that may need to be queued, by key and newest first."""

    seen: int
    candidates: dict[str, list[str]]
    rest: BucketRange | None
    repairs: dict[str, dict[str, list[Repair]]] = {}  # by key and version id
    findings: dict[str, Findings] = {}  # by destination


encode = msgspec.msgpack.Encoder().encode
decode_request = msgspec.msgpack.Decoder(SearchRequest).decode
decode_result = msgspec.msgpack.Decoder(SearchResult).decode


def list_destinations(settings: Mapping[str, str]) -> list[str]:
    """Returns those of the enabled rules."""
    rules = parse_stored_rules(settings[REPLICATION]) if REPLICATION in settings else ()
    return sorted({rule.destination for rule in rules})


def describe_failure(error: Exception) -> Findings:
    is_permanent = isinstance(error, (PermissionMissing, UnknownRemoteTarget))
    return Findings(error=str(error), is_permanent=is_permanent)


@dataclass(frozen=True, slots=True)
class RangeComparer:
    objects: ObjectStore
    targets: RemoteTargets
    open_lister: OpenLister
    job: JobHandle

    async def search_range(self, data: bytes) -> bytes:
        request = decode_request(data)
        result = SearchResult(0, {}, request.keys)
        deadline = self.objects.cluster.clock.monotonic() + REPLICATION_OPEN_S
        info = await self.objects.head_bucket(request.keys.bucket, deadline=deadline)
        for _ in range(REQUEST_PAGES):
            if result.rest is None or len(result.candidates) >= RESYNC_BATCH_KEYS:
                break
            start = result.rest
            keys, result.rest = await self._list_keys(start)
            result.seen += sum(map(len, keys.values()))
            for name in list_destinations(info.settings):
                findings = result.findings.setdefault(name, Findings())
                compared = await self._compare_page(request, info, name, start, keys, findings)
                for key, one in compared.items():
                    findings.add(one.findings)
                    for version_id, repair in one.repairs.items() if request.everything else ():
                        result.repairs.setdefault(key, {}).setdefault(version_id, []).append(repair)
            for key, versions in keys.items():
                repairs = result.repairs.get(key, {})
                if ids := [
                    v.version_id for v in versions if v.version_id in repairs or _is_pending(v)
                ]:
                    result.candidates[key] = ids
        return encode(result)

    async def _list_keys(self, start: BucketRange) -> tuple[Keys, BucketRange | None]:
        """Returns a page that ends with all versions of its last key, and the rest of the range."""
        keys: Keys = {}
        page = start
        while True:
            async with self.job.step():
                versions, rest = await list_range_page(self.objects, page, noncurrent=True)
            for one in versions:
                keys.setdefault(one.key, []).append(one)
            if rest is None and page is not start:
                is_end = page.until == start.until
                after_key = msgspec.structs.replace(start, after=page.until, after_version="")
                return keys, None if is_end else after_key
            if rest is None or not rest.after_version:
                return keys, rest and msgspec.structs.replace(rest, until=start.until)
            if len(keys.get(rest.after, ())) >= MAX_KEY_VERSIONS:
                return keys, msgspec.structs.replace(rest, until=start.until)
            page = msgspec.structs.replace(rest, until=rest.after)

    async def _compare_page(
        self,
        request: SearchRequest,
        info: BucketInfo,
        name: str,
        start: BucketRange,
        keys: Keys,
        findings: Findings,
    ) -> dict[str, KeyComparison]:
        """Adds a failure of the destination to `findings`, and then goes by the records alone."""
        destination = next((one for one in request.reachable if one.name == name), None)
        if destination is not None and not findings.error:
            try:
                compared = await self._compare_listings(info, destination, start, keys)
                await self._compare_details(request, destination, keys, compared)
            except REMOTE_ERRORS as error:
                findings.add(describe_failure(error))
            else:
                return compared
        return {key: check_key_without_listing(keys[key], name, info.settings) for key in keys}

    def _open(self, destination: Destination, row: str = "") -> RemoteBucket:
        target, _, bucket = destination.name.partition("/")
        return self.targets.open_bucket(target, bucket, row=row)

    async def _compare_listings(
        self, info: BucketInfo, destination: Destination, start: BucketRange, keys: Keys
    ) -> dict[str, KeyComparison]:
        clock = self.objects.cluster.clock
        now_ns = int(self.objects.cluster.trusted_clock.latest_s() * 1e9)
        bucket = self._open(destination, "read_source")
        lister = self.open_lister(destination.name, bucket)
        remote: dict[str, Sequence[RemoteVersion]] = {}
        if not destination.is_absent:
            after, count = "" if start.after_version else start.after, sum(map(len, keys.values()))
            remote = await list_versions_of_keys(lister, list(keys), after, count)

        def compare(key: str, versions: Sequence[ListedVersion]) -> KeyComparison:
            return compare_key(versions, remote.get(key, ()), destination, info.settings, now_ns)

        compared = {key: compare(key, versions) for key, versions in keys.items()}
        suspects = [k for k, one in compared.items() if one.findings.missing or _is_superseded(one)]
        if not suspects or destination.is_absent:
            return compared
        if destination.is_holdfast and any(
            _is_superseded(compared[key]) and remote[key][0].mtime_ns > now_ns - _RECENT_NS
            for key in suspects
        ):
            await clock.sleep(CATCH_UP_S)
        # Clients may have changed these keys on both sides between the two listings.
        again, rest = await self._list_keys(msgspec.structs.replace(start, until=suspects[-1]))
        for key in suspects:
            if rest is None or key <= rest.after:
                records = {one.version_id: one.record for one in keys[key]}
                still_here = [one for one in again.get(key, ()) if one.version_id in records]
                compared[key] = compare(
                    key, [replace(one, record=records[one.version_id]) for one in still_here]
                )
        permits = asyncio.Semaphore(READ_CONCURRENCY)

        async def check_unlisted(key: str) -> None:
            async with permits:
                if await is_stored_but_unlisted(bucket, keys[key], destination.name):
                    compared[key].note_unlisted()

        if not destination.is_holdfast:
            await _run_all([check_unlisted(key) for key in suspects if not remote[key]])
        return compared

    async def _compare_details(
        self,
        request: SearchRequest,
        destination: Destination,
        keys: Keys,
        compared: Mapping[str, KeyComparison],
    ) -> None:
        """Reads what a listing does not show."""
        remote, permits = self._open(destination), asyncio.Semaphore(READ_CONCURRENCY)

        async def check(version: ListedVersion, result: KeyComparison) -> None:
            remote_id = result.matches[version.version_id].version
            bucket = request.keys.bucket
            async with permits:
                pair = VersionPair(self.objects, self.job, bucket, version, remote, remote_id)
                await _compare_pair(pair, destination, result, content=request.content)

        await _run_all(
            [
                check(one, result)
                for key, result in compared.items()
                for one in keys[key]
                if one.version_id in result.matches and _needs_reading(request, one, destination)
            ]
        )


def _is_unrecorded(version: ListedVersion, destination: Destination) -> bool:
    """Returns whether the record does not know of the counterpart, as after a restore from that destination."""
    state = destination_states(version.record).get(destination.name)
    return state is ReplicationState.FAILED or (state is None and not is_replica(version.record))


def _needs_reading(
    request: SearchRequest, version: ListedVersion, destination: Destination
) -> bool:
    state = destination_states(version.record).get(destination.name)
    if state is ReplicationState.PENDING or AT_SOURCE in version.record.system:
        return False
    # A destination that was rolled back may have lost a change of tags or protection.
    was_changed = bool(pending_changes(version.record).subresources)
    return request.content or (
        request.everything and (was_changed or _is_unrecorded(version, destination))
    )


async def _compare_pair(
    pair: VersionPair, destination: Destination, result: KeyComparison, *, content: bool
) -> None:
    version, stale, problem = pair.version, set[str](), ""
    try:
        if content and not await pair.has_same_bytes():
            problem = "its bytes differ"
        # A replica's tags and protection may have been changed here on purpose.
        elif not (version.is_delete_marker or is_replica(version.record)):
            stale = await pair.find_stale_subresources(assume_stale_if_denied=not content)
    except Unreadable as error:
        problem = str(error)
    state = destination_states(version.record).get(destination.name)
    is_behind = state is ReplicationState.FAILED or has_missed_changes(
        version.record, destination.name
    )
    if content and not is_behind and (problem or stale):
        result.note_different(version, problem or f"it differs in {', '.join(sorted(stale))}")
    if problem:
        result.send(version, destination)
    elif stale or is_behind or _is_unrecorded(version, destination):
        stale |= pending_changes(version.record).subresources if is_behind else set()
        update = Repair(destination.name, Action.UPDATE, pair.remote_id, tuple(sorted(stale)))
        result.repairs.setdefault(version.version_id, update)


def _is_superseded(comparison: KeyComparison) -> bool:
    return comparison.findings.superseded > 0


def _is_pending(version: ListedVersion) -> bool:
    # A migration's stub would hold up the queue, and a later pass finds it with its data.
    states = destination_states(version.record).values()
    return ReplicationState.PENDING in states and AT_SOURCE not in version.record.system


async def _run_all(calls: Sequence[Coroutine[object, object, None]]) -> None:
    """Runs them concurrently. The first error cancels the others, and is raised as it is."""
    try:
        async with asyncio.TaskGroup() as group:
            for call in calls:
                group.create_task(call)
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
