"""Checks and creates the folders that are named on the command line, before anything is written to them."""

from __future__ import annotations

import contextlib
import os
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from node.app.launch.folder_threads import run_on_each_folder
from node.app.launch.secrets_file import SecretsCopy, read_copies
from node.base import file_lookup
from node.base.config.minio_names import BESIDE_MINIO, MINIO_SYSTEM
from node.base.errors import ConfigError
from node.base.model.names import is_valid_bucket_name
from node.cluster.drives.format_file import (
    MAX_FORMAT_BYTES,
    ClusterLayout,
    FormatError,
    decode_format,
)
from node.runtime.system.file_systems import Mount, find_mount
from node.runtime.system.service_sandbox import explain_sandbox
from node.storage_engine import folder_files, format_copy

_OTHER_SERVERS = {MINIO_SYSTEM: "MinIO", ".rustfs.sys": "RustFS"}
_TAKEOVER = (
    "To take over a single node, stop it and give `holdfast server` the same folders "
    "(docs/minio/takeover.md). For a distributed MinIO, keep"
)
_SEARCHED_ENTRIES = 64  # subfolders in which to look for those markers
_IMAGE_FOLDERS = frozenset(f"disk{number}" for number in range(1, 5))  # mount points in the image


@dataclass(frozen=True, slots=True, kw_only=True)
class Folder:
    """A folder that is to be a drive. `problem` gives the cause and the remedy if it cannot be one."""

    path: str
    is_formatted: bool = False
    problem: str = ""
    credential_files: frozenset[str] = (
        frozenset()
    )  # those of folder_files.CREDENTIAL_FILES that it has
    secrets: tuple[SecretsCopy, ...] = ()
    is_missing: bool = False
    format: ClusterLayout | None = None  # unless it is damaged
    mount: Mount | None = None
    id: str = ""  # see `identify_folder`
    device: int = 0
    choice: bytes = b""  # what `holdfast drive choose` has stored

    @property
    def cluster_id(self) -> bytes:
        return bytes.fromhex(self.format.cluster_id) if self.format else b""


def check_folders(folders: Sequence[Folder]) -> None:
    """Raises ConfigError if the node cannot start on these folders.

    A new node needs every folder. An existing one starts with any usable drive and reports the others as offline.
    """
    problems = [folder.problem for folder in folders if folder.problem]
    if problems and not any(each.is_formatted and not each.problem for each in folders):
        raise ConfigError("\n".join(dict.fromkeys(problems)))


def select_own_drives(folders: Sequence[Folder]) -> list[Folder]:
    """Returns the formatted folders, except those of another cluster than most belong to."""
    counts = Counter(folder.cluster_id for folder in folders if folder.format)
    own = max(counts, key=counts.__getitem__, default=b"")
    return [each for each in folders if each.is_formatted and each.cluster_id in (own, b"")]


def has_other_nodes(folders: Sequence[Folder]) -> bool:
    """Returns whether the drives belong to a cluster. A list of plain folders does not show that."""
    newest = find_newest_format(folders)
    return newest is not None and len(newest.nodes) > 1


def find_newest_format(folders: Sequence[Folder]) -> ClusterLayout | None:
    formats = (drive.format for drive in select_own_drives(folders) if drive.format)
    return max(formats, key=lambda each: (each.has_layout, each.revision), default=None)


def inspect_added_drives(
    listed: Sequence[Folder], skipped: Sequence[str] = ()
) -> tuple[Folder, ...]:
    """Returns the node's mounted drives that only its layout names."""
    if (own := find_newest_format(listed)) is None:
        return ()
    known = {"", *skipped, *own.lineage.originals, *(folder.path for folder in listed)}
    paths = [drive.path for drive in own.drives_of(own.node) if drive.path not in known]
    return tuple(
        each
        for each in inspect_folders(paths)
        if each.format and (each.format.cluster_id, each.format.node) == (own.cluster_id, own.node)
    )


def identify_folder(path: str) -> str:
    """Returns an id that a folder keeps when it is renamed or mounted elsewhere, but not when it is copied."""
    try:
        return f"{os.statvfs(path).f_fsid:x}:{os.stat(path).st_ino}"
    except OSError:
        return ""


def read_drive_format(path: str) -> ClusterLayout | None:
    try:
        if copy := format_copy.find_replacement(path):
            return decode_format(copy)
        with Path(path, folder_files.FORMAT_NAME).open("rb") as file:
            return decode_format(file.read(MAX_FORMAT_BYTES + 1))
    except OSError, FormatError:
        return None


def create_missing_folders(folders: Sequence[Folder]) -> None:
    """Creates the folders of a new node. An existing node's missing folder is a drive that is not mounted."""
    if any(folder.is_formatted for folder in folders):
        return
    for folder in folders:
        path = Path(folder.path)
        try:
            for missing in reversed(
                [each for each in (path, *path.parents) if not file_lookup.exists(each)]
            ):
                missing.mkdir(exist_ok=True)
                folder_files.sync_directory(str(missing.parent))
        except OSError as error:
            raise ConfigError(f"{path} cannot be created: {error.strerror}") from error


def list_bucket_folders(path: str) -> list[str]:
    """Returns the empty folders in a drive that MinIO would serve as buckets, as after `mkdir /data/photos`."""
    return [
        name
        for name in sorted(os.listdir(path))
        if name not in folder_files.OWN_NAMES | _IMAGE_FOLDERS
        and is_valid_bucket_name(name)
        and folder_files.is_empty_folder(os.path.join(path, name))
    ]


def inspect_folders(paths: Sequence[str], running: set[str] | None = None) -> tuple[Folder, ...]:
    """Changes nothing. Repeated calls share `running`, so that a hung mount holds only one thread."""
    busy = set() if running is None else running

    def inspect(path: str) -> Folder:
        busy.add(path)
        names = (each for each in folder_files.CREDENTIAL_FILES if os.path.exists(Path(path, each)))
        folder = replace(
            _inspect(path),
            credential_files=frozenset(names),
            secrets=tuple(read_copies(path)),
            is_missing=not os.path.exists(path),
            format=read_drive_format(path),
            mount=find_mount(path),
            id=identify_folder(path),
        )
        with contextlib.suppress(OSError):
            folder = replace(folder, device=os.stat(path).st_dev)
            folder = replace(folder, choice=Path(path, folder_files.CHOICE_NAME).read_bytes())
        busy.discard(path)
        return folder

    found = run_on_each_folder([path for path in paths if path not in busy], inspect)
    return tuple(
        found.get(path)
        or Folder(path=path, problem=f"{path} does not respond: check its drive and its mount")
        for path in dict.fromkeys(paths)
    )


def _inspect(path: str) -> Folder:
    try:
        if not os.path.lexists(path):
            parent = next(each for each in Path(path).parents if os.path.lexists(each))
            is_takeover = Path(path) == parent / BESIDE_MINIO
            other = "" if is_takeover else _describe_other_server(parent)
            return Folder(path=path, problem=other or _check_access(parent))
        if not os.path.isdir(path):
            return Folder(path=path, problem=f"{path} is not a folder: name a new or empty folder")
        if _is_drive(Path(path)):
            return Folder(path=path, is_formatted=True, problem=_check_access(Path(path)))
        return Folder(
            path=path, problem=_describe_contents(Path(path)) or _check_access(Path(path))
        )
    except OSError as error:
        return Folder(
            path=path, problem=f"{path} cannot be read ({error.strerror}): {_ACCESS_REMEDY}"
        )


def _is_drive(path: Path) -> bool:
    """Returns whether Holdfast formatted the folder. A damaged drive counts, so that the node reports its remedy."""
    if folder_files.is_rebuild_interrupted(str(path)) or format_copy.find_replacement(str(path)):
        return True
    if not file_lookup.is_file(path / folder_files.FORMAT_NAME):
        return False
    if file_lookup.is_dir(path / folder_files.CATALOG):
        return True
    with (path / folder_files.FORMAT_NAME).open("rb") as file:
        try:
            decode_format(file.read(MAX_FORMAT_BYTES + 1))
        except FormatError:
            return False
    return True


def _describe_contents(path: Path) -> str:
    name = folder_files.find_foreign_entry(str(path))
    if name is None:
        return ""
    for folder in (path, *(path / each for each in sorted(os.listdir(path))[:_SEARCHED_ENTRIES])):
        if other := _describe_other_server(folder):
            return other
    if os.path.ismount(path / name) or os.path.isfile(path / name / folder_files.FORMAT_NAME):
        return (
            f"{path / name} is a drive of its own: name the drives instead of {path}, as in "
            f"{path}/disk{{1...4}}"
        )
    return f"{path} holds other data ({name!r}) and was left untouched: name a new or empty folder"


def _describe_other_server(path: Path) -> str:
    for marker, server in _OTHER_SERVERS.items():
        if os.path.isdir(path / marker):
            takeover = _TAKEOVER if marker == MINIO_SYSTEM else "Keep"
            return (
                f"{path} holds {server}'s data and was left untouched. {takeover} {server} running on it, start "
                "Holdfast on an empty folder or volume, and copy the buckets with `holdfast migrate` "
                "(docs/minio/migration.md)"
            )
    return ""


_ACCESS_REMEDY = (
    "change its owner with chown, or name another folder. In a container, the image with the "
    "tag suffix -compat runs as root, as MinIO's does"
)


def _check_access(folder: Path) -> str:
    if not file_lookup.is_dir(folder):
        return f"{folder} is not a folder: name a new or empty folder"
    if os.statvfs(folder).f_flag & os.ST_RDONLY:
        return (
            f"{folder} is on a read-only file system: mount it read-write, or name another folder"
            + explain_sandbox(folder, is_read_only=True)
        )
    if not os.access(folder, os.W_OK | os.X_OK):
        return f"{folder} is not writable by user {os.getuid()}: {_ACCESS_REMEDY}"
    return ""
