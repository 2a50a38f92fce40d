"""The files that each of a node's drives needs besides its data: the secrets and the record of credentials."""

from __future__ import annotations

import os
import threading
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from node.app.launch.folder_threads import run_on_each_folder
from node.app.launch.secrets_file import CopyState, read_copies, repair_copy
from node.base import file_lookup
from node.storage_engine import folder_files


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class DriveFiles:
    secrets: Mapping[str, str] = field(default_factory=dict, repr=False)
    record: str = ""  # the name of an empty file (node.app.launch.credential_history)
    has_spare: bool = False  # a node's only drive holds two copies of the secrets
    # A write that timed out may still be running.
    _locks: dict[str, threading.Lock] = field(default_factory=lambda: defaultdict(threading.Lock))

    def restore(self, folder: str) -> list[str]:
        """Writes what is missing or damaged, durably. Returns the repaired copies of the secrets. Raises OSError."""
        with self._locks[folder]:
            joining = Path(folder, folder_files.JOIN_NAME)
            if file_lookup.exists(joining) and file_lookup.exists(
                Path(folder, folder_files.FORMAT_NAME)
            ):
                joining.unlink()
            # The record comes first: without it, earlier releases take the secrets for a sign of MinIO's default.
            if self.record and not file_lookup.exists(Path(folder, self.record)):
                _write_record(Path(folder), self.record)
            if not self.secrets:
                return []
            main, spare = read_copies(folder)
            repaired = [main] if repair_copy(main, self.secrets) else []
            # Earlier releases wrote no spare, so its absence beside their file is no damage.
            is_new_spare = (main.state, spare.state) == (CopyState.UNCHECKED, CopyState.MISSING)
            if self.has_spare and repair_copy(spare, self.secrets) and not is_new_spare:
                repaired.append(spare)
            return [str(copy.path) for copy in repaired]

    def restore_all(self, folders: Sequence[str]) -> tuple[list[str], list[str]]:
        """Returns the repaired copies and the errors, within a time limit."""

        def restore(folder: str) -> list[str] | OSError:
            try:
                return self.restore(folder)
            except OSError as error:
                return error

        results = run_on_each_folder(folders, restore)
        repaired, errors = [], []
        for folder in folders:
            result = results.get(folder, TimeoutError())
            if isinstance(result, OSError):
                errors.append(self.describe_error(folder, result))
            else:
                repaired += result
        return repaired, errors

    def describe_error(self, folder: str, error: OSError) -> str:
        names = filter(None, (folder_files.SECRETS_NAME if self.secrets else "", self.record))
        reason = error.strerror or "the drive does not respond"
        return f"{' or '.join(names)} cannot be written in {folder}: {reason}"


def _write_record(folder: Path, name: str) -> None:
    try:
        os.rename(folder / folder_files.DEFAULT_CREDENTIALS, folder / name)
    except FileNotFoundError:
        (folder / name).touch(0o600)
    folder_files.sync_directory(str(folder))
