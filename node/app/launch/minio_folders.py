"""Places a single node's drives inside the folders of a MinIO, where MinIO ignores them."""

from __future__ import annotations

import os
from dataclasses import replace

from node.app.launch.folders import run_on_each_folder
from node.base.config.minio_names import BESIDE_MINIO, MINIO_SYSTEM
from node.base.config.sources import ResolvedSettings
from node.base.config.volumes import parse_volume_entries
from node.base.errors import ConfigError
from node.storage_engine import folder_files


def place_drives_beside_minio(resolved: ResolvedSettings) -> ResolvedSettings:
    """Returns the settings with the hidden folders as drives, if the named ones are or were MinIO's. Changes nothing.

    That includes an empty folder, whose disk may be mounted later or be needed by MinIO again.
    """
    volumes = resolved.values["volumes"]
    try:
        folders = [volume.path for volume in parse_volume_entries(volumes.entries)]
    except (ConfigError, ValueError):
        return resolved  # node.base.config.settings reports it
    names = run_on_each_folder(folders, _list_markers)
    markers = set[str]().union(*names.values())
    is_taken_over = BESIDE_MINIO in markers
    is_new = resolved.is_minio_start and markers == {MINIO_SYSTEM}
    if not (is_taken_over or is_new):
        return resolved
    entries = tuple(
        folder
        if folder_files.FORMAT_NAME in names.get(folder, ())
        else os.path.join(folder, BESIDE_MINIO)
        for folder in folders
    )
    located = replace(volumes, text=" ".join(entries), entries=entries)
    return replace(resolved, values={**resolved.values, "volumes": located})


def _list_markers(folder: str) -> set[str]:
    names = (BESIDE_MINIO, MINIO_SYSTEM, folder_files.FORMAT_NAME)
    return {name for name in names if os.path.exists(os.path.join(folder, name))}
