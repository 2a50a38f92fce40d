"""Creates, rotates and looks up the master keys that wrap the keys of encrypted objects."""

from __future__ import annotations

import re
from contextlib import suppress

from .directory import check_limit
from .errors import InvalidName, NoSuchMasterKey, SealBroken, WrongSecret
from .model import Directory, MasterKey
from .secrets import unwrap_key

MAX_MASTER_KEYS = 1_000
MAX_VERSIONS = 1_000  # per key

_NAME = re.compile(r"[A-Za-z0-9_/:.@\-]{1,256}")


def find(directory: Directory, name: str) -> MasterKey | None:
    return directory.master_key_index.get(name)


def unwrap(master: MasterKey, wrapped: bytes, context: str) -> bytes | None:
    """Opens a wrapped key that begins with the number of its version. Returns None if no version opens it.

    The number is only tried first. If a primary and its standby both created or rotated the key, their versions
    were merged (`iam.row_sync`), and some have other numbers now.
    """
    number = int.from_bytes(wrapped[:2], "big")
    for version in (*master.versions[number : number + 1], *master.versions):
        with suppress(SealBroken, WrongSecret):
            return unwrap_key(version, wrapped[2:], cluster_id=context.encode())
    return None


def create(directory: Directory, name: str, key: bytes) -> Directory:
    """Adds a master key with `key` as its first version. An existing key of that name is left unchanged."""
    if not _NAME.fullmatch(name):
        raise InvalidName(
            "master key", name, "a master key name must have 1 to 256 letters, digits or _/:.@-"
        )
    if find(directory, name) is not None:
        return directory
    check_limit("master keys", "directory", len(directory.master_key_index), MAX_MASTER_KEYS)
    new = MasterKey(name=name, versions=(key,))
    return directory.with_changes(new)


def rotate(directory: Directory, name: str, key: bytes) -> Directory:
    """Adds `key` as the version that wraps new keys. Older versions still unwrap existing ones."""
    existing = find(directory, name)
    if existing is None:
        raise NoSuchMasterKey(name)
    check_limit("versions", f"master key {name}", len(existing.versions), MAX_VERSIONS)
    rotated = MasterKey(name=name, versions=(*existing.versions, key))
    return directory.with_changes(rotated)
