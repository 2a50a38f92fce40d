"""Turns the resolved settings into a node that can start: validates everything first, and only then writes."""

from __future__ import annotations

import contextlib
from dataclasses import dataclass

from node.app.launch import stored_secrets
from node.app.launch.credential_history import check_fallback, record_credentials
from node.app.launch.folders import check_folders, create_missing_folders, inspect_folders
from node.app.launch.memory import fit_to_available_memory
from node.base.config.settings import Settings, build_settings, parse_setting_values
from node.base.config.sources import ResolvedSettings
from node.base.config.volumes import LOCAL_HOST
from node.base.errors import ConfigError


@dataclass(frozen=True, slots=True, kw_only=True)
class Launch:
    """A node that is ready to start. `credentials_file` is set if its root credentials come from that file."""

    settings: Settings
    is_first_start: bool = False
    is_minio_start: bool = False
    credentials_file: str = ""


def prepare_launch(resolved: ResolvedSettings) -> Launch:
    """Raises ConfigError, and then has written nothing unless the writing itself failed.

    Only drives that are named on the command line or the MinIO way are created. A missing folder of
    HOLDFAST_VOLUMES is a drive that is not mounted yet, and the node waits for it.
    """
    if not resolved.values["volumes"].entries and not resolved.is_minio_start:
        return _prepare_configured_volumes(resolved)
    volumes = parse_setting_values(resolved, [])["volumes"] or ()
    stored = stored_secrets.StoredSecrets()
    folders = None
    if volumes and volumes[0].host == LOCAL_HOST:
        folders = check_folders([volume.path for volume in volumes])
        stored = stored_secrets.load_or_generate_secrets(resolved, folders)
    completed = stored_secrets.apply_secrets(resolved, stored)
    uses_file = completed.values["root_password"] != resolved.values["root_password"]
    settings = build_settings(stored_secrets.apply_minio_default_credentials(completed))
    settings = fit_to_available_memory(settings)
    folders = folders or check_folders(settings.local_drive_paths)
    if resolved.values["root_password"].text is None:
        check_fallback(settings, folders, is_generated=uses_file)
    create_missing_folders(folders)
    settings = record_credentials(settings, stored, folders)
    stored_secrets.write_missing_copies(stored, folders)
    return Launch(
        settings=settings,
        is_first_start=not any(folder.is_formatted for folder in folders),
        is_minio_start=resolved.is_minio_start,
        credentials_file=stored.path if uses_file else "",
    )


def _prepare_configured_volumes(resolved: ResolvedSettings) -> Launch:
    """This way of starting has no default credentials, but the same drives may later be started in another."""
    settings = fit_to_available_memory(build_settings(resolved))
    folders = inspect_folders(settings.local_drive_paths)
    if not any(folder.credential_files for folder in folders):  # there are none to supersede
        return Launch(settings=settings)
    drives = [folder for folder in folders if folder.is_formatted or folder.credential_files]
    stored = stored_secrets.StoredSecrets()
    with contextlib.suppress(ConfigError):  # this start does not need the file
        stored = stored_secrets.load_or_generate_secrets(resolved, drives)
    return Launch(settings=record_credentials(settings, stored, drives))
