"""Finds the drives whose disks a takeover still needs for MinIO's files, which no layout change moves."""

from __future__ import annotations

import os

from node.app.core import ProcessCore
from node.app.launch.folder_threads import run_on_each_folder
from node.base.config.minio_names import BESIDE_MINIO
from node.base.model.names import is_valid_bucket_name
from node.base.model.operation_pairs import Operation, State, find_obstacle
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.members import LayoutDrive
from node.migration.minio_drives.state import has_minio_data, read_state
from node.storage_engine.folder_files import FORMAT_NAME


def list_drives_beside_minio(layout: ClusterLayout) -> list[LayoutDrive]:
    return [drive for drive in layout.drives if os.path.basename(drive.path) == BESIDE_MINIO]


async def _check_takeover(core: ProcessCore, layout: ClusterLayout) -> bool | None:
    """Reads this node's drives, because the command line may name none of them."""
    own = (d for d in list_drives_beside_minio(layout) if d.node == core.settings.node)
    folders = tuple(os.path.dirname(drive.path) for drive in own)
    return not folders or await core.machine.files.run(has_takeover_ended, folders)


async def is_takeover_running(core: ProcessCore, layout: ClusterLayout) -> bool:
    """A failed disk does not count, because its store may need another node to recover."""
    return await _check_takeover(core, layout) is False


async def explain_held_drives(core: ProcessCore, layout: ClusterLayout) -> dict[str, str]:
    """Returns the reason and the remedy by drive id. A disk that cannot be read is held too."""
    obstacle = find_obstacle(Operation.LAYOUT_CHANGE, State.TAKEOVER)
    if obstacle is None or await _check_takeover(core, layout):
        return {}
    return {
        d.id: f"{obstacle.reason} in {os.path.dirname(d.path)}: {obstacle.remedy}"
        for d in list_drives_beside_minio(layout)
        if d.node == core.settings.node
    }


def has_takeover_ended(folders: tuple[str, ...]) -> bool | None:
    """Returns None if no folder says, as when they do not respond or are not mounted."""

    def check(folder: str) -> bool | None:
        if (state := read_state([folder])) is None:
            return None
        # Without a bucket, there is no migration whose end would record that.
        may_have_jobs = state.needs_import or state.deletes_originals
        return state.has_ended or not (
            may_have_jobs or any(map(is_valid_bucket_name, state.buckets or ()))
        )

    def is_unrelated(folder: str) -> bool:
        is_mounted = os.path.exists(os.path.join(folder, BESIDE_MINIO, FORMAT_NAME))
        return is_mounted and not has_minio_data(folder)

    if answers := set(run_on_each_folder(folders, check).values()) - {None}:
        return True in answers
    return sum(run_on_each_folder(folders, is_unrelated).values()) == len(folders) or None
