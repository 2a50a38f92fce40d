"""Deletes originals from MinIO's drives. Every call blocks, and may be repeated after a crash.

On each drive the shard files go before the xl.meta that names them, so an interrupted deletion leaves nothing that the
next one cannot find. It deletes only files with MinIO's names, and only empty folders.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
from collections.abc import Collection

from node.base.errors import CodedError
from node.migration.minio_drives.installation import Installation, key_to_path, read_key_folder
from node.migration.minio_drives.key_walk import KeyWalker
from node.migration.minio_drives.object_data import METADATA_NAME
from node.migration.minio_drives.versions import Unparsed

_SHARD_FILE = re.compile(r"part\.\d+|xl\.meta\.bkp")


def delete_shards(
    installation: Installation, bucket: str, key: str, data_folders: Collection[str]
) -> None:
    for drive in installation.drives.values():
        for name in data_folders:
            folder = f"{drive.folder}/{bucket}/{key_to_path(key)}/{name}"
            with contextlib.suppress(FileNotFoundError, NotADirectoryError):
                for file in filter(_SHARD_FILE.fullmatch, os.listdir(folder)):
                    _unlink(f"{folder}/{file}")
                _remove_if_empty(folder)


def delete_key(installation: Installation, bucket: str, key: str) -> None:
    """Deletes all of the key's files, also those of writes that only a stale drive has."""
    roots = [f"{drive.folder}/{bucket}" for drive in installation.drives.values()]
    path, data_folders = key_to_path(key), set[str]()
    for root in roots:
        if not isinstance(versions := read_key_folder(f"{root}/{path}"), Unparsed):
            data_folders.update(version.metadata.data_folder for version in versions)
    delete_shards(installation, bucket, key, data_folders)
    for root in roots:
        _unlink(f"{root}/{path}/{METADATA_NAME}")
        folder = path
        while folder and _remove_if_empty(f"{root}/{folder}"):
            folder = os.path.dirname(folder)


def delete_remains(installation: Installation, bucket: str) -> list[str]:
    """Deletes what MinIO had left of deleted keys, and empty folders. Returns the bucket's folders that remain."""
    # With a missing drive, the remains could add up to a readable object.
    is_complete = len(installation.drives) == installation.drive_count
    if is_complete and not any(drive.is_healing for drive in installation.drives.values()):
        for key in KeyWalker().iter_candidates(installation, bucket):
            if key_to_path(key) and not installation.read_key(bucket, key):
                delete_key(installation, bucket, key)
    roots = [f"{drive.folder}/{bucket}" for drive in installation.drives.values()]
    for root in roots:
        for folder, _subfolders, _files in os.walk(root, topdown=False):
            _remove_if_empty(folder)
    return list(filter(os.path.lexists, roots))


def _unlink(path: str) -> None:
    try:
        os.unlink(path)
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.EISDIR, errno.ENAMETOOLONG):
            raise CodedError(
                "AccessDenied", f"{path} cannot be deleted: {error.strerror}"
            ) from None


def _remove_if_empty(folder: str) -> bool:
    try:
        os.rmdir(folder)
    except OSError:
        return False
    return True
