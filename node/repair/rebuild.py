"""Rebuilds a replacement drive from the other drives of its erasure set.

The lost drive may have held, accepted or promised anything, so until the rebuild ends its replacement responds
REBUILDING for keys that it does not have, which counts as no response. Coordinators may still be counting the lost
drive's votes, so the rebuild follows these rules (checked in tests/model, operation "rebuild"):

    view       The number of replacements in the set, which every commit carries. Each drive that takes part
               first adopts the new view durably and then refuses older commits. Otherwise a write that the
               lost drive accepted could still be completed by others, counting the lost vote.
    promises   Each key is rebuilt from W drives that adopted the view and gets their highest epoch: one of
               them helped to prove dead whatever the lost drive did. The same applies to keys that have only
               a promise, to floors and to bucket generations.

No drive adopts the view before every online node knows it, so no client commit is refused because of it. The
rebuild scans the other catalogs in key order, keeping a cursor between job runs; concurrent writes go to the repair
queue. In-doubt and unreadable keys are retried singly after the scan, and the rebuild ends when none is left. An
unreadable object gets only its record. Otherwise one lost object would keep every replacement drive in its set from
voting, and could never be deleted. After a restart the scan starts over and only checks keys that are already
present.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from node.buckets.repair_pause import RepairPauseFlag
from node.buckets.throttle import BackgroundThrottle
from node.drives.dispatcher import DriveDispatcher
from node.drives.monitored_drive import DriveState, LocalDriveStatus
from node.errors import HoldfastError, QuorumLost
from node.limits import MAX_REBUILD_RETRY_KEYS, REDUNDANCY_SCAN_PAGE, REPAIR_DEADLINE_S
from node.observe.log import Log
from node.protocol import drive_ops
from node.protocol import epoch as ep
from node.quorum.erasure_sets import Cluster, SetView
from node.quorum.slot_requests import run_ops_on_slots
from node.repair import quorum_loss_recovery
from node.repair.key_repair import KeyRepairer, RepairResult, RepairTask, rebuild_quorum_size

REBUILD_CONCURRENCY = 4
REBUILD_RUN_S = 50.0


@dataclass(slots=True)
class RebuildProgress:
    """The progress of one drive's rebuild. `problem` is the reason why it is blocked."""

    drive: str
    began: float  # monotonic
    expected: int  # upper bound on the keys, from this node's other drives
    after: bytes = b""
    keys: int = 0
    ended: bool = False
    failed_keys: dict[bytes, str] = field(default_factory=dict)  # keys to retry, with the reason
    problem: str = ""


class DriveRebuilder:
    """Rebuilds this node's replacement drives, one at a time."""

    def __init__(
        self,
        cluster: Cluster,
        dispatcher: DriveDispatcher,
        repairer: KeyRepairer,
        log: Log,
        pause: RepairPauseFlag,
        throttle: BackgroundThrottle,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._drives = dispatcher
        self._repairer = repairer
        self._log = log
        self._pause = pause
        self._throttle = throttle
        self.rebuilds: dict[bytes, RebuildProgress] = {}
        self._finished: set[bytes] = set()  # finished, possibly before a drive check reports it

    async def run_once(self) -> None:
        """Continues every rebuild, for at most REBUILD_RUN_S in total."""
        until = self._clock.monotonic() + REBUILD_RUN_S
        for drive in self._drives.local_drives():
            view = self._cluster.set_for_drive(drive.drive_id)
            if view is None or not self._needs_rebuild(drive):
                self.rebuilds.pop(drive.drive_id, None)
                continue
            progress = self.rebuilds.get(drive.drive_id)
            if progress is None:
                now = self._clock.monotonic()
                progress = self.rebuilds[drive.drive_id] = RebuildProgress(
                    drive.path, now, self._estimate_key_count(view)
                )
                self._log.info("drive rebuild started", drive=drive.path)
            try:
                await self._rebuild_drive(view, drive.drive_id, progress, until)
            except HoldfastError as error:
                if str(error) != progress.problem:
                    self._log.warning(
                        "drive rebuild blocked", drive=progress.drive, error=str(error)
                    )
                progress.problem = str(error)  # the next run resumes at the cursor

    def _needs_rebuild(self, drive: LocalDriveStatus) -> bool:
        return (
            drive.state is DriveState.ONLINE
            and drive.usage is not None
            and drive.usage.rebuilding
            and drive.drive_id not in self._finished
        )

    def _estimate_key_count(self, view: SetView) -> int:
        drives = (d for d in self._drives.local_drives() if d.drive_id in view.drive_of)
        return max((d.usage.keys_estimate for d in drives if d.usage is not None), default=0)

    async def _rebuild_drive(
        self, view: SetView, drive_id: bytes, progress: RebuildProgress, until: float
    ) -> None:
        """Continues one drive's rebuild up to `until`. Raises QuorumLost if too few other drives take part."""
        slot = view.drive_of.index(drive_id)
        adopted = await self._announce_drive_replacement(view, slot)
        progress.problem = ""
        if not progress.ended:
            progress.ended = await self._scan_and_repair(
                view, slot, adopted.keys(), progress, until
            )
        if progress.ended or _has_too_many_failures(progress):
            await self._retry_failed_keys(view, slot, adopted.keys(), progress, until)
        if progress.ended and not progress.failed_keys:
            # Adopt again, to include what was fenced or collected during the scan.
            await self._finish_rebuild(
                drive_id, progress, await self._announce_drive_replacement(view, slot)
            )

    # ---- view, floors and bucket fences ----------------------------------------------------------
    async def _announce_drive_replacement(
        self, view: SetView, slot: int
    ) -> dict[int, drive_ops.FenceState]:
        """Has the other drives adopt the view, copies their bucket fences and returns their promises."""
        if not self._cluster.do_all_nodes_know_replacements():
            raise QuorumLost("an online node does not know of the drive replacement yet")
        others = [other for other in range(view.n) if other != slot]
        ops = dict.fromkeys(others, drive_ops.AdoptView(view.number))
        answers = await self._repairer.run_one_op_per_slot(view, ops, self._new_request_deadline())
        adopted = {s: a for s, a in answers.items() if isinstance(a, drive_ops.FenceState)}
        if len(adopted) < rebuild_quorum_size(view):
            raise QuorumLost(
                f"no quorum for the rebuild: {len(adopted)} drives responded, {rebuild_quorum_size(view)} needed"
            )
        fences: dict[str, int] = {}
        for promised in adopted.values():
            for bucket, generation in promised.generations:
                fences[bucket] = max(generation, fences.get(bucket, generation))
        wanted = [drive_ops.BucketFence(bucket, fences[bucket]) for bucket in sorted(fences)]
        for begin in range(0, len(wanted), REDUNDANCY_SCAN_PAGE):
            page = wanted[begin : begin + REDUNDANCY_SCAN_PAGE]
            responses = await run_ops_on_slots(
                self._cluster, view, {slot: page}, deadline=self._new_request_deadline()
            )
            if [type(reply) for reply in responses.get(slot, [])] != [drive_ops.Done] * len(page):
                raise QuorumLost("the replacement drive did not accept the bucket fences")
        return adopted

    # ---- keys ---------------------------------------------------------------------------------------
    async def _scan_and_repair(
        self,
        view: SetView,
        slot: int,
        adopted: Collection[int],
        progress: RebuildProgress,
        until: float,
    ) -> bool:
        """Repairs keys from the cursor on. Returns whether the scan is complete."""
        while (
            self._clock.monotonic() < until
            and not self._pause.paused
            and not _has_too_many_failures(progress)
        ):
            keys, horizon = await self._fetch_key_page(view, adopted, progress.after)
            tried_count = await self._repair_keys(view, slot, adopted, keys, progress, until)
            progress.keys += tried_count
            if tried_count < len(keys):
                # The next run resumes after the last key that was tried.
                progress.after = keys[tried_count - 1] if tried_count else progress.after
                return False
            if horizon is None:
                return True
            progress.after = horizon
        return False

    async def _fetch_key_page(
        self, view: SetView, adopted: Collection[int], after: bytes
    ) -> tuple[list[bytes], bytes | None]:
        """Returns the next keys that other drives hold or promised, and the key up to which the list is complete."""
        ops = dict.fromkeys(
            adopted, drive_ops.ListEntries(after, REDUNDANCY_SCAN_PAGE, epochs=True)
        )
        answers = await self._repairer.run_one_op_per_slot(view, ops, self._new_request_deadline())
        pages = [page for page in answers.values() if isinstance(page, drive_ops.CatalogPage)]
        if len(pages) < rebuild_quorum_size(view):
            raise QuorumLost(
                f"no quorum for the rebuild: {len(pages)} drives responded, {rebuild_quorum_size(view)} needed"
            )
        horizon = min((p.entries[-1].key for p in pages if p.more and p.entries), default=None)
        keys = {entry.key for page in pages for entry in page.entries}
        return sorted(key for key in keys if horizon is None or key <= horizon), horizon

    async def _repair_keys(
        self,
        view: SetView,
        slot: int,
        adopted: Collection[int],
        keys: Sequence[bytes],
        progress: RebuildProgress,
        until: float,
        *,
        bare: bool = False,
    ) -> int:
        """Returns how many leading keys were tried, and adds failures to `progress`. `bare`: see KeyRepairer."""
        tasks = [RepairTask(view, key, frozenset((slot,))) for key in keys]
        results = await self._repairer.repair_all(
            tasks,
            self._throttle,
            self._pause,
            adopted=adopted,
            bare=bare,
            concurrency=REBUILD_CONCURRENCY,
            until=until,
        )
        for key, outcome in results.items():
            if reason := _failure_reason(outcome):
                progress.failed_keys[key] = reason
            else:
                progress.failed_keys.pop(key, None)
        return next((at for at, key in enumerate(keys) if key not in results), len(keys))

    async def _retry_failed_keys(
        self,
        view: SetView,
        slot: int,
        adopted: Collection[int],
        progress: RebuildProgress,
        until: float,
    ) -> None:
        if not progress.failed_keys or self._pause.paused:
            return
        keys = sorted(progress.failed_keys)
        if quorum_loss_recovery.is_quorum_lost(self._cluster, view):
            dropped = 0
            for begin in range(0, len(keys), REDUNDANCY_SCAN_PAGE):
                page = keys[begin : begin + REDUNDANCY_SCAN_PAGE]
                dropped += await quorum_loss_recovery.resolve_from_surviving_drives(
                    self._cluster, view, page
                )
            if dropped:
                self._log.warning(
                    "unreadable in-doubt writes discarded after drive loss", writes=dropped
                )
        tried = await self._repair_keys(view, slot, adopted, keys, progress, until, bare=True)
        if progress.failed_keys and tried == len(keys):
            key, reason = next(iter(progress.failed_keys.items()))
            name = key.decode(errors="replace").replace("\0", "/")
            raise QuorumLost(
                f"{len(progress.failed_keys)} keys cannot be rebuilt, for example {name}: {reason}"
            )

    async def _finish_rebuild(
        self,
        drive_id: bytes,
        progress: RebuildProgress,
        adopted: Mapping[int, drive_ops.FenceState],
    ) -> None:
        floor = max((promised.floor for promised in adopted.values()), default=ep.ZERO)
        await self._drives.request_decoded_reply(
            drive_id, drive_ops.FinishRebuild(floor), deadline=self._new_request_deadline()
        )
        del self.rebuilds[drive_id]
        self._finished.add(drive_id)
        self._log.info("drive rebuild finished", drive=progress.drive, keys=progress.keys)

    def _new_request_deadline(self) -> float:
        return self._clock.monotonic() + REPAIR_DEADLINE_S


def _has_too_many_failures(progress: RebuildProgress) -> bool:
    """Returns whether so many keys failed that they must be retried before the scan continues."""
    return len(progress.failed_keys) >= MAX_REBUILD_RETRY_KEYS


def _failure_reason(outcome: RepairResult | HoldfastError) -> str:
    """Returns why a key was not rebuilt, or "" if it was."""
    if isinstance(outcome, HoldfastError):
        return f"{type(outcome).__name__}: {outcome}"
    return "the drive did not accept it" if outcome.missing else ""
