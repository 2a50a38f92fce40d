"""Checks and removes pages of tombstones for the collector (node.services.repair.tombstones.collector).

The drive itself vouches for the grace period, so the collector need not remember a tombstone while it waits. A
tombstone's index row has the wall-clock time at which the drive accepted it. That gives its age only if the clock has
not been set since, so no tombstone counts as old for one grace period after a step of the clock or a restart.
"""

from __future__ import annotations

from collections.abc import Callable

from node.base.limits import COLLECT_GRACE_S
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol.drive_ops import DriveFault, TombstoneState
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.key_ops import KeyOps, OpResult
from node.storage_engine.errors import DriveError

CLOCK_STEP_S = 1.0  # a smaller change of the wall clock is tolerated


class TombstoneOps:
    """Handles CheckTombstoneAges and PurgeTombstones."""

    def __init__(self, catalog: Catalog, keys: KeyOps, monotonic: Callable[[], float]) -> None:
        self._catalog = catalog
        self._keys = keys
        self._monotonic = monotonic
        self._steady_since = monotonic()
        self._clock_offset_s = catalog.wall() - self._steady_since
        catalog.read_tombstone_clock = self._read_wall_clock

    def check_ages(self, op: drive_ops.CheckTombstoneAges) -> OpResult:
        reply, wait = self._keys.report_tombstone_states(op)
        assert isinstance(reply, drive_ops.TombstoneStates)
        old_before_s = self._read_wall_clock() - COLLECT_GRACE_S - 2 * CLOCK_STEP_S
        is_steady = self._monotonic() - self._steady_since >= COLLECT_GRACE_S
        kinds, alone = bytearray(reply.kinds), int(TombstoneState.ALONE)
        for index, (key, _) in enumerate(op.tombstones):
            if kinds[index] == alone and not (is_steady and self._is_older(key, old_before_s)):
                kinds[index] = TombstoneState.YOUNG
        return drive_ops.TombstoneStates(bytes(kinds)), wait

    def purge(self, op: drive_ops.PurgeTombstones) -> OpResult:
        catalog = self._catalog
        if catalog.rebuilding:  # a floor would make it refuse the versions that it has yet to get
            raise DriveError(DriveFault.REBUILDING, "this drive was replaced and is being rebuilt")
        # The floor rises first and regardless of what this drive holds, so that all drives get the same one.
        highest = max((epoch for _, epoch in op.tombstones), default=ep.ZERO)
        if highest > catalog.floor:
            catalog.advance_epoch_floor(ep.round_up_floor(highest))
        return self._keys.purge_tombstones(op.tombstones)

    def _is_older(self, key: bytes, before_s: float) -> bool:
        row = row_format.TOMBSTONE + key
        value = self._catalog.get(row)
        try:
            if value is not None:
                return row_format.decode_timestamp(row, value) <= before_s
        except DriveError:
            pass
        self._catalog.index_tombstone(key, known=value is not None)  # the period starts again
        return False

    def _read_wall_clock(self) -> float:
        wall_s, now = self._catalog.wall(), self._monotonic()
        if abs(wall_s - now - self._clock_offset_s) > CLOCK_STEP_S:
            self._clock_offset_s, self._steady_since = wall_s - now, now
        return wall_s
