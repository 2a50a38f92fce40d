"""Turns the resolved settings into a node that can start: validates everything first, and only then writes."""

from __future__ import annotations

from dataclasses import dataclass

from node.app.launch import stored_secrets
from node.app.launch.folders import check_folders, create_missing_folders
from node.config.settings import Settings, build_settings, parse_setting_values
from node.config.sources import ResolvedSettings
from node.config.volumes import LOCAL_HOST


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
        return Launch(settings=build_settings(resolved))
    volumes = parse_setting_values(resolved, [])["volumes"] or ()
    stored = stored_secrets.StoredSecrets()
    folders, had_credentials = None, False
    if volumes and volumes[0].host == LOCAL_HOST:
        folders = check_folders([volume.path for volume in volumes])
        stored = stored_secrets.load_or_generate_secrets(resolved, folders)
        had_credentials = (
            any(folder.is_formatted for folder in folders)
            and not stored.values
            and resolved.values["cluster_secret"].text is None
        )
    completed = stored_secrets.apply_secrets(resolved, stored)
    uses_file = completed.values["root_password"] != resolved.values["root_password"]
    if not had_credentials:  # a lost variable must not open existing data to a well-known password
        completed = stored_secrets.apply_minio_default_credentials(completed)
    settings = build_settings(completed)
    folders = folders or check_folders(settings.local_drive_paths)
    create_missing_folders(folders)
    stored_secrets.write_missing_copies(stored, folders)
    return Launch(
        settings=settings,
        is_first_start=not any(folder.is_formatted for folder in folders),
        is_minio_start=resolved.is_minio_start,
        credentials_file=stored.path if uses_file else "",
    )
