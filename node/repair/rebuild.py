"""Filling a replaced drive: everything its set holds is brought back to it, then its silence counts again.

Theory of operation (checked in tests/model, operation "rebuild"). A drive that joined a formed cluster empty
may have held, accepted or promised anything before. Until it is filled it answers FILLING for keys it does
not have, which counts as no answer. What the lost drive had answered still counts in the heads of coordinators,
so it is rebuilt under these rules:

    view       the number of replacements in its set. Commits carry it; every drive that takes part in the
               rebuilding first adopts the new one, durably, and refuses older commits from then on. Else a write
               that the lost drive had accepted could still be completed by others, and count the lost vote.
    promises   each key is rebuilt from the answers of W drives that adopted the view, and gets the highest epoch
               among them: whatever the lost drive helped to prove dead, one of them helped to prove as well.
               Keys that have nothing but a promise are walked, too. Floors and bucket generations likewise.

Nothing is adopted before every living node knows the new view, so no client's commit is refused for it. The walk
goes over the catalogs of the others in the order of keys and repairs each key at this drive; what is written
meanwhile is in the repair queue. It works in turns and keeps its place between them. Keys that cannot be brought
(undecided, or unreadable) are tried again after the walk, each by itself, and the drive is filled when
none is left. Of what cannot be read any more it gets the record alone: else one lost object would keep every
replaced drive of its set from voting, and nobody could delete it. A node that restarts begins anew, and what is
there already costs a look.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from node.buckets.repair_pause import PauseSwitch
from node.buckets.throttle import Throttle
from node.drives.gate import DriveGate, DriveState, LocalDrive
from node.errors import HoldfastError, QuorumLost
from node.limits import MAX_REBUILD_RETRY_KEYS, REDUNDANCY_SCAN_PAGE, REPAIR_DEADLINE_S
from node.observe.log import Log
from node.protocol import drive_ops
from node.protocol import epoch as ep
from node.quorum.batches import call_slots
from node.quorum.sets import Cluster, SetView
from node.repair import survivors
from node.repair.key_repair import KeyRepairer, RepairResult, RepairTask, promises_needed

REBUILD_CONCURRENCY = 4  # keys brought to a replaced drive beside each other
REBUILD_RUN_S = 50.0


@dataclass(slots=True)
class RebuildProgress:
    """How far the filling of one drive is. `problem`: why it does not get on."""

    drive: str
    began: float  # monotonic
    expected: int  # keys, at the most, as far as this node's other drives know
    after: bytes = b""
    keys: int = 0
    ended: bool = False
    lacking: dict[bytes, str] = field(default_factory=dict)  # keys to try again, and why
    problem: str = ""


class DriveRebuilder:
    """Fills this node's replaced drives, one after the other."""

    def __init__(
        self,
        cluster: Cluster,
        gate: DriveGate,
        repairer: KeyRepairer,
        log: Log,
        pause: PauseSwitch,
        throttle: Throttle,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._gate = gate
        self._repairer = repairer
        self._log = log
        self._pause = pause
        self._throttle = throttle
        self.walks: dict[bytes, RebuildProgress] = {}
        self._filled: set[bytes] = set()  # what the next drive check will say, too

    async def run_once(self) -> None:
        """Works on every drive that is being filled, REBUILD_RUN_S in all at the most."""
        until = self._clock.monotonic() + REBUILD_RUN_S
        for drive in self._gate.local_drives():
            view = self._cluster.view_of_drive(drive.drive_id)
            if view is None or not self._needs_rebuild(drive):
                self.walks.pop(drive.drive_id, None)
                continue
            walk = self.walks.get(drive.drive_id)
            if walk is None:
                now = self._clock.monotonic()
                walk = self.walks[drive.drive_id] = RebuildProgress(
                    drive.path, now, self._expected(view)
                )
                self._log.info("filling a replaced drive", drive=drive.path)
            try:
                await self._rebuild(view, drive.drive_id, walk, until)
            except HoldfastError as error:
                if str(error) != walk.problem:
                    self._log.warning(
                        "the filling of a replaced drive waits", drive=walk.drive, error=str(error)
                    )
                walk.problem = str(error)  # the next turn goes on from here

    def _needs_rebuild(self, drive: LocalDrive) -> bool:
        return (
            drive.state is DriveState.ONLINE
            and drive.usage is not None
            and drive.usage.filling
            and drive.drive_id not in self._filled
        )

    def _expected(self, view: SetView) -> int:
        drives = (d for d in self._gate.local_drives() if d.drive_id in view.drive_of)
        return max((d.usage.keys_estimate for d in drives if d.usage is not None), default=0)

    async def _rebuild(
        self, view: SetView, drive_id: bytes, walk: RebuildProgress, until: float
    ) -> None:
        """Goes on with one drive up to `until`; QuorumLost when too few others take part."""
        slot = view.drive_of.index(drive_id)
        adopted = await self._adopt(view, slot)
        walk.problem = ""
        if not walk.ended:
            walk.ended = await self._scan(view, slot, adopted.keys(), walk, until)
        if walk.ended or _is_full(walk):
            await self._try_again(view, slot, adopted.keys(), walk, until)
        if walk.ended and not walk.lacking:
            # Asked once more: what was fenced or collected during the walk counts, too.
            await self._end(drive_id, walk, await self._adopt(view, slot))

    # ---- the view, and what is promised beyond single keys ------------------------------------------
    async def _adopt(self, view: SetView, slot: int) -> dict[int, drive_ops.Promised]:
        """The others that refuse older commits now, with their promises; the bucket fences are passed on."""
        if not self._cluster.views_agree():
            raise QuorumLost("a living node has not heard of the replaced drive yet")
        others = [other for other in range(view.n) if other != slot]
        answers = await self._repairer.ask(
            view, dict.fromkeys(others, drive_ops.Adopt(view.number)), self._deadline()
        )
        adopted = {s: a for s, a in answers.items() if isinstance(a, drive_ops.Promised)}
        if len(adopted) < promises_needed(view):
            raise QuorumLost("too few drives answer to fill a replaced one")
        fences: dict[str, int] = {}
        for promised in adopted.values():
            for bucket, generation in promised.generations:
                fences[bucket] = max(generation, fences.get(bucket, generation))
        wanted = [
            drive_ops.BucketFence(bucket, number) for bucket, number in sorted(fences.items())
        ]
        for begin in range(0, len(wanted), REDUNDANCY_SCAN_PAGE):
            page = wanted[begin : begin + REDUNDANCY_SCAN_PAGE]
            told = await call_slots(self._cluster, view, {slot: page}, deadline=self._deadline())
            if [type(reply) for reply in told.get(slot, [])] != [drive_ops.Done] * len(page):
                raise QuorumLost("the replaced drive does not take the bucket fences")
        return adopted

    # ---- keys ---------------------------------------------------------------------------------------
    async def _scan(
        self,
        view: SetView,
        slot: int,
        adopted: Collection[int],
        walk: RebuildProgress,
        until: float,
    ) -> bool:
        """-> whether the walk has come to its end."""
        while self._clock.monotonic() < until and not self._pause.paused and not _is_full(walk):
            keys, horizon = await self._page(view, adopted, walk.after)
            brought = await self._repair_keys(view, slot, adopted, keys, walk, until)
            walk.keys += brought
            if brought < len(keys):
                # The next turn goes on behind the last one of them.
                walk.after = keys[brought - 1] if brought else walk.after
                return False
            if horizon is None:
                return True
            walk.after = horizon
        return False

    async def _page(
        self, view: SetView, adopted: Collection[int], after: bytes
    ) -> tuple[list[bytes], bytes | None]:
        """Keys that the others hold or have promised for behind `after`, and up to where that is all of them."""
        answers = await self._repairer.ask(
            view,
            dict.fromkeys(adopted, drive_ops.Entries(after, REDUNDANCY_SCAN_PAGE, epochs=True)),
            self._deadline(),
        )
        pages = [page for page in answers.values() if isinstance(page, drive_ops.RawPage)]
        if len(pages) < promises_needed(view):
            raise QuorumLost("too few drives answer to fill a replaced one")
        horizon = min((p.entries[-1].key for p in pages if p.more and p.entries), default=None)
        keys = {
            entry.key
            for page in pages
            for entry in page.entries
            if horizon is None or entry.key <= horizon
        }
        return sorted(keys), horizon

    async def _repair_keys(
        self,
        view: SetView,
        slot: int,
        adopted: Collection[int],
        keys: Sequence[bytes],
        walk: RebuildProgress,
        until: float,
        *,
        bare: bool = False,
    ) -> int:
        """-> how many were tried, from the first on; what failed is in `walk.lacking`. `bare`: see Healer.repair."""
        lacks = [RepairTask(view, key, frozenset((slot,))) for key in keys]
        healed = await self._repairer.repair_all(
            lacks,
            self._throttle,
            self._pause,
            adopted=adopted,
            bare=bare,
            concurrency=REBUILD_CONCURRENCY,
            until=until,
        )
        for key, outcome in healed.items():
            if reason := _why_not(outcome):
                walk.lacking[key] = reason
            else:
                walk.lacking.pop(key, None)
        return next((at for at, key in enumerate(keys) if key not in healed), len(keys))

    async def _try_again(
        self,
        view: SetView,
        slot: int,
        adopted: Collection[int],
        walk: RebuildProgress,
        until: float,
    ) -> None:
        if not walk.lacking or self._pause.paused:
            return
        keys = sorted(walk.lacking)
        if survivors.are_too_few(self._cluster, view):
            dropped = 0
            for begin in range(0, len(keys), REDUNDANCY_SCAN_PAGE):
                page = keys[begin : begin + REDUNDANCY_SCAN_PAGE]
                dropped += await survivors.resolve_by_survivors(self._cluster, view, page)
            if dropped:
                self._log.warning(
                    "writes that were under way when drives were lost cannot be read: they are dropped",
                    writes=dropped,
                )
        tried = await self._repair_keys(view, slot, adopted, keys, walk, until, bare=True)
        if walk.lacking and tried == len(keys):
            key, reason = next(iter(walk.lacking.items()))
            name = key.decode(errors="replace").replace("\0", "/")
            raise QuorumLost(f"{len(walk.lacking)} keys cannot be brought, as {name}: {reason}")

    async def _end(
        self, drive_id: bytes, walk: RebuildProgress, adopted: Mapping[int, drive_ops.Promised]
    ) -> None:
        floor = max((promised.floor for promised in adopted.values()), default=ep.ZERO)
        await self._gate.ask(drive_id, drive_ops.Filled(floor), deadline=self._deadline())
        del self.walks[drive_id]
        self._filled.add(drive_id)
        self._log.info("a replaced drive is filled", drive=walk.drive, keys=walk.keys)

    def _deadline(self) -> float:
        return self._clock.monotonic() + REPAIR_DEADLINE_S


def _is_full(walk: RebuildProgress) -> bool:
    """Whether so many keys are lacking that they come first."""
    return len(walk.lacking) >= MAX_REBUILD_RETRY_KEYS


def _why_not(outcome: RepairResult | HoldfastError) -> str:
    """Why a key was not brought; "" when it is there."""
    if isinstance(outcome, HoldfastError):
        return f"{type(outcome).__name__}: {outcome}"
    return "the drive did not take it" if outcome.lacking else ""
