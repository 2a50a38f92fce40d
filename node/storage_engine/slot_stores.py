"""Opens, creates and drops the stores of a drive's slots, as its format.json demands (decision 0057).

A change has three steps, and is repeated after a crash. The slot record names the dropped and the new slots as
disposable. Their folders are discarded, and the new ones created. They serve once the record lists them.

A damaged slot is left as it is and reported, while the others serve. The drive fails only if none of them is intact.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Iterable
from functools import partial

from msgspec.structs import replace

from node.base.limits import KIB
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine import drive_reset, folder_files, format_copy
from node.storage_engine.ack_record import AckRecord
from node.storage_engine.catalog.rocksdb import CatalogLockedError
from node.storage_engine.drive_opening import DriveOptions, hold_directory_lock
from node.storage_engine.drive_resources import DriveResources
from node.storage_engine.errors import (
    CATALOG_DAMAGE,
    DriveError,
    UnsupportedCatalogError,
    release_frames,
)
from node.storage_engine.slot_list import SlotList, parse_slot_list
from node.storage_engine.slot_record import SlotRecord, find_predecessor, read_slot_record
from node.storage_engine.store import DriveStore, ReplyChannel, log_for_drive
from node.storage_engine.superseded_slot import find_superseded_folder

CLOSE_S = 2.0
_EMPTY_SLOT_BYTES, _EMPTY_SLOT_INODES = 1280 * KIB, 280  # mostly the shard folders
_REOPEN_EVERY_CHECKS = 4
Lock = contextlib.AbstractContextManager[object]


class SlotStores:
    """The stores of an open drive. `by_id` changes only under the serving lock."""

    def __init__(
        self,
        options: DriveOptions,
        data: bytes,
        shared: DriveResources,
        replies: ReplyChannel,
        ack_record: AckRecord,
    ) -> None:
        self.drive_id = folder_files.parse_drive_id(data)
        self.shared = shared
        self.by_id: dict[bytes, DriveStore] = {}
        self.last_opened = b""
        self.lacks_space = False  # the last reconciliation must be repeated
        self._options = options
        self._path = options.path
        self._replies = replies
        self._ack_record = ack_record
        self._checks = 0
        self._unopened: dict[bytes, DriveError] = {}  # changes like `by_id`
        self._folder_lock = contextlib.ExitStack()  # held while the top store does not hold it
        self.set_format(data)

    def set_format(self, data: bytes) -> None:
        """Call `reconcile` next if there is a `listed`."""
        self._format = data
        self.listed = parse_slot_list(data)
        if self.listed:
            self.shared.space.expect_moves(self.listed.placement, self.listed.incoming_bytes)
        self.shared.slot_count = max(1, len(self.listed.serving)) if self.listed else 1
        self.shared.space.expect_slots(self.shared.slot_count)

    @property
    def top(self) -> DriveStore | None:
        """The top store, unless it cannot be opened or is being emptied."""
        return self.by_id.get(self.drive_id)

    def open(self, *, fresh: bool, first: bytes) -> None:
        """Raises DriveError. `first` failed last time, so a retry does not begin new incarnations of the others."""
        lock, top = contextlib.nullcontext(), self.drive_id
        serving, is_top_dropped = [top], False
        if self.listed is not None:
            _, record = self._plan(self.listed)
            serving = [each for each in self.listed.serving if each in record.slots]
            is_top_dropped = top not in record.slots
        self._lock_folder()
        for slot_id in sorted(serving, key=lambda each: (each != first, each != top)):
            self._try_opening(slot_id, lock, fresh=fresh and slot_id == top)
        if top not in serving and not self.find_corruption():
            self._try_opening(top, lock, fresh=fresh)
            error = self._unopened.get(top)
            if is_top_dropped and error is not None and error.fault in CATALOG_DAMAGE:
                self._add(self._create_store(top), lock)
        if (error := self.find_corruption()) is not None:
            raise error
        self.reconcile(lock, retries=False)

    def _lock_folder(self) -> None:
        self._folder_lock.enter_context(hold_directory_lock(self._path))

    def _try_opening(self, slot_id: bytes, lock: Lock, *, fresh: bool = False) -> None:
        """Records the damage if the slot does not open. Raises DriveError if the cause is not in the slot."""
        self.last_opened = slot_id
        if slot_id == self.drive_id:
            self._folder_lock.close()
        try:
            self._add(self._open_store(slot_id, fresh=fresh), lock)
        except DriveError as error:
            if error.lacks_space or isinstance(error, CatalogLockedError | UnsupportedCatalogError):
                raise
            with lock:
                self._unopened[slot_id] = error
            if slot_id == self.drive_id:
                self._lock_folder()

    def close(self) -> None:
        for store in reversed(self.by_id.values()):
            store.close_or_log(CLOSE_S)
        self._folder_lock.close()

    def close_for_reopening(self) -> None:
        """Closes the drive in a process that continues, so its threads must end too."""
        self._remove(list(self.by_id), contextlib.nullcontext())
        self._folder_lock.close()
        self.shared.threads.stop()

    def run_upkeep(self) -> None:
        """Every health check calls this. Idle slots take turns, so that more of them wake no more threads."""
        self._checks += 1
        for number, store in enumerate(self.by_id.values()):
            store.run_upkeep(has_turn=number == self._checks % len(self.by_id))

    def list_damage(self) -> dict[bytes, DriveError]:
        """Returns the errors by slot id, also that of a top slot in no set. Needs the serving lock."""
        stores = self.by_id.items()
        return self._unopened | {each: e for each, s in stores if (e := s.corruption_error)}

    def find_corruption(self) -> DriveError | None:
        """Returns an error if no intact slot is left. A rollback comes first, because it can be accepted."""
        if any(each.is_intact_member for each in self.by_id.values()):
            return None
        errors = self.list_damage().values()
        return min(errors, key=lambda e: e.fault is not DriveFault.ROLLED_BACK, default=None)

    @property
    def is_retry_due(self) -> bool:
        """Whether to repeat `reconcile`, because space may have been freed or a slot put back."""
        has_unopened = bool(self.listed and self._unopened.keys() & self.listed.serving)
        return self.lacks_space or (has_unopened and not self._checks % _REOPEN_EVERY_CHECKS)

    # ---- following the layout ----
    def reconcile(self, serving_lock: Lock, *, retries: bool = True) -> None:
        """Does no I/O under the lock. A DriveError must fail the drive."""
        if (listed := self.listed) is None:
            return
        stored, record = self._plan(listed)
        serving = [each for each in listed.serving if each in record.slots]
        with serving_lock:
            if self.top is not None:
                self.top.set_serving(self.drive_id in serving)
            for slot_id in self._unopened.keys() - {self.drive_id, *serving}:
                del self._unopened[slot_id]
        self._remove(sorted(self.by_id.keys() - {self.drive_id, *serving}), serving_lock)
        self._ack_record.keep_slots(record.slots)
        for slot_id in serving:
            # It was damaged, or an older format.json did not list it.
            if slot_id not in self.by_id and (retries or slot_id not in self._unopened):
                self._try_opening(slot_id, serving_lock)
        try:
            if record != stored:
                self._save(record)
            self._replace_disposable_slots(record, listed, serving_lock)
        except DriveError as error:
            if not error.lacks_space or not (self.top or self.drive_id in self._unopened):
                raise
            if not self.lacks_space:
                log_for_drive(
                    self._path, f"slot changes postponed until there is space: {error.detail}"
                )
            self.lacks_space = True
        else:
            self.lacks_space = False

    def _plan(self, listed: SlotList) -> tuple[SlotRecord, SlotRecord]:
        stored = read_slot_record(self._path, self.drive_id)
        return stored, stored.apply(listed, folder_files.list_slot_folders(self._path))

    def _replace_disposable_slots(self, record: SlotRecord, listed: SlotList, lock: Lock) -> None:
        missing = record.list_missing(listed)
        if dropped := record.disposable - {self.drive_id, *missing}:
            gone = set(filter(self._try_discarding, sorted(dropped)))
            self._save(record := replace(record, disposable=record.disposable - gone))
        # The top comes first, because the new slots may need its space.
        for slot_id in sorted(
            record.disposable - dropped, key=lambda each: (each != self.drive_id, each)
        ):
            created = {slot_id: listed.serving[slot_id].since} if slot_id in missing else {}
            record = replace(
                record, slots=record.slots | created, disposable=record.disposable - {slot_id}
            )
            self._remove(self.by_id.keys() & {slot_id}, lock)
            store = self._create_store(slot_id)
            store.set_serving(bool(created))
            try:
                self._save(record)
            except DriveError:
                store.detach()
                store.close_detached(CLOSE_S)
                raise
            self._add(store, lock)

    def _add(self, store: DriveStore, lock: Lock) -> None:
        with lock:
            self.by_id[store.drive_id] = store
            self._unopened.pop(store.drive_id, None)

    def _remove(self, slot_ids: Iterable[bytes], lock: Lock) -> None:
        with lock:
            stores = [self.by_id.pop(each) for each in slot_ids]
            for store in stores:
                store.detach()
        for store in stores:
            store.close_detached(CLOSE_S)

    def _require_in_place(self) -> None:
        try:
            self.shared.folder.require_in_place()
        except OSError as error:
            raise DriveError(DriveFault.WRONG_DRIVE, str(error), condemns=True) from error

    def _save(self, record: SlotRecord) -> None:
        self._require_in_place()
        self.shared.write_using_ballast(folder_files.SLOT_RECORD_NAME, record.encode())

    def _try_discarding(self, slot_id: bytes) -> bool:
        """A folder that is too damaged to be removed must not fail the drive."""
        try:
            self._discard(slot_id)
        except DriveError as error:
            if error.fault is not DriveFault.IO:
                raise
            log_for_drive(self._path, f"dropped slot {slot_id.hex()} not removed: {error.detail}")
            return False
        return True

    def _discard(self, slot_id: bytes) -> None:
        self._require_in_place()
        discard = partial(drive_reset.discard_slot, self._path, self.drive_id, slot_id)
        self.shared.ballast.shrink_until_done(discard)

    def _create_store(self, slot_id: bytes) -> DriveStore:
        if slot_id != self.drive_id:
            self._discard(slot_id)
            self.shared.space.use_reserve(_EMPTY_SLOT_BYTES, inodes=_EMPTY_SLOT_INODES)
            folder_files.create_slot_folder(self._path, slot_id)
            return self._open_store(slot_id, fresh=True, is_new_slot=True)
        self._folder_lock.close()
        with hold_directory_lock(self._path):
            self._discard(slot_id)
        store = self._open_store(slot_id, fresh=True, is_new_slot=True)
        format_copy.save_format_copy(self._path, self._format)
        return store

    def _open_store(self, slot_id: bytes, *, fresh: bool, is_new_slot: bool = False) -> DriveStore:
        is_top, data = slot_id == self.drive_id, self._format
        if not is_top and slot_id not in folder_files.list_slot_folders(self._path):
            raise DriveError(DriveFault.CORRUPT, f"{folder_files.SLOTS}/{slot_id.hex()} is missing")
        superseded = None if is_top else find_superseded_folder(self._path, data, slot_id)
        options = dataclasses.replace(
            self._options,
            path=folder_files.slot_path(self._path, self.drive_id, slot_id),
            no_parity=folder_files.has_no_parity(data, slot_id),
            starts_with_segments=is_new_slot,
        )
        try:
            store = DriveStore(
                options,
                slot_id,
                self.shared,
                self.by_id,
                self._replies,
                self._ack_record if is_top else self._ack_record.for_slot(slot_id),
                slot=folder_files.parse_slot(data, slot_id),
                new_cluster=not (is_new_slot or folder_files.is_cluster_bootstrapped(data)),
                fresh=fresh,
            )
        except DriveError as error:
            release_frames(error)
            if not is_top:
                error.detail = f"{folder_files.SLOTS}/{slot_id.hex()}: {error.detail}"
            raise
        if not is_top:
            retired = f"{self._path}/{folder_files.RETIRED}"
            store.files.retired_path = superseded or find_predecessor(retired, data, slot_id)
        return store
