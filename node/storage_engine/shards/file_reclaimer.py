"""Frees the space of a drive's deleted shard files and of its quarantine. Runs on the serving thread."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from functools import partial

from node.storage_engine import folder_files
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.errors import DriveError
from node.storage_engine.shards import orphan_sweep
from node.storage_engine.shards.deferred_unlink import DeferredUnlinks
from node.storage_engine.shards.files import ShardFiles
from node.storage_engine.steady_clock import SteadyClock


class FileReclaimer:
    """Unlinks the files that the catalog has released, including those that an earlier process left."""

    def __init__(
        self,
        path: str,
        catalog: Catalog,
        files: ShardFiles,
        space: folder_files.FreeSpace,
        keep_s: float,
    ) -> None:
        self._path = path
        self._catalog = catalog
        self._files = files
        self._space = space
        self._unlinks = DeferredUnlinks(self._keep_if_referenced, keep_s, time.monotonic)
        self._unlinking: list[bytes] = []  # handed to the file threads
        self._is_purging = False
        self._clock = SteadyClock(catalog.wall, time.monotonic)
        self.pin = self._unlinks.mark_being_read
        if catalog.file_space.released:
            # The delay starts again, so that downloads can renew the pins that the earlier process had.
            self._unlinks.add(list(catalog.file_space.released))()

    def queue_released_files(self) -> Callable[[], None]:
        """Queues the files that the last batch released. Returns a callback for when that batch is durable."""
        released, self._catalog.unlinks = self._catalog.unlinks, []
        return self._unlinks.add(released)

    def unlink_due_files(self) -> None:
        """Starts the unlinks that are due, and drops the rows of those that have finished."""
        pending = set(self._files.pending_unlinks())
        self._catalog.file_space.forget_released(d for d in self._unlinking if d not in pending)
        self._unlinking = [data_id for data_id in self._unlinking if data_id in pending]
        for data_id in self._unlinks.pop_due(space_is_low=self._space.is_low()):
            self._files.queue_unlink(data_id)
            self._unlinking.append(data_id)

    def unlink_all_files(self) -> None:
        """Unlinks every released file at once, for a clean shutdown after the final flush."""
        for data_id in (*self._files.pending_unlinks(), *self._unlinks.pop_all()):
            self._files.unlink_now(data_id)
        self._catalog.file_space.forget_released(list(self._catalog.file_space.released))

    def _keep_if_referenced(self, data_id: bytes) -> bool:
        try:
            is_referenced = self._catalog.is_file_referenced(data_id)
        except DriveError:
            is_referenced = True  # it has a row again, although a corrupt one
        if is_referenced:
            self._catalog.file_space.forget_released((data_id,))
        return is_referenced

    def find_cutoff_s(self, keep_s: float) -> float:
        """Returns the time before which a file was set aside if it has been kept for `keep_s`."""
        return self._clock.find_cutoff_s(keep_s, is_space_low=self._space.is_low())

    def start_quarantine_purge(self) -> None:
        if not self._is_purging:
            self._is_purging = True
            before_s = self.find_cutoff_s(orphan_sweep.DRIVE_QUARANTINE_KEEP_S)
            purge = partial(self._purge_quarantine, before_s)
            threading.Thread(target=purge, name="purge", daemon=True).start()

    def _purge_quarantine(self, before_s: float) -> None:
        try:
            if self._catalog.no_parity:
                orphan_sweep.purge_interrupted_uploads(self._path)
                return
            orphan_sweep.purge_quarantine(self._path, before_s, needs_space=self._needs_space)
        finally:
            self._is_purging = False

    def _needs_space(self) -> bool:
        try:
            self._space.refresh()
            return self._space.is_low()
        except DriveError:
            return False  # the health check reports it
