"""A drive's catalog in use: rows, the batch being gathered over them, and what is kept in memory.

Theory of operation. Everything that arrived in one read of the socket is applied in order to an
overlay and becomes one atomic RocksDB batch (`write_out`). A batch has a sequence number; the syncer
raises `durable` to the last batch that was written before its flush began. A row that a synced verb
changed is marked with the number of its batch: an answer that names such a row waits until `durable`
has reached it, so no answer ever tells what a power-off would forget. Decided flags, discards and
queue rows are not marked: they are facts about the world that hold even if this drive forgets them.

Only the serving thread calls in here, but for `durable`, which the syncer writes, and `add_staged`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from operator import attrgetter

from node.protocol import drive_ops
from node.protocol import epoch as ep
from node.protocol import record as rec
from node.protocol.drive_ops import DriveFault
from node.protocol.register import Entry, Register
from node.storage_engine.catalog import rows
from node.storage_engine.catalog.engine import Engine
from node.storage_engine.catalog.usage_counters import UsageCounters
from node.storage_engine.faults import DriveError

DRIVE_REGISTERS_KEPT = 1024  # that a drive keeps decoded, since the next verb will be about them

# What happens to shard files: (data id, new row, staged used up).
References = list[tuple[bytes, rows.DataRow | None, bool]]
MAX_KEY_BYTES = 4096
_UNSYNCED = 1024  # rows; so many are looked through now and then
_payload = attrgetter("payload")
_NOTHING = Register()  # of a key that is not known


class Catalog:
    """The rows of one drive. Loads its in-memory sets when made; raises DriveError(CORRUPT)."""

    def __init__(
        self,
        engine: Engine,
        drive_id: bytes,
        wall: Callable[[], float],
        *,
        new_cluster: bool = True,
        fresh: bool = True,
    ) -> None:
        """`new_cluster`: the cluster is being formed, so an empty catalog is one that missed nothing.

        `fresh`: the drive was just formatted; later an empty catalog is one that has lost everything.
        """
        self.engine = engine
        self.wall = wall
        self.in_doubt: dict[bytes, dict[bytes, float]] = {}
        # Keys that held nothing else when this epoch was accepted: nothing goes when it is decided.
        self.alone: dict[bytes, tuple[bytes, rec.Counted]] = {}
        self.queue_depth = 0
        self.tombstones = 0
        self.scrub = drive_ops.ScrubState()
        self.generations: dict[bytes, int] = {}
        self.staged: dict[bytes, rows.StagedRow] = {}
        self.floor = ep.ZERO
        self.view = 0
        self.unlinks: list[bytes] = []  # files that go once the batch is durable
        self.durable = 0
        self.written = 0
        self._rows: dict[bytes, bytes | None] = {}
        self._shards: dict[bytes, bytes | None] = {}
        self.cached_registers: dict[bytes, Register] = {}
        self._unsynced: dict[bytes, int] = {}
        self._unsynced_most = _UNSYNCED  # then those that are durable by now are forgotten
        self.marked = 0  # the last batch with a marked row
        self.tallies = UsageCounters(self)
        self.was_clean = self._open(drive_id, new_cluster, fresh=fresh)
        self.filling = self.get(rows.ROW_REBUILDING) is not None
        self._load()

    # ---- opening and closing ---------------------------------------------------------------------
    def _open(self, drive_id: bytes, new_cluster: bool, *, fresh: bool) -> bool:
        known = self.get(rows.ROW_DRIVE)
        if known is None:
            if self.get(rows.ROW_FORMAT) is not None or not fresh:
                raise DriveError(
                    DriveFault.CORRUPT,
                    "the catalog has lost its drive id: put it back, or take the drive as a new one "
                    "with `holdfast drive rebuild`",
                )
            self.put(rows.ROW_DRIVE, rows.seal(rows.ROW_DRIVE, drive_id))
            self.put(rows.ROW_FORMAT, rows.encode_generation(rows.ROW_FORMAT, rows.CATALOG_FORMAT))
            if not new_cluster:
                self.put(rows.ROW_REBUILDING, rows.seal(rows.ROW_REBUILDING, b""))
            self.tallies.complete()
            clean = True
        else:
            if rows.unseal(rows.ROW_DRIVE, known) != drive_id:
                raise DriveError(DriveFault.CORRUPT, "the catalog is another drive's")
            version = self.get(rows.ROW_FORMAT)
            stored = 0 if version is None else rows.decode_generation(rows.ROW_FORMAT, version)
            if not 1 <= stored <= rows.CATALOG_FORMAT:
                raise DriveError(
                    DriveFault.CORRUPT, "the catalog's format is not one of this program"
                )
            self._migrate(stored)
            clean = self.get(rows.ROW_CLEAN) is not None
        self.delete(rows.ROW_CLEAN)
        self.write_out()
        self.engine.flush()
        return clean

    def _migrate(self, stored: int) -> None:
        for version in range(stored, rows.CATALOG_FORMAT):
            STEPS[version](self)
            # Its number goes with the step: after a power-off the step is done again, or was done.
            self.put(rows.ROW_FORMAT, rows.encode_generation(rows.ROW_FORMAT, version + 1))
            self.write_out()
            self.engine.flush()

    def _load(self) -> None:
        floor = self.get(rows.ROW_FLOOR)
        if floor is not None:
            self.floor = rows.unseal(rows.ROW_FLOOR, floor)
        view = self.get(rows.ROW_VIEW)
        if view is not None:
            self.view = rows.decode_generation(rows.ROW_VIEW, view)
        for row, value in self._all(rows.IN_DOUBT):
            key, epoch = rows.split_in_doubt(row)
            self.in_doubt.setdefault(key, {})[epoch] = rows.decode_since(row, value)
        for row, value in self._all(rows.BUCKET):
            self.generations[row[1:]] = rows.decode_generation(row, value)
        for row, value in self._all(rows.STAGED):
            self.staged[row[1:]] = rows.decode_staged(row, value)
        self.queue_depth = sum(1 for _ in self._all(rows.QUEUE))
        self.tombstones = sum(1 for _ in self._all(rows.TOMBSTONE))
        self.tallies.load(self._all(rows.USAGE))
        self.scrub = self._load_scrub()

    def _load_scrub(self) -> drive_ops.ScrubState:
        row = self.get(rows.ROW_SCRUB)
        try:
            return drive_ops.ScrubState() if row is None else rows.decode_scrub(rows.ROW_SCRUB, row)
        except DriveError:
            return drive_ops.ScrubState()  # progress alone: the pass begins anew

    def restart_scrub(self) -> None:
        """A pass of the scrub is under way from the start."""
        self.scrub = drive_ops.ScrubState(started_s=self.wall(), finished_s=self.scrub.finished_s)
        self.put(rows.ROW_SCRUB, rows.encode(rows.ROW_SCRUB, self.scrub))

    def _all(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self.engine.scan(prefix, rows.after(prefix))

    def close(self, *, clean: bool) -> None:
        """The last batch; `clean`: nothing on the drive needs a sweep at the next start."""
        if clean:
            self.put(rows.ROW_CLEAN, rows.seal(rows.ROW_CLEAN, b""))
        try:
            self.write_out()
            self.engine.flush()
        finally:
            self.engine.close()

    # ---- rows ------------------------------------------------------------------------------------
    def get(self, row: bytes) -> bytes | None:
        if row in self._rows:
            return self._rows[row]
        return self.engine.get(row)

    def put(self, row: bytes, value: bytes) -> None:
        self._rows[row] = value

    def delete(self, row: bytes) -> None:
        self._rows[row] = None

    def get_shard(self, row: bytes) -> drive_ops.Shard:
        """An inline shard that has a row of its own; b"" when it is lost or rotten."""
        try:
            value = self._shards[row] if row in self._shards else self.engine.get_shard(row)
            return b"" if value is None else rows.unseal(row, memoryview(value))
        except DriveError:
            return b""  # as good as lost: the reader takes another drive's and reports this one

    def put_shard(self, row: bytes, shard: drive_ops.Shard) -> None:
        self._shards[row] = rows.seal(row, shard)

    def delete_shard(self, row: bytes) -> None:
        self._shards[row] = None

    def write_out(self) -> bool:
        """Hands the gathered batch to RocksDB; -> False when there was nothing. DriveError condemns."""
        if self.tallies.changed:
            self.tallies.write()
        if not self._rows and not self._shards:
            return False
        batch, shards = self._rows, self._shards
        self._rows, self._shards = {}, {}
        self.engine.write(batch, shards)
        self.written += 1
        return True

    # ---- what is not durable yet -----------------------------------------------------------------
    def mark(self, row: bytes) -> None:
        """The gathered batch changes this row on behalf of a synced verb."""
        if self.marked <= self.durable:
            self._unsynced.clear()
        self._unsynced[row] = self.marked = self.written + 1
        if len(self._unsynced) >= self._unsynced_most:
            durable = self.durable
            self._unsynced = {name: at for name, at in self._unsynced.items() if at > durable}
            self._unsynced_most = max(_UNSYNCED, 2 * len(self._unsynced))

    def unsynced(self, row: bytes) -> bool:
        """True when a power-off now could undo a change of this row that a synced verb made."""
        return self._unsynced.get(row, 0) > self.durable

    def anything_unsynced(self) -> bool:
        return self.marked > self.durable

    # ---- registers -------------------------------------------------------------------------------
    def load(self, key: bytes) -> Register:
        """A key's register. The payloads of its entries are rows.EntryRow."""
        if not 0 < len(key) <= MAX_KEY_BYTES:
            raise bad_key(key)
        row = rows.REGISTER + key
        value = self._rows[row] if row in self._rows else self.engine.get(row)
        if value is None:
            return _NOTHING
        data = rows.decode_register(row, value)
        in_doubt = self.in_doubt.get(key, ())
        entries = [Entry(e.epoch, e.epoch not in in_doubt, e) for e in data.entries]
        return Register(data.highest, tuple(entries))

    def committed(self, key: bytes, register: Register, epoch: bytes) -> None:
        """Stores what the commit of `epoch` made of a register."""
        self.store(key, register)
        self.mark(rows.REGISTER + key)
        since_s = self.wall()
        row = rows.in_doubt_row(key, epoch)
        self._rows[row] = rows.encode_since(row, since_s)
        self.in_doubt.setdefault(key, {})[epoch] = since_s

    def cache_register(self, key: bytes, register: Register) -> None:
        """Spares the next verb a `load`, unless the key changes first."""
        if len(self.cached_registers) >= DRIVE_REGISTERS_KEPT:
            self.cached_registers.clear()
        self.cached_registers[key] = register

    def raise_floor(self, floor: bytes) -> None:
        if floor > self.floor:
            self.floor = floor
            self.put(rows.ROW_FLOOR, rows.seal(rows.ROW_FLOOR, floor))
            self.mark(rows.ROW_FLOOR)

    def store(self, key: bytes, register: Register) -> None:
        self.cached_registers.pop(key, None)
        row = rows.REGISTER + key
        if not register.entries and register.highest <= self.floor:
            self.delete(row)
            return
        entries = tuple(map(_payload, register.entries))
        self._rows[row] = rows.encode(row, rows.RegisterRow(register.highest, entries))

    def shard_of(self, key: bytes, entry: Entry) -> drive_ops.Shard:
        field = entry.payload.shard
        if field == rows.SHARD_NONE:
            return b""
        if field == rows.SHARD_APART:
            return self.get_shard(key + entry.epoch)
        return rows.embedded(field)

    def drop_in_doubt(self, key: bytes, epoch: bytes) -> None:
        epochs = self.in_doubt.get(key)
        if epochs is None or epochs.pop(epoch, None) is None:
            return
        self.cached_registers.pop(key, None)
        if not epochs:
            del self.in_doubt[key]
            self.alone.pop(key, None)
        self._rows[rows.in_doubt_row(key, epoch)] = None

    # ---- tombstones ------------------------------------------------------------------------------
    def note_tombstone(self, key: bytes, *, known: bool) -> None:
        """A tombstone came: the collector finds it by this row. One that came again is as young as its last.

        `known`: the key has such a row. To look for one that is not there takes as long as the rest of a delete.
        """
        if not known:
            self.tombstones += 1
        row = rows.TOMBSTONE + key
        self.put(row, rows.encode_since(row, self.wall()))

    def hint_tombstone(self, key: bytes) -> None:
        """The scrub met a tombstone: one whose hint went lost has it again."""
        if self.get(rows.TOMBSTONE + key) is None:
            self.note_tombstone(key, known=False)

    def drop_tombstone(self, key: bytes) -> None:
        row = rows.TOMBSTONE + key
        if self.get(row) is not None:
            self.tombstones -= 1
            self.delete(row)

    # ---- the repair queue ------------------------------------------------------------------------
    def queued(self, key: bytes) -> rows.QueueRow | None:
        row = rows.QUEUE + key
        value = self.get(row)
        return None if value is None else self.queue_entry(row, value)

    def queue_entry(self, row: bytes, value: bytes) -> rows.QueueRow | None:
        """A rotten one is dropped: a census finds what the key lacks."""
        try:
            return rows.decode_queue(row, value)
        except DriveError:
            self.queue_depth -= 1
            self.delete(row)
            return None

    def enqueue(self, key: bytes, epoch: bytes, missed: tuple[int, ...]) -> None:
        """Adds or widens a key's repair entry; an older epoch than the queued one adds nothing."""
        old = self.queued(key)
        since_s = self.wall()
        if old is None:
            self.queue_depth += 1
        elif old.epoch > epoch:
            return
        else:
            since_s = old.since_s
            if old.epoch == epoch:
                missed = tuple(sorted({*old.missed, *missed}))
        row = rows.QUEUE + key
        self.put(row, rows.encode(row, rows.QueueRow(epoch, since_s, missed)))

    def dequeue(self, key: bytes, epoch: bytes, slots: tuple[int, ...] = ()) -> None:
        """Takes `slots` out of a key's repair entry, all of them when none are named."""
        old = self.queued(key)
        if old is None or old.epoch > epoch:
            return
        row = rows.QUEUE + key
        left = tuple(slot for slot in old.missed if slots and slot not in slots)
        if left:
            self.put(row, rows.encode(row, rows.QueueRow(old.epoch, old.since_s, left)))
        else:
            self.queue_depth -= 1
            self.delete(row)

    # ---- shard files and who refers to them --------------------------------------------------------
    def data(self, data_id: bytes) -> rows.DataRow | None:
        row = rows.DATA + data_id
        value = self.get(row)
        return None if value is None else rows.decode_data(row, value)

    def size_of(self, data_id: bytes) -> int:
        """Of a shard file that a record names; 0: nobody knows, so it is none."""
        try:
            known = self.data(data_id)
        except DriveError:
            return 0
        return 0 if known is None else known.size

    def add_staged(self, data_id: bytes, size: int) -> None:
        """A file became whole and synced. The one change that a file thread makes: in a batch of its own."""
        staged = rows.StagedRow(size, self.wall())
        row = rows.STAGED + data_id
        self.engine.write({row: rows.encode(row, staged)}, {})
        self.staged[data_id] = staged

    def drop_staged(self, data_id: bytes) -> None:
        if self.staged.pop(data_id, None) is not None:
            self.delete(rows.STAGED + data_id)

    def plan_references(
        self, added: rec.Record | None, gone: Collection[Entry], *, bare: bool = False
    ) -> References:
        """What happens to shard files when a record comes and entries go.

        DriveError(NOT_FOUND) when `added` names a file that is not here, unless it comes `bare`.
        """
        if not gone and (added is None or added.inline or not added.parts):
            return []
        delta: dict[bytes, int] = dict.fromkeys(data_ids(added), 1) if added is not None else {}
        for entry in gone:
            if entry.payload.shard or not rec.names_files(entry.payload.record):
                continue
            for data_id in data_ids(rec.decode(entry.payload.record)):
                delta[data_id] = delta.get(data_id, 0) - 1
        if not delta:
            return []
        wanted = data_ids(added) if added is not None else frozenset()
        plan: References = []
        for data_id, change in delta.items():
            known = self.data(data_id)
            staged = self.staged.get(data_id) if data_id in wanted else None
            if known is None and staged is None:
                if data_id not in wanted:
                    continue
                if not bare:
                    raise DriveError(DriveFault.NOT_FOUND, f"shard file {data_id.hex()}")
            size = staged.size if staged is not None else known.size if known is not None else 0
            references = (known.references if known is not None else 0) + change
            row = rows.DataRow(size, references) if references > 0 else None
            plan.append((data_id, row, staged is not None))
        return plan

    def apply_references(self, plan: References) -> None:
        for data_id, data, staged in plan:
            if staged:
                self.drop_staged(data_id)
            row = rows.DATA + data_id
            if data is not None:
                self.put(row, rows.encode(row, data))
            else:
                self.delete(row)
                if data_id not in self.staged:
                    self.unlinks.append(data_id)


def bad_key(key: bytes) -> DriveError:
    return DriveError(DriveFault.BAD_REQUEST, f"a key of {len(key)} bytes")


def data_ids(record: rec.Record) -> frozenset[bytes]:
    """The shard files a record names."""
    if record.inline:
        return frozenset()
    return frozenset(part.data_id for part in record.parts if part.data_id)


# From each format of the catalog to the next, by its own puts and deletes, at opening. Format 1 is the first.
STEPS: dict[int, Callable[[Catalog], None]] = {}
