"""What the stores of one drive's slots share."""

from __future__ import annotations

import mmap
import os
from collections.abc import Mapping

import rocksdict

from node.base.config.drive_reserve import DriveReserve
from node.base.protocol.drive_ops import DriveFault, DriveHealthReport
from node.storage_engine import folder_files
from node.storage_engine.drive_ballast import DriveBallast
from node.storage_engine.drive_folder import DriveFolder
from node.storage_engine.errors import DriveError
from node.storage_engine.shards.files import FileThreads


class DriveResources:
    """Its owner must stop `threads`."""

    def __init__(
        self,
        path: str,
        reserve: DriveReserve,
        cache_bytes: int,
        arena: mmap.mmap,
        worker_arenas: Mapping[int, memoryview],
    ) -> None:
        self.path = path
        self.arena = arena
        self.worker_arenas = worker_arenas
        self.folder = DriveFolder(path)
        self.space = folder_files.FreeSpace(path, reserve)
        self.ballast = DriveBallast(os.path.join(path, folder_files.CATALOG), self.space)
        self.cache = rocksdict.Cache(cache_bytes)
        self.identity = folder_files.IamDataFile(path, self.folder.require_in_place)
        self.threads = FileThreads()
        self.copying: dict[object, int] = {}  # see DriveHooks
        self.last_report: DriveHealthReport | None = None
        self.discarded_bytes = 0  # of dropped slots, and not free yet at the last health check
        self.slot_count = 1  # that the layout lists, whether or not they are open yet

    def write_using_ballast(self, name: str, data: bytes) -> None:
        """Replaces a small file that is needed to add capacity, and so must fit on a full drive."""
        while True:
            try:
                return folder_files.write_atomically(self.path, name, data)
            except DriveError as error:
                if error.fault is not DriveFault.NO_SPACE or not self.ballast.shrink():
                    raise
