"""Moving objects to their new homes after pools were added, drained or weighed anew.

Theory of operation. A change of placement gives some keys another home; requests find them in either, and this job
empties the former ones. Each set is walked by one of its nodes:

    carry     a key that belongs elsewhere is copied there (node.repair.relocate)
    clear     MOVE_GRACE_S later, when no request can still be looking at both homes, the former copy is deleted,
              provided that the drives of the new home have verified the checksums of their shards
    prove     a walk from end to end that meets no such key, begun when every node was there, knew the new placement
              and had no request of an older one under way: nothing can come to a previous placement any more

When every set is proven, the first node ends the change, and keys have one home again. A node that is away holds up
the end, not the moving. What was remembered for clearing is lost with the node; the next walk meets those keys again.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from node.buckets.listing import Lister
from node.buckets.registry import BucketRegistry
from node.buckets.repair_pause import PauseSwitch
from node.buckets.throttle import Throttle
from node.errors import HoldfastError, NoSuchBucket, QuorumLost
from node.limits import (
    MAX_PENDING_MOVE_DELETES,
    MOVE_GRACE_S,
    REDUNDANCY_SCAN_PAGE,
    REPAIR_DEADLINE_S,
    REPAIR_GROUP_KEYS,
)
from node.model.versions import NULL_SORT_KEY, VERSION_PREFIX, is_version, sort_key_of
from node.objects.upload_records import PART_PREFIX, UPLOAD_PREFIX, split_upload
from node.objects.versions import kept_name, split_kept
from node.observe.log import Log
from node.protocol import drive_ops
from node.protocol import record as records
from node.protocol.record import Kind, Record
from node.quorum.batches import call_slots
from node.quorum.coordinator import Coordinator
from node.quorum.group_commit import GroupCommitter, tombstone
from node.quorum.lookup import Lookup
from node.quorum.sets import SYSTEM_BUCKET, Cluster, SetView
from node.repair.pending import rank_of
from node.repair.relocate import Relocator
from node.repair.verify import verify_shards

MOVE_CONCURRENCY = 4  # keys that are moved beside each other
MOVE_RUN_S = 50.0
PLACEMENT = "placement"  # in heartbeats: the revision of the placement that a node knows
PLACING = "placing"  # likewise: the oldest one that its requests still go by
_PROVEN = "moved_{}"  # likewise: the revision for which the node proved a set's former keys gone
_CLEARED = 1 << 62  # the generation of a clean-up: no deleted bucket refuses it


@dataclass(slots=True)
class MoveStatus:
    """What this node has moved since the placement changed. `keys_left` is an upper bound."""

    revision: int = 0  # 0: nothing moves
    moved: int = 0
    moved_bytes: int = 0
    keys_left: int = 0
    began_s: float = 0.0  # wall clock
    rate: float = 0.0  # keys a second that were looked at lately
    problem: str = ""

    @property
    def eta_s(self) -> float | None:
        """None: not known."""
        return self.keys_left / self.rate if self.rate > 0 else None


@dataclass(slots=True)
class _Scan:
    """One walk over a set."""

    revision: int
    proof: bool  # it began when nothing could come to a previous placement any more
    began: float  # monotonic
    after: bytes = b""
    seen: int = 0
    misplaced: int = 0
    failed: str = ""  # a key that could not be moved, and why


@dataclass(slots=True)
class _SetState:
    scan: _Scan | None = None
    proven: int = 0
    clear: dict[bytes, float] = field(default_factory=dict)  # catalog key -> when (monotonic)
    kept: str = ""  # a former copy that could not be deleted, and why


class Rebalancer:
    """This node's share of the moving."""

    def __init__(
        self,
        cluster: Cluster,
        lookup: Lookup,
        writer: Coordinator,
        lister: Lister,
        buckets: BucketRegistry,
        relocator: Relocator,
        pause: PauseSwitch,
        throttle: Throttle,
        log: Log,
        expected: Callable[[SetView], int],
        end_of_move: Callable[[int], Awaitable[None]],
        is_stored: Callable[[], bool],
    ) -> None:
        """`expected(view)`: an estimate of a set's keys. `end_of_move(revision)`: keys have one home again.

        `is_stored`: the shape of the cluster that this node knows is on its drives.
        """
        self._cluster = cluster
        self._clock = cluster.clock
        self._lookup = lookup
        self._writer = writer
        self._together = GroupCommitter(cluster, lookup, writer)
        self._lister = lister
        self._buckets = buckets
        self._relocator = relocator
        self._pause = pause
        self._throttle = throttle
        self._log = log
        self._expected = expected
        self._end_of_move = end_of_move
        self._is_stored = is_stored
        self._sets: dict[int, _SetState] = {}
        self._uploads: dict[str, tuple[str, str]] = {}  # upload id -> (bucket, key)
        self.status = MoveStatus()

    async def run_once(self) -> None:
        """Works for MOVE_RUN_S at the most."""
        cluster = self._cluster
        if not cluster.moving:
            self._sets.clear()
            self.status = MoveStatus()
            return
        if self.status.revision != cluster.topology.revision:
            self._sets.clear()
            self.status = MoveStatus(cluster.topology.revision, began_s=self._clock.now())
        if cluster.oldest_revision() < cluster.topology.revision:
            gc.collect()  # a failed request may still hold its view, in a circle with its own traceback
        try:
            self._check_all_know()
            until = self._clock.monotonic() + MOVE_RUN_S
            for view in cluster.views:
                alive = [member.node for member in cluster.online_members(view)]
                if rank_of(b"set %d" % view.index, cluster.me, alive) == 0:
                    await self._work(view, self._sets.setdefault(view.index, _SetState()), until)
            if cluster.me == cluster.nodes[0] and self._all_proven():
                await self._end_of_move(cluster.topology.revision)
            kept = max((state.kept for state in self._sets.values()), default="")
            if kept and not self._pause.paused:
                raise QuorumLost(f"a former copy is kept: {kept}")
            self.status.problem = "paused" if self._pause.paused else ""
        except HoldfastError as error:
            if str(error) != self.status.problem:
                self._log.warning("the moving of objects waits", error=str(error))
            self.status.problem = str(error)

    # ---- what the nodes know -----------------------------------------------------------------------
    def publish(self) -> dict[str, int]:
        """What goes into this node's heartbeats."""
        known = self._cluster.topology.revision
        if not self._is_stored():
            known = max(known - 1, 0)  # a power-off now would take it back
        found = {PLACEMENT: known, PLACING: min(known, self._cluster.oldest_revision())}
        found.update({_PROVEN.format(i): s.proven for i, s in self._sets.items() if s.proven})
        return found

    def _published(self, node: str, name: str) -> int:
        if node == self._cluster.me:
            return self.publish().get(name, 0)
        return self._cluster.membership.state(node).versions.get(name, 0)

    def _check_all_know(self) -> None:
        """QuorumLost: a living node goes by an older placement; it would meet closed keys."""
        revision = self._cluster.topology.revision
        for node in self._cluster.membership.alive():
            if node in self._cluster.nodes and self._published(node, PLACEMENT) < revision:
                raise QuorumLost(f"{node} has not heard of the new placement yet")

    def _nothing_older(self) -> bool:
        """Every node is there, and all that it does goes by the new placement."""
        cluster = self._cluster
        alive = {cluster.me, *cluster.membership.alive()}
        return all(
            node in alive and self._published(node, PLACING) >= cluster.topology.revision
            for node in cluster.nodes
        )

    def _all_proven(self) -> bool:
        revision = self._cluster.topology.revision
        return self._nothing_older() and all(
            any(
                self._published(m.node, _PROVEN.format(view.index)) == revision
                for m in view.members
            )
            for view in self._cluster.views
        )

    # ---- one set -----------------------------------------------------------------------------------
    async def _work(self, view: SetView, state: _SetState, until: float) -> None:
        if await self._clear_due(view, state, until):
            return  # a walk would meet tombstones that are not known to be decided yet
        revision = self._cluster.topology.revision
        while (
            state.proven != revision
            and not self._pause.paused
            and self._clock.monotonic() < until
            and len(state.clear) < MAX_PENDING_MOVE_DELETES
        ):
            if state.scan is None:
                if state.clear:
                    return  # a walk would only meet them again
                now = self._clock.monotonic()
                state.scan = _Scan(revision, self._nothing_older(), now)
                await self._learn_uploads()
            scan = state.scan
            ended = await self._page(view, state, scan, until)
            elapsed = self._clock.monotonic() - scan.began
            self.status.keys_left = max(self._expected(view) - scan.seen, 0)
            self.status.rate = scan.seen / elapsed if elapsed > 0 else 0.0
            if ended:
                state.scan = None
                if scan.failed:
                    raise QuorumLost(f"not every key can be moved now, as {scan.failed}")
                if not scan.misplaced:
                    state.kept = ""
                if scan.proof and not scan.misplaced:
                    state.proven = revision
                    self._log.info("a set has no keys of others any more", set=view.index)
                return  # what is left is for the next turn

    async def _page(self, view: SetView, state: _SetState, scan: _Scan, until: float) -> bool:
        """-> whether the walk has come to its end."""
        answers = await call_slots(
            self._cluster,
            view,
            dict.fromkeys(range(view.n), (drive_ops.Entries(scan.after, REDUNDANCY_SCAN_PAGE),)),
            deadline=self._clock.monotonic() + REPAIR_DEADLINE_S,
        )
        pages = [a[0] for a in answers.values() if a and isinstance(a[0], drive_ops.RawPage)]
        if len(pages) < view.read_quorum:
            raise QuorumLost("too few drives answer to move what they hold")
        horizon = min((p.entries[-1].key for p in pages if p.more and p.entries), default=None)
        newest: dict[bytes, drive_ops.RawEntry] = {}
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
            gone = entry.kind == Kind.TOMBSTONE
            if not (gone and entry.decided) and self._misplaced(view, key):
                scan.misplaced += 1
                if not gone:  # else it is settled by others first
                    todo.append(key)

        async def move(key: bytes) -> None:
            try:
                await self._move(view, key)
            except HoldfastError as error:  # one key must not hold up the others
                scan.failed = f"{_shown(key)}: {error}"
            else:
                state.clear[key] = self._clock.monotonic() + MOVE_GRACE_S

        done = await self._throttle.each(
            todo, move, concurrency=MOVE_CONCURRENCY, until=until, pause=self._pause
        )
        if len(done) < len(todo):
            scan.after = todo[len(done) - 1] if done else scan.after
            return False
        scan.seen += len(newest)
        scan.after = horizon or b""
        return horizon is None

    async def _move(self, view: SetView, key: bytes) -> None:
        name = records.split_catalog_key(key)
        placed_by = self._placed_by(name)
        assert placed_by is not None
        copied = await self._relocator.migrate(
            name,
            self._cluster.view(*placed_by),
            view,
            placed_by,
            deadline=self._clock.monotonic() + REPAIR_DEADLINE_S,
        )
        self.status.moved += 1
        self.status.moved_bytes += copied

    async def _clear_due(self, view: SetView, state: _SetState, until: float) -> bool:
        """-> whether there was anything to clear."""
        now = self._clock.monotonic()
        due = [key for key, at in state.clear.items() if at <= now]
        checks = asyncio.Semaphore(MOVE_CONCURRENCY)  # each makes the drives read a whole object

        async def clear(group: Sequence[bytes]) -> None:
            """One key must not hold up the others. What is still there the next walk meets again."""
            names = []

            async def check(key: bytes) -> None:
                try:
                    async with checks:
                        if await self.is_relocated(key):
                            names.append(records.split_catalog_key(key))
                except HoldfastError as error:
                    state.kept = f"{_shown(key)}: {error}"
                state.clear.pop(key)

            await asyncio.gather(*map(check, group))
            deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
            for name in await self._together.forget(view, names, _CLEARED, deadline=deadline):
                with suppress(HoldfastError):
                    await self._clear(view, name)

        groups = [due[at : at + REPAIR_GROUP_KEYS] for at in range(0, len(due), REPAIR_GROUP_KEYS)]
        await self._throttle.each(groups, clear, concurrency=1, until=until)
        return bool(due)

    async def is_relocated(self, key: bytes) -> bool:
        """Returns whether the former copy may be deleted. Raises QuorumLost if the new copy is not verified."""
        name = records.split_catalog_key(key)
        placed_by = self._placed_by(name)
        if placed_by is None:
            return False
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        home = self._cluster.view(*placed_by)
        found = await self._lookup.find(home, key, inline=True, everywhere=True, deadline=deadline)
        if found.record is not None:
            await verify_shards(self._cluster, found, placed_by[0])
            if name == placed_by and (
                found.record.version_id or NULL_SORT_KEY in found.record.system
            ):
                await self._verify_overwritten(home, name, found.record, deadline)
            return True
        try:
            await self._buckets.get(name[0], fresh=True, deadline=deadline)
        except NoSuchBucket:
            return True  # nobody will miss it
        return False

    async def _verify_overwritten(
        self, home: SetView, name: tuple[str, str], current: Record, deadline: float
    ) -> None:
        """If a client wrote the key meanwhile, the moved version is an older one now, with a record of its own."""
        former = home.previous_placement(*name)
        if former is None:
            return
        left = await self._lookup.freeze(former, records.catalog_key(*name), deadline=deadline)
        if not is_version(left.record) or sort_key_of(left.record) == sort_key_of(current):
            return
        key = records.catalog_key(SYSTEM_BUCKET, kept_name(*name, sort_key_of(left.record)))
        found = await self._lookup.find(home, key, inline=True, everywhere=True, deadline=deadline)
        if found.record is not None:  # else a client has deleted it
            await verify_shards(self._cluster, found, name[0])

    async def _clear(self, view: SetView, name: tuple[str, str]) -> None:
        now_ns = int(self._clock.now() * 1e9)
        await self._writer.write(
            view,
            name,
            tombstone(now_ns, _CLEARED),
            skip_absent=True,
            deadline=self._clock.monotonic() + REPAIR_DEADLINE_S,
        )

    # ---- where keys belong -------------------------------------------------------------------------
    def _misplaced(self, view: SetView, key: bytes) -> bool:
        placed_by = self._placed_by(records.split_catalog_key(key))
        return placed_by is not None and self._cluster.view(*placed_by).index != view.index

    def _placed_by(self, name: tuple[str, str]) -> tuple[str, str] | None:
        """What decides the home of a name: itself, or the object that an upload, a part or an older version is of.

        None: a part whose upload has ended; node.objects.upload_sweep clears it away.
        """
        bucket, key = name
        if bucket != SYSTEM_BUCKET:
            return name
        if key.startswith(UPLOAD_PREFIX):
            target = key.removeprefix(UPLOAD_PREFIX).partition("/")[0]
            return target, split_upload(target, key.encode())[0]
        if key.startswith(PART_PREFIX):
            return self._uploads.get(key.split("/")[1])
        if key.startswith(VERSION_PREFIX):
            return split_kept(key)[:2]
        return name

    async def _learn_uploads(self) -> None:
        """Which object each upload that is under way is of."""
        uploads: dict[str, tuple[str, str]] = {}
        cursor: bytes | None = b""
        while cursor is not None:
            live, cursor = await self._lister.entries(
                SYSTEM_BUCKET,
                prefix=UPLOAD_PREFIX.encode(),
                after=cursor,
                limit=1000,
                deadline=self._clock.monotonic() + REPAIR_DEADLINE_S,
            )
            for entry in live:
                bucket = entry.key.decode().removeprefix(UPLOAD_PREFIX).partition("/")[0]
                key, upload_id = split_upload(bucket, entry.key)
                uploads[upload_id] = (bucket, key)
        self._uploads = uploads


def _shown(key: bytes) -> str:
    return key.decode(errors="replace").replace("\0", "/")
