"""Executes the drive operations that start, checkpoint and finish a rebuild (node.services.repair.rebuild)."""

from __future__ import annotations

from itertools import islice

from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.row_format import ROW_REBUILD_CHECKPOINT
from node.storage_engine.errors import DriveError

OpResult = tuple[drive_ops.Reply, bool]


class RebuildOps:
    """Handles the rebuild operations of one open catalog."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._was_checkpoint_loaded = False

    def adopt_view(self, op: drive_ops.AdoptView) -> OpResult:
        catalog = self._catalog
        if op.view > catalog.view:
            catalog.view = op.view
            catalog.put_number(row_format.ROW_VIEW, op.view)
            catalog.mark_unsynced(row_format.ROW_VIEW)
        catalog.write_pending_batch()
        rows = catalog.scan_rows(row_format.BUCKET, op.after.encode())
        fences = tuple(
            (row[1:].decode(), row_format.decode_bucket_generation(row, value))
            for row, value in islice(rows, max(op.limit, 0))
        )
        more = next(rows, None) is not None
        keys = catalog.engine.estimate_key_count()
        state = drive_ops.FenceState(catalog.floor, fences, more, keys, catalog.view)
        return state, catalog.has_unsynced_rows()

    def load_checkpoint(self, _op: drive_ops.LoadRebuildCheckpoint) -> OpResult:
        value = self._catalog.get(ROW_REBUILD_CHECKPOINT)
        self._was_checkpoint_loaded = True
        if value is None:
            return drive_ops.RebuildCheckpoint(), False
        try:
            return row_format.decode_rebuild_checkpoint(ROW_REBUILD_CHECKPOINT, value), False
        except DriveError:
            return drive_ops.RebuildCheckpoint(), False  # only progress is lost; the scan restarts

    def save_checkpoint(self, op: drive_ops.SaveRebuildCheckpoint) -> OpResult:
        """Stores the checkpoint behind its keys in the log, so a power failure cannot keep it and lose them."""
        catalog = self._catalog
        if catalog.rebuilding:
            self._check_checkpoint_was_loaded()
            value = row_format.encode(ROW_REBUILD_CHECKPOINT, op.checkpoint)
            catalog.put(ROW_REBUILD_CHECKPOINT, value)
        return drive_ops.Done(), True

    def finish_rebuild(self, op: drive_ops.FinishRebuild) -> OpResult:
        catalog = self._catalog
        if not catalog.rebuilding:
            return drive_ops.Done(), catalog.has_unsynced_rows()
        if op.checkpointed:
            self._check_checkpoint_was_loaded()
        catalog.advance_epoch_floor(op.floor)
        catalog.delete(row_format.ROW_REBUILDING)
        catalog.delete(ROW_REBUILD_CHECKPOINT)
        catalog.rebuilding = False
        return drive_ops.Done(), True

    def _check_checkpoint_was_loaded(self) -> None:
        if not self._was_checkpoint_loaded:
            raise DriveError(DriveFault.NOT_FOUND, "the drive was reopened during its rebuild")
