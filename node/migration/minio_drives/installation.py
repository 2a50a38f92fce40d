"""MinIO's drives: their erasure sets, and the buckets and keys on them. Every call blocks on the file system.

A drive has a folder for each bucket, and below it a folder for each key, with `xl.meta` and the shard files.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

import msgspec

from node.base.config.minio_names import MINIO_SYSTEM
from node.base.errors import TargetFailed
from node.base.limits import MIB
from node.migration.minio_drives import xl_meta
from node.migration.minio_drives.object_data import METADATA_NAME
from node.migration.minio_drives.versions import (
    Original,
    Unparsed,
    may_exist,
    resolve_versions,
    sort_newest_first,
)

FORMAT_FILE = f"{MINIO_SYSTEM}/format.json"
DIRECTORY_SUFFIX = "__XLDIR__"  # replaces the slash at the end of a key
_HEALING_FILE = f"{MINIO_SYSTEM}/buckets/.healing.bin"
_OLDER_METADATA_NAME = "xl.json"
_ERASURE_FORMATS = ("xl", "xl-single")
_ABSENT = (errno.ENOENT, errno.ENOTDIR, errno.ENAMETOOLONG, errno.EISDIR)


class _ErasureFormat(msgspec.Struct, frozen=True):
    this: str = ""
    sets: tuple[tuple[str, ...], ...] = ()


class MinioFormat(msgspec.Struct, frozen=True):
    """A drive's format.json. `id` is that of the deployment."""

    format: str
    id: str = ""
    xl: _ErasureFormat = _ErasureFormat()

    @property
    def is_readable(self) -> bool:
        return self.format in _ERASURE_FORMATS and any(self.xl.this in s for s in self.xl.sets)


@dataclass(frozen=True)
class MinioDrive:
    """A drive that MinIO had not finished healing may lack any key."""

    folder: str
    format: MinioFormat
    is_healing: bool

    @cached_property
    def position(self) -> int:
        """The drive's place in its erasure set, whatever the order of the folders."""
        own = self.format.xl.this
        return next(ids.index(own) for ids in self.format.xl.sets if own in ids)


def read_drive(folder: str) -> MinioDrive | None:
    """Returns None if the folder has no intact format.json of MinIO."""
    try:
        with open(f"{folder}/{FORMAT_FILE}", "rb") as file:
            found = msgspec.json.decode(file.read(MIB), type=MinioFormat)
    except OSError, ValueError:
        return None
    return MinioDrive(folder, found, os.path.lexists(f"{folder}/{_HEALING_FILE}"))


def key_to_path(key: str) -> str:
    """Returns the key's folder in its bucket, or "" if MinIO cannot have stored this key."""
    name = key.removesuffix("/")
    if "\0" in key or key.endswith(DIRECTORY_SUFFIX) or {"", ".", ".."} & {*name.split("/")}:
        return ""
    return name if name == key else name + DIRECTORY_SUFFIX


class Installation:
    """The usable drives of one MinIO. Methods raise TargetFailed if too few are left to know what exists."""

    def __init__(self, drives: Iterable[MinioDrive]) -> None:
        by_id = {drive.format.xl.this: drive for drive in drives if drive.format.is_readable}
        self.drives: Mapping[str, MinioDrive] = by_id
        sets = sorted({ids for drive in by_id.values() for ids in drive.format.xl.sets})
        self.sets = [(len(ids), [by_id[each] for each in ids if each in by_id]) for ids in sets]
        self.drive_count = sum(size for size, _ in self.sets)

    def list_buckets(self) -> list[str]:
        """Returns the top folders, except the remains of deleted buckets. Not each has a valid name."""
        found: set[str] = set()
        for size, drives in self.sets:
            listed = {drive: set(self._list_folders(drive.folder)) for drive in drives}
            for name in set[str]().union(*listed.values()):
                lacking = sum(name not in listed[each] and not each.is_healing for each in drives)
                having = sum(name in each for each in listed.values())
                if may_exist(having, lacking, size) and not name.startswith("."):
                    found.add(name)
        return sorted(found)

    def iter_subfolders(self, path: str) -> Iterator[str]:
        """Yields the names of the folders in `path`, once for each drive that has them."""
        for size, drives in self._get_sets():
            complete = 0
            for drive in drives:
                try:
                    yield from _iter_folder_names(f"{drive.folder}/{path}", follow_symlinks=False)
                except OSError as error:
                    if error.errno not in _ABSENT:
                        continue
                complete += not drive.is_healing
            _require_half(complete, size, path)

    def read_key(self, bucket: str, key: str) -> tuple[Original, ...]:
        """Returns the key's versions, newest first."""
        path, found = key_to_path(key), []
        for size, drives in self._get_sets() if path else ():
            files = {}
            for drive in drives:
                folder = f"{drive.folder}/{bucket}/{path}"
                if (versions := read_key_folder(folder, drive.position)) or not drive.is_healing:
                    files[folder] = versions
            found += resolve_versions(files, size)
        return sort_newest_first(found)

    def require_enough_drives(self) -> None:
        self._get_sets()

    def _get_sets(self) -> Sequence[tuple[int, Sequence[MinioDrive]]]:
        for size, drives in self.sets or [(1, [])]:
            _require_half(sum(not drive.is_healing for drive in drives), size, "an erasure set")
        return self.sets

    @staticmethod
    def _list_folders(folder: str) -> list[str]:
        try:
            return list(_iter_folder_names(folder, follow_symlinks=True))
        except OSError as error:
            raise TargetFailed(f"{folder} cannot be read: {error.strerror}") from None


def read_key_folder(folder: str, position: int = 0) -> Sequence[xl_meta.DriveVersion] | Unparsed:
    try:
        return xl_meta.read_versions(f"{folder}/{METADATA_NAME}", position)
    except xl_meta.OlderFormat:
        return Unparsed.OLDER
    except xl_meta.DamagedMetadata:
        return Unparsed.DAMAGED
    except OSError as error:
        if error.errno not in _ABSENT:
            return Unparsed.DAMAGED
    return Unparsed.OLDER if os.path.isfile(f"{folder}/{_OLDER_METADATA_NAME}") else ()


def _iter_folder_names(folder: str, *, follow_symlinks: bool) -> Iterator[str]:
    with os.scandir(folder) as entries:
        yield from (each.name for each in entries if each.is_dir(follow_symlinks=follow_symlinks))


def _require_half(usable: int, size: int, what: str) -> None:
    """Every write is on more than half of the drives, so any half shows it."""
    if 2 * usable < size:
        raise TargetFailed(
            f"only {usable} of MinIO's {size} drives can be read for {what}: mount the others"
        )
