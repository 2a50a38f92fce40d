"""Turns the resolved settings into a node that can start: validates everything first, and only then writes."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING

from node.app.launch import mount_checks, stored_secrets
from node.app.launch.copies import Selection, select_folders
from node.app.launch.credential_history import check_fallback, choose_record
from node.app.launch.drive_files import DriveFiles
from node.app.launch.folders import (
    Folder,
    check_folders,
    create_missing_folders,
    has_other_nodes,
    inspect_folders,
    select_own_drives,
)
from node.app.launch.join_record import has_traces_of_join, require_seed_format
from node.app.launch.memory import fit_to_available_memory
from node.app.launch.minio_folders import place_drives_beside_minio
from node.app.launch.start_kind import StartKind, classify_start
from node.app.launch.stored_secrets import StoredSecrets
from node.base.config.minio_names import BESIDE_MINIO
from node.base.config.settings import Settings, build_settings, parse_setting_values
from node.base.config.sources import ResolvedSettings, SettingValue
from node.base.config.volumes import node_names
from node.base.errors import ConfigError
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.state.copy_check import Origin
from node.cluster.state.node_identity import assume_identity, identify_node
from node.migration.minio_drives.state import has_minio_data, to_drive_path
from node.storage_engine.folder_files import SECRETS_NAME

if TYPE_CHECKING:
    from node.app.launch.minio_takeover import TakeoverLaunch


@dataclass(frozen=True, slots=True, kw_only=True)
class Launch:
    """A node that is ready to start. `credentials_file` is set if its root credentials come from that file.

    With `awaited_drives`, the node only reports them, and restarts when they appear.
    """

    settings: Settings
    layout: ClusterLayout | None = field(default=None, repr=False)  # that gave the node its id
    seed: ClusterLayout | None = field(default=None, repr=False)  # that a joining node received
    origin: Origin = field(default_factory=Origin, repr=False)
    is_first_start: bool = False
    is_minio_start: bool = False
    remembers_drives: bool = False  # on empty folders, these settings would create a new store
    credentials_file: str = ""
    drive_files: DriveFiles = field(default_factory=DriveFiles)
    values: Mapping[str, SettingValue] = field(default_factory=dict, repr=False)  # with stored ones
    takeover: TakeoverLaunch | None = None
    awaited_drives: tuple[str, ...] = ()
    recheck_drives: Callable[[Sequence[Folder]], tuple[str, ...]] = lambda _: ()


@dataclass(frozen=True, slots=True, kw_only=True)
class _Start:
    """The kind of a start, and the folders from which it was classified."""

    kind: StartKind
    is_single: bool  # the volume list names one node
    has_secrets: bool
    selection: Selection
    minio_folders: Sequence[str]  # the parents of the drives that are beside MinIO's data
    awaited_drives: tuple[str, ...]

    @property
    def folders(self) -> list[Folder]:
        return [*self.selection.listed, *self.selection.added]


def prepare_launch(resolved: ResolvedSettings) -> Launch:
    """Raises ConfigError, and then has written nothing unless the writing itself failed.

    Only drives that are named on the command line or the MinIO way are created. A missing folder of
    HOLDFAST_VOLUMES is a drive that is not mounted yet, and the node waits for it.
    """
    named, resolved = resolved, place_drives_beside_minio(resolved)
    start = _inspect_start(resolved)
    kind, folders = start.kind, start.folders
    if kind is StartKind.WAITING:
        return Launch(
            settings=build_provisional_settings(resolved, folders),
            awaited_drives=start.awaited_drives,
            recheck_drives=_list_open_choices
            if start.selection.question
            else partial(_recheck_awaited_drives, named, resolved),
        )
    seed = require_seed_format(folders) if kind is StartKind.JOINING else None
    stored = _load_or_generate_secrets(resolved, start)
    settings = _validate_settings(resolved, stored, kind)
    takeover = _check_takeover(start, settings)
    if takeover is not None and kind is StartKind.TAKEOVER and settings.parity is None:
        settings = replace(settings, parity=takeover.parity)
    has_password = resolved.values["root_password"].text is not None
    if not has_password:
        check_fallback(settings, stored, folders)
    files = DriveFiles(
        secrets=stored.select_needed(settings),
        record=choose_record(settings, stored, folders, has_default=_creates_folders(resolved)),
        has_spare=len(folders) == 1,
    )

    # Nothing has been written up to here.
    if _creates_folders(resolved):
        create_missing_folders(folders)
    if takeover is not None:
        takeover.record()
    warnings = (
        *settings.warnings,
        *_write_drive_files(files, folders),
        *stored_secrets.list_secret_warnings(resolved, settings, stored, folders),
        *stored_secrets.list_ignored_settings(resolved, folders),
        *mount_checks.list_file_system_warnings(folders),
    )
    if start.is_single:
        mount_checks.remember_mounts(folders)
        mount_checks.remember_added_drives(
            [f.path for f in start.selection.listed], [f.path for f in start.selection.added]
        )
    if seed is not None:
        settings = assume_identity(settings, seed.node, seed)
    settings, layout = identify_node(settings, (folder.format for folder in folders))
    return Launch(
        values=stored_secrets.apply_secrets(resolved, stored).values,
        settings=replace(settings, warnings=warnings),
        layout=layout or seed,
        seed=seed,
        origin=start.selection.build_origin(is_single=start.is_single),
        is_first_start=kind.is_first,
        remembers_drives=start.is_single,
        is_minio_start=resolved.is_minio_start,
        credentials_file=stored.path
        if not has_password and "root_password" in stored.values
        else "",
        drive_files=files,
        takeover=takeover,
    )


def _inspect_start(resolved: ResolvedSettings) -> _Start:
    """Reads the folders and classifies the start. Raises ConfigError for unusable folders or missing credentials."""
    parsed = parse_setting_values(resolved, [])
    volumes = parsed["volumes"] or ()
    is_single = len(node_names(volumes)) == 1
    listed = inspect_folders([v.path for v in volumes if is_single or v.node == parsed["node"]])
    is_invited = bool(resolved.values["join"].text) or has_traces_of_join(listed)
    # A node of a cluster has stored secrets only if it began as a single node, or joined.
    has_secrets = any(each.format and SECRETS_NAME in each.credential_files for each in listed)
    has_grown = has_secrets and has_other_nodes(listed)
    if not (has_grown or (is_single and (is_invited or _creates_folders(resolved)))):
        _build_settings(resolved, StoredSecrets())  # its credentials must be configured
    selection = select_folders(listed)
    folders = [*selection.listed, *selection.added]
    awaited = list_awaited_drives(resolved, folders) if is_single else ()
    if is_single and selection.question:
        awaited = (selection.question,)
    if _creates_folders(resolved) and not awaited:
        check_folders(folders)
    is_formatted = any(folder.is_formatted for folder in folders)
    minio = [os.path.dirname(f.path) for f in listed if os.path.basename(f.path) == BESIDE_MINIO]
    kind = classify_start(
        is_single=is_single,
        awaits_drives=bool(awaited),
        is_formatted=is_formatted,
        is_invited=is_invited,
        # This read has no timeout, and a waiting or existing node must start with a hung drive.
        has_minio_data=not (awaited or is_formatted) and any(map(has_minio_data, minio)),
    )
    return _Start(
        kind=kind,
        is_single=is_single,
        has_secrets=has_secrets,
        selection=selection,
        minio_folders=minio,
        awaited_drives=awaited,
    )


def _recheck_awaited_drives(
    named: ResolvedSettings, placed: ResolvedSettings, folders: Sequence[Folder]
) -> tuple[str, ...]:
    """Only a mounted disk shows that the drives are in hidden folders. The node then restarts to use those."""
    responsive = (each.path for each in folders if each.mount and not each.is_formatted)
    if any(os.path.isdir(to_drive_path(path)) for path in responsive) and (
        place_drives_beside_minio(named).values["volumes"] != placed.values["volumes"]
    ):
        return ()
    return list_awaited_drives(placed, folders)


def _list_open_choices(listed: Sequence[Folder]) -> tuple[str, ...]:
    return tuple(filter(None, [select_folders(listed).question]))


def _load_or_generate_secrets(resolved: ResolvedSettings, start: _Start) -> StoredSecrets:
    if not (start.is_single or start.has_secrets):
        return StoredSecrets()
    stored = stored_secrets.load_secrets(resolved, start.folders)
    if start.is_single and start.kind.is_first and not stored.values:
        return stored_secrets.generate_secrets(resolved, start.folders)
    return stored


def _validate_settings(
    resolved: ResolvedSettings, stored: StoredSecrets, kind: StartKind
) -> Settings:
    try:
        settings = _build_settings(resolved, stored)
    except ConfigError as error:
        has_password = resolved.values["root_password"].text is not None
        if kind.is_first or has_password or stored.values or resolved.is_minio_start:
            raise
        hint = f"If this node generated its credentials, restore {SECRETS_NAME} to a drive instead"
        raise ConfigError(f"{error}\n{hint}") from error
    if kind.is_first and settings.address:
        raise ConfigError(
            f"the node address {settings.address} is set, but the drives are empty. Mount them or, if they "
            "are lost, run `holdfast node remove NODE --lost` and `holdfast node invite` in the cluster. "
            "To create a new, empty store, omit --node and HOLDFAST_NODE"
        )
    return settings


def _check_takeover(start: _Start, settings: Settings) -> TakeoverLaunch | None:
    if not start.minio_folders or start.kind is StartKind.NEW:
        return None
    from node.app.launch.minio_takeover import check_takeover  # loads the admin API's models

    return check_takeover(start.minio_folders, settings, is_new=start.kind is StartKind.TAKEOVER)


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
