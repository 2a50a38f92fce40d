"""Detects lost writes on a drive by checking its last acknowledged write (watermark), and stores those of others.

A drive's watermark is the RocksDB sequence number of its last acknowledged write, and the other nodes of its set
store it. A catalog with a damaged log, or one restored from a backup, opens without error but lacks writes. So
after a node starts, its drives serve no keys until the other nodes have responded (tests/model/watermark_model.py).

Sequence numbers continue after a rollback, so each watermark names a drive incarnation. The drive lists its
incarnations with the last number of each. If another node reports an unknown incarnation or a higher number, the
drive has rolled back. It records that durably and stops serving.
"""

from __future__ import annotations

import os
from collections.abc import Iterable

import msgspec

from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault, Watermark
from node.base.protocol.watermarks import Watermarks
from node.storage_engine.ack_record import AckRecord
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.rocksdb import RocksDatabase
from node.storage_engine.errors import DriveError

DRIVE_INCARNATIONS_KEPT = 1000  # watermarks of older incarnations are ignored
ROW_INCARNATIONS = row_format.META + b"openings"
ROW_WATERMARKS = row_format.META + b"watermarks"
ROW_SALVAGED = row_format.META + b"salvaged"  # until the next rollback check has passed

_NO_INCARNATION = 0

_encoder = msgspec.msgpack.Encoder()
_incarnations = msgspec.msgpack.Decoder(tuple[tuple[int, int], ...])
_watermarks = msgspec.msgpack.Decoder(tuple[Watermark, ...])


class WatermarkStore:
    """Checks this drive's watermark and stores those of other drives. Used by the serving thread only."""

    def __init__(
        self, catalog: Catalog, drive_id: bytes, ack_record: AckRecord, initial_sequence: int
    ) -> None:
        """`initial_sequence` is the catalog's sequence number before this process wrote anything."""
        self._catalog = catalog
        self._drive_id = drive_id
        self._ack_record = ack_record
        self.checks_own = True  # an emptied top slot keeps its id, but not its incarnations
        self._known = Watermarks(self._load_watermarks())
        self._was_salvaged = catalog.get(ROW_SALVAGED) is not None
        before = _decode_incarnation_history(catalog.get(ROW_INCARNATIONS))
        self._is_other_copy = bool(before) and ack_record.detect_other_copy(before[-1][0])
        # A restarted drive process continues the incarnation.
        if ack_record.has_passed_rollback_check and before:
            self.incarnation = before[-1][0]
            self._ends = dict(before[:-1])
            return
        self.incarnation = int.from_bytes(os.urandom(7), "big")
        ended = list(before[:-1])
        ended += [(name, initial_sequence) for name, _ in before[-1:]]
        kept = [*ended, (self.incarnation, initial_sequence)][-DRIVE_INCARNATIONS_KEPT:]
        self._ends = dict(kept[:-1])
        catalog.put_with_checksum(ROW_INCARNATIONS, _encoder.encode(kept))
        catalog.write_pending_batch()
        catalog.engine.sync_wal()
        ack_record.record_incarnation(self.incarnation)

    def _load_watermarks(self) -> tuple[Watermark, ...]:
        row = self._catalog.get(ROW_WATERMARKS)
        if row is None:
            return ()
        try:
            return _watermarks.decode(row_format.verify_checksum(ROW_WATERMARKS, row))
        except DriveError, msgspec.MsgspecError:
            return ()  # other drives also store them

    def store_watermarks(self, op: drive_ops.StoreWatermarks) -> tuple[drive_ops.Reply, bool]:
        """Handles StoreWatermarks. Raises DriveError(ROLLED_BACK) if a watermark is ahead of this drive."""
        self._is_other_copy &= not op.include_others
        if self._is_other_copy:  # the error makes the node begin again, as with a new drive
            raise DriveError(DriveFault.REBUILDING, "another copy of the drive is at its path")
        others = [mark for mark in op.watermarks if mark.drive != self._drive_id]
        for mark in op.watermarks:
            if mark.drive == self._drive_id and self.checks_own:
                self._check_own_watermark(mark)
        if self._known.add_all(others):
            self._catalog.put_with_checksum(ROW_WATERMARKS, _encoder.encode(tuple(self._known)))
        if op.pass_rollback_check:
            if self._was_salvaged:
                self._catalog.delete(ROW_SALVAGED)
            self._ack_record.mark_rollback_check_passed()
        mine = Watermark(self._drive_id, self.incarnation, self._ack_record.acknowledged)
        known = tuple(self._known) if op.include_others else ()
        return drive_ops.RollbackStatus(
            self._ack_record.has_passed_rollback_check, mine, known
        ), False

    def _check_own_watermark(self, mark: Watermark) -> None:
        if mark.incarnation == self.incarnation:
            return
        knew = self._ends.get(mark.incarnation)
        if knew is None and len(self._ends) >= DRIVE_INCARNATIONS_KEPT - 1:
            return  # older than every listed incarnation
        if knew is not None and mark.number <= knew:
            return
        if self._was_salvaged:  # the salvage has reported any loss
            self._ends[mark.incarnation] = mark.number
            kept = [*self._ends.items(), (self.incarnation, 0)][-DRIVE_INCARNATIONS_KEPT:]
            self._catalog.put_with_checksum(ROW_INCARNATIONS, _encoder.encode(kept))
            return
        mark_rolled_back(self._catalog.engine)
        lost = "all writes since its last start" if knew is None else f"{mark.number - knew} writes"
        raise rolled_back_error(lost, condemns=True)


def _decode_incarnation_history(value: bytes | None) -> tuple[tuple[int, int], ...]:
    if value is None:
        return ()
    return _incarnations.decode(row_format.verify_checksum(ROW_INCARNATIONS, value))


def mark_rolled_back(engine: RocksDatabase) -> None:
    """Sets the rollback flag durably."""
    row = row_format.ROW_ROLLED_BACK
    engine.write({row: row_format.append_checksum(row, b"")}, {})
    engine.sync_wal()


def mark_salvaged(engine: RocksDatabase) -> None:
    """Makes the next incarnation adopt its peers' watermarks, because a new catalog restarts the sequence numbers."""
    engine.write({ROW_SALVAGED: row_format.append_checksum(ROW_SALVAGED, b"")}, {})


def accept_lost_writes(engine: RocksDatabase, marks: Iterable[Watermark]) -> None:
    """Accepts the data loss by raising the recorded ends to `marks` and clearing the rollback flag."""
    before = _decode_incarnation_history(engine.get(ROW_INCARNATIONS))
    ends = dict(before[:-1]) | {name: engine.latest_sequence_number() for name, _ in before[-1:]}
    for mark in marks:
        ends[mark.incarnation] = max(mark.number, ends.get(mark.incarnation, 0))
    # The last entry is the open incarnation.
    kept = [*ends.items(), (_NO_INCARNATION, 0)][-DRIVE_INCARNATIONS_KEPT:]
    history = row_format.append_checksum(ROW_INCARNATIONS, _encoder.encode(kept))
    engine.write({row_format.ROW_ROLLED_BACK: None, ROW_INCARNATIONS: history}, {})
    engine.sync_wal()


def rolled_back_error(lost: str = "writes", *, condemns: bool = False) -> DriveError:
    """Returns the error for a drive that lost acknowledged writes and could contradict its earlier replies."""
    return DriveError(
        DriveFault.ROLLED_BACK,
        f"it lost acknowledged writes ({lost}): its log is damaged, it was restored from an "
        "older copy, or the device loses synced data",
        condemns=condemns,
    )
