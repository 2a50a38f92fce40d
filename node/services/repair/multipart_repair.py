"""Completes a multipart upload whose parts are missing from different drives, by repairing the parts first.

Each part is acknowledged by W drives, but not the same ones, so fewer than W may have all parts. The others refuse
the record with NOT_FOUND. Each part is then repaired through its own record, and the failed attempt is resolved as
by any reader: completed under its own epoch or proved dead. The record is written again only if the attempt is
proved dead. Otherwise the outcome stays unknown (503), as the protocol requires.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from node.base.errors import HoldfastError, OutcomeUnknown
from node.base.limits import PART_REPAIR_CONCURRENCY, SYNC_BUDGET_S
from node.base.protocol import drive_ops
from node.base.protocol.record import Part, Record
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.commit_attempt import ShardsMissing
from node.cluster.quorum.lookup import QuorumLookup
from node.services.repair.key_repair import KeyRepairer

StoredPart = tuple[bytes, Part]  # (catalog key of the part's record, part)


class PartRepairer:
    """Commits a record that refers to separately stored parts, repairing them if necessary."""

    def __init__(self, cluster: Cluster, lookup: QuorumLookup, repairer: KeyRepairer) -> None:
        self._clock = cluster.clock
        self._lookup = lookup
        self._repairer = repairer

    async def commit_with_repair(
        self,
        view: SetView,
        key: bytes,
        k: int,
        parts: Sequence[StoredPart],
        write: Callable[[], Awaitable[Record]],
        *,
        deadline: float,
    ) -> Record:
        """Calls `write` to commit the record of `key`. Raises OutcomeUnknown if parts cannot be repaired in time."""
        try:
            return await write()
        except ShardsMissing as failed:
            await self._repair_parts(view, k, parts, failed, deadline)
            # Epochs are never reused, so the epoch distinguishes this attempt from other writes.
            found = await self._lookup.find(view, key, everywhere=True, deadline=deadline)
            if found.record is not None and found.record.epoch == failed.epoch:
                return found.record
            if failed.epoch in found.dead or failed.nowhere:
                return await write()
            raise

    async def _repair_parts(
        self,
        view: SetView,
        k: int,
        parts: Sequence[StoredPart],
        failed: ShardsMissing,
        deadline: float,
    ) -> None:
        """Repairs every part on every drive that is missing it, as far as the deadline allows."""
        limit = asyncio.Semaphore(PART_REPAIR_CONCURRENCY)

        async def one(stored: StoredPart) -> None:
            key, part = stored
            async with limit:
                layout = part.layout(k)
                check = drive_ops.ShardCheck(part.data_id, layout.shard_file_bytes)
                until = min(deadline, self._clock.monotonic() + SYNC_BUDGET_S)
                checks = dict.fromkeys(failed.slots, check)
                there = await self._repairer.run_one_op_per_slot(view, checks, until)
                missing = [s for s in checks if not isinstance(there.get(s), drive_ops.ByteCount)]
                if missing:
                    await self._repairer.repair(view, key, missing, deadline=deadline)

        outcomes = await asyncio.gather(
            *(one(stored) for stored in parts if stored[1].size), return_exceptions=True
        )
        for outcome in outcomes:
            if isinstance(outcome, HoldfastError):
                raise OutcomeUnknown(
                    f"parts are missing on too many drives and cannot be repaired now: {outcome}"
                ) from failed
            if outcome is not None:
                raise outcome
