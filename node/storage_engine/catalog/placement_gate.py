"""Refuses the operations of coordinators whose placement is outdated (decision 0013).

The drive remembers the newest placement and seal that any request has carried. It runs operations in order, and
replies only once both are durable, so any reply proves that no refused kind of operation can follow it.
"""

from __future__ import annotations

from collections.abc import Callable

from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.catalog.batched_ops import OpResult
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.row_format import ROW_PLACEMENT, ROW_SEALED
from node.storage_engine.errors import DriveError


class PlacementGate:
    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._sender = 0  # the placement of the running operation

    def run_placed_op(
        self, run: Callable[[drive_ops.DriveOp], OpResult | None], placed: drive_ops.Placed
    ) -> OpResult:
        """Adopts the sender's placement and seal, and passes the operation to `run`, which calls `check`."""
        catalog = self._catalog
        if placed.placement > catalog.placement or placed.sealed > catalog.sealed:
            catalog.placement = max(catalog.placement, placed.placement)
            catalog.sealed = max(catalog.sealed, placed.sealed)
            catalog.put_number(ROW_PLACEMENT, catalog.placement)
            catalog.put_number(ROW_SEALED, catalog.sealed)
            catalog.mark_unsynced(ROW_PLACEMENT)
        self._sender, catalog.is_move = placed.placement, placed.is_move
        try:
            result = run(drive_ops.decode_op(placed.op))
        finally:
            self._sender, catalog.is_move = 0, False
        if result is None:
            raise DriveError(DriveFault.BAD_REQUEST, "only catalog operations name a placement")
        return result[0], result[1] or catalog.is_unsynced(ROW_PLACEMENT)

    def check(self, op: drive_ops.DriveOp) -> None:
        catalog, kind = self._catalog, type(op)
        if (self._sender < catalog.placement and kind in drive_ops.NEED_NEWEST_PLACEMENT) or (
            self._sender < catalog.sealed and kind in drive_ops.NEED_UNSEALED_PLACEMENT
        ):
            raise DriveError(DriveFault.OLD_PLACEMENT, "the sender's layout is outdated")
