"""Decides when a drive rests: its health checks then do no I/O and start no upkeep, so that the disk can spin down.

The drive process decides, because only it sees the operations of all workers and peers. The polls of background jobs
do not count as use. They repeat the same few reads, which the catalog's cache answers.

A resting drive is watched through `stat` and `statvfs`, which the kernel answers from memory. Any change ends the rest.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Collection
from pathlib import Path

from msgspec import MsgspecError
from msgspec.structs import replace

from node.base import limits
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveHealthReport
from node.base.protocol.record import SYSTEM_BUCKET, catalog_key
from node.storage_engine import folder_files
from node.storage_engine.catalog.reclaimer import QUIET_AFTER_S
from node.storage_engine.drive_resources import DriveResources
from node.storage_engine.store import DriveStore

_DEVICES = "/sys/dev/block/"
_SYSTEM_KEYS = catalog_key(SYSTEM_BUCKET, "")
# If one of these writes after all, the changed catalog ends the rest.
_POLLS = frozenset(
    {
        drive_ops.FormatRead,
        drive_ops.IdentityRead,
        drive_ops.IdentityLogRead,
        drive_ops.ListTombstones,
        drive_ops.MarkCommitted,
        drive_ops.ReadBacklog,
        drive_ops.ReadUsage,
        drive_ops.ScanBuckets,
        drive_ops.StoreWatermarks,
    }
)


def is_poll(op: drive_ops.DriveOp) -> bool:
    """Returns whether an idle node sends such operations too."""
    match op:
        case drive_ops.HealthCheck():
            return op.may_rest
        # Jobs store what follows from a request, such as a key's last use, up to a minute after it.
        case drive_ops.Read() | drive_ops.Fence() | drive_ops.Commit():
            return op.key.startswith(_SYSTEM_KEYS)
        case drive_ops.Scan():
            return op.bucket == SYSTEM_BUCKET
        case drive_ops.Placed():
            return _is_wrapped_poll(op.op, (drive_ops.Placed,))
        case drive_ops.Batch(ops):
            return all(_is_wrapped_poll(each, (drive_ops.Placed, drive_ops.Batch)) for each in ops)
    return type(op) in _POLLS


def _is_wrapped_poll(data: drive_ops.Shard, forbidden: tuple[type, ...]) -> bool:
    try:
        op = drive_ops.decode_op(data)
    except MsgspecError:
        return False  # its handler reports that
    return not isinstance(op, forbidden) and is_poll(op)


class DriveRest:
    """Needs the serving lock. The server sets `was_used`, and `passed_check` when a full check passes."""

    def __init__(self) -> None:
        self.was_used = True  # since the last health check
        self.passed_check: DriveHealthReport | None = None
        self._is_resting = False
        self._rests_at = 0.0
        self._written: list[int] = []
        self._watched: list[str] = []
        self._observed: object = None
        self._format = b""

    def get_cached_format(self, shared: DriveResources) -> bytes:
        """Returns format.json if the drive rests and is unchanged, and b"" otherwise."""
        if self._is_resting and not self.was_used and self._observe(shared) == self._observed:
            return self._format
        return b""

    def check(
        self, shared: DriveResources, stores: Collection[DriveStore]
    ) -> DriveHealthReport | None:
        """Returns the report of a resting drive, or None if a full check must follow. Raises DriveError."""
        now, report = time.monotonic(), self.passed_check
        self._postpone_if_active(shared, stores, now)
        self._is_resting = now >= self._rests_at and bool(self._watched) and report is not None
        for store in stores:
            store.set_resting(self._is_resting)
        if self._is_resting and report is not None:
            return replace(report, free_bytes=shared.space.usable_bytes, resting=True)
        self.passed_check, self._watched = None, []
        if now >= self._rests_at:  # one more full check covers the changes up to here
            self._watched = _list_watched_paths(shared.path, stores)
            self._observed = self._observe(shared)
            self._format = folder_files.read_format(shared.path)
        return None

    def _postpone_if_active(
        self, shared: DriveResources, stores: Collection[DriveStore], now: float
    ) -> None:
        report, written = self.passed_check, [store.catalog.written for store in stores]
        is_suspect = report is not None and (report.full or report.journal_problem)
        if self.was_used or (self._watched and self._observe(shared) != self._observed):
            self._rests_at = now + limits.DRIVE_REST_AFTER_S
        elif is_suspect or written != self._written or any(each.has_upkeep for each in stores):
            # Some upkeep starts only after a quiet period, and the slots take turns.
            settle_s = QUIET_AFTER_S + len(stores) * limits.DRIVE_STATE_CHECK_S
            self._rests_at = max(self._rests_at, now + settle_s)
        self.was_used, self._written = False, written

    def _observe(self, shared: DriveResources) -> object:
        total_bytes, _ = shared.space.refresh()
        return total_bytes, shared.space.is_low(), [_identify(path) for path in self._watched]


def _list_watched_paths(path: str, stores: Collection[DriveStore]) -> list[str]:
    """A folder shows that a file was deleted or replaced. A damaged log can be saved only while the process runs."""
    paths = [path, f"{path}/{folder_files.FORMAT_NAME}", *_find_device_entry(path)]
    paths.append(f"{path}/{folder_files.UNVERIFIED}")
    for store in stores:
        catalog = f"{store.path}/{folder_files.CATALOG}"
        paths += (
            catalog,
            f"{store.path}/{folder_files.SEGMENTS}",
            f"{store.path}/{folder_files.JOURNAL}",
        )
        with contextlib.suppress(OSError):  # the full check reports it
            names = os.listdir(catalog)
            paths += [f"{catalog}/{n}" for n in names if n.endswith(".log") or "MANIFEST" in n]
    return paths


def _find_device_entry(path: str) -> list[str]:
    """The file system of an unplugged disk stays mounted, but its entry in /sys disappears."""
    try:
        number = os.stat(path).st_dev
        if not os.major(
            number
        ):  # btrfs has a number of its own. Another one's disk only ends the rest.
            disks = Path("/sys/fs/btrfs").glob("*/devices/*/dev")
            return [_DEVICES + each.read_text().strip() for each in disks]
    except OSError:
        return []
    return [f"{_DEVICES}{os.major(number)}:{os.minor(number)}"]


def _identify(path: str) -> object:
    try:
        found = os.stat(path)
    except OSError as error:
        return error.errno
    if path.startswith(_DEVICES):
        return found.st_ino  # its times change whenever the kernel rebuilds the inode
    return found.st_dev, found.st_ino, found.st_mode, found.st_size, found.st_mtime
