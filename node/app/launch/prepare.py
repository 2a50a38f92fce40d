"""Turns the resolved settings into a node that can start: validates everything first, and only then writes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from node.app.launch import mount_checks, stored_secrets
from node.app.launch.credential_history import check_fallback, choose_record
from node.app.launch.drive_files import DriveFiles
from node.app.launch.folders import (
    Folder,
    check_folders,
    create_missing_folders,
    inspect_folders,
    select_own_drives,
)
from node.app.launch.memory import fit_to_available_memory
from node.app.launch.stored_secrets import StoredSecrets
from node.base.config.settings import Settings, build_settings, parse_setting_values
from node.base.config.sources import ResolvedSettings
from node.base.config.volumes import node_names
from node.base.errors import ConfigError
from node.cluster.state.node_identity import identify_node
from node.storage_engine.layout import SECRETS_NAME


@dataclass(frozen=True, slots=True, kw_only=True)
class Launch:
    """A node that is ready to start. `credentials_file` is set if its root credentials come from that file.

    With `awaited_drives`, the node only reports them, and restarts when they appear.
    """

    settings: Settings
    is_first_start: bool = False
    is_minio_start: bool = False
    credentials_file: str = ""
    drive_files: DriveFiles = field(default_factory=DriveFiles)
    awaited_drives: tuple[str, ...] = ()
    recheck_drives: Callable[[Sequence[Folder]], tuple[str, ...]] = lambda _: ()


def prepare_launch(resolved: ResolvedSettings) -> Launch:
    """Raises ConfigError, and then has written nothing unless the writing itself failed.

    Only drives that are named on the command line or the MinIO way are created. A missing folder of
    HOLDFAST_VOLUMES is a drive that is not mounted yet, and the node waits for it.
    """
    creates_folders = bool(resolved.values["volumes"].entries) or resolved.is_minio_start
    volumes = parse_setting_values(resolved, [])["volumes"] or ()
    is_single = len(node_names(volumes)) == 1
    if is_single and creates_folders:  # its credentials may be on the drives
        folders = inspect_folders([volume.path for volume in volumes])
    else:
        folders = inspect_folders(_build_settings(resolved, StoredSecrets()).local_drive_paths)
    list_awaited = partial(_list_awaited_drives, resolved, creates_folders=creates_folders)
    if is_single and (awaited := list_awaited(folders)):
        unknown = stored_secrets.generate_secrets(replace(resolved, is_minio_start=False), folders)
        settings = _build_settings(resolved, unknown)
        return Launch(settings=settings, awaited_drives=awaited, recheck_drives=list_awaited)
    if creates_folders:
        check_folders(folders)
    is_new = not any(folder.is_formatted for folder in folders)
    stored = StoredSecrets()
    # A node of a cluster has stored secrets only if it began as a single node.
    if is_single or any(each.format and SECRETS_NAME in each.credential_files for each in folders):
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
    uses_file = not has_password and "root_password" in stored.values
    if not has_password:
        check_fallback(settings, stored, folders)
    files = DriveFiles(
        secrets=stored.values if stored.is_used_by(settings) else {},
        record=choose_record(settings, stored, folders, has_default=creates_folders),
        has_spare=len(folders) == 1,
    )
    if creates_folders:
        create_missing_folders(folders)
    warnings = (
        *settings.warnings,
        *_write_drive_files(files, folders),
        *stored_secrets.list_secret_warnings(resolved, settings, stored, folders),
        *mount_checks.list_file_system_warnings(folders),
    )
    if is_single:
        mount_checks.remember_mounts(folders)
    return Launch(
        settings=identify_node(replace(settings, warnings=warnings), (f.format for f in folders)),
        is_first_start=is_new,
        is_minio_start=resolved.is_minio_start,
        credentials_file=stored.path if uses_file else "",
        drive_files=files,
    )


def _list_awaited_drives(
    resolved: ResolvedSettings, folders: Sequence[Folder], *, creates_folders: bool
) -> tuple[str, ...]:
    """Returns why a single node can neither read its secrets yet, nor assume that it is new."""
    if drives := select_own_drives(folders):
        is_failing = any(copy.has_io_error for drive in drives for copy in drive.secrets)
        if is_failing or len(drives) < len(folders):
            return tuple(stored_secrets.describe_unusable_copies(resolved, drives))
        return ()
    # With a configured secret, the drives are not needed yet, and the cluster bootstrap waits for them.
    needs_every_folder = not creates_folders and resolved.values["cluster_secret"].text is None
    reasons = []
    for folder in folders:
        reason = mount_checks.describe_missing_mount(folder)
        if not reason and needs_every_folder:
            missing = f"{folder.path} does not exist: mount the drive, or create the folder"
            reason = missing if folder.is_missing else folder.problem
        reasons.append(reason)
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
