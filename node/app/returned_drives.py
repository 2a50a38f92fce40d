"""Uses drives that were given up, while an erasure set cannot be rebuilt without them (decision 0069).

What happens depends on the slot that has taken the drive's place:

    none, and no tombstone was collected    the drive is as good as one that was offline, and serves again
    online, and partly rebuilt              it may have newer writes, so `drive salvage` merges the two
    otherwise                               it serves again after `drive accept`, because it may be outdated
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field

from node.app.core import ProcessCore
from node.app.formation import ClusterFormation
from node.base.errors import ClientError, HoldfastError, Unavailable
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.cluster.drives.divergence import have_diverged
from node.cluster.drives.format_file import ClusterLayout, FormatError, decode_format
from node.cluster.drives.layout_edits import derive_layout
from node.cluster.drives.reinstatement import Place, ReturnedDrive, list_idle_slots, reinstate
from node.cluster.drives.startup_classification import DriveStartupState
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.shortage import list_short_sets
from node.cluster.quorum.slot_requests import run_ops_on_slots
from node.runtime.observe.problems import Problem, make_problem
from node.storage_engine import folder_files
from node.storage_engine.errors import DriveError
from node.storage_engine.slot_record import read_slot_record

_SETTLE_S = 8.0  # until then, the missing drives may only be starting
_READ_TIMEOUT_S = 1.0
_AGREEMENT_TIMEOUT_S = 5.0
_RISK = (
    "writes since it left can be missing and deleted objects can reappear, so keep the drive that "
    "replaced it, if any"
)
_UNREADABLE = (DriveStartupState.SILENT, DriveStartupState.EMPTY)

Contents = tuple[ClusterLayout, dict[str, Place]]


@dataclass(slots=True)
class _Offer:
    drive: ReturnedDrive
    layout: ClusterLayout  # under which it was made
    slots: list[str] = field(default_factory=list)  # those that can serve again
    is_safe: bool = True
    merge_remedy: str = ""


class ReturnedDrives:
    def __init__(self, core: ProcessCore, formation: ClusterFormation, cluster: Cluster) -> None:
        self._core, self._formation, self._cluster = core, formation, cluster
        self._bootstrap = formation.bootstrap
        self._short_since: dict[int, float] = {}  # by set
        self._reads: dict[str, asyncio.Future[Contents | None]] = {}  # by path
        self._offers: list[_Offer] = []

    async def review(self) -> None:
        """Call it periodically. It reads nothing while every set can be rebuilt."""
        if not (short := self._list_lasting_shortages()):
            self._offers = []
            return
        paths = {drive.path for drive in self._layout.drives_of(self._cluster.me)}
        paths |= {probe.path for probe in self._bootstrap.local}
        found = await asyncio.gather(*(self._examine(path, short) for path in sorted(paths)))
        self._offers = list(filter(None, found))
        if safe := next((each for each in self._offers if each.slots and each.is_safe), None):
            with contextlib.suppress(HoldfastError):  # it stays listed, and is tried again
                await self._reinstate(safe)

    async def accept(self, path: str) -> bool:
        """Returns False if `path` holds no drive that was given up and is needed. Raises HoldfastError."""
        short = self._list_lasting_shortages()
        if (offer := await self._examine(path, short)) is None:
            if await self._examine(path, self._short_since.keys() - short):
                raise ClientError("other drives may still be starting: repeat this in ten seconds")
            return False
        if not offer.slots:
            raise ClientError(f"{path} cannot serve as it is: {offer.merge_remedy}")
        await self._reinstate(offer)
        return True

    def list_problems(self) -> Iterator[Problem]:
        me = self._cluster.me
        for offer in self._offers:
            name = me + offer.drive.path
            summary = f"{name} was given up, but objects cannot be read without its shards"
            accept = f"run `holdfast drive accept {name}`; {_RISK}"
            if self._layout.voters[1:]:
                accept += ". Most nodes must agree, so first give each one without a working drive an empty one"
            remedy = accept if offer.slots else offer.merge_remedy
            remedy = f"bring back the missing drives if you can. Otherwise {remedy}"
            yield make_problem("DriveNeeded", name, summary, remedy, kind="drive")
        if self._bootstrap.enrollment.held and self._list_lasting_shortages():
            for path in sorted(self._bootstrap.enrollment.held):
                summary = f"the empty drive {me}{path} is not used, because the original cannot be rebuilt"
                yield make_problem("DriveNeeded", me + path, summary, kind="drive")

    @property
    def _layout(self) -> ClusterLayout:
        assert self._bootstrap.cluster is not None
        return self._bootstrap.cluster

    def _as_stored(self, layout: ClusterLayout) -> ClusterLayout:
        return layout if layout.has_layout else derive_layout(layout, self._core.settings.volumes)

    def _list_lasting_shortages(self) -> set[int]:
        now = self._core.clock.monotonic()
        short = (view.index for view in list_short_sets(self._cluster))
        self._short_since = {index: self._short_since.get(index, now) for index in short}
        return {index for index, since in self._short_since.items() if now - since >= _SETTLE_S}

    async def _examine(self, path: str, short: Collection[int]) -> _Offer | None:
        if not short or (drive := await self._identify(path)) is None:
            return None
        cluster, offer = self._cluster, _Offer(drive, self._layout)
        views = {view.index: view for view in cluster.views if view.index in short}
        for slot_id, (index, at) in list_idle_slots(self._as_stored(offer.layout), drive).items():
            if (view := views.get(index)) is None or at in cluster.voting_slots(view):
                continue
            pages, holder = await self._read_first_keys(view), view.slots[at]
            if at in cluster.online_slots(view) and (at not in pages or pages[at].entries):
                move = "" if holder.node == cluster.me else f"mount {path} on {holder.node}, "
                offer.merge_remedy = (
                    f"{move}stop {holder.node}, and run "
                    f"`holdfast drive salvage {holder.path} --from {path} --last-copy` there"
                )
                continue
            offer.slots.append(slot_id)
            # Collecting tombstones takes a majority, which half a mirror is not, and raises the floors.
            floors = {page.floor for page in pages.values() if not page.is_rebuilding}
            has_all_tombstones = view.n == 2 or floors == {ep.ZERO}
            offer.is_safe &= holder.slot_id.hex() == slot_id and has_all_tombstones
        return offer if offer.slots or offer.merge_remedy else None

    async def _read_first_keys(self, view: SetView) -> dict[int, drive_ops.CatalogPage]:
        ops = dict.fromkeys(self._cluster.online_slots(view), (drive_ops.ListEntries(limit=1),))
        deadline = self._core.clock.monotonic() + _READ_TIMEOUT_S
        replies = await run_ops_on_slots(self._cluster, view, ops, deadline=deadline)
        return {at: r for at, (r,) in replies.items() if isinstance(r, drive_ops.CatalogPage)}

    async def _identify(self, path: str) -> ReturnedDrive | None:
        """Returns the drive at `path`, if it is from this store's past."""
        probe = next((each for each in self._bootstrap.local if each.path == path), None)
        if probe and (probe.kind in _UNREADABLE or probe.copy_of or probe.is_diverged):
            return None
        if path in self._bootstrap.finder.copies.lineage.originals:
            return None
        if not (os.path.isabs(path) and path.isprintable() and (found := await self._read(path))):
            return None
        (stored, places), layout, me = found, self._layout, self._cluster.me
        if not layout.is_compatible(stored) or stored.revision > layout.revision:
            return None
        formats = [p.format for p in self._bootstrap.local if p.format and stored.node == me]
        if any(have_diverged(stored, each, formats) for each in formats):
            return None
        if not (layout.has_layout or (probe and (stored.node, stored.drive) == (me, probe.drive))):
            return None  # only a stored layout lets a drive move
        if not places:  # the drive has no slot record
            own = self._as_stored(stored)
            for slot in own.slots_by_drive.get(stored.drive_id, ()):
                erasure_set, position = own.places_by_slot[slot.id]
                places[slot.id] = erasure_set.index, position
        return ReturnedDrive(id=stored.drive_id, node=me, path=path, places=places)

    async def _read(self, path: str) -> Contents | None:
        """A path that hangs keeps one thread, however often it is tried."""
        if (task := self._reads.get(path)) is None:
            work = self._core.machine.files.run(_read_contents, path)
            task = self._reads[path] = asyncio.ensure_future(work)
            task.add_done_callback(lambda _: self._reads.pop(path))
        await asyncio.wait([task], timeout=_READ_TIMEOUT_S)
        return task.result() if task.done() else None

    async def _reinstate(self, offer: _Offer) -> None:
        bootstrap, drive = self._bootstrap, offer.drive

        def edit(newest: ClusterLayout) -> ClusterLayout:
            if newest.revision != offer.layout.revision or newest.is_starting_layout:
                raise Unavailable("the layout has just changed: repeat the command")
            if newest.has_layout:
                return reinstate(newest, drive, offer.slots)
            number = self._core.settings.local_drive_paths.index(drive.path)
            return newest.replace_drive(drive.node, number, drive.id)

        if offer.layout.has_layout:
            deadline = self._core.clock.monotonic() + _AGREEMENT_TIMEOUT_S
            await self._formation.agreement.change(edit, deadline=deadline)
        else:
            bootstrap.merge_peer_format(edit(self._layout))
            await bootstrap.recheck_drives()
        self._offers = [each for each in self._offers if each.drive.id != drive.id]
        risk = {} if offer.is_safe else {"risk": _RISK}
        self._core.log.warning("former drive serves again", path=drive.path, **risk)


def _read_contents(path: str) -> Contents | None:
    """Reads the files directly, because a former drive has no process. Only the record places superseded slots."""
    try:
        stored = decode_format(folder_files.read_format(path))
        record = read_slot_record(path, bytes.fromhex(stored.drive_id))
    except DriveError, FormatError:
        return None
    return stored, {each.hex(): at for each, at in record.places.items() if each in record.slots}
