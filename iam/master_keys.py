"""Creates, rotates and looks up the master keys that wrap the keys of encrypted objects."""

from __future__ import annotations

import re

import msgspec

from .errors import InvalidName, LimitExceeded, NoSuchMasterKey
from .model import Directory, MasterKey

MAX_MASTER_KEYS = 1_000
MAX_VERSIONS = 1_000  # per key

_NAME = re.compile(r"[A-Za-z0-9_/:.@\-]{1,256}")


def find(directory: Directory, name: str) -> MasterKey | None:
    return next((key for key in directory.master_keys if key.name == name), None)


def create(directory: Directory, name: str, key: bytes) -> Directory:
    """Adds a master key with `key` as its first version. An existing key of that name is left unchanged."""
    if not _NAME.fullmatch(name):
        raise InvalidName(
            "master key", name, "a master key name must have 1 to 256 letters, digits or _/:.@-"
        )
    if find(directory, name) is not None:
        return directory
    if len(directory.master_keys) >= MAX_MASTER_KEYS:
        raise LimitExceeded("master keys", "directory", MAX_MASTER_KEYS)
    return _changed(directory, (*directory.master_keys, MasterKey(name=name, versions=(key,))))


def rotate(directory: Directory, name: str, key: bytes) -> Directory:
    """Adds `key` as the version that wraps new keys. Older versions still unwrap existing ones."""
    existing = find(directory, name)
    if existing is None:
        raise NoSuchMasterKey(name)
    if len(existing.versions) >= MAX_VERSIONS:
        raise LimitExceeded("versions", f"master key {name}", MAX_VERSIONS)
    rotated = MasterKey(name=name, versions=(*existing.versions, key))
    return _changed(
        directory, tuple(rotated if one is existing else one for one in directory.master_keys)
    )


def _changed(directory: Directory, keys: tuple[MasterKey, ...]) -> Directory:
    return msgspec.structs.replace(directory, version=directory.version + 1, master_keys=keys)
