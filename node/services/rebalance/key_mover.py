"""Runs the ranges of a rebalance in any process: copies misplaced keys, and deletes their previous copies.

A request names the placement revision that it was planned under. A process with another one refuses it, because it
would disagree about which copy is the previous one.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cache, partial
from itertools import compress

import msgspec

from erasure.errors import NotEnoughShards
from node.base.errors import DataCorrupt, HoldfastError, NoSuchBucket, QuorumLost, Unavailable
from node.base.limits import REPAIR_DEADLINE_S, REPAIR_GROUP_KEYS
from node.base.model.versions import (
    VERSION_PREFIX,
)
from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.base.protocol.record import MOVED_GENERATION, RecordKind
from node.cluster.quorum.cluster import SYSTEM_BUCKET, Cluster, SetView
from node.cluster.quorum.coordinator import WriteCoordinator
from node.cluster.quorum.group_commit import GroupCommitter, tombstone_factory
from node.cluster.quorum.lookup import QuorumLookup
from node.cluster.quorum.slot_requests import run_ops_on_slots
from node.services.buckets.listing import KeyLister
from node.services.buckets.registry import BucketRegistry
from node.services.documents.store import DocumentStore
from node.services.jobs.job import JobHandle
from node.services.jobs.step import get_current_step
from node.services.objects.upload_records import (
    PART_PREFIX,
    UPLOAD_PREFIX,
    parse_upload_record_name,
)
from node.services.objects.version_names import KeyLocation, parse_noncurrent_record_name
from node.services.objects.versions import VersionStore
from node.services.rebalance.move_check import MoveChecker, describe_obstacle, suggest_another_drive
from node.services.rebalance.page_mover import PageMover
from node.services.rebalance.stubs import StubFiller
from node.services.rebalance.unreadable_moves import UnreadableMover
from node.services.repair.key_repair import KeyRepairer
from node.services.repair.relocate import KeyRelocator

PAGE_KEYS = 128
BUSY_PAGE_KEYS = 16  # a client's request waits behind a whole page on each drive
MOVE_CONCURRENCY = 4  # keys per range
MAX_MOVE_RANGES = 2  # per process, however many sets are rebalancing: each key holds stripe buffers

_SYSTEM_KEYS = records.catalog_key(SYSTEM_BUCKET, "")
_NONCURRENT_KEYS = records.catalog_key(SYSTEM_BUCKET, VERSION_PREFIX)
_NO_ROOM_FOR_COPY = (
    "its new copy must fit before the old one is deleted: delete other objects, enlarge the drive, or download and "
    "delete this object and upload it again"
)

Name = tuple[str, str]  # (bucket, key)


class MisplacedKey(msgspec.Struct, array_like=True, frozen=True):
    """A catalog key, and the name that determines its placement."""

    key: bytes
    placed_by: Name

    @property
    def is_document(self) -> bool:
        return self.placed_by[0] == SYSTEM_BUCKET


class MoveRequest(msgspec.Struct, frozen=True, tag="move", omit_defaults=True):
    """Copies the misplaced keys among up to `limit` keys after `after`, up to `until`. Returns MoveResult."""

    revision: int
    set_index: int
    scan_began_s: float  # identifies the scan
    after: bytes
    until: bytes | None
    limit: int
    sealed: int = 0  # the seal that the scan must carry to the drives
    max_bytes: int = 0  # if set, no further copy begins after this many


class MoveResult(msgspec.Struct):
    """`rest_after` is set if the range is unfinished. `failed` names a key that could not be moved, and why."""

    seen: int = 0
    misplaced: int = 0
    moved: list[MisplacedKey] = []
    moved_bytes: int = 0
    failed: str = ""
    rest_after: bytes | None = None
    is_cut_short: bool = False  # by `max_bytes`
    lacks_space: bool = False
    shard_bytes: dict[int, int] = {}  # by target: the largest new shard of a misplaced key


class DeleteRequest(msgspec.Struct, frozen=True, tag="delete"):
    """Deletes previous copies. Returns the text of a failure, which is empty if there was none."""

    revision: int
    set_index: int
    keys: list[MisplacedKey]


encode = msgspec.msgpack.Encoder().encode
decode_request = msgspec.msgpack.Decoder(MoveRequest | DeleteRequest).decode
decode_move_result = msgspec.msgpack.Decoder(MoveResult).decode


def get_source_view(cluster: Cluster, placement: int, index: int) -> SetView:
    """Raises QuorumLost if this process has another placement."""
    if cluster.topology.placement != placement or not cluster.is_rebalancing:
        raise QuorumLost("the placement has changed")
    return next(view for view in cluster.views if view.index == index)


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
        repairer: KeyRepairer,
        documents: DocumentStore,
        versions: VersionStore,
        job: JobHandle,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._writer = writer
        self._group_committer = GroupCommitter(cluster, lookup, writer)
        self._lister = lister
        self._pages = PageMover(cluster, self._group_committer, writer.locks, buckets)
        self._lookup = lookup
        self._stubs = filler = StubFiller(cluster, lookup, writer, buckets, versions)
        self._checker = MoveChecker(cluster, buckets, repairer, relocator, filler)
        self._relocator = relocator
        self._unreadable = UnreadableMover(cluster, lookup, writer, buckets, documents, filler)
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
        view = get_source_view(self._cluster, request.revision, request.set_index)
        if isinstance(request, MoveRequest) and self._cluster.topology.sealed < request.sealed:
            raise QuorumLost("this node has not learned of the seal yet")
        return view

    # ---- copying ----
    async def _move_keys(self, request: MoveRequest) -> MoveResult:
        async with self._job.step():
            entries, final_epochs, rest_after = await self._list_newest_entries(request)
        # An in-doubt tombstone counts as misplaced until it is resolved.
        entries_left = [e for e in entries if not (e.kind == RecordKind.TOMBSTONE and e.decided)]
        parts = records.catalog_key(SYSTEM_BUCKET, PART_PREFIX)
        has_parts = any(entry.key.startswith(parts) for entry in entries_left)
        uploads = await self._list_open_uploads(request) if has_parts else {}
        view = self._get_view(request)
        result = MoveResult(seen=len(entries), rest_after=rest_after)
        todo: dict[bytes, MisplacedKey] = {}
        sizes = {entry.key: sum(size for _, size in entry.data) for entry in entries_left}
        # By target: a size that did not fit. Smaller keys still move, which may free the space.
        refused: dict[int, int] = {}
        describe_full_drive = cache(partial(self._describe_full_drive, view))
        for entry in entries_left:
            placed_by = find_placing_name(records.split_catalog_key(entry.key), uploads)
            target = self._cluster.set_for_key(*placed_by) if placed_by else view
            if placed_by is None or target.index == view.index:
                continue
            result.misplaced += 1
            if entry.kind == RecordKind.TOMBSTONE:
                continue
            size = sizes[entry.key] * view.geometry.k // target.geometry.k
            result.shard_bytes[target.index] = max(size, result.shard_bytes.get(target.index, 1))
            has_files = bool(entry.data) and not entry.key.startswith(parts)
            if full := describe_full_drive(target, has_files):  # a copy would be short
                result.failed, result.lacks_space = f"{_format_key(entry.key)}: {full}", True
            else:
                todo[entry.key] = MisplacedKey(entry.key, placed_by)

        def must_stop() -> bool:
            result.is_cut_short = 0 < request.max_bytes <= result.moved_bytes
            return result.is_cut_short

        async def move_page(page: dict[bytes, Name]) -> None:
            if must_stop():
                return
            copied = await self._pages.copy_page(*self._get_sets(request, page), page, final_epochs)
            result.moved += map(todo.pop, copied)
            result.moved_bytes += sum(copied.values())

        async def move(one: MisplacedKey) -> None:
            view, owning_set = self._get_sets(request, {one.key: one.placed_by})
            if sizes[one.key] >= refused.get(owning_set.index, math.inf) or must_stop():
                return
            name = records.split_catalog_key(one.key)
            try:
                copied = await self._relocator.relocate(
                    name,
                    owning_set,
                    view,
                    one.placed_by,
                    is_background=True,
                    deadline=self._new_deadline(),
                )
                if sizes[one.key] and not copied:
                    copied = await self._fill_stub(one, view, owning_set)
            except HoldfastError as error:  # one key must not hold up the others
                with suppress(HoldfastError):
                    if _is_unreadable(error) and await self._unreadable.move_if_allowed(
                        one.key, one.placed_by, view, owning_set
                    ):
                        result.moved.append(one)
                        return
                result.failed = self._describe_failure(one, view, owning_set, error)
                if isinstance(error, Unavailable) and error.drives_full:
                    refused[owning_set.index] = sizes[one.key]
                    result.lacks_space = True
            else:
                result.moved.append(one)
                result.moved_bytes += copied

        small = (todo[e.key] for e in entries_left if e.key in todo and not e.data)
        await self._job.run_all(self._split_into_pages(small), move_page, concurrency=1)
        singles = [] if result.is_cut_short else list(todo.values())
        done = await self._job.run_all(singles, move, concurrency=MOVE_CONCURRENCY)
        if len(done) < len(singles):  # paused
            result.seen = 0
            result.rest_after = singles[len(done) - 1].key if done else request.after
        return result

    async def _fill_stub(self, one: MisplacedKey, source: SetView, target: SetView) -> int:
        """Returns the bytes copied."""
        deadline = self._new_deadline()
        old = await self._lookup.find(source, one.key, everywhere=True, deadline=deadline)
        if old.record is None:
            return 0
        stage = partial(
            self._relocator.stage, old, target, one.placed_by, get_current_step(), deadline=deadline
        )
        with suppress(NoSuchBucket):
            if await self._stubs.fill(old.record, KeyLocation(target, *one.placed_by), stage):
                return old.record.size
        return 0

    def _split_into_pages(self, keys: Iterable[MisplacedKey]) -> list[dict[bytes, Name]]:
        """Returns the versions among `keys` in pages that each have one target set."""
        by_target: dict[int, list[tuple[bytes, Name]]] = {}
        for one in keys:
            if not one.key.startswith(_SYSTEM_KEYS) or one.key.startswith(_NONCURRENT_KEYS):
                target = self._cluster.set_for_key(*one.placed_by)
                by_target.setdefault(target.index, []).append((one.key, one.placed_by))
        size = BUSY_PAGE_KEYS if self._job.are_clients_busy else PAGE_KEYS
        pages = []
        for some in by_target.values():
            # A remainder of a few keys would take as many messages as a page.
            count = max(round(len(some) / size), 1)
            even = math.ceil(len(some) / count)
            pages += [dict(some[at : at + even]) for at in range(0, len(some), even)]
        return pages

    def _get_sets(
        self, request: MoveRequest | DeleteRequest, page: dict[bytes, Name]
    ) -> tuple[SetView, SetView]:
        """Returns the source and the target of a page."""
        target = self._cluster.set_for_key(*next(iter(page.values())))
        return self._get_view(request), target.for_moves

    def _describe_full_drive(self, source: SetView, target: SetView, has_files: bool) -> str:
        full = self._cluster.full_slots(target)
        if has_files and source.geometry == target.geometry:  # a shared drive links its file
            shared = {slot.drive_id for slot in source.slots}
            full = frozenset(at for at in full if target.slots[at].drive_id not in shared)
        reason = describe_obstacle(self._cluster, target, full)
        return reason and reason + suggest_another_drive(source, target)

    def _describe_failure(
        self, one: MisplacedKey, source: SetView, target: SetView, error: HoldfastError
    ) -> str:
        text = f"{_format_key(one.key)}: {error}"
        if _is_unreadable(error):
            otherwise = ", or else run `holdfast heal give-up`" if source.stamp else ""
            return (  # a scan alone does not find corrupt shards
                f"{text.rstrip('.')}; after `holdfast heal scrub`, "
                f"restore or delete what `holdfast heal unreadable --scan` lists{otherwise}"
            )
        cluster = self._cluster
        reason = describe_obstacle(cluster, target, range(target.n))
        if not reason and len(online := cluster.online_slots(source)) <= source.n // 2:
            reason = describe_obstacle(cluster, source, set(range(source.n)) - online)
        if not reason and source.stamp and isinstance(error, Unavailable) and error.drives_full:
            reason = _NO_ROOM_FOR_COPY + suggest_another_drive(source, target)
        return f"{text}; {reason}" if reason else text

    async def _list_newest_entries(
        self, request: MoveRequest
    ) -> tuple[list[drive_ops.CatalogEntry], dict[bytes, bytes], bytes | None]:
        """Returns one page of the range in key order, its final epochs (see PageMover), and the cursor of the rest."""
        view, op = self._get_view(request), drive_ops.ListEntries(request.after, request.limit)
        asks_all = view.carries_seal or not self._cluster.topology.has_layout  # as any proof does
        pages = await self._fetch_pages(view, op, view.n if asks_all else view.read_quorum)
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
        final = _find_common_epochs(pages) if view.carries_seal and len(pages) == view.n else {}
        return [newest[key] for key in sorted(newest)], final, horizon

    async def _fetch_pages(
        self, view: SetView, op: drive_ops.ListEntries, wanted: int
    ) -> list[drive_ops.CatalogPage]:
        """Returns the pages of `wanted` drives, if so many respond. Those that equal the first one are empty."""
        cluster = self._cluster
        # A replacement drive omits the keys that it is still missing, so it must not count towards the quorum.
        rebuilding = cluster.rebuilding_slots(view)
        members = cluster.members_by_preference(view)
        slots = [slot for member in members for slot in member.slots if slot not in rebuilding]
        pages: list[drive_ops.CatalogPage] = []
        for some in (slots[:1], slots[1:wanted], slots[wanted:]):
            # Any drive's commit flag resolves an entry, so all drives are asked about one in doubt.
            if len(pages) >= wanted and all(e.decided for p in pages for e in p.entries):
                break
            if pages and all(e.decided for e in pages[0].entries):  # the digest omits this flag
                op = msgspec.structs.replace(op, known=drive_ops.catalog_page_digest(pages[0]))
            responses = await run_ops_on_slots(
                cluster, view, dict.fromkeys(some, (op,)), deadline=self._new_deadline()
            )
            pages += [
                one for (one,) in responses.values() if isinstance(one, drive_ops.CatalogPage)
            ]
            pages = [page for page in pages if not page.is_rebuilding]  # heartbeats may lag
        return pages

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
        failure, failures = "", Counter[int]()  # by target set

        async def check(one: MisplacedKey) -> bool:
            nonlocal failure
            view, target = self._get_view(request), self._cluster.set_for_key(*one.placed_by)
            if failures[target.index] >= REPAIR_GROUP_KEYS and describe_obstacle(
                self._cluster, target, range(target.n)
            ):
                return False  # the move waits for that drive, so reading more objects gains nothing
            try:
                async with checks:
                    return await self._checker.can_delete_old_copy(view, one.key, one.placed_by)
            except HoldfastError as error:
                failure = f"{_format_key(one.key)}: {error}"
                failures[target.index] += 1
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

        async def delete_page(page: dict[bytes, Name]) -> set[bytes]:
            return await self._pages.delete_page(*self._get_sets(request, page), page)

        self._get_view(request)
        pages = self._split_into_pages(request.keys)
        deleted = set[bytes]().union(*await self._job.run_all(pages, delete_page, concurrency=1))
        keys = [one for one in request.keys if one.key not in deleted]
        groups = [
            keys[at : at + REPAIR_GROUP_KEYS] for at in range(0, len(keys), REPAIR_GROUP_KEYS)
        ]
        await self._job.run_all(groups, delete, concurrency=1)
        return failure

    async def _delete_old_copy(self, view: SetView, name: tuple[str, str]) -> None:
        now_ns = int(self._clock.now() * 1e9)
        await self._writer.write(
            view,
            name,
            tombstone_factory(now_ns, MOVED_GENERATION),
            skip_absent=True,
            deadline=self._new_deadline(),
        )


def _find_common_epochs(pages: Sequence[drive_ops.CatalogPage]) -> dict[bytes, bytes]:
    versions = [{(e.key, e.newest) for e in page.entries} for page in pages if not page.same]
    return dict(set.intersection(*versions))


def find_placing_name(name: Name, uploads: dict[str, Name]) -> Name | None:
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


def _is_unreadable(error: HoldfastError) -> bool:
    return isinstance(error, DataCorrupt) or isinstance(error.__cause__, NotEnoughShards)


def _format_key(key: bytes) -> str:
    return key.decode(errors="replace").replace("\0", "/")
