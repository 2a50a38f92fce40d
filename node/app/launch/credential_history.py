"""Records on the drives whether root credentials were ever configured, so that weaker ones never return.

The record is the name of an empty file, which a full drive can still change. MinIO's default needs evidence in its
favour.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from iam.errors import CorruptDirectory
from iam.secrets import derive_kek
from node.app.launch.folders import Folder, run_on_each_folder
from node.app.launch.stored_secrets import MINIO_DEFAULT, StoredSecrets
from node.base.config.settings import Settings
from node.base.errors import ConfigError
from node.cluster.drives.format_file import FormatError, decode_format
from node.services.identity.directory_encryption import kek_id, read_current_kek_id
from node.storage_engine import layout
from node.storage_engine.errors import DriveError
from node.storage_engine.layout import CONFIGURED_CREDENTIALS, DEFAULT_CREDENTIALS

_REMEDY = (
    "Set HOLDFAST_ROOT_USER and HOLDFAST_ROOT_PASSWORD, or MINIO_ROOT_USER and MINIO_ROOT_PASSWORD, "
    "to the credentials that were last in use"
)


def check_fallback(settings: Settings, folders: Sequence[Folder], *, is_generated: bool) -> None:
    """Raises ConfigError unless a node without configured credentials may use generated ones or MinIO's default."""
    if any(CONFIGURED_CREDENTIALS in folder.credential_files for folder in folders):
        raise ConfigError(
            "HOLDFAST_ROOT_USER is not set, but these drives have been used with configured "
            f"credentials, so earlier ones no longer apply. {_REMEDY}"
        )
    if not is_generated and (doubt := _find_doubt_about_default(settings, folders)):
        raise ConfigError(
            f"HOLDFAST_ROOT_USER is not set, and {MINIO_DEFAULT} is not the default, because {doubt}. "
            f"{_REMEDY}. If none were ever set, set both to {MINIO_DEFAULT}"
        )


def _find_doubt_about_default(settings: Settings, folders: Sequence[Folder]) -> str:
    is_cluster = len(settings.node_names) > 1
    # Without a secret, nodes authenticate with the root password, so one with the wrong password cannot join.
    if is_cluster and (settings.cluster_secret or settings.previous_cluster_secret):
        return "the cluster secret lets this node join others that may have a password"
    drives = [folder for folder in folders if folder.is_formatted]
    if not drives:
        return ""
    if not is_cluster and 2 * len(drives) < len(folders):
        return "most drives are missing, and they may have been used with a password"
    if any(DEFAULT_CREDENTIALS in drive.credential_files for drive in drives):
        return ""
    # Version 0.2.0 kept no record, but wrote this file only if a single node's first start had no credentials.
    if not is_cluster and any(layout.SECRETS_NAME in drive.credential_files for drive in drives):
        return ""
    if is_cluster and _are_identities_under_default(drives):
        return ""
    return "these drives may have been used with a password"


def _are_identities_under_default(drives: Sequence[Folder]) -> bool:
    """Version 0.2.0 kept no record, but a cluster without a secret encrypts its identities with the root password."""
    found = set()
    for drive in drives:
        with contextlib.suppress(DriveError, FormatError, CorruptDirectory):
            cluster_id = bytes.fromhex(decode_format(layout.read_format(drive.path)).cluster_id)
            found.add((cluster_id, read_current_kek_id(layout.IamDataFile(drive.path).read().data)))
    return bool(found) and all(
        kek_id(derive_kek(MINIO_DEFAULT, cluster)) == kek for cluster, kek in found
    )


def record_credentials(
    settings: Settings, stored: StoredSecrets, folders: Sequence[Folder]
) -> Settings:
    """Brings every drive's record up to date, durably. Returns the settings with a warning for each that is not."""
    password = settings.root_password.value
    if any(CONFIGURED_CREDENTIALS in folder.credential_files for folder in folders):
        name = CONFIGURED_CREDENTIALS
    elif password == stored.values.get("root_password"):
        return settings
    elif settings.root_user == password == MINIO_DEFAULT and "root_password" not in stored.values:
        name = DEFAULT_CREDENTIALS
    else:
        name = CONFIGURED_CREDENTIALS
    # An existing node's empty folder may be a drive that is not mounted.
    starts_with_default = name == DEFAULT_CREDENTIALS and not any(
        each.is_formatted for each in folders
    )
    paths = [
        folder.path
        for folder in folders
        if not folder.problem
        and name not in folder.credential_files
        and (folder.is_formatted or folder.credential_files or starts_with_default)
    ]
    errors = run_on_each_folder(paths, lambda path: _write_record(Path(path), name))
    warnings = [
        f"{path}/{name} cannot be written: {error}"
        for path in paths
        if (error := errors.get(path, "the drive does not respond"))
    ]
    return replace(settings, warnings=(*settings.warnings, *warnings))


def _write_record(folder: Path, name: str) -> str:
    """Returns the error, or ""."""
    try:
        try:
            os.rename(folder / DEFAULT_CREDENTIALS, folder / name)
        except FileNotFoundError:
            (folder / name).touch(0o600)
        layout.sync_directory(str(folder))
    except OSError as error:
        return str(error.strerror)
    return ""
