"""Generates the secrets that a single node is not given at its first start, and finds them on its drives later.

Identities are encrypted with the cluster secret, so the root password can be changed.
"""

from __future__ import annotations

import functools
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from iam.secrets import derive_kek
from node.app.launch.folders import Folder, has_other_nodes, select_own_drives
from node.app.launch.identity_keys import list_identity_kek_ids
from node.app.launch.secrets_file import (
    INHERITED,
    PASSWORD_KEK,
    STORED_AS_VARIABLES,
    CopyState,
    SecretsCopy,
    decode_inherited,
)
from node.base.config.declarations import BY_NAME
from node.base.config.env_files import parse_env_text
from node.base.config.minio_names import MINIO_DEFAULT
from node.base.config.options import PREFIX, Secret
from node.base.config.settings import Settings
from node.base.config.sources import ResolvedSettings, SettingValue
from node.base.errors import ConfigError
from node.services.identity.directory_encryption import kek_id
from node.storage_engine import folder_files

_CREDENTIALS = ("root_user", "root_password")


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredSecrets:
    """The contents of the file, by setting name. `path` is the file of the first drive that has or will have them."""

    values: Mapping[str, str] = field(default_factory=dict, repr=False)
    path: str = ""
    is_unchecked: bool = False  # as earlier releases wrote it

    @property
    def retired_keks(self) -> tuple[bytes, ...]:
        return (bytes.fromhex(self.values[PASSWORD_KEK]),) if PASSWORD_KEK in self.values else ()

    def select_needed(self, settings: Settings) -> Mapping[str, str]:
        """Returns what the node keeps on its drives."""
        has_only_settings = self.values.keys() == {INHERITED}
        return self.values if has_only_settings or self.is_used_by(settings) else {}

    def is_used_by(self, settings: Settings) -> bool:
        """Returns False if the configuration supersedes all of it, so that the operator may delete it."""
        current = (settings.root_password, settings.cluster_secret)
        return any(Secret(text) in current for text in self.values.values())


def generate_cluster_secret() -> str:
    return secrets.token_hex(32)


def generate_secrets(resolved: ResolvedSettings, folders: Sequence[Folder]) -> StoredSecrets:
    """Returns what a new node's configuration lacks. Writes nothing."""
    values = {}
    if not resolved.is_minio_start and not _has_credentials(resolved):
        values["root_user"] = f"root-{secrets.token_hex(4)}"
        values["root_password"] = secrets.token_hex(20)
    if resolved.values["cluster_secret"].text is None:
        values["cluster_secret"] = generate_cluster_secret()
    return StoredSecrets(values=values, path=str(Path(folders[0].path, folder_files.SECRETS_NAME)))


def load_secrets(resolved: ResolvedSettings, folders: Sequence[Folder]) -> StoredSecrets:
    """Returns the best copy. Raises ConfigError if the node needs one and all are damaged. Writes nothing."""
    drives = select_own_drives(folders)
    # Once there are drives, a file in a bare mount point or on another cluster's drive does not count.
    copies = [copy for folder in drives or folders for copy in folder.secrets]
    if best := _choose_copy([copy for copy in copies if copy.values], drives):
        return StoredSecrets(
            values=best.values,
            path=str(best.path.with_name(folder_files.SECRETS_NAME)),
            is_unchecked=best.state is CopyState.UNCHECKED,
        )
    if errors := describe_unusable_copies(resolved, drives or folders):
        raise ConfigError("\n".join(errors))
    return StoredSecrets()


def describe_unusable_copies(resolved: ResolvedSettings, drives: Sequence[Folder]) -> list[str]:
    """Returns the problems and the remedy if the node may need stored secrets, but has no usable copy."""
    if _has_credentials(resolved) and resolved.values["cluster_secret"].text:
        return []
    if any(copy.state >= CopyState.UNCHECKED for drive in drives for copy in drive.secrets):
        return []
    # A failed drive also fails to open a file that it never had. Only a working one shows that there is none.
    is_any_working = any(drive.format for drive in drives)
    unusable = [
        copy
        for drive in drives
        for copy in drive.secrets
        if copy.problem and (copy.path.name in drive.credential_files or not is_any_working)
    ]
    errors = [f"{copy.path} {copy.problem}" for copy in unusable]
    if all(copy.is_access_denied for copy in unusable):
        return errors
    remedy = (
        f"no intact copy of the secrets was found: mount every drive, restore "
        f"{folder_files.SECRETS_NAME} from a backup, "
        "or set its variables. If you edited it, undo that, and set the new values as variables"
    )
    return [*errors, remedy]


def _choose_copy(copies: Sequence[SecretsCopy], drives: Sequence[Folder]) -> SecretsCopy | None:
    """Prefers the secret that opens the identities, then a valid checksum, then the majority, then the longest."""

    def rank(copy: SecretsCopy) -> tuple[int, ...]:
        votes = sum(other.values == copy.values for other in copies)
        return copy.state, votes, sum(map(len, copy.values.values()))

    ranked = sorted(copies, key=rank, reverse=True)
    usable = [copy for copy in ranked if copy.state is not CopyState.DAMAGED]
    if usable and all(copy.values == usable[0].values for copy in usable):
        return usable[0]  # deriving keys is slow
    cluster_id = max((drive.cluster_id for drive in drives), default=b"")
    if copies and cluster_id and (known := list_identity_kek_ids(drives)):
        derive = functools.cache(derive_kek)
        for copy in ranked:
            secret = copy.values.get("cluster_secret")
            if secret and kek_id(derive(secret, cluster_id)) in known:
                return copy
    return usable[0] if usable else None


def _is_secret_missing(settings: Settings, drives: Sequence[Folder]) -> bool:
    """Returns whether the root password is the node's only secret, and does not open its identities."""
    if settings.cluster_secret or settings.previous_cluster_secret or settings.adopted_cluster:
        return False
    cluster_id = max((drive.cluster_id for drive in drives), default=b"")
    if not cluster_id or not (known := list_identity_kek_ids(drives)):
        return False
    return kek_id(derive_kek(settings.root_password.value, cluster_id)) not in known


def list_secret_warnings(
    resolved: ResolvedSettings, settings: Settings, stored: StoredSecrets, folders: Sequence[Folder]
) -> list[str]:
    # A cluster that grew by joining keeps its secrets on the drives.
    is_listed = len(settings.node_names) > 1
    is_cluster = is_listed or has_other_nodes(folders)
    if _is_secret_missing(settings, select_own_drives(folders)):
        restore = "" if is_listed else f"restore {folder_files.SECRETS_NAME} to a drive or "
        return [
            f"the secret that encrypts users and keys is missing: {restore}set HOLDFAST_CLUSTER_SECRET, and "
            "restart the node. If it never had a cluster secret, set the previous root password again"
        ]
    if settings.cluster_secret is None:
        argument = "--env-file FILE" if is_cluster else "FOLDER..."
        return [
            "there is no cluster secret, so users and encryption keys depend on the root password: run "
            f"`holdfast secrets separate {argument}` before you change it (docs/operate/secrets.md)"
        ]
    if is_listed and resolved.values["cluster_secret"].text is None:
        return [f"set HOLDFAST_CLUSTER_SECRET on every node to the value in {stored.path}"]
    if "cluster_secret" in stored.values and not stored.is_used_by(settings):
        names = decode_inherited(stored.values.get(INHERITED, "{}"))
        copied = [BY_NAME[n].env_variable for n in names if resolved.values[n].origin == "default"]
        return [
            "the drives still hold the previous cluster secret, which is needed until `holdfast status --check` "
            f"passes. Only then, back up and delete {folder_files.SECRETS_NAME}* on every drive, and restart the node"
            + (f". First configure {', '.join(copied)}, which that file provides" if copied else "")
        ]
    if is_cluster and stored.values.get("root_password") not in (
        None,
        settings.root_password.value,
    ):
        return [
            "the root password was changed: any node on which it is not set still accepts the old one"
        ]
    return []


def list_ignored_settings(resolved: ResolvedSettings, folders: Sequence[Folder]) -> list[str]:
    """Warns of variables that were added to a drive's file, unless the node also has them, as when that is sourced."""
    used = {
        variable
        for name, value in resolved.values.items()
        if name in STORED_AS_VARIABLES or value.origin != "default"
        for variable in (value.option.env_variable, f"{value.option.env_variable}_FILE")
    }
    for copy in (copy for folder in folders for copy in folder.secrets):
        if names := sorted(
            n for n in parse_env_text(copy.text).keys() - used if n.startswith(PREFIX)
        ):
            return [
                f"{copy.path} is only for the node's secrets, so these settings in it have no effect: "
                f"{', '.join(names)}. Set them in the node's environment, or in a TOML file for `holdfast serve "
                "--config FILE`, and restart the node"
            ]
    return []


def apply_secrets(resolved: ResolvedSettings, stored: StoredSecrets) -> ResolvedSettings:
    """Fills in the secrets that no other source provides."""
    found = {name: text for name, text in stored.values.items() if name in BY_NAME}
    if _has_credentials(resolved):
        found = {name: text for name, text in found.items() if name not in _CREDENTIALS}
    configured_secret = resolved.values["cluster_secret"].text
    if configured_secret not in (None, found.get("cluster_secret")) and "cluster_secret" in found:
        found["cluster_secret_previous"] = found["cluster_secret"]  # the operator is rotating it
    inherited = {
        name: SettingValue(option=BY_NAME[name], text=text, origin=f"file {stored.path}")
        for name, text in decode_inherited(stored.values.get(INHERITED, "{}")).items()
        if resolved.values[name].origin == "default"
    }
    resolved = replace(resolved, values=resolved.values | inherited)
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


def _has_credentials(resolved: ResolvedSettings) -> bool:
    return any(resolved.values[name].text is not None for name in _CREDENTIALS)


def _fill_in(resolved: ResolvedSettings, texts: Mapping[str, str], origin: str) -> ResolvedSettings:
    filled = {
        name: SettingValue(option=BY_NAME[name], text=text, origin=origin)
        for name, text in texts.items()
        if resolved.values[name].text is None
    }
    return replace(resolved, values=resolved.values | filled)
