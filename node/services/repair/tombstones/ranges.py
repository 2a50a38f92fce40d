"""Collects one range of tombstones of an erasure set, in any process. See node.services.repair.tombstones.collector."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import msgspec

from node.base.errors import QuorumLost
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol.drive_ops import TombstoneState
from node.base.protocol.record import SYSTEM_BUCKET, split_catalog_key
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_awaiting_slow_drives
from node.cluster.quorum.vacancies import confirm_vacancies
from node.services.jobs.job import JobHandle

COLLECT_PAGE = 500  # tombstones per drive operation
COLLECT_DEADLINE_S = 10.0  # per round of drive operations

Tombstone = tuple[bytes, bytes]  # key, epoch

_COLLECTABLE = frozenset((TombstoneState.ALONE, TombstoneState.GONE))


class TombstoneRange(msgspec.Struct, array_like=True, frozen=True):
    set_index: int
    tombstones: list[Tombstone]


class RangeOutcome(msgspec.Struct, array_like=True, frozen=True):
    """`lacking` counts the tombstones that were kept because a drive is missing them."""

    collected: int = 0
    lacking: int = 0


encode = msgspec.msgpack.Encoder().encode
decode_range = msgspec.msgpack.Decoder(TombstoneRange).decode
decode_outcome = msgspec.msgpack.Decoder(RangeOutcome).decode


def omit_needed_by_move(
    cluster: Cluster, view: SetView, tombstones: list[Tombstone]
) -> list[Tombstone]:
    """Leaves out the tombstones that may hide a copy in a previous set."""
    view = cluster.latest_set_view(view)
    if not view.is_rebalancing:
        return tombstones
    if view.stamp:  # lower ones hide nothing (LookupResult.supersedes_previous_set)
        least = ep.min_epoch_after_relocation(view.revision)
        return [(key, epoch) for key, epoch in tombstones if epoch < least]

    def has_left(bucket: str, name: str) -> bool:
        # Uploads are placed by their object's name, which is not worth deriving here.
        return bucket != SYSTEM_BUCKET and cluster.set_for_key(bucket, name).index != view.index

    return [each for each in tombstones if has_left(*split_catalog_key(each[0]))]


class TombstoneRangeHandler:
    """Checks tombstones on all drives of their set, and removes those that satisfy the collection rule."""

    def __init__(self, cluster: Cluster, job: JobHandle) -> None:
        self._cluster = cluster
        self._job = job

    async def collect_range(self, request: bytes) -> bytes:
        """Takes a TombstoneRange and returns a RangeOutcome. Raises QuorumLost unless all drives respond."""
        wanted = decode_range(request)
        view = next((v for v in self._cluster.views if v.index == wanted.set_index), None)
        if view is None:
            raise QuorumLost(f"this node does not know erasure set {wanted.set_index}")
        async with self._job.step():
            # The range may have been planned by a node that had not learned of a move.
            tombstones = omit_needed_by_move(self._cluster, view, wanted.tombstones)
            collectable, lacking = await self._filter_collectable(view, tombstones)
            await confirm_vacancies(self._cluster, view, self._new_deadline())
            purges = [drive_ops.PurgeTombstones(page) for page in _split_into_pages(collectable)]
            await self._run_on_all_drives(view, purges, drive_ops.Done)
        return encode(RangeOutcome(len(collectable), lacking))

    async def _filter_collectable(
        self, view: SetView, tombstones: list[Tombstone]
    ) -> tuple[list[Tombstone], int]:
        """Returns the tombstones that satisfy the rule, and the number of those that a drive is missing."""
        checks = [drive_ops.CheckTombstoneAges(page) for page in _split_into_pages(tombstones)]
        replies = await self._run_on_all_drives(view, checks, drive_ops.TombstoneStates)
        by_slot = [b"".join([reply.kinds for reply in pages]) for pages in replies]
        collectable, repairs = [], []
        for tombstone, states in zip(tombstones, zip(*by_slot, strict=True), strict=True):
            if _COLLECTABLE.issuperset(states):
                collectable.append(tombstone)
            elif TombstoneState.LACKING in states:
                pairs = zip(view.occupied, states, strict=True)
                slots = [s for s, state in pairs if state == TombstoneState.LACKING]
                repairs.append(drive_ops.EnqueueRepair(*tombstone, tuple(slots)))
        # Their commit notifications and repair entries may have been lost. The next pass queues those beyond a page.
        self._cluster.send_one_way_ops(
            view, view.occupied, *repairs[:COLLECT_PAGE], deadline=self._new_deadline()
        )
        return collectable, len(repairs)

    async def _run_on_all_drives[R: (drive_ops.Done, drive_ops.TombstoneStates)](
        self, view: SetView, ops: Sequence[drive_ops.DriveOp], expected: type[R]
    ) -> list[list[R]]:
        """Returns each occupied slot's replies. Each operation has its own messages, because keys can be long."""
        rounds = await asyncio.gather(
            *(
                run_ops_awaiting_slow_drives(
                    self._cluster,
                    view,
                    dict.fromkeys(view.occupied, (op,)),
                    deadline=self._new_deadline(),
                )
                for op in ops
            )
        )
        replies: list[list[R]] = [
            [reply for one in rounds for reply in one.get(slot, ()) if isinstance(reply, expected)]
            for slot in view.occupied
        ]
        if (count := sum(len(pages) == len(ops) for pages in replies)) < len(replies):
            raise QuorumLost(
                f"cannot collect tombstones: {count} of {len(replies)} drives responded, all needed"
            )
        return replies

    def _new_deadline(self) -> float:
        return self._cluster.clock.monotonic() + COLLECT_DEADLINE_S


def _split_into_pages(tombstones: Sequence[Tombstone]) -> list[tuple[Tombstone, ...]]:
    starts = range(0, len(tombstones), COLLECT_PAGE)
    return [tuple(tombstones[at : at + COLLECT_PAGE]) for at in starts]
