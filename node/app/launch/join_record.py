"""The file that marks empty drives as those of a joining node, so that they never become a new store."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import msgspec

from node.app.launch.folder_threads import run_on_each_folder
from node.app.launch.folders import Folder
from node.app.launch.secrets_file import INHERITED, write_private_file
from node.base.errors import ConfigError
from node.cluster.drives.format_file import MAX_FORMAT_BYTES, ClusterLayout, decode_format
from node.storage_engine import folder_files


class JoinRecord(msgspec.Struct, frozen=True):
    """`invitation` and `format` are set once the cluster has admitted the node and its secrets are durable."""

    claim: bytes
    invitation: bytes = b""
    format: bytes = b""


def read_join_record(folders: Sequence[Folder]) -> JoinRecord | None:
    """Returns the most advanced of the readable copies."""

    def read(path: str) -> JoinRecord | None:
        try:
            with Path(path, folder_files.JOIN_NAME).open("rb") as file:
                return msgspec.json.decode(file.read(2 * MAX_FORMAT_BYTES), type=JoinRecord)
        except OSError, ValueError, msgspec.DecodeError:
            return None

    paths = [each.path for each in folders if folder_files.JOIN_NAME in each.credential_files]
    found = run_on_each_folder(paths, read)
    return max(filter(None, map(found.get, paths)), key=lambda r: bool(r.format), default=None)


def store_join_record(folders: Sequence[Folder], record: JoinRecord | None) -> None:
    """Writes the record to every folder, durably, or deletes it. Raises ConfigError."""

    def store(folder: str) -> str:
        path = Path(folder, folder_files.JOIN_NAME)
        try:
            if record is None:
                path.unlink(missing_ok=True)
            else:
                write_private_file(path, msgspec.json.encode(record), path)
        except OSError as error:
            return error.strerror or repr(error)
        return ""

    errors = run_on_each_folder([folder.path for folder in folders], store)
    for folder in folders:
        if error := errors.get(folder.path, "the drive does not respond"):
            raise ConfigError(
                f"{folder.path} cannot be written ({error}): correct this, and run the command again"
            )


def has_traces_of_join(folders: Sequence[Folder]) -> bool:
    return any(
        folder_files.JOIN_NAME in folder.credential_files
        or any(INHERITED in copy.values for copy in folder.secrets)
        for folder in folders
    )


def require_seed_format(folders: Sequence[Folder]) -> ClusterLayout:
    """Returns the layout with which a joining node starts on empty drives. Raises ConfigError."""
    record = read_join_record(folders)
    if record is None or not record.format:
        raise ConfigError(
            f"{folders[0].path} has begun to join a cluster: continue with --join and the same or a new token. "
            f"To create a new, empty store instead, delete {folder_files.SECRETS_NAME}* in each folder"
        )
    return decode_format(record.format)
