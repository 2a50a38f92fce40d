"""Moves objects between erasure sets after pools are added, drained or reweighted.

During a placement change, requests find a key in either its owning or its previous set. One node scans each set:
1. Copy each misplaced key to its owning set (node.repair.relocate).
2. Delete the previous copy after MOVE_GRACE_S, when no request can still be reading both sets, provided that the
   new drives have verified the checksums of their shards.
3. Confirm with a full scan that finds no misplaced key. It must start when every node is online, has the new
   placement and has no request in flight under an older one, so that no key can arrive in a previous set.

When all sets are confirmed, the first node ends the change. An offline node delays the end but not the copying.
Pending deletions are kept only in memory; after a crash, the next scan finds those keys again.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from node.buckets.listing import KeyLister
from node.buckets.registry import BucketRegistry
from node.errors import HoldfastError, NoSuchBucket, QuorumLost
from node.jobs.job import Job
from node.limits import (
    MAX_PENDING_MOVE_DELETES,
    MOVE_GRACE_S,
    REDUNDANCY_SCAN_PAGE,
    REPAIR_DEADLINE_S,
    REPAIR_GROUP_KEYS,
)
from node.model.versions import (
    NULL_SORT_KEY,
    VERSION_PREFIX,
    is_object_or_delete_marker,
    sort_key_of,
)
from node.objects.upload_records import PART_PREFIX, UPLOAD_PREFIX, parse_upload_record_name
from node.objects.versions import noncurrent_record_name, parse_noncurrent_record_name
from node.observe.log import Log
from node.protocol import drive_ops
from node.protocol import record as records
from node.protocol.record import Record, RecordKind
from node.quorum.coordinator import WriteCoordinator
from node.quorum.erasure_sets import SYSTEM_BUCKET, Cluster, SetView
from node.quorum.group_commit import GroupCommitter, tombstone_factory
from node.quorum.lookup import QuorumLookup
from node.quorum.slot_requests import run_ops_on_slots
from node.repair.relocate import KeyRelocator
from node.repair.verify import verify_shards
from node.repair.work_assignment import rendezvous_rank

MOVE_CONCURRENCY = 4
MOVE_RUN_S = 50.0
PLACEMENT = "placement"  # heartbeat field: the node's placement revision
PLACING = "placing"  # heartbeat field: the oldest revision that its requests still use
_PROVEN = "moved_{}"  # heartbeat field: the revision for which a set is confirmed
_CLEARED = 1 << 62  # tombstone generation, high enough that no deleted bucket rejects it


@dataclass(slots=True)
class RebalanceStatus:
    """This node's rebalancing progress since the placement changed. `keys_left` is an upper bound."""

    revision: int = 0  # 0: not rebalancing
    moved: int = 0
    moved_bytes: int = 0
    keys_left: int = 0
    began_s: float = 0.0  # wall clock
    rate: float = 0.0  # keys scanned per second
    problem: str = ""

    @property
    def eta_s(self) -> float | None:
        return self.keys_left / self.rate if self.rate > 0 else None


@dataclass(slots=True)
class _ErasureSetScan:
    """One scan of an erasure set."""

    revision: int
    proof: bool  # started when no key could arrive in a previous set
    began: float  # monotonic
    after: bytes = b""
    seen: int = 0
    misplaced: int = 0
    failed: str = ""  # a key that could not be moved, and why


@dataclass(slots=True)
class _ErasureSetProgress:
    scan: _ErasureSetScan | None = None
    proven: int = 0
    clear: dict[bytes, float] = field(default_factory=dict)  # monotonic deletion time by key
    kept: str = ""  # a previous copy that could not be deleted, and why


class Rebalancer:
    """Finds objects that are in the wrong erasure set and moves them."""

    def __init__(
        self,
        cluster: Cluster,
        lookup: QuorumLookup,
        writer: WriteCoordinator,
        lister: KeyLister,
        buckets: BucketRegistry,
        relocator: KeyRelocator,
        job: Job,
        log: Log,
        expected: Callable[[SetView], int],
        end_of_move: Callable[[int], Awaitable[None]],
        is_stored: Callable[[], bool],
    ) -> None:
        """`expected(view)` estimates a set's keys. `end_of_move(revision)` ends the placement change.
        `is_stored()` returns whether this node's topology is persisted on its drives.
        """
        self._cluster = cluster
        self._clock = cluster.clock
        self._lookup = lookup
        self._writer = writer
        self._group_committer = GroupCommitter(cluster, lookup, writer)
        self._lister = lister
        self._buckets = buckets
        self._relocator = relocator
        self._job = job
        self._log = log
        self._expected = expected
        self._end_of_move = end_of_move
        self._is_stored = is_stored
        self._sets: dict[int, _ErasureSetProgress] = {}
        self._uploads: dict[str, tuple[str, str]] = {}  # (bucket, key) by upload id
        self.status = RebalanceStatus()

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + REPAIR_DEADLINE_S

    async def run_once(self) -> None:
        """Works for at most MOVE_RUN_S."""
        cluster = self._cluster
        if not cluster.is_rebalancing:
            self._sets.clear()
            self.status = RebalanceStatus()
            return
        if self.status.revision != cluster.topology.revision:
            self._sets.clear()
            self.status = RebalanceStatus(cluster.topology.revision, began_s=self._clock.now())
        if cluster.oldest_placement_revision_in_use() < cluster.topology.revision:
            gc.collect()  # a failed request's traceback cycle may still hold its view
        try:
            self._require_peers_have_placement()
            until = self._clock.monotonic() + MOVE_RUN_S
            for view in cluster.views:
                alive = [member.node for member in cluster.online_members(view)]
                if rendezvous_rank(b"set %d" % view.index, cluster.me, alive) == 0:
                    await self._rebalance_set(
                        view, self._sets.setdefault(view.index, _ErasureSetProgress()), until
                    )
            if cluster.me == cluster.nodes[0] and self._all_sets_rebalanced():
                await self._end_of_move(cluster.topology.revision)
            kept = max((state.kept for state in self._sets.values()), default="")
            if kept and not self._job.paused:
                raise QuorumLost(f"cannot delete a previous copy: {kept}")
            self.status.problem = "paused" if self._job.paused else ""
        except HoldfastError as error:
            if str(error) != self.status.problem:
                self._log.warning("rebalancing blocked", error=str(error))
            self.status.problem = str(error)

    def heartbeat_fields(self) -> dict[str, int]:
        known = self._cluster.topology.revision
        if not self._is_stored():
            known = max(known - 1, 0)  # a power failure would revert it
        found = {
            PLACEMENT: known,
            PLACING: min(known, self._cluster.oldest_placement_revision_in_use()),
        }
        found.update({_PROVEN.format(i): s.proven for i, s in self._sets.items() if s.proven})
        return found

    def _read_heartbeat_field(self, node: str, name: str) -> int:
        if node == self._cluster.me:
            return self.heartbeat_fields().get(name, 0)
        return self._cluster.membership.peer_state(node).versions.get(name, 0)

    def _require_peers_have_placement(self) -> None:
        """Raises QuorumLost if an online node uses an older placement, in which relocated keys are closed."""
        revision = self._cluster.topology.revision
        for node in self._cluster.membership.online_peers():
            if (
                node in self._cluster.nodes
                and self._read_heartbeat_field(node, PLACEMENT) < revision
            ):
                raise QuorumLost(f"{node} has not received the new placement yet")

    def _all_nodes_use_new_placement(self) -> bool:
        cluster = self._cluster
        alive = {cluster.me, *cluster.membership.online_peers()}
        return all(
            node in alive and self._read_heartbeat_field(node, PLACING) >= cluster.topology.revision
            for node in cluster.nodes
        )

    def _all_sets_rebalanced(self) -> bool:
        revision = self._cluster.topology.revision
        return self._all_nodes_use_new_placement() and all(
            any(
                self._read_heartbeat_field(m.node, _PROVEN.format(view.index)) == revision
                for m in view.members
            )
            for view in self._cluster.views
        )

    async def _rebalance_set(self, view: SetView, state: _ErasureSetProgress, until: float) -> None:
        if await self._delete_old_copies_after_grace(view, state, until):
            return  # a scan would find tombstones that are not yet marked as committed
        revision = self._cluster.topology.revision
        while (
            state.proven != revision
            and not self._job.paused
            and self._clock.monotonic() < until
            and len(state.clear) < MAX_PENDING_MOVE_DELETES
        ):
            if state.scan is None:
                if state.clear:
                    return  # a scan would only find these keys again
                now = self._clock.monotonic()
                state.scan = _ErasureSetScan(revision, self._all_nodes_use_new_placement(), now)
                await self._load_open_uploads()
            scan = state.scan
            ended = await self._rebalance_next_key_batch(view, state, scan, until)
            elapsed = self._clock.monotonic() - scan.began
            self.status.keys_left = max(self._expected(view) - scan.seen, 0)
            self.status.rate = scan.seen / elapsed if elapsed > 0 else 0.0
            if ended:
                state.scan = None
                if scan.failed:
                    raise QuorumLost(f"some keys cannot be moved, such as {scan.failed}")
                if not scan.misplaced:
                    state.kept = ""
                if scan.proof and not scan.misplaced:
                    state.proven = revision
                    self._log.info("erasure set rebalanced", set=view.index)
                return  # the next run continues

    async def _rebalance_next_key_batch(
        self, view: SetView, state: _ErasureSetProgress, scan: _ErasureSetScan, until: float
    ) -> bool:
        """Processes one page and returns whether the scan is complete."""
        responses = await run_ops_on_slots(
            self._cluster,
            view,
            dict.fromkeys(
                range(view.n), (drive_ops.ListEntries(scan.after, REDUNDANCY_SCAN_PAGE),)
            ),
            deadline=self._new_deadline(),
        )
        pages = [a[0] for a in responses.values() if a and isinstance(a[0], drive_ops.CatalogPage)]
        if len(pages) < view.read_quorum:
            raise QuorumLost("too few drives respond to rebalance their erasure set")
        horizon = min((p.entries[-1].key for p in pages if p.more and p.entries), default=None)
        newest: dict[bytes, drive_ops.CatalogEntry] = {}
        for page in pages:
            for entry in page.entries:
                if horizon is None or entry.key <= horizon:
                    known = newest.get(entry.key)
                    if known is None or (entry.newest, entry.decided) > (
                        known.newest,
                        known.decided,
                    ):
                        newest[entry.key] = entry
        todo = []
        for key, entry in sorted(newest.items()):
            gone = entry.kind == RecordKind.TOMBSTONE
            if not (gone and entry.decided) and self._is_misplaced(view, key):
                scan.misplaced += 1
                if not gone:  # an in-doubt tombstone is resolved first
                    todo.append(key)

        async def move(key: bytes) -> None:
            try:
                await self._relocate_key(view, key)
            except HoldfastError as error:  # one key must not hold up the others
                scan.failed = f"{_format_key(key)}: {error}"
            else:
                state.clear[key] = self._clock.monotonic() + MOVE_GRACE_S

        done = await self._job.run_all(todo, move, concurrency=MOVE_CONCURRENCY, until=until)
        if len(done) < len(todo):
            scan.after = todo[len(done) - 1] if done else scan.after
            return False
        scan.seen += len(newest)
        scan.after = horizon or b""
        return horizon is None

    async def _relocate_key(self, view: SetView, key: bytes) -> None:
        name = records.split_catalog_key(key)
        placed_by = self._get_key_used_for_placement(name)
        assert placed_by is not None
        copied = await self._relocator.relocate(
            name,
            self._cluster.set_for_key(*placed_by),
            view,
            placed_by,
            deadline=self._new_deadline(),
        )
        self.status.moved += 1
        self.status.moved_bytes += copied

    async def _delete_old_copies_after_grace(
        self, view: SetView, state: _ErasureSetProgress, until: float
    ) -> bool:
        """Deletes the previous copies whose grace period has passed. Returns whether there were any."""
        now = self._clock.monotonic()
        due = [key for key, at in state.clear.items() if at <= now]
        checks = asyncio.Semaphore(MOVE_CONCURRENCY)  # each makes the drives read a whole object

        async def clear(group: Sequence[bytes]) -> None:
            """A key that fails does not block the others, and the next scan finds it again."""
            names = []

            async def check(key: bytes) -> None:
                try:
                    async with checks:
                        if await self.can_delete_old_copy(key):
                            names.append(records.split_catalog_key(key))
                except HoldfastError as error:
                    state.kept = f"{_format_key(key)}: {error}"
                state.clear.pop(key)

            await asyncio.gather(*map(check, group))
            deadline = self._new_deadline()
            for name in await self._group_committer.delete_without_locks(
                view, names, _CLEARED, deadline=deadline
            ):
                with suppress(HoldfastError):
                    await self._delete_old_copy(view, name)

        groups = [due[at : at + REPAIR_GROUP_KEYS] for at in range(0, len(due), REPAIR_GROUP_KEYS)]
        await self._job.run_all(groups, clear, concurrency=1, until=until)
        return bool(due)

    async def can_delete_old_copy(self, key: bytes) -> bool:
        """Returns whether the previous copy may be deleted. Raises QuorumLost if the new copy is not verified."""
        name = records.split_catalog_key(key)
        placed_by = self._get_key_used_for_placement(name)
        if placed_by is None:
            return False
        deadline = self._new_deadline()
        owning_set = self._cluster.set_for_key(*placed_by)
        found = await self._lookup.find(
            owning_set, key, inline=True, everywhere=True, deadline=deadline
        )
        if found.record is not None:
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
            tombstone_factory(now_ns, _CLEARED),
            skip_absent=True,
            deadline=self._new_deadline(),
        )

    def _is_misplaced(self, view: SetView, key: bytes) -> bool:
        placed_by = self._get_key_used_for_placement(records.split_catalog_key(key))
        return placed_by is not None and self._cluster.set_for_key(*placed_by).index != view.index

    def _get_key_used_for_placement(self, name: tuple[str, str]) -> tuple[str, str] | None:
        """Returns the name that determines placement. Uploads, parts and noncurrent versions follow their object.

        Returns None for a part whose upload has ended, which node.objects.upload_cleanup deletes.
        """
        bucket, key = name
        if bucket != SYSTEM_BUCKET:
            return name
        if key.startswith(UPLOAD_PREFIX):
            target = key.removeprefix(UPLOAD_PREFIX).partition("/")[0]
            return target, parse_upload_record_name(target, key.encode())[0]
        if key.startswith(PART_PREFIX):
            return self._uploads.get(key.split("/")[1])
        if key.startswith(VERSION_PREFIX):
            return parse_noncurrent_record_name(key)[:2]
        return name

    async def _load_open_uploads(self) -> None:
        uploads: dict[str, tuple[str, str]] = {}
        async for entry in self._lister.scan_system_bucket(UPLOAD_PREFIX, self._new_deadline):
            bucket = entry.key.decode().removeprefix(UPLOAD_PREFIX).partition("/")[0]
            key, upload_id = parse_upload_record_name(bucket, entry.key)
            uploads[upload_id] = (bucket, key)
        self._uploads = uploads


def _format_key(key: bytes) -> str:
    return key.decode(errors="replace").replace("\0", "/")
