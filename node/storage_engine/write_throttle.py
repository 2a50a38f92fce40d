"""Slows the catalog's writes on a nearly full drive, so that deletes cannot use up the reserve.

A delete takes space before it frees any: it rewrites the key's row, shard included, in the log, in a table and in the
journal. Writers that outrun the compactions also make each one larger. If one does not fit, RocksDB stops writing.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable

from node.base.limits import KIB, MIB
from node.storage_engine.catalog.ballast import BallastFile
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.folder_files import FreeSpace
from node.storage_engine.salvage.journaled_database import JournaledDatabase

WATCH_BELOW_BYTES = 256 * MIB  # lasts until the next health check measures the free space
# Writes wait below half of the reserve, within these limits.
_LEAST_BYTES, _MOST_BYTES = 8 * MIB, 64 * MIB
# Below this, the ballast gives way. With the smallest catalog sizes, most compactions of deletes fit into 3 MiB.
_DELETE_NEEDS_BYTES, _UPLOAD_NEEDS_BYTES = 3 * MIB, 512 * KIB
_STEP_GAIN_BYTES = MIB // 2  # half of the ballast's smallest step
_CHECK_EVERY_BYTES = 64 * KIB
_MAX_WAIT_S, _POLL_S = 1.0, 0.002


class WriteThrottle:
    """Runs on the serving thread, so reads wait too. `reclaim` waits for the reclaimer, up to a timeout."""

    def __init__(
        self,
        catalog: Catalog,
        space: FreeSpace,
        ballast: BallastFile,
        reclaim: Callable[[float], None],
    ) -> None:
        self._catalog = catalog
        self._space = space
        self._ballast = ballast
        self._reclaim = reclaim
        self._unchecked_bytes = 0
        self._tombstones = catalog.tombstones

    def wait_for_space(self) -> None:
        """Lets the background work catch up before the pending batch is written. Raises DriveError."""
        pending_bytes = self._catalog.measure_pending_batch()
        self._unchecked_bytes += pending_bytes
        if self._unchecked_bytes < _CHECK_EVERY_BYTES:
            return
        self._unchecked_bytes = 0
        wanted_bytes = min(_MOST_BYTES, max(_LEAST_BYTES, self._space.reserve_bytes // 2))
        # Uploads would fill the ballast's space, which is kept for the deletes.
        is_deleting = self._catalog.tombstones != self._tombstones
        self._tombstones = self._catalog.tombstones
        needed_bytes = _DELETE_NEEDS_BYTES if is_deleting else _UPLOAD_NEEDS_BYTES
        deadline = time.monotonic() + _MAX_WAIT_S
        shrunk_at_bytes = -math.inf
        while (left_bytes := self._space.refresh()[1] - 3 * pending_bytes) < wanted_bytes:
            # The ballast shrinks again only if that helped, because another program may be taking the space.
            if (
                shrunk_at_bytes + _STEP_GAIN_BYTES < left_bytes < needed_bytes
                and self._ballast.shrink()
            ):
                shrunk_at_bytes = left_bytes
                continue
            # RocksDB shows no work between a plan and its compaction. A write then takes the space that the plan needs.
            self._reclaim(deadline - time.monotonic())
            if not self._is_freeing_space() or time.monotonic() >= deadline:
                return
            time.sleep(_POLL_S)

    def _is_freeing_space(self) -> bool:
        engine = self._catalog.engine
        is_below_reserve = self._space.free_bytes < self._space.reserve_bytes
        if is_below_reserve and isinstance(engine, JournaledDatabase) and engine.upkeep.hurry():
            return True
        return engine.row_files.has_background_work()
