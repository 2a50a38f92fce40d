"""Generates a single node's credentials at its first start, and keeps them in a file on each of its drives.

The file also has a cluster secret. Identities are encrypted with that, so the root password can be changed later.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from node.app.launch.folders import Folder
from node.base.config.env_files import read_env_file
from node.base.config.options import BY_NAME
from node.base.config.sources import ResolvedSettings, SettingValue
from node.base.errors import ConfigError
from node.storage_engine import layout

_CREDENTIALS = ("root_user", "root_password")
_NAMES = (*_CREDENTIALS, "cluster_secret")
MINIO_DEFAULT = "minioadmin"
_HEADER = (
    "# The secrets of this node. Back them up: its users and keys cannot be read without them.\n"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredSecrets:
    """The contents of the file, by setting name. `path` is the copy that was read or will be written first."""

    values: Mapping[str, str] = field(default_factory=dict, repr=False)
    path: str = ""


def load_or_generate_secrets(
    resolved: ResolvedSettings, folders: Sequence[Folder]
) -> StoredSecrets:
    """Returns the stored secrets, or new ones if a new node has no credentials. Writes nothing."""
    errors = []
    for folder in folders:
        path = _file_path(folder)
        if folder.problem or not path.exists():
            continue
        try:
            variables = read_env_file(path)
        except (OSError, ValueError) as error:
            errors.append(f"{path} cannot be read ({error}): restore it from a backup")
            continue
        values = {name: variables.get(BY_NAME[name].env_variable, "") for name in _NAMES}
        if any(values.values()):
            return StoredSecrets(values={k: v for k, v in values.items() if v}, path=str(path))
    if errors:
        raise ConfigError("\n".join(errors))
    if _has_credentials(resolved) or any(folder.is_formatted for folder in folders):
        return StoredSecrets()
    values = {}
    if not resolved.is_minio_start:
        values = {
            "root_user": f"root-{secrets.token_hex(4)}",
            "root_password": secrets.token_hex(20),
        }
    if resolved.values["cluster_secret"].text is None:
        values["cluster_secret"] = secrets.token_hex(32)
    return StoredSecrets(values=values, path=str(_file_path(folders[0])))


def apply_secrets(resolved: ResolvedSettings, stored: StoredSecrets) -> ResolvedSettings:
    """Fills in the secrets that no other source provides."""
    found = dict(stored.values)
    if _has_credentials(resolved):
        found = {name: text for name, text in found.items() if name not in _CREDENTIALS}
    configured_secret = resolved.values["cluster_secret"].text
    if configured_secret not in (None, found.get("cluster_secret")) and "cluster_secret" in found:
        found["cluster_secret_previous"] = found["cluster_secret"]  # the operator is rotating it
    return _fill_in(resolved, found, f"file {stored.path}")


def apply_minio_default_credentials(resolved: ResolvedSettings) -> ResolvedSettings:
    """Uses MinIO's default credentials, which applications expect of a `server` that was given none."""
    if not resolved.is_minio_start or _has_credentials(resolved):
        return resolved
    warning = (
        f"no credentials are set, so the root user and password are both {MINIO_DEFAULT}, which "
        "everybody knows: set MINIO_ROOT_USER and MINIO_ROOT_PASSWORD"
    )
    filled = _fill_in(resolved, dict.fromkeys(_CREDENTIALS, MINIO_DEFAULT), "MinIO's default")
    return replace(filled, warnings=(*filled.warnings, warning))


def write_missing_copies(stored: StoredSecrets, folders: Sequence[Folder]) -> None:
    """Gives every drive a copy, so that the secrets survive whatever the objects survive.

    A new node's copies must be durable before its drives are formatted. An existing node starts without them.
    """
    if not stored.values:
        return
    is_new = not any(folder.is_formatted for folder in folders)
    lines = (f"{BY_NAME[name].env_variable}={text}\n" for name, text in stored.values.items())
    data = (_HEADER + "".join(lines)).encode()
    for folder in folders:
        path = _file_path(folder)
        if folder.problem or not (is_new or folder.is_formatted) or path.exists():
            continue
        try:
            _write_private_file(path, data)
        except OSError as error:
            if is_new:
                raise ConfigError(f"{path} cannot be written: {error.strerror}") from error


def _write_private_file(path: Path, data: bytes) -> None:
    temporary = path.with_name(f"{path.name}.new")
    temporary.unlink(missing_ok=True)
    with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    layout.sync_directory(str(path.parent))


def _file_path(folder: Folder) -> Path:
    return Path(folder.path, layout.SECRETS_NAME)


def _has_credentials(resolved: ResolvedSettings) -> bool:
    return any(resolved.values[name].text is not None for name in _CREDENTIALS)


def _fill_in(resolved: ResolvedSettings, texts: Mapping[str, str], origin: str) -> ResolvedSettings:
    filled = {
        name: SettingValue(option=BY_NAME[name], text=text, origin=origin)
        for name, text in texts.items()
        if resolved.values[name].text is None
    }
    return replace(resolved, values=resolved.values | filled)
