"""Gives a node whose encryption depends on the root password a cluster secret of its own.

Neither way touches the identities. Each writes files that hold both the new secret and the means to open the old
encryption, so any one complete file is a valid state. The node re-encrypts the identities at its next start.
"""

from __future__ import annotations

import stat
from pathlib import Path

from iam.secrets import derive_kek
from node.app.launch.copies import select_folders
from node.app.launch.credential_history import choose_record
from node.app.launch.drive_files import DriveFiles
from node.app.launch.folders import (
    has_other_nodes,
    inspect_folders,
    select_own_drives,
)
from node.app.launch.identity_keys import list_identity_kek_ids
from node.app.launch.secrets_file import PASSWORD_KEK, write_private_file
from node.app.launch.stored_secrets import (
    StoredSecrets,
    apply_secrets,
    generate_cluster_secret,
    load_secrets,
)
from node.base.config import text_files
from node.base.config.env_files import parse_env_text
from node.base.config.settings import build_settings, parse_setting_values
from node.base.config.sources import ResolvedSettings
from node.base.config.volumes import node_names
from node.base.errors import ConfigError
from node.cluster.drives.members import MemberState
from node.services.identity.directory_encryption import kek_id

_SECRET, _PREVIOUS = "HOLDFAST_CLUSTER_SECRET", "HOLDFAST_CLUSTER_SECRET_PREVIOUS"
_PASSWORDS = ("HOLDFAST_ROOT_PASSWORD", "MINIO_ROOT_PASSWORD", "MINIO_SECRET_KEY")
_FOR_CLUSTERS = "all nodes of a cluster need the secret in their configuration: use --env-file"


def separate_on_drives(resolved: ResolvedSettings) -> bool:
    """Stores a secret on a single node's drives. Returns False if it already has one. Raises ConfigError."""
    if resolved.values["cluster_secret"].text is not None:
        return False
    problems: list[str] = []
    if not (volumes := parse_setting_values(resolved, problems)["volumes"]):
        raise ConfigError("\n".join(problems) or "name the node's folders, or use --env-file")
    if len(node_names(volumes)) > 1:
        raise ConfigError(_FOR_CLUSTERS)
    folders = inspect_folders([volume.path for volume in volumes])
    selection = select_folders(folders)
    if selection.question:
        raise ConfigError(selection.question)
    folders = (*selection.listed, *selection.added)
    own = select_own_drives(folders)
    if has_other_nodes(folders):
        if "cluster_secret" in load_secrets(resolved, folders).values:
            return False
        raise ConfigError(_FOR_CLUSTERS)
    for folder in folders:  # a drive that is left out may have the secret of an interrupted run
        if folder.problem or folder not in own or folder.format is None:
            raise ConfigError(
                f"{folder.path} is not a writable drive of this node: run this as the node's user, with all drives"
            )
        found = folder.format
        kept = [d for d in found.drives_of(found.node) if d.state is not MemberState.LOST]
        if (count := len(kept) or found.first_pool.drives_per_node) > len(folders):
            raise ConfigError(f"this node has {count} drives: mount and name all of them")
    stored = load_secrets(resolved, folders)
    values, record = dict(stored.values), ""
    if "cluster_secret" not in values:
        settings = build_settings(apply_secrets(resolved, stored))
        kek = derive_kek(settings.root_password.value, own[0].cluster_id)
        if (known := list_identity_kek_ids(own)) and kek_id(kek) not in known:
            raise ConfigError(
                "the identities are not encrypted with this root password, so nothing was changed. Set the password "
                "that the node last worked with. If it had a cluster secret, set that or restore holdfast.env instead"
            )
        values |= {"cluster_secret": generate_cluster_secret(), PASSWORD_KEK: kek.hex()}
        record = choose_record(settings, StoredSecrets(values=values), folders, has_default=True)
    files = DriveFiles(secrets=values, record=record, has_spare=len(folders) == 1)
    if errors := files.restore_all([folder.path for folder in folders])[1]:
        raise ConfigError("\n".join([*errors, "Correct this, and run the command again"]))
    return values != stored.values


def separate_in_env_file(path: Path) -> bool:
    """Appends a secret, and the password as the previous one. Returns False if it has one. Raises ConfigError."""
    try:
        path = path.resolve()
        text = text_files.read(path)
        names = {name for name, value in parse_env_text(text).items() if value}
        if names & {_SECRET, f"{_SECRET}_FILE"}:
            return False
        if pending := [
            name
            for name in names
            if name.startswith((_PREVIOUS, *(f"{p}_OLD" for p in _PASSWORDS)))
        ]:
            raise ValueError(f"finish the change of the password first, and remove {pending[0]}")
        added = f"{_SECRET}={generate_cluster_secret()}\n{_copy_password_line(text, names)}\n"
        if "\nexport " in added:
            added = f"export {added}"
        data = (text.removesuffix("\n") + "\n" + added).encode()
        write_private_file(path, data, path, stat.S_IMODE(path.stat().st_mode))
    except (OSError, ValueError) as error:
        raise ConfigError(f"{path} cannot be changed: {error}") from error
    return True


def _copy_password_line(text: str, names: set[str]) -> str:
    """Keeps the value's spelling, because systemd, Docker and shells treat quotes and escapes differently."""
    for name in (each + suffix for each in _PASSWORDS for suffix in ("", "_FILE")):
        if name in names:
            line = next(each for each in reversed(text.split("\n")) if name in parse_env_text(each))
            if name.endswith("_FILE") and not parse_env_text(line)[name].startswith("/"):
                raise ValueError(f"give {name} an absolute path first")
            return line.lstrip().replace(name.removesuffix("_FILE"), _PREVIOUS, 1)
    raise ValueError("it does not set the root password")
