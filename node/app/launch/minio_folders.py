"""Places a single node's drives inside the folders of a MinIO, where MinIO ignores them."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import replace

from node.app.launch.folder_threads import run_on_each_folder
from node.app.launch.folders import list_bucket_folders, read_drive_format
from node.base.config.minio_names import BESIDE_MINIO, MINIO_SYSTEM
from node.base.config.sources import ResolvedSettings
from node.base.config.volumes import parse_volume_entries
from node.base.errors import ConfigError
from node.cluster.drives.format_file import ClusterLayout
from node.migration.minio_drives.state import has_minio_data, read_state, to_drive_path
from node.storage_engine import folder_files


def place_drives_beside_minio(resolved: ResolvedSettings) -> ResolvedSettings:
    """Returns the settings with the hidden folders as drives, if the named ones are or were MinIO's. Changes nothing.

    That includes an empty folder, whose disk may be mounted later or be needed by MinIO again, unless the layout has
    a drive in the folder itself.
    """
    volumes = resolved.values["volumes"]
    try:
        folders = [volume.path for volume in parse_volume_entries(volumes.entries)]
    except ConfigError, ValueError:
        return resolved  # node.base.config.settings reports it
    names = run_on_each_folder(folders, _list_markers)
    markers = set[str]().union(*names.values())
    is_new = resolved.is_minio_start and markers == {MINIO_SYSTEM}
    is_taken_over = BESIDE_MINIO in markers or is_new
    # An empty replacement has no marker, so only the other drives know which kind it replaces.
    has_empty = bool(markers) and not all(map(names.get, folders))
    known = _list_stored_paths(list(names)) if has_empty else set()

    def locate(folder: str) -> str:
        if folder_files.FORMAT_NAME in names.get(folder, ()):
            return folder
        hidden = to_drive_path(folder)
        if folder in known and not names.get(folder):
            return folder
        return hidden if is_taken_over or hidden in known else folder

    entries = tuple(map(locate, folders))
    if entries == tuple(folders):
        return resolved
    located = replace(volumes, text=" ".join(entries), entries=entries)
    return replace(resolved, values={**resolved.values, "volumes": located})


def _list_markers(folder: str) -> set[str]:
    names = (BESIDE_MINIO, MINIO_SYSTEM, folder_files.FORMAT_NAME)
    return {name for name in names if os.path.exists(os.path.join(folder, name))}


def _list_stored_paths(folders: Sequence[str]) -> set[str]:
    """Returns the paths of this node's drives in the newest layout that the folders have."""

    def read(folder: str) -> ClusterLayout | None:
        return read_drive_format(folder) or read_drive_format(to_drive_path(folder))

    layouts = filter(None, run_on_each_folder(folders, read).values())
    newest = max(layouts, key=lambda each: each.revision, default=None)
    return {drive.path for drive in newest.drives_of(newest.node)} if newest else set()


def find_bucket_folders(drive_path: str) -> list[str]:
    """Returns the paths of the empty folders that are to become buckets, in the folder that the owner named."""
    folder = drive_path.removesuffix(f"/{BESIDE_MINIO}")
    names = list_bucket_folders(folder)
    if has_minio_data(folder):  # its empty buckets look the same, and may have been deleted here
        if (state := read_state([folder])) is None or state.buckets is None:
            return []
        described = f"{folder}/{MINIO_SYSTEM}/buckets"
        names = [n for n in names if not (n in state.buckets or os.path.exists(f"{described}/{n}"))]
    return [os.path.join(folder, name) for name in names]
