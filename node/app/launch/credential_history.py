"""Records on the drives whether root credentials were ever configured, so that weaker ones never return.

The record is the name of an empty file, which a full drive can still change. MinIO's default needs evidence in its
favour.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence

from iam.errors import CorruptDirectory
from iam.secrets import derive_kek
from node.app.launch.folders import Folder, has_other_nodes
from node.app.launch.stored_secrets import StoredSecrets
from node.base.config.minio_names import MINIO_DEFAULT
from node.base.config.settings import Settings
from node.base.errors import ConfigError
from node.cluster.drives.format_file import FormatError, decode_format
from node.services.identity.directory_encryption import kek_id, read_kek_ids
from node.storage_engine import folder_files
from node.storage_engine.errors import DriveError
from node.storage_engine.folder_files import CONFIGURED_CREDENTIALS, DEFAULT_CREDENTIALS

_REMEDY = (
    "Set HOLDFAST_ROOT_USER and HOLDFAST_ROOT_PASSWORD, or MINIO_ROOT_USER and MINIO_ROOT_PASSWORD, "
    "to the credentials that were last in use"
)


def check_fallback(settings: Settings, stored: StoredSecrets, folders: Sequence[Folder]) -> None:
    """Raises ConfigError unless a node without configured credentials may use generated ones or MinIO's default."""
    if any(CONFIGURED_CREDENTIALS in folder.credential_files for folder in folders):
        raise ConfigError(
            "HOLDFAST_ROOT_USER is not set, but these drives have been used with configured "
            f"credentials, so earlier ones no longer apply. {_REMEDY}"
        )
    is_generated = "root_password" in stored.values
    if not is_generated and (doubt := _find_doubt_about_default(settings, stored, folders)):
        raise ConfigError(
            f"HOLDFAST_ROOT_USER is not set, and {MINIO_DEFAULT} is not the default, because {doubt}. "
            f"{_REMEDY}. If none were ever set, set both to {MINIO_DEFAULT}"
        )


def _find_doubt_about_default(
    settings: Settings, stored: StoredSecrets, folders: Sequence[Folder]
) -> str:
    is_cluster = len(settings.node_names) > 1 or has_other_nodes(folders)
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
    # Version 0.2.0 kept no record, but stored secrets, without a checksum, only if it first had no credentials.
    if not is_cluster and stored.is_unchecked:
        return ""
    if is_cluster and _are_identities_under_default(drives):
        return ""
    return "these drives may have been used with a password"


def _are_identities_under_default(drives: Sequence[Folder]) -> bool:
    """Version 0.2.0 kept no record, but a cluster without a secret encrypts its identities with the root password."""
    found = set()
    for drive in drives:
        with contextlib.suppress(DriveError, FormatError, CorruptDirectory):
            cluster_id = bytes.fromhex(
                decode_format(folder_files.read_format(drive.path)).cluster_id
            )
            found.add(
                (cluster_id, read_kek_ids(folder_files.IamDataFile(drive.path).read().data)[0])
            )
    return bool(found) and all(
        kek_id(derive_kek(MINIO_DEFAULT, cluster)) == kek for cluster, kek in found
    )


def choose_record(
    settings: Settings, stored: StoredSecrets, folders: Sequence[Folder], *, has_default: bool
) -> str:
    """Returns the name of the record that every drive should have, or "" if none is needed.

    `has_default` is whether this way of starting can do without credentials.
    """
    password = settings.root_password.value
    found = frozenset[str]().union(*(folder.credential_files for folder in folders))
    if CONFIGURED_CREDENTIALS in found:
        return CONFIGURED_CREDENTIALS
    if password == stored.values.get("root_password") or not (
        has_default or found or stored.values
    ):
        return ""
    if settings.root_user == password == MINIO_DEFAULT and "root_password" not in stored.values:
        return DEFAULT_CREDENTIALS
    is_in_use = found or stored.values or any(folder.is_formatted for folder in folders)
    return CONFIGURED_CREDENTIALS if is_in_use else ""
