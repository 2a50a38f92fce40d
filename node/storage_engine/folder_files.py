"""Manages a drive's directory: format.json, the copy of the IAM data, the health check file and free space.

Before a damaged drive is rebuilt, its old data is "retired": moved aside, so that intact shards can be reused.
"""

from __future__ import annotations

import contextlib
import math
import os
import re
import threading
import time
from collections.abc import Callable

import msgspec

from node.base.config import env_files
from node.base.config.drive_reserve import KEPT_FROM_MOVES, DriveReserve
from node.base.config.file_modes import make_private
from node.base.config.minio_names import BESIDE_MINIO, TAKEOVER_NAME
from node.base.limits import DRIVE_MESSAGE_BYTES, MIB
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.errors import DriveError, from_os_error
from node.storage_engine.slot_list import parse_slot_list

# A drive is reported as full for this long after refusing data, or until that data fits with this share to spare.
DRIVE_FULL_S = 60.0
DRIVE_ROOM_FRACTION = 0.002
# Below this much space above the reserve, deleted data is freed sooner and at a higher cost.
DRIVE_TIGHT_FRACTION = 0.05
FORMAT_NAME = "format.json"
FORMAT_TEMPORARY = "format.json.new"
IDENTITY_NAME = "identity"
IDENTITY_LOG = "identity-log"
_LOG_SEGMENT_NAME = re.compile(r"[0-9]+-[0-9]+(\.new)?")  # ".new" is left by an interrupted write
VOTES_NAME = "votes"  # on the next layout (node.cluster.layout.vote_files)
CHECK_NAME = "check"
CHOICE_NAME = "chosen_copy"  # node.app.launch.copies
SPENT = "spent"  # marker in RETIRED: the rebuild has finished
CATALOG, SHARDS, SEGMENTS, QUARANTINE = "catalog", "shards", "segments", "quarantine"
# The drive's contents from before a rebuild. Intact shard files are salvaged from it.
RETIRED = "retired"
DISCARDED = "discarded"  # dropped slots, while they are being deleted
UNVERIFIED = "unverified"  # dropped slots whose data is not known to be elsewhere
SLOTS = "slots"  # a folder for each slot but the top one
SLOT_RECORD_NAME = "slots.created"  # node.storage_engine.slot_record
_SLOT_FOLDER_NAME = re.compile(r"[0-9a-f]{32}")
# Without parity: a second copy of the catalog's rows, and the originals that a salvage has replaced.
JOURNAL, SALVAGED = "journal", "salvaged"
# Equals node.cluster.drives.format_file.VERSION, which drive processes do not import.
FORMAT_VERSION = 5
# The generated secrets of a single node (node.app.launch.stored_secrets).
SECRETS_NAME, SPARE_SECRETS_NAME = env_files.SECRETS_NAME, env_files.SPARE_SECRETS_NAME
JOIN_NAME = "holdfast.env.join"  # node.app.launch.join_record
# Empty files that record which root credentials were used (node.app.launch.credential_history).
DEFAULT_CREDENTIALS, CONFIGURED_CREDENTIALS = "root_is_default", "root_is_configured"
CREDENTIAL_FILES = frozenset(
    {SECRETS_NAME, SPARE_SECRETS_NAME, JOIN_NAME, DEFAULT_CREDENTIALS, CONFIGURED_CREDENTIALS}
)
_OWN_FILES = CREDENTIAL_FILES | {FORMAT_TEMPORARY, CHECK_NAME, RETIRED, f"{SECRETS_NAME}.new"}
_OWN_FILES |= {VOTES_NAME, f"{VOTES_NAME}.new", SLOT_RECORD_NAME, f"{SLOT_RECORD_NAME}.new"}
_OWN_FILES |= {TAKEOVER_NAME, f"{TAKEOVER_NAME}.new", CHOICE_NAME, f"{CHOICE_NAME}.new"}
_OWN_FILES |= {UNVERIFIED}
_FILE_NAMES = frozenset({FORMAT_NAME, IDENTITY_NAME})  # a folder of this name would be in the way
OWN_NAMES = _OWN_FILES | _FILE_NAMES | {CATALOG, SHARDS, SEGMENTS, QUARANTINE, IDENTITY_LOG}
OWN_NAMES |= {JOURNAL, SALVAGED, DISCARDED, SLOTS}
# File systems, NAS software, version control and file managers leave these in an otherwise empty folder.
_HARMLESS_NAMES = frozenset(
    {"lost+found", ".gitkeep", ".gitignore", ".keep", ".DS_Store"}
    | {".zfs", ".snapshot", ".snapshots", ".snap", "aquota.user", "aquota.group"}
    | {"@eaDir", "@tmp", "#recycle", "#snapshot", ".recycle"}
    | {"@Recycle", "@Recently-Snapshot", ".@__thumb", ".streams"}
    | {".fseventsd", ".Spotlight-V100", ".Trashes", ".TemporaryItems", ".AppleDouble"}
    | {"$RECYCLE.BIN", "System Volume Information", "desktop.ini", "Thumbs.db"}
)
_CHECK_BYTES = 4096
_LAST_RESERVE_BYTES = 256 * MIB
_RESERVE_INODES = 4096  # or 1 %, if that is less
_HEADROOM_INODES = 4  # a refused upload frees its file, which must not end the report


class _FormatHeader(msgspec.Struct):
    drive_id: str
    state: str = ""
    version: int = FORMAT_VERSION


def parse_drive_id(data: bytes) -> bytes:
    """Returns the 16-byte drive id in format.json. Raises DriveError(CORRUPT)."""
    try:
        drive_id = bytes.fromhex(msgspec.json.decode(data, type=_FormatHeader).drive_id)
        if len(drive_id) != 16 or not any(drive_id):
            raise ValueError("drive_id is not 16 bytes")
    except (msgspec.MsgspecError, ValueError) as error:
        raise DriveError(
            DriveFault.CORRUPT,
            f"{FORMAT_NAME} is damaged ({error}): restore it or, if its erasure set has "
            "parity, run `holdfast drive rebuild`",
        ) from error
    return drive_id


class _Pool(msgspec.Struct):
    sets: tuple[tuple[str, ...], ...] = ()
    parity: int | None = None  # not in version 1, where only a single drive can have none


class _Topology(msgspec.Struct):
    drive_id: str
    pools: tuple[_Pool, ...] = ()


def parse_slot(data: bytes, slot_id: bytes = b"") -> int | None:
    """Returns the position of a slot, by default the top one, in its erasure set. Returns None if it has none."""
    if slots := parse_slot_list(data):
        slot = slots.serving.get(slot_id or parse_drive_id(data))
        return slot.position if slot else None
    with contextlib.suppress(msgspec.MsgspecError):
        found = msgspec.json.decode(data, type=_Topology)
        for pool in found.pools:
            for drives in pool.sets:
                if found.drive_id in drives:
                    return drives.index(found.drive_id)
    return None


def has_several_sets(data: bytes) -> bool:
    if slots := parse_slot_list(data):
        return slots.set_count > 1
    with contextlib.suppress(msgspec.MsgspecError):
        return sum(len(pool.sets) for pool in msgspec.json.decode(data, type=_Topology).pools) > 1
    return False


def has_no_parity(data: bytes, slot_id: bytes = b"") -> bool:
    """Returns whether this slot, or by default any of the drive, is in an erasure set without parity."""
    if slots := parse_slot_list(data):
        return any(slot.no_parity for each, slot in slots.serving.items() if slot_id in (b"", each))
    with contextlib.suppress(msgspec.MsgspecError):
        found = msgspec.json.decode(data, type=_Topology)
        return any(
            found.drive_id in drives and (len(drives) == 1 or pool.parity == 0)
            for pool in found.pools
            for drives in pool.sets
        )
    return False


def check_format_version(data: bytes) -> None:
    """Raises DriveError(FOREIGN) for a format.json from a newer release, before the catalog is opened."""
    version = msgspec.json.decode(data, type=_FormatHeader).version
    if not 1 <= version <= FORMAT_VERSION:
        raise DriveError(
            DriveFault.FOREIGN,
            f"{FORMAT_NAME} has version {version}, but this release supports versions 1 to "
            f"{FORMAT_VERSION}: run the release that wrote it, or a newer one",
        )


def move_drive_data_aside(path: str) -> None:
    """Moves all Holdfast data into RETIRED, leaving an empty drive. Safe to repeat after a crash."""
    aside = os.path.join(path, RETIRED)
    quarantine_old_data(path, math.inf)
    try:
        if os.path.exists(os.path.join(aside, FORMAT_NAME)):
            raise DriveError(
                DriveFault.BAD_REQUEST,
                f"{aside} contains data from an earlier rebuild: move it to another folder first",
            )
        os.makedirs(aside, exist_ok=True)
        # Move format.json last, so that an interrupted drive still appears damaged rather than empty.
        for name in (
            CATALOG,
            JOURNAL,
            SHARDS,
            SEGMENTS,
            SLOTS,
            QUARANTINE,
            DISCARDED,
            IDENTITY_LOG,
            IDENTITY_NAME,
            FORMAT_NAME,
        ):
            with contextlib.suppress(FileNotFoundError):
                os.rename(os.path.join(path, name), os.path.join(aside, name))
            if name in (IDENTITY_NAME, FORMAT_NAME):
                sync_directory(path)
        sync_directory(aside)
    except OSError as error:
        raise from_os_error(error, "moving the old content aside", writing=True) from error


def is_rebuild_interrupted(path: str) -> bool:
    """Returns whether the drive was retired but not yet formatted again, which means an interrupted rebuild."""
    aside = os.path.join(path, RETIRED)
    return os.path.exists(os.path.join(aside, FORMAT_NAME)) and not (
        os.path.exists(os.path.join(aside, SPENT))
        or os.path.exists(os.path.join(path, FORMAT_NAME))
    )


def mark_old_data_obsolete(path: str) -> None:
    with contextlib.suppress(OSError):  # there is none, or the operator is deleting it
        os.close(
            os.open(
                os.path.join(path, RETIRED, SPENT), os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, 0o600
            )
        )


def quarantine_old_data(path: str, before_s: float) -> None:
    """Moves retired data that became obsolete before `before_s` to quarantine, which is purged after a day."""
    aside = os.path.join(path, RETIRED)
    with contextlib.suppress(OSError):  # there is none, or it is still needed
        if os.stat(os.path.join(aside, SPENT)).st_mtime < before_s:
            os.rename(aside, os.path.join(path, QUARANTINE, f"{RETIRED}-{int(1000 * time.time())}"))


def is_cluster_bootstrapped(data: bytes) -> bool:
    """Returns whether the cluster's bootstrap has finished, in which case an empty drive needs a rebuild."""
    try:
        return msgspec.json.decode(data, type=_FormatHeader).state == "formed"
    except msgspec.MsgspecError:
        return False


def read_format(path: str) -> bytes:
    """Returns format.json, or b"" for an empty drive. Raises DriveError (FOREIGN or IO)."""
    try:
        try:
            with open(os.path.join(path, FORMAT_NAME), "rb") as file:
                data = file.read()
        except FileNotFoundError:
            if _lacks_hidden_folder(path) and not find_foreign_entry(os.path.dirname(path)):
                return b""
            if name := find_foreign_entry(path):
                raise DriveError(DriveFault.FOREIGN, f"found {name} but no {FORMAT_NAME}") from None
            return b""
        if not data and not {CATALOG, SHARDS, SEGMENTS, SLOTS}.isdisjoint(os.listdir(path)):
            return b"\n"  # fails to parse like any truncated file; b"" would get the drive a new id
        return data
    except OSError as error:
        raise from_os_error(error, "reading the directory", writing=False) from error


def _lacks_hidden_folder(path: str) -> bool:
    """A takeover puts the drive into a hidden folder, which a new disk at that place does not have."""
    return os.path.basename(path) == BESIDE_MINIO and not os.path.lexists(path)


def create_hidden_folder(path: str) -> None:
    """Creates the folder of a drive from a takeover, if its disk lacks it. Raises OSError."""
    if _lacks_hidden_folder(path):
        os.mkdir(path, 0o700)
        sync_directory(os.path.dirname(path))


def find_foreign_entry(path: str) -> str | None:
    """Returns a name that shows that an unformatted drive holds data, or None. Raises OSError.

    A catalog or shards without format.json came from another cluster and must not be reused.
    """
    for name in sorted(os.listdir(path)):
        if name in _OWN_FILES or name in _HARMLESS_NAMES or name.startswith(f"{SECRETS_NAME}."):
            continue
        is_marker = name.startswith(".")  # such as .minio.sys, even if it is empty
        if is_marker or name in _FILE_NAMES or not is_empty_folder(os.path.join(path, name)):
            return name
    return None


def is_empty_folder(path: str) -> bool:
    """Returns whether the path is an empty directory. A mount point is not: it is more likely a drive itself."""
    if os.path.islink(path) or not os.path.isdir(path) or os.path.ismount(path):
        return False
    with os.scandir(path) as entries:
        return next(entries, None) is None


def write_format(path: str, data: bytes) -> None:
    """Writes format.json atomically and durably."""
    write_atomically(path, FORMAT_NAME, data)


def read_small_file(path: str, name: str) -> bytes:
    """Returns b"" if it is missing."""
    try:
        with open(os.path.join(path, name), "rb") as file:
            return file.read(DRIVE_MESSAGE_BYTES * 3 // 4)
    except FileNotFoundError:
        return b""
    except OSError as error:
        raise from_os_error(error, f"reading {name}", writing=False) from error


def write_atomically(path: str, name: str, data: bytes) -> None:
    temporary = os.path.join(path, f"{name}.new")
    try:
        with open(temporary, "wb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        os.replace(temporary, os.path.join(path, name))
        sync_directory(path)
    except OSError as error:
        raise from_os_error(error, f"writing {name}", writing=True) from error


def _check_log_segment_name(name: str) -> str:
    if not _LOG_SEGMENT_NAME.fullmatch(name):
        raise DriveError(DriveFault.BAD_REQUEST, f"{name!r} is not a segment of the IAM log")
    return name


class IamDataFile:
    """The drive's copy of the IAM data, encrypted by the node. Thread-safe."""

    def __init__(self, path: str, require_in_place: Callable[[], None] = lambda: None) -> None:
        self._path = path
        self._require_in_place = require_in_place
        self._log_path = os.path.join(path, IDENTITY_LOG)
        self._lock = threading.Lock()
        self._version = 0  # the highest version that this process wrote

    def read(self) -> drive_ops.FileContents:
        return self._read_file(IDENTITY_NAME)

    def read_segment(self, name: str) -> drive_ops.FileContents:
        return self._read_file(os.path.join(IDENTITY_LOG, _check_log_segment_name(name)))

    def _read_file(self, name: str) -> drive_ops.FileContents:
        return drive_ops.FileContents(read_small_file(self._path, name))

    def list_segments(self) -> drive_ops.FileNames:
        try:
            names = os.listdir(self._log_path)
        except FileNotFoundError:
            names = []
        except OSError as error:
            raise from_os_error(error, f"listing {IDENTITY_LOG}", writing=False) from error
        return drive_ops.FileNames(tuple(sorted(filter(_LOG_SEGMENT_NAME.fullmatch, names))))

    def write_segment(self, op: drive_ops.IdentityLogWrite, space: FreeSpace) -> drive_ops.Done:
        with self._lock:
            space.use_reserve(len(op.data))
            try:
                self._require_in_place()
                os.makedirs(self._log_path, exist_ok=True)
                sync_directory(self._path)
            except OSError as error:
                raise from_os_error(error, f"creating {IDENTITY_LOG}", writing=True) from error
            write_atomically(self._log_path, _check_log_segment_name(op.name), op.data)
        return drive_ops.Done()

    def delete_segments(self, names: tuple[str, ...]) -> drive_ops.Done:
        try:
            for name in map(_check_log_segment_name, names):
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(os.path.join(self._log_path, name))
        except OSError as error:
            raise from_os_error(error, f"deleting from {IDENTITY_LOG}", writing=True) from error
        return drive_ops.Done()

    def write(self, op: drive_ops.IdentityWrite, space: FreeSpace) -> drive_ops.Done:
        """Replaces the copy atomically and durably."""
        with self._lock:
            if op.version >= self._version:
                space.use_reserve(len(op.data))
                try:
                    self._require_in_place()
                except OSError as error:
                    raise from_os_error(error, f"writing {IDENTITY_NAME}", writing=True) from error
                write_atomically(self._path, IDENTITY_NAME, op.data)
                self._version = op.version
        return drive_ops.Done()


def slot_path(path: str, drive_id: bytes, slot_id: bytes) -> str:
    return path if slot_id == drive_id else os.path.join(path, SLOTS, slot_id.hex())


def find_drive_path(slot_folder: str) -> str:
    """The inverse of `slot_path`."""
    parent, name = os.path.split(slot_folder)
    is_nested = os.path.basename(parent) == SLOTS and _SLOT_FOLDER_NAME.fullmatch(name)
    if is_nested and not os.path.exists(os.path.join(slot_folder, FORMAT_NAME)):
        return os.path.dirname(parent)
    return slot_folder


def list_slot_folders(path: str) -> list[bytes]:
    try:
        names = os.listdir(os.path.join(path, SLOTS))
    except FileNotFoundError:
        return []
    except OSError as error:
        raise from_os_error(error, f"listing {SLOTS}", writing=False) from error
    return [bytes.fromhex(name) for name in sorted(names) if _SLOT_FOLDER_NAME.fullmatch(name)]


def create_slot_folder(path: str, slot_id: bytes) -> None:
    parent = os.path.join(path, SLOTS)
    try:
        os.makedirs(os.path.join(parent, slot_id.hex()), exist_ok=True)
        make_private(parent)
        sync_directory(parent)
        sync_directory(path)
    except OSError as error:
        raise from_os_error(error, "creating a slot", writing=True) from error


def shard_file_path(path: str, data_id: bytes) -> str:
    name = data_id.hex()
    return f"{path}/{SHARDS}/{name[:2]}/{name}"


def create_shard_directories(path: str) -> None:
    """Creates shards/00 to shards/ff and the quarantine directory, durably."""
    try:
        shards = os.path.join(path, SHARDS)
        os.makedirs(os.path.join(path, QUARANTINE), exist_ok=True)
        os.makedirs(shards, exist_ok=True)
        if len(os.listdir(shards)) < 256:
            for number in range(256):
                os.makedirs(os.path.join(shards, f"{number:02x}"), exist_ok=True)
            sync_directory(shards)
        sync_directory(path)
    except OSError as error:
        raise from_os_error(error, "creating directories", writing=True) from error


def make_drive_private(path: str) -> None:
    """Closes Holdfast's entries in the drive's folder to other users, which puts all files below them out of reach.

    The folder itself keeps its mode: if its group lost access, Kubernetes would apply `fsGroup` to every file again.
    """
    for name in OWN_NAMES:
        make_private(os.path.join(path, name))


def sync_directory(path: str) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def run_health_check(path: str) -> float:
    """Writes, syncs and reads back the check file, and returns the sync time. Raises DriveError."""
    name = os.path.join(path, CHECK_NAME)
    # Releases without a journal repeat 16 bytes, which shows a salvage that one of them used the drive last.
    content = os.urandom(16).hex().encode() * (_CHECK_BYTES // 32)
    try:
        descriptor = os.open(name, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            os.pwrite(descriptor, content, 0)
            started = time.monotonic()
            os.fsync(descriptor)
            took_s = time.monotonic() - started
            with contextlib.suppress(OSError):
                os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
            back = os.pread(descriptor, _CHECK_BYTES, 0)
        finally:
            os.close(descriptor)
    except OSError as error:
        raise from_os_error(error, "drive health check", writing=True) from error
    if back != content:
        raise DriveError(
            DriveFault.IO,
            "drive health check: the data read back differs from the data written",
            condemns=True,
        )
    return took_s


class FreeSpace:
    """Tracks free bytes and inodes. Queries the file system every 0.25 s and subtracts writes in between."""

    _EVERY_S = 0.25

    def __init__(self, path: str, reserve: DriveReserve) -> None:
        self._path = path
        self._reserve = reserve
        self._next = 0.0
        self._free = 0
        self._full_until = float("-inf")
        self._refused_bytes = 0
        self._placement = self._incoming_bytes = 0
        self._is_step_running = False
        self.total_bytes = 0
        self.reserve_bytes = 0
        self.free_inodes: float = math.inf  # if the file system does not count them
        self.reserve_inodes = 0
        self._is_count_always_zero = False
        self.was_refused = self.is_at_hidden_limit = False  # see node.storage_engine.drive_ballast
        self.expect_slots(1)

    def expect_slots(self, count: int) -> None:
        self.catalog_inodes = 16 + 8 * count  # for the files that opening and deleting create

    def ignore_inode_count(self) -> None:
        """Some network file systems always report none free. The count applies again once it changes."""
        self._is_count_always_zero = True
        self.refresh()

    def refresh(self) -> tuple[int, int]:
        """Returns the current (total, free) bytes."""
        try:
            stat = os.statvfs(self._path)
        except OSError as error:
            raise from_os_error(error, "statvfs", writing=False) from error
        self.total_bytes = stat.f_blocks * stat.f_frsize
        self._free = stat.f_bavail * stat.f_frsize
        self.reserve_bytes = self._reserve.reserved_bytes(self.total_bytes)
        self._is_count_always_zero &= stat.f_favail == 0
        is_counted = 0 <= stat.f_favail < stat.f_files and not self._is_count_always_zero
        self.free_inodes = stat.f_favail if is_counted else math.inf
        self.reserve_inodes = self.catalog_inodes + min(stat.f_files // 100, _RESERVE_INODES)
        # New files are not subtracted, so near the limit every write measures again.
        is_near_limit = self.free_inodes < self.reserve_inodes + _RESERVE_INODES
        self._next = time.monotonic() + (0 if is_near_limit else self._EVERY_S)
        spare_bytes = self._free - self.reserve_bytes - self._incoming_bytes - self._refused_bytes
        if spare_bytes >= self.total_bytes * DRIVE_ROOM_FRACTION:
            self._full_until = float("-inf")
        return self.total_bytes, self._free

    @property
    def free_bytes(self) -> int:
        """Returns the free space at the last refresh, less the writes since."""
        return self._free

    @property
    def lacks_inodes(self) -> bool:
        return self.free_inodes < self.reserve_inodes + _HEADROOM_INODES

    @property
    def shortage(self) -> str:
        """Returns why the drive is full although it has free bytes, or ""."""
        if self.is_at_hidden_limit:
            return "a quota or another limit of the file system is reached"
        is_cause = self.lacks_inodes and self._free > self.reserve_bytes
        return "the file system is out of inodes; see `df -i`" if is_cause else ""

    @property
    def usable_bytes(self) -> int:
        """Returns the free space to report. Without inodes, it is that of a drive as deep in its reserve."""
        if self.is_at_hidden_limit:
            return 0
        if not self.lacks_inodes:
            return self._free
        return min(
            self._free, int(self.reserve_bytes * min(self.free_inodes / self.reserve_inodes, 1))
        )

    def is_low(self, *, freed_bytes: int = 0) -> bool:
        """Returns whether deleted data should be freed in a hurry, even if `freed_bytes` more were free."""
        if time.monotonic() >= self._next:
            self.refresh()
        if self.is_at_hidden_limit or self.free_inodes < 2 * self.reserve_inodes:
            return True
        return (
            self._free + freed_bytes - self.reserve_bytes < self.total_bytes * DRIVE_TIGHT_FRACTION
        )

    @property
    def is_full(self) -> bool:
        """Returns whether data was refused recently. Small uploads may still fit."""
        return time.monotonic() < self._full_until or bool(self.shortage)

    def expect_moves(self, placement: int, size_bytes: int | None) -> None:
        """Keeps space for a step, which could never end if clients took it. After a restart, all is kept again."""
        self._is_step_running = size_bytes is not None
        if placement != self._placement:
            self._placement, self._incoming_bytes = placement, size_bytes or 0

    def has_room_beside_step(self, size_bytes: int) -> bool:
        """Returns whether a step is running, and will leave this much space to clients."""
        spare_bytes = self._free - self.reserve_bytes - self._incoming_bytes
        return self._is_step_running and spare_bytes > size_bytes

    def measure_room_for_moves(self) -> int:
        if time.monotonic() >= self._next:
            self.refresh()
        return self._free - int(self.reserve_bytes * KEPT_FROM_MOVES)

    def use_reserve(self, count: int, *, inodes: int = 0) -> None:
        """Like `reserve_space`, but refuses only the last of the reserve, which the catalog needs for deletes."""
        _, free = self.refresh()
        if inodes and self.free_inodes < inodes + self.catalog_inodes:
            raise DriveError(DriveFault.NO_SPACE, f"{self.free_inodes} inodes free")
        if free - count < min(self.reserve_bytes // 4, _LAST_RESERVE_BYTES):
            raise DriveError(DriveFault.NO_SPACE, f"{free} bytes free, the reserve is used up")
        self._free -= count

    def reserve_space(self, count: int, is_move: bool = False) -> None:
        """Accounts for `count` more bytes. Raises DriveError(NO_SPACE) if they would use the reserve.

        A move may use a part of it, so that full drives can be relieved.
        """
        if time.monotonic() >= self._next:
            self.refresh()
        reserve = self.reserve_bytes
        kept = int(reserve * KEPT_FROM_MOVES) if is_move else reserve + self._incoming_bytes
        if self._free - count < kept:
            self._full_until = time.monotonic() + DRIVE_FULL_S
            self._refused_bytes = count
            raise DriveError(DriveFault.NO_SPACE, f"{self._free} bytes free, {kept} reserved")
        if self.is_at_hidden_limit or self.free_inodes < self.reserve_inodes * (
            KEPT_FROM_MOVES if is_move else 1
        ):
            raise DriveError(DriveFault.NO_SPACE, self.shortage)
        if is_move:
            self._incoming_bytes = max(self._incoming_bytes - count, 0)
        self._free -= count
