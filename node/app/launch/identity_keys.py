"""Finds out which secrets the identities on the drives are encrypted with, before the node starts."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence

from iam.errors import CorruptDirectory
from node.app.launch.folder_threads import run_on_each_folder
from node.app.launch.folders import Folder
from node.services.identity.directory_encryption import read_kek_ids
from node.storage_engine import folder_files
from node.storage_engine.errors import DriveError


def list_identity_kek_ids(drives: Sequence[Folder]) -> set[bytes]:
    """Returns the ids of the keys that open any drive's copy. A node without users or master keys has none."""

    def read(path: str) -> tuple[bytes, ...]:
        with contextlib.suppress(DriveError, CorruptDirectory):
            return read_kek_ids(folder_files.IamDataFile(path).read().data)
        return ()

    return set().union(*run_on_each_folder([drive.path for drive in drives], read).values())
