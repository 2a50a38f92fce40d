"""How far drives had come: what this one remembers of others, and whether they vouch for this one.

Theory of operation (node.cluster.rollback_check; checked in tests/model/watermark_model.py). RocksDB numbers the writes
of a catalog. The number of the last one that a drive acknowledged is its watermark, and the other nodes of its set
remember it. A catalog whose log is damaged, or that was put back from an older copy, opens without an error and
knows less. So a drive that a new process of its node opens answers no question about keys until the node has heard
the others.

Numbers go on after such an opening, so a watermark names the opening that it belongs to. The drive keeps a list of
its openings, and how much it knew at the end of each. It has forgotten something where the others remember an
opening that is not in the list, or a higher number than its end. Then that is written down, and the drive never
answers again.
"""

from __future__ import annotations

import os
from collections.abc import Iterable

import msgspec

from node.protocol import drive_ops
from node.protocol.drive_ops import DriveFault, Watermark
from node.protocol.watermarks import Watermarks
from node.storage_engine.ack_record import AckRecord
from node.storage_engine.catalog import rows
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.engine import Engine
from node.storage_engine.faults import DriveError

DRIVE_INCARNATIONS_KEPT = 1000  # of each drive: what others remember of earlier ones says nothing
ROW_INCARNATIONS = rows.META + b"openings"
ROW_WATERMARKS = rows.META + b"watermarks"

_NO_INCARNATION = 0

_encoder = msgspec.msgpack.Encoder()
_incarnations = msgspec.msgpack.Decoder(tuple[tuple[int, int], ...])
_watermarks = msgspec.msgpack.Decoder(tuple[Watermark, ...])


class WatermarkStore:
    """Of one open drive. Only the serving thread calls in here."""

    def __init__(
        self, catalog: Catalog, drive_id: bytes, ack_record: AckRecord, found: int
    ) -> None:
        """`found`: number of the last write before this process wrote anything."""
        self._catalog = catalog
        self._drive_id = drive_id
        self._ack_record = ack_record
        self._known = Watermarks(self._stored())
        row = catalog.get(ROW_INCARNATIONS)
        before = () if row is None else _incarnations.decode(rows.unseal(ROW_INCARNATIONS, row))
        if ack_record.rollback_checked and before:  # the same opening goes on, in another process
            self.incarnation = before[-1][0]
            self._ends = dict(before[:-1])
            return
        self.incarnation = int.from_bytes(os.urandom(7), "big")
        ended = list(before[:-1])
        ended += [(name, found) for name, _ in before[-1:]]
        kept = [*ended, (self.incarnation, found)][-DRIVE_INCARNATIONS_KEPT:]
        self._ends = dict(kept[:-1])
        catalog.put(ROW_INCARNATIONS, rows.seal(ROW_INCARNATIONS, _encoder.encode(kept)))
        catalog.write_out()
        catalog.engine.flush()

    @property
    def rollback_checked(self) -> bool:
        return self._ack_record.rollback_checked

    def _stored(self) -> tuple[Watermark, ...]:
        row = self._catalog.get(ROW_WATERMARKS)
        if row is None:
            return ()
        try:
            return _watermarks.decode(rows.unseal(ROW_WATERMARKS, row))
        except (DriveError, msgspec.MsgspecError):
            return ()  # the other drives have theirs

    def remember(self, op: drive_ops.Remember) -> tuple[drive_ops.Reply, bool]:
        """DriveError(FORGETFUL) where this drive had come further than it knows."""
        others = [mark for mark in op.watermarks if mark.drive != self._drive_id]
        for mark in op.watermarks:
            if mark.drive == self._drive_id:
                self._check_own_watermark(mark)
        news = self._known.learn_all(others)
        if news:
            encoded = _encoder.encode(tuple(self._known))
            self._catalog.put(ROW_WATERMARKS, rows.seal(ROW_WATERMARKS, encoded))
        if op.pass_rollback_check:
            self._ack_record.pass_rollback_check()
        mine = Watermark(self._drive_id, self.incarnation, self._ack_record.acknowledged)
        known = tuple(self._known) if op.include_others else ()
        return drive_ops.Remembered(self.rollback_checked, mine, known), False

    def _check_own_watermark(self, mark: Watermark) -> None:
        engine = self._catalog.engine
        if mark.incarnation == self.incarnation:
            return
        knew = self._ends.get(mark.incarnation)
        if knew is None and len(self._ends) >= DRIVE_INCARNATIONS_KEPT - 1:
            return  # from before all that the list has
        if knew is not None and mark.number <= knew:
            return
        engine.write({rows.ROW_ROLLED_BACK: rows.seal(rows.ROW_ROLLED_BACK, b"")}, {})
        engine.flush()
        lost = "all since its last start" if knew is None else f"{mark.number - knew} writes"
        raise rolled_back_error(lost, condemns=True)


def accept_rollback(engine: Engine, marks: Iterable[Watermark]) -> None:
    """Somebody has decided that the catalog is as good as it gets: what these say is missing counts as known."""
    row = engine.get(ROW_INCARNATIONS)
    openings = () if row is None else _incarnations.decode(rows.unseal(ROW_INCARNATIONS, row))
    ends = dict(openings[:-1]) | {name: engine.sequence() for name, _ in openings[-1:]}
    for mark in marks:
        ends[mark.incarnation] = max(mark.number, ends.get(mark.incarnation, 0))
    kept = [*ends.items(), (_NO_INCARNATION, 0)][
        -DRIVE_INCARNATIONS_KEPT:
    ]  # the last one has not ended
    engine.write(
        {
            rows.ROW_ROLLED_BACK: None,
            ROW_INCARNATIONS: rows.seal(ROW_INCARNATIONS, _encoder.encode(kept)),
        },
        {},
    )
    engine.flush()


def rolled_back_error(lost: str = "writes", *, condemns: bool = False) -> DriveError:
    """Of a drive that has lost what it acknowledged: its next answer could contradict an earlier one."""
    return DriveError(
        DriveFault.ROLLED_BACK,
        f"it has forgotten what it had acknowledged ({lost}): its log is damaged, an older copy lies there, or the "
        "device loses what it reports as synced. It is made a new drive as soon as the others of its set can fill it",
        condemns=condemns,
    )
