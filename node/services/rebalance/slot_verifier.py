"""Decides whether the slots in this node's unverified/ folders may be deleted (decision 0070).

Each live record of a slot needs one of two proofs:

    it is elsewhere   The cluster has the same version, and enough of its shards pass their checksums.
    it is obsolete    The cluster lacks it, but must have had it, so a client has deleted or replaced it. Every
                      acknowledged write reached a majority of the set. So it is enough that each majority includes a
                      *witness*: a peer of the slot that still serves, or that has passed this check itself.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from node.base.errors import HoldfastError
from node.base.limits import REPAIR_DEADLINE_S
from node.base.model.versions import sort_key_of
from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.base.protocol.record import SYSTEM_BUCKET, VERSION_PREFIX, Record
from node.base.protocol.stub import is_stub
from node.base.protocol.unverified_slots import (
    DeleteVerified,
    ListUnverified,
    LiveRecord,
    SlotOrigin,
    UnverifiedPage,
)
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.drives.monitored_drive import DriveState, LocalDriveStatus
from node.cluster.layout.assessment import Facts
from node.cluster.quorum.cluster import Cluster
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.runtime.guard.policy import DAY_S
from node.runtime.observe.log import get_logger
from node.runtime.observe.problems import Problem, make_problem
from node.services.jobs.job import JobHandle
from node.services.objects.stub_data import locate_data
from node.services.objects.version_names import noncurrent_record_name
from node.services.rebalance.key_mover import Name, find_placing_name
from node.services.repair.verify import verify_version

RETRY_S = 2.0  # it doubles, so that a slot that stays lets the drives rest
QUIET_FAILURES = 3  # the witnesses take a moment to report
_CONCURRENCY = 4


class _Unproven(HoldfastError):
    """The slot may hold an only copy."""


@dataclass(slots=True)
class _Progress:
    after: bytes = b""
    failures: int = 0
    reason: str = ""
    retry_at: float = 0.0
    is_deleted: bool = False  # the drive's report lists it until the next health check


def has_enough_witnesses(origin: SlotOrigin, witnesses: set[str]) -> bool:
    n = len(origin.peers) + 1
    return origin.was_rebuilt or len(witnesses.intersection(origin.peers)) >= n - n // 2


class SlotVerifier:
    """Keeps its progress in memory, so a restart repeats the check."""

    def __init__(
        self,
        cluster: Cluster,
        drives: DriveDispatcher,
        lookup: QuorumLookup,
        job: JobHandle,
        collect_facts: Callable[[], Facts],
        collect_cleared_slots: Callable[[], set[str]],
    ) -> None:
        self._cluster, self._clock = cluster, cluster.clock
        self._drives, self._lookup, self._job = drives, lookup, job
        self._collect_facts = collect_facts
        self._collect_cleared_slots = collect_cleared_slots
        self._log = get_logger("holdfast.layout")
        self._progress: dict[str, _Progress] = {}  # by folder
        self._witnesses: set[str] = set()
        self._is_cluster_complete = False

    def _list_folders(self) -> list[tuple[LocalDriveStatus, str]]:
        online = (d for d in self._drives.local_drives() if d.state is DriveState.ONLINE)
        return [(d, name) for d in online if d.usage for name in d.usage.unverified_slots]

    def is_due(self) -> bool:
        return bool(self._list_folders()) and not self._job.paused

    def list_problems(self) -> Iterator[Problem]:
        me = self._cluster.me
        for drive, name in self._list_folders():
            if (known := self._progress.get(name)) and known.failures > QUIET_FAILURES:
                folder = f"{drive.path}/unverified/{name}"
                summary = f"{me}{folder} may hold the only copy of some data: {known.reason}"
                yield make_problem("UnverifiedDataKept", me + drive.path, summary)

    async def run_once(self) -> None:
        """Verifies one page of each folder."""
        folders, has_news = self._list_folders(), self._update_witnesses()
        self._progress = {name: self._progress.get(name, _Progress()) for _, name in folders}
        for drive, name in folders:
            known = self._progress[name]
            if known.is_deleted or (self._clock.monotonic() < known.retry_at and not has_news):
                continue
            try:
                await self._verify_next_page(drive, name, known)
            except HoldfastError as error:
                pause_s = min(RETRY_S * 2 ** min(known.failures, 20), DAY_S)
                known.failures, known.reason = known.failures + 1, str(error)
                known.retry_at = self._clock.monotonic() + pause_s
                if known.failures == QUIET_FAILURES + 1:
                    self._log.warning(
                        "former slot kept", path=drive.path, folder=name, reason=known.reason
                    )

    def _update_witnesses(self) -> bool:
        """Returns whether they have changed, as they do when a drive returns or a rebuild ends."""
        listed = {v.slot_ids[at].hex() for v in self._cluster.views for at in v.occupied}
        slots = {i: s for drive in self._collect_facts().values() for i, s in drive.slots.items()}
        serving = {each for each in listed & slots.keys() if not slots[each].is_rebuilding}
        before = self._witnesses, self._is_cluster_complete
        self._witnesses = serving | self._collect_cleared_slots()
        self._is_cluster_complete = all(i in serving and not slots[i].lacks_data for i in listed)
        return before != (self._witnesses, self._is_cluster_complete)

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + REPAIR_DEADLINE_S

    async def _ask(self, drive: LocalDriveStatus, op: drive_ops.DriveOp) -> drive_ops.Reply:
        deadline = self._new_deadline()
        return await self._drives.request_by_drive_index(drive.index, op, deadline=deadline)

    async def _verify_next_page(self, drive: LocalDriveStatus, name: str, known: _Progress) -> None:
        page = await self._ask(drive, ListUnverified(name, known.after))
        assert isinstance(page, UnverifiedPage)
        verified = await self._job.run_all(
            page.records, lambda one: self._verify(one, page.origin), concurrency=_CONCURRENCY
        )
        if len(verified) < len(page.records):
            return  # paused
        is_witnessed = has_enough_witnesses(page.origin, self._witnesses)
        if page.is_damaged and not (is_witnessed and self._is_cluster_complete):
            raise _Unproven("its catalog is damaged")
        if known.after and known.failures > QUIET_FAILURES:
            self._progress[name] = _Progress()  # the proof of the earlier pages may be old
        elif page.next_after is not None:
            self._progress[name] = _Progress(page.next_after)
        else:
            await self._ask(drive, DeleteVerified(name))
            self._progress[name] = _Progress(is_deleted=True)
            self._log.info("former slot verified and deleted", path=drive.path, folder=name)

    async def _verify(self, live: LiveRecord, origin: SlotOrigin) -> None:
        old, name = records.decode(live.record), records.split_catalog_key(live.key)
        placed_by = find_placing_name(name, {}) or name
        found = same = await self._find(name, placed_by)
        if not _is_same_version(old, found.record) and (other := _rename(name, placed_by, old)):
            same = await self._find(other, placed_by)
        # No key is named, because those who may see the status need not be allowed to list objects.
        if _is_same_version(old, same.record):
            if not await self._is_readable(old, same):
                raise _Unproven("the cluster cannot read one of its objects")
            return
        # A deletion leaves a higher epoch in its set, unless the witnesses come from an earlier snapshot.
        if found.view.index == origin.set_index:
            is_unseen = found.highest_epoch <= old.epoch
        else:
            is_unseen = placed_by[0] != SYSTEM_BUCKET and self._may_be_only_copy(old, origin)
        if (is_unseen and live.is_committed) or not has_enough_witnesses(origin, self._witnesses):
            raise _Unproven("the cluster lacks one of its objects, and may never have had it")

    def _may_be_only_copy(self, old: Record, origin: SlotOrigin) -> bool:
        """Returns whether the slots besides the witnesses can hold a whole object, as half of a mirror does.

        In a cluster, nothing shows whether the witnesses were restored before the key moved.
        """
        others = 1 + len(set(origin.peers) - self._witnesses)
        return len(self._cluster.nodes) > 1 and not origin.was_rebuilt and others >= old.k

    async def _find(self, name: Name, placed_by: Name) -> LookupResult:
        view = self._cluster.set_for_key(*placed_by)
        key, former = records.catalog_key(*name), view.previous_set_for_key(*placed_by)
        return await self._lookup.find_in_current_or_previous_set(
            view, key, former, deadline=self._new_deadline()
        )

    async def _is_readable(self, old: Record, found: LookupResult) -> bool:
        found = await self._lookup.find(
            found.view, found.key, inline=True, everywhere=True, deadline=self._new_deadline()
        )
        if found.record is None or not _is_same_version(old, found.record):
            return False  # it has just changed, so the next attempt decides
        if is_stub(found.record):
            found = await locate_data(self._lookup, found, self._new_deadline(), everywhere=True)
        assert found.record is not None
        intact, _ = await verify_version(self._cluster, found)
        return len(intact) >= found.record.k


def _is_same_version(old: Record, new: Record | None) -> bool:
    """Compares the fields that no move, change of metadata or transition to cold storage alters."""
    fields = ("kind", "version_id", "mtime_ns", "etag")
    return new is not None and all(getattr(old, each) == getattr(new, each) for each in fields)


def _rename(name: Name, placed_by: Name, record: Record) -> Name | None:
    """Returns the name that a version has once it has become noncurrent, or current."""
    if name[0] != SYSTEM_BUCKET:
        return SYSTEM_BUCKET, noncurrent_record_name(*name, sort_key_of(record))
    return placed_by if name[1].startswith(VERSION_PREFIX) else None
