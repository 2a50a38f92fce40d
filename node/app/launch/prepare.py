"""Turns the resolved settings into a node that can start: validates everything first, and only then writes."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING

from node.app.launch import mount_checks, stored_secrets
from node.app.launch.credential_history import check_fallback, choose_record
from node.app.launch.drive_files import DriveFiles
from node.app.launch.folders import (
    Folder,
    check_folders,
    create_missing_folders,
    has_other_nodes,
    inspect_added_drives,
    inspect_folders,
    select_own_drives,
)
from node.app.launch.join_record import has_traces_of_join, require_seed_format
from node.app.launch.memory import fit_to_available_memory
from node.app.launch.minio_folders import place_drives_beside_minio
from node.app.launch.stored_secrets import StoredSecrets
from node.base.config.minio_names import BESIDE_MINIO
from node.base.config.settings import Settings, build_settings, parse_setting_values
from node.base.config.sources import ResolvedSettings, SettingValue
from node.base.config.volumes import node_names
from node.base.errors import ConfigError
from node.cluster.drives.format_file import encode_format
from node.cluster.state.node_identity import assume_identity, identify_node
from node.migration.minio_drives.state import has_minio_data
from node.storage_engine.folder_files import SECRETS_NAME

if TYPE_CHECKING:
    from node.app.launch.minio_takeover import TakeoverLaunch


@dataclass(frozen=True, slots=True, kw_only=True)
class Launch:
    """A node that is ready to start. `credentials_file` is set if its root credentials come from that file.

    With `awaited_drives`, the node only reports them, and restarts when they appear.
    """

    settings: Settings
    is_first_start: bool = False
    is_minio_start: bool = False
    remembers_drives: bool = False  # on empty folders, these settings would create a new store
    credentials_file: str = ""
    drive_files: DriveFiles = field(default_factory=DriveFiles)
    values: Mapping[str, SettingValue] = field(default_factory=dict, repr=False)  # with stored ones
    takeover: TakeoverLaunch | None = None
    awaited_drives: tuple[str, ...] = ()
    recheck_drives: Callable[[Sequence[Folder]], tuple[str, ...]] = lambda _: ()


def prepare_launch(resolved: ResolvedSettings) -> Launch:
    """Raises ConfigError, and then has written nothing unless the writing itself failed.

    Only drives that are named on the command line or the MinIO way are created. A missing folder of
    HOLDFAST_VOLUMES is a drive that is not mounted yet, and the node waits for it.
    """
    resolved = place_drives_beside_minio(resolved)
    creates_folders = _creates_folders(resolved)
    parsed = parse_setting_values(resolved, [])
    volumes = parsed["volumes"] or ()
    is_single = len(node_names(volumes)) == 1
    folders = inspect_folders([v.path for v in volumes if is_single or v.node == parsed["node"]])
    is_invited = is_single and (bool(resolved.values["join"].text) or has_traces_of_join(folders))
    # A node of a cluster has stored secrets only if it began as a single node, or joined.
    has_secrets = any(each.format and SECRETS_NAME in each.credential_files for each in folders)
    has_grown = has_secrets and has_other_nodes(folders)
    if not (is_invited or has_grown or (is_single and creates_folders)):
        _build_settings(resolved, StoredSecrets())  # its credentials must be configured
    listed, added = [folder.path for folder in folders], inspect_added_drives(folders)
    folders += added
    list_awaited = partial(list_awaited_drives, resolved)
    if is_single and (awaited := list_awaited(folders)):
        settings = build_provisional_settings(resolved, folders)
        return Launch(settings=settings, awaited_drives=awaited, recheck_drives=list_awaited)
    if creates_folders:
        check_folders(folders)
    is_new = not any(folder.is_formatted for folder in folders)
    seed = require_seed_format(folders) if is_new and is_invited else None
    is_new = is_new and seed is None
    stored = StoredSecrets()
    if is_single or has_secrets:
        stored = stored_secrets.load_secrets(resolved, folders)
    if is_single and is_new and not stored.values:
        stored = stored_secrets.generate_secrets(resolved, folders)
    has_password = resolved.values["root_password"].text is not None
    try:
        settings = _build_settings(resolved, stored)
    except ConfigError as error:
        if is_new or has_password or stored.values or resolved.is_minio_start:
            raise
        hint = f"If this node generated its credentials, restore {SECRETS_NAME} to a drive instead"
        raise ConfigError(f"{error}\n{hint}") from error
    if is_new and settings.address:
        raise ConfigError(
            f"the node address {settings.address} is set, but the drives are empty. Mount them or, if they "
            "are lost, run `holdfast node remove NODE --lost` and `holdfast node invite` in the cluster. "
            "To create a new, empty store, omit --node and HOLDFAST_NODE"
        )
    takeover = _check_takeover(listed, settings, is_new=is_new)
    if takeover is not None and is_new and settings.parity is None:
        settings = replace(settings, parity=takeover.parity)
    uses_file = not has_password and "root_password" in stored.values
    if not has_password:
        check_fallback(settings, stored, folders)
    files = DriveFiles(
        secrets=stored.select_needed(settings),
        record=choose_record(settings, stored, folders, has_default=creates_folders),
        has_spare=len(folders) == 1,
    )
    if creates_folders:
        create_missing_folders(folders)
    if takeover is not None:
        takeover.record()
    warnings = (
        *settings.warnings,
        *_write_drive_files(files, folders),
        *stored_secrets.list_secret_warnings(resolved, settings, stored, folders),
        *mount_checks.list_file_system_warnings(folders),
    )
    if is_single:
        mount_checks.remember_mounts(folders)
        mount_checks.remember_added_drives(listed, [drive.path for drive in added])
    if seed is not None:
        settings = replace(
            assume_identity(settings, seed.node, seed), seed_format=encode_format(seed)
        )
    return Launch(
        values=stored_secrets.apply_secrets(resolved, stored).values,
        settings=identify_node(replace(settings, warnings=warnings), (f.format for f in folders)),
        is_first_start=is_new,
        remembers_drives=is_single,
        is_minio_start=resolved.is_minio_start,
        credentials_file=stored.path if uses_file else "",
        drive_files=files,
        takeover=takeover,
    )


def _check_takeover(
    paths: Sequence[str], settings: Settings, *, is_new: bool
) -> TakeoverLaunch | None:
    folders = [os.path.dirname(path) for path in paths if os.path.basename(path) == BESIDE_MINIO]
    if not folders or (is_new and not any(map(has_minio_data, folders))):
        return None
    from node.app.launch.minio_takeover import check_takeover  # loads the admin API's models

    return check_takeover(folders, settings, is_new=is_new)


def _creates_folders(resolved: ResolvedSettings) -> bool:
    return bool(resolved.values["volumes"].entries) or resolved.is_minio_start


def build_provisional_settings(resolved: ResolvedSettings, folders: Sequence[Folder]) -> Settings:
    """Validates the settings of a node that does not know its secrets yet."""
    unknown = stored_secrets.generate_secrets(replace(resolved, is_minio_start=False), folders)
    return _build_settings(resolved, unknown)


def list_awaited_drives(resolved: ResolvedSettings, folders: Sequence[Folder]) -> tuple[str, ...]:
    """Returns why a single node can neither read its secrets yet, nor assume that it is new."""
    if drives := select_own_drives(folders):
        is_failing = any(copy.has_io_error for drive in drives for copy in drive.secrets)
        if is_failing or len(drives) < len(folders):
            return tuple(stored_secrets.describe_unusable_copies(resolved, drives))
        return ()
    # With a configured secret, the drives are not needed yet, and the cluster bootstrap waits for them.
    is_needed = resolved.values["cluster_secret"].text is None or resolved.values["join"].text
    needs_every_folder = is_needed and not _creates_folders(resolved)
    reasons = []
    for folder in folders:
        reason = mount_checks.describe_missing_mount(folder)
        if not reason and needs_every_folder:
            missing = f"{folder.path} does not exist: mount the drive, or create the folder"
            reason = missing if folder.is_missing else folder.problem
        reasons += [reason, mount_checks.describe_added_drives(folder.path)]
    return tuple(filter(None, dict.fromkeys(reasons)))


def _build_settings(resolved: ResolvedSettings, stored: StoredSecrets) -> Settings:
    completed = stored_secrets.apply_secrets(resolved, stored)
    settings = build_settings(stored_secrets.apply_minio_default_credentials(completed))
    return fit_to_available_memory(replace(settings, retired_keks=stored.retired_keks))


def _write_drive_files(files: DriveFiles, folders: Sequence[Folder]) -> list[str]:
    """Returns warnings. A new node's secrets must be durable before its drives are formatted."""
    drives = select_own_drives(folders)
    paths = [folder.path for folder in drives or folders if not folder.problem]
    repaired, errors = files.restore_all(paths)
    if drives:
        return [*(f"{path} was missing or damaged, and is repaired" for path in repaired), *errors]
    if errors and files.secrets:
        raise ConfigError("\n".join(errors))
    return errors
