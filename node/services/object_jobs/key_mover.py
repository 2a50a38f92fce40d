"""Runs the ranges of a rebalance in any process: copies misplaced keys, and deletes their previous copies.

A request names the placement revision that it was planned under. A process with another one refuses it, because it
would disagree about which copy is the previous one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from itertools import compress

import msgspec

from node.base.errors import HoldfastError, NoSuchBucket, QuorumLost
from node.base.limits import REPAIR_DEADLINE_S, REPAIR_GROUP_KEYS
from node.base.model.versions import (
    NULL_SORT_KEY,
    VERSION_PREFIX,
    is_object_or_delete_marker,
    sort_key_of,
)
from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.base.protocol.record import MOVED_GENERATION, Record, RecordKind
from node.cluster.quorum.cluster import SYSTEM_BUCKET, Cluster, SetView
from node.cluster.quorum.coordinator import WriteCoordinator
from node.cluster.quorum.group_commit import GroupCommitter, tombstone_factory
from node.cluster.quorum.lookup import QuorumLookup
from node.cluster.quorum.slot_requests import run_ops_on_slots
from node.services.buckets.listing import KeyLister
from node.services.buckets.registry import BucketRegistry
from node.services.jobs.job import JobHandle
from node.services.objects.upload_records import (
    PART_PREFIX,
    UPLOAD_PREFIX,
    parse_upload_record_name,
)
from node.services.objects.version_names import noncurrent_record_name, parse_noncurrent_record_name
from node.services.repair.relocate import KeyRelocator
from node.services.repair.verify import verify_shards

MOVE_CONCURRENCY = 4  # keys per range
MAX_MOVE_RANGES = 2  # per process, however many sets are rebalancing: each key holds stripe buffers

Name = tuple[str, str]  # (bucket, key)


class MisplacedKey(msgspec.Struct, array_like=True, frozen=True):
    """A catalog key, and the name that determines its placement."""

    key: bytes
    placed_by: Name


class MoveRequest(msgspec.Struct, frozen=True, tag="move"):
    """Copies the misplaced keys among up to `limit` keys after `after`, up to `until`. Returns MoveResult."""

    revision: int
    set_index: int
    scan_began_s: float  # identifies the scan
    after: bytes
    until: bytes | None
    limit: int
    sealed: int = 0  # the seal that the scan must carry to the drives


class MoveResult(msgspec.Struct):
    """`rest_after` is set if the range is unfinished. `failed` names a key that could not be moved, and why."""

    seen: int = 0
    misplaced: int = 0
    moved: list[MisplacedKey] = []
    moved_bytes: int = 0
    failed: str = ""
    rest_after: bytes | None = None


class DeleteRequest(msgspec.Struct, frozen=True, tag="delete"):
    """Deletes previous copies. Returns the text of a failure, which is empty if there was none."""

    revision: int
    set_index: int
    keys: list[MisplacedKey]


encode = msgspec.msgpack.Encoder().encode
decode_request = msgspec.msgpack.Decoder(MoveRequest | DeleteRequest).decode
decode_move_result = msgspec.msgpack.Decoder(MoveResult).decode


class KeyMover:
    """Handles the ranges of the rebalance job."""

    def __init__(
        self,
        cluster: Cluster,
        lookup: QuorumLookup,
        writer: WriteCoordinator,
        lister: KeyLister,
        buckets: BucketRegistry,
        relocator: KeyRelocator,
        job: JobHandle,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._lookup = lookup
        self._writer = writer
        self._group_committer = GroupCommitter(cluster, lookup, writer)
        self._lister = lister
        self._buckets = buckets
        self._relocator = relocator
        self._job = job
        self._permits = asyncio.Semaphore(MAX_MOVE_RANGES)
        self._uploads: dict[str, Name] = {}  # by upload id
        self._uploads_scan: tuple[int, float] | None = None  # the scan that they were listed for

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + REPAIR_DEADLINE_S

    async def run_range(self, data: bytes) -> bytes:
        request = decode_request(data)
        async with self._permits:
            if isinstance(request, MoveRequest):
                return encode(await self._move_keys(request))
            return (await self._delete_old_copies(request)).encode()

    def _get_view(self, request: MoveRequest | DeleteRequest) -> SetView:
        """Raises QuorumLost if this process has another placement than the request."""
        cluster = self._cluster
        if cluster.topology.revision != request.revision or not cluster.is_rebalancing:
            raise QuorumLost("the placement has changed")
        return next(view for view in cluster.views if view.index == request.set_index)

    # ---- copying ----
    async def _move_keys(self, request: MoveRequest) -> MoveResult:
        async with self._job.step():
            entries, rest_after = await self._list_newest_entries(request)
        # An in-doubt tombstone counts as misplaced until it is resolved.
        entries_left = [e for e in entries if not (e.kind == RecordKind.TOMBSTONE and e.decided)]
        parts = records.catalog_key(SYSTEM_BUCKET, PART_PREFIX)
        has_parts = any(entry.key.startswith(parts) for entry in entries_left)
        uploads = await self._list_open_uploads(request) if has_parts else {}
        view = self._get_view(request)
        result, todo = MoveResult(seen=len(entries), rest_after=rest_after), []
        for entry in entries_left:
            placed_by = _find_placing_name(records.split_catalog_key(entry.key), uploads)
            if placed_by is not None and self._cluster.set_for_key(*placed_by).index != view.index:
                result.misplaced += 1
                if entry.kind != RecordKind.TOMBSTONE:
                    todo.append(MisplacedKey(entry.key, placed_by))

        async def move(one: MisplacedKey) -> None:
            view, owning_set = self._get_view(request), self._cluster.set_for_key(*one.placed_by)
            name = records.split_catalog_key(one.key)
            try:
                copied = await self._relocator.relocate(
                    name, owning_set, view, one.placed_by, deadline=self._new_deadline()
                )
            except HoldfastError as error:  # one key must not hold up the others
                result.failed = f"{_format_key(one.key)}: {error}"
            else:
                result.moved.append(one)
                result.moved_bytes += copied

        done = await self._job.run_all(todo, move, concurrency=MOVE_CONCURRENCY)
        if len(done) < len(todo):  # paused
            result.seen, result.rest_after = 0, todo[len(done) - 1].key if done else request.after
        return result

    async def _list_newest_entries(
        self, request: MoveRequest
    ) -> tuple[list[drive_ops.CatalogEntry], bytes | None]:
        """Returns one page of the range in key order, and the cursor after it if the range continues."""
        view, op = self._get_view(request), drive_ops.ListEntries(request.after, request.limit)
        # A replacement drive omits the keys that it is still missing, so it must not count towards the quorum.
        slots = sorted(set(range(view.n)) - self._cluster.rebuilding_slots(view))
        responses = await run_ops_on_slots(
            self._cluster, view, dict.fromkeys(slots, (op,)), deadline=self._new_deadline()
        )
        pages = [a[0] for a in responses.values() if a and isinstance(a[0], drive_ops.CatalogPage)]
        if len(pages) < view.read_quorum:
            raise QuorumLost("too few drives respond to rebalance their erasure set")
        horizon = min((p.entries[-1].key for p in pages if p.more and p.entries), default=None)
        if horizon is not None and request.until is not None and horizon >= request.until:
            horizon = None
        end = horizon or request.until
        newest: dict[bytes, drive_ops.CatalogEntry] = {}
        for page in pages:
            for entry in page.entries:
                if end is None or entry.key <= end:
                    known = newest.get(entry.key, entry)
                    if (entry.newest, entry.decided) >= (known.newest, known.decided):
                        newest[entry.key] = entry
        return [newest[key] for key in sorted(newest)], horizon

    async def _list_open_uploads(self, request: MoveRequest) -> dict[str, Name]:
        """A part's name holds only its upload's id. One listing serves all ranges of a scan."""
        scan = request.set_index, request.scan_began_s
        if self._uploads_scan != scan:
            uploads: dict[str, Name] = {}
            async for entry in self._lister.scan_system_bucket(UPLOAD_PREFIX, self._new_deadline):
                bucket = entry.key.decode().removeprefix(UPLOAD_PREFIX).partition("/")[0]
                key, upload_id = parse_upload_record_name(bucket, entry.key)
                uploads[upload_id] = (bucket, key)
            self._uploads, self._uploads_scan = uploads, scan
        return self._uploads

    # ---- deleting ----
    async def _delete_old_copies(self, request: DeleteRequest) -> str:
        """A key that fails does not block the others, and the next scan finds it again."""
        checks = asyncio.Semaphore(MOVE_CONCURRENCY)  # each makes the drives read a whole object
        failure = ""

        async def check(one: MisplacedKey) -> bool:
            nonlocal failure
            try:
                async with checks:
                    return await self.can_delete_old_copy(one.key, one.placed_by)
            except HoldfastError as error:
                failure = f"{_format_key(one.key)}: {error}"
                return False

        async def delete(group: Sequence[MisplacedKey]) -> None:
            self._get_view(request)
            verified = await asyncio.gather(*map(check, group))
            view = self._get_view(request)
            names = [records.split_catalog_key(one.key) for one in compress(group, verified)]
            for name in await self._group_committer.delete_without_locks(
                view, names, MOVED_GENERATION, deadline=self._new_deadline()
            ):
                with suppress(HoldfastError):
                    await self._delete_old_copy(view, name)

        keys = request.keys
        groups = [
            keys[at : at + REPAIR_GROUP_KEYS] for at in range(0, len(keys), REPAIR_GROUP_KEYS)
        ]
        await self._job.run_all(groups, delete, concurrency=1)
        return failure

    async def can_delete_old_copy(self, key: bytes, placed_by: Name) -> bool:
        """Returns whether the previous copy may be deleted. Raises QuorumLost if the new copy is not verified."""
        name = records.split_catalog_key(key)
        deadline = self._new_deadline()
        owning_set = self._cluster.set_for_key(*placed_by)
        found = await self._lookup.find(
            owning_set, key, inline=True, everywhere=True, deadline=deadline
        )
        if found.record is not None and found.supersedes_previous_set:
            await verify_shards(self._cluster, found, placed_by[0])
            if name == placed_by and (
                found.record.version_id or NULL_SORT_KEY in found.record.system
            ):
                await self._verify_moved_noncurrent_version(
                    owning_set, name, found.record, deadline
                )
            return True
        try:
            await self._buckets.get(name[0], fresh=True, deadline=deadline)
        except NoSuchBucket:
            return True  # the bucket was deleted
        return False

    async def _verify_moved_noncurrent_version(
        self, owning_set: SetView, name: tuple[str, str], current: Record, deadline: float
    ) -> None:
        """If a client wrote the key meanwhile, the moved version is an older one now, with a record of its own."""
        previous_set = owning_set.previous_set_for_key(*name)
        if previous_set is None:
            return
        left = await self._lookup.fence_and_find_in_previous_set(
            previous_set, records.catalog_key(*name), deadline=deadline
        )
        if not is_object_or_delete_marker(left.record) or sort_key_of(left.record) == sort_key_of(
            current
        ):
            return
        key = records.catalog_key(
            SYSTEM_BUCKET, noncurrent_record_name(*name, sort_key_of(left.record))
        )
        found = await self._lookup.find(
            owning_set, key, inline=True, everywhere=True, deadline=deadline
        )
        if found.record is not None:  # else a client has deleted it
            await verify_shards(self._cluster, found, name[0])

    async def _delete_old_copy(self, view: SetView, name: tuple[str, str]) -> None:
        now_ns = int(self._clock.now() * 1e9)
        await self._writer.write(
            view,
            name,
            tombstone_factory(now_ns, MOVED_GENERATION),
            skip_absent=True,
            deadline=self._new_deadline(),
        )


def _find_placing_name(name: Name, uploads: dict[str, Name]) -> Name | None:
    """Returns the name that determines placement. Uploads, parts and noncurrent versions follow their object.

    Returns None for a part whose upload has ended, which node.services.objects.upload_cleanup deletes.
    """
    bucket, key = name
    if bucket != SYSTEM_BUCKET:
        return name
    if key.startswith(UPLOAD_PREFIX):
        target = key.removeprefix(UPLOAD_PREFIX).partition("/")[0]
        return target, parse_upload_record_name(target, key.encode())[0]
    if key.startswith(PART_PREFIX):
        return uploads.get(key.split("/")[1])
    if key.startswith(VERSION_PREFIX):
        return parse_noncurrent_record_name(key)[:2]
    return name


def _format_key(key: bytes) -> str:
    return key.decode(errors="replace").replace("\0", "/")
