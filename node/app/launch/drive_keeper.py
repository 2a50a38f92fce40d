"""Continues the launch's care for the drives' folders while the node runs."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable

from node.app.core import ProcessCore
from node.app.launch.folders import inspect_folders, read_drive_format
from node.app.launch.mount_checks import remember_added_drives, remember_mounts
from node.app.launch.prepare import Launch
from node.base.config.minio_names import BESIDE_MINIO
from node.base.limits import BOOTSTRAP_TIMEOUT_S
from node.cluster.state.bootstrap import ClusterBootstrap
from node.storage_engine.folder_files import create_hidden_folder

CHECK_INTERVAL_S = 15.0
_MOUNT_POLL_S = 1.0


class DriveKeeper:
    def __init__(self, launch: Launch, core: ProcessCore) -> None:
        self._launch = launch
        self._files = launch.drive_files
        self._core = core
        self._inspecting: set[str] = set()
        self._remembered: set[str] = set()
        self._errors: dict[str, str] = {}  # the last one of each drive

    async def wait_for_drives(self, bootstrap: ClusterBootstrap) -> bool:
        """Waits for as long as the drives are missing, and returns whether they were.

        The node must then restart, because its secrets come from those drives.
        """
        core, awaited = self._core, self._launch.awaited_drives
        while awaited:
            if awaited != bootstrap.waiting_for:
                bootstrap.waiting_for = awaited
                core.log.warning("waiting for drives", awaited=awaited)
            await core.clock.sleep(_MOUNT_POLL_S)
            awaited = await core.machine.files.run(self._list_awaited_drives)
        return bool(self._launch.awaited_drives)

    def _list_awaited_drives(self) -> tuple[str, ...]:
        folders = inspect_folders(self._core.settings.local_drive_paths, self._inspecting)
        return self._launch.recheck_drives(folders)

    async def prepare_empty_drive(self, path: str) -> str:
        """Gives a new drive its files before it joins. Returns the error, or ""."""
        if os.path.basename(path) == BESIDE_MINIO:
            try:
                async with asyncio.timeout(BOOTSTRAP_TIMEOUT_S):
                    await self._core.machine.files.run(create_hidden_folder, path)
            except OSError as error:
                return f"{path} cannot be created: {error.strerror or 'the drive does not respond'}"
        if self._launch.remembers_drives:
            await self._core.machine.files.run(self._remember_drive, path)
        if not (self._files.secrets or self._files.record):
            return ""
        try:
            async with asyncio.timeout(BOOTSTRAP_TIMEOUT_S):
                await self._core.machine.files.run(self._files.restore, path)
        except OSError as error:
            return self._files.describe_error(path, error)
        return ""

    def _remember_drive(self, path: str) -> None:
        """Keeps the next start from creating a new store if this drive is not mounted."""
        listed = self._core.settings.local_drive_paths
        if path not in listed:
            remember_added_drives(listed, (path,))
        (folder,) = inspect_folders((path,), self._inspecting)
        if folder.mount:  # otherwise it did not respond, and the next check tries again
            remember_mounts((folder,), other_drives=listed)
            self._remembered.add(path)

    async def run(self, cluster_id: str, is_secret_wrong: Callable[[], bool]) -> None:
        """Repairs the files from memory. A wrong secret is not spread: the operator may be restoring the right one."""
        while self._files.secrets or self._files.record:
            await self._core.clock.sleep(CHECK_INTERVAL_S)
            if not is_secret_wrong():
                paths = [d.path for d in self._core.dispatcher.local_drives() if not d.resting]
                await asyncio.gather(*(self._check_drive(path, cluster_id) for path in paths))

    async def _check_drive(self, path: str, cluster_id: str) -> None:
        try:
            async with asyncio.timeout(CHECK_INTERVAL_S):
                repaired = await self._core.machine.files.run(self._repair, path, cluster_id)
        except OSError as error:
            reason = self._files.describe_error(path, error)
            if self._errors.get(path) != reason:
                self._errors[path] = reason
                self._core.log.warning("secrets file not repaired", reason=reason)
            return
        self._errors.pop(path, None)
        for file in repaired:
            self._core.log.warning("secrets file repaired", file=file)

    def _repair(self, path: str, cluster_id: str) -> list[str]:
        """Leaves a bare mount point and another cluster's drive alone."""
        found = read_drive_format(path)
        if not found or found.cluster_id != cluster_id:
            return []
        if self._launch.remembers_drives and path not in self._remembered:
            self._remember_drive(path)  # it may have moved, or been mounted after the start
        return self._files.restore(path)
