"""Checks at each start whether MinIO's drives may be taken over, and records that before the node formats its own."""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import socket
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

import msgspec

from iam.model import Directory
from node.app.launch.folder_threads import INSPECTION_TIMEOUT_S, run_on_each_folder
from node.base.config.minio_names import BESIDE_MINIO
from node.base.config.openid_providers import DEFAULT_NAME
from node.base.config.options import RemoteTargetConfig
from node.base.config.settings import Settings
from node.base.config.volumes import make_entry_absolute, parse_volume_entries
from node.base.errors import ConfigError, HoldfastError, Unavailable
from node.base.model.names import is_valid_bucket_name
from node.migration.minio_drives import stored_settings
from node.migration.minio_drives.identity_import import add_identities
from node.migration.minio_drives.installation import Installation, MinioDrive, read_drive
from node.migration.minio_drives.state import (
    TakeoverState,
    read_state,
    take_stamps,
    to_drive_path,
    write_state,
)
from node.migration.minio_drives.stored_identities import StoredIdentities, read_identities
from node.migration.minio_drives.stored_settings import SERVER_SETTING, UnreadableSetting
from node.services.identity.sign_on import NO_PROVIDERS
from node.storage_engine import folder_files

_LIVE_MIGRATION = (
    "It was left untouched. Keep MinIO running on it, start Holdfast on an empty folder or volume, and "
    "copy the buckets with `holdfast migrate` (docs/minio/migration.md)"
)
_LARGEST_DEFAULT_PARITY = 4  # of MinIO
_STORED_PARITY = "storage_class standard"
_STORED_ORIGINS = "api cors_allow_origin"
_STORED_REGIONS = ("site region", "region name")
_STORED_LDAP, _STORED_OPENID = "identity_ldap", "identity_openid"
_WITHOUT_LDAP = (
    "the access of LDAP users: their policies and access keys have no effect until you set "
    "MINIO_IDENTITY_LDAP_* or HOLDFAST_LDAP"
)
# The stored settings that a variable can replace. None has a secret value.
_VARIABLES = {
    _STORED_ORIGINS: "MINIO_API_CORS_ALLOW_ORIGIN",
    **dict.fromkeys(_STORED_REGIONS, "MINIO_SITE_REGION"),
}
_with = msgspec.structs.replace


@dataclass(frozen=True, slots=True)
class TakeoverLaunch:
    """`identities` are still to be imported, and `parity` gives a new store the capacity that MinIO had.

    `reused_folder` has buckets, and MinIO has run on it, although the takeover has ended.
    """

    folders: tuple[str, ...]
    state: TakeoverState
    identities: StoredIdentities | None = field(default=None, repr=False)
    parity: int | None = None
    reused_folder: str = ""

    def record(self) -> None:
        """Also creates the drive in a folder that is new, such as a replacement. Raises ConfigError."""
        for folder in self.folders:
            with contextlib.suppress(OSError):  # the node reports the drive as offline
                os.mkdir(to_drive_path(folder), 0o700)
                folder_files.sync_directory(folder)
        try:
            write_state(self.folders, self.state)
        except Unavailable as error:
            if self.state.needs_import:
                raise ConfigError(str(error)) from None


def check_takeover(folders: Sequence[str], settings: Settings, *, is_new: bool) -> TakeoverLaunch:
    """Raises ConfigError if the node must not start. Changes nothing."""
    read = run_on_each_folder(folders, read_drive)
    responsive = tuple(folder for folder in folders if folder in read)
    drives = [drive for drive in read.values() if drive is not None]
    state = read_state(responsive)
    if not is_new and ((state and state.has_ended) or not drives):
        state = state or TakeoverState(needs_import=False, has_ended=True)
        return TakeoverLaunch(responsive, state, reused_folder=_find_reused_folder(state, drives))
    live = settings.replication_targets.get(state.live_target) if state else None
    if state and not (is_new or state.needs_import) and _is_listening(live):
        return TakeoverLaunch(responsive, state)
    if pid := _find_running_minio(responsive):
        raise ConfigError(f"MinIO is running on {folders[0]} (process {pid}): stop it first")
    if is_new and state is not None and state.deletes_originals:
        raise ConfigError(f"{to_drive_path(folders[0])} has lost its data: mount the other drives")
    try:
        if is_new or (state is not None and state.buckets is None):
            return _check_first_start(responsive, len(folders), drives, settings, state)
        return _check_restart(responsive, drives, settings, state)
    except (Unavailable, UnreadableSetting) as error:
        raise ConfigError(
            f"{folders[0]} cannot be taken over: {error}. {_LIVE_MIGRATION}"
        ) from None


def _find_reused_folder(state: TakeoverState, drives: Sequence[MinioDrive]) -> str:
    """Returns a folder that has buckets and on which MinIO has run since the takeover, or ""."""
    by_folder = {drive.folder: drive for drive in drives}

    def is_reused(folder: str) -> bool:
        drive = by_folder[folder]
        # If .minio.sys was deleted, MinIO starts a new installation, for which the state has no stamps.
        is_new = state.deployment_id not in ("", drive.format.id)
        with contextlib.suppress(OSError):
            has_buckets = any(map(is_valid_bucket_name, os.listdir(folder)))
            return has_buckets and (is_new or bool(state.find_changed_drive([drive])))
        return False

    found = run_on_each_folder(list(by_folder), is_reused)
    return min(filter(found.get, found), default="")


def _check_first_start(
    folders: tuple[str, ...],
    named: int,
    drives: Sequence[MinioDrive],
    settings: Settings,
    earlier: TakeoverState | None,
) -> TakeoverLaunch:
    installation = Installation(drives)
    if not installation.drives:
        kind = (
            f"the older format {drives[0].format.format!r}" if drives else "no intact format.json"
        )
        raise UnreadableSetting(f"its MinIO has {kind}")
    if len(deployments := {drive.format.id for drive in drives}) > 1:
        raise UnreadableSetting("the folders belong to different MinIO installations")
    if installation.drive_count != named:
        raise UnreadableSetting(
            f"its MinIO has {installation.drive_count} drives, and the command names {named}. Name them all; "
            "a distributed MinIO needs a live migration"
        )
    installation.require_enough_drives()
    pools = stored_settings.list_pools(installation)
    if len(pools) > len({drive.format.xl.sets for drive in installation.drives.values()}):
        raise UnreadableSetting(f"its MinIO ran on {' '.join(pools)}. Name all of these pools")
    stamps = take_stamps(installation.drives.values())
    try:
        server = stored_settings.read_server_settings(installation)
        changed, notes = stored_settings.list_changed_settings(server), []
    except UnreadableSetting as error:
        server, changed, notes = {}, {}, [f"{SERVER_SETTING}s, because {error}"]
    has_ldap = settings.ldap is not None or _STORED_LDAP in changed
    identities = read_identities(installation, settings.root_user, has_ldap=has_ldap)
    empty = Directory.from_rows(Directory().rows)  # a view, whose changes do not copy all entities
    add_identities(empty, identities, NO_PROVIDERS, settings.root_user, 0)  # finds collisions
    if identities.export.ldap_mappings or identities.ldap_keys:
        notes.append(_WITHOUT_LDAP)
    stored = re.fullmatch(r"EC:(\d+)", changed.get(_STORED_PARITY, ""))
    largest = min(size for size, _ in installation.sets) // 2
    parity = min(max(int(stored[1]), 1) if stored else _LARGEST_DEFAULT_PARITY, largest)
    if stored and int(stored[1]) == parity:
        del changed[_STORED_PARITY]
    notes += _describe_server_settings(changed, server)
    state = TakeoverState(
        revision=earlier.revision if earlier else 0,
        deployment_id=deployments.pop(),
        stamps=stamps,
        notes=_drop_replaced_settings(notes, settings),
    )
    return TakeoverLaunch(folders, state, identities, parity)


def _describe_server_settings(
    changed: Mapping[str, str], server: Mapping[str, Mapping[str, str]]
) -> Iterator[str]:
    for name, value in changed.items():
        remedy = f": set {_VARIABLES[name]}={shlex.quote(value)}" if name in _VARIABLES else ""
        if stored_settings.name_event_target(name):
            subsystem, _, target = name.partition(":")
            variables = f"MINIO_{subsystem.upper()}_*{target and '_'}{target}"
            remedy = f": its events wait until you set {variables}"
        elif name.partition(":")[0] in (_STORED_LDAP, _STORED_OPENID):
            variables = " ".join(stored_settings.list_variables(name, server[name]))
            remedy = f": its users have no access until you set {variables}"
        yield f"{SERVER_SETTING} {name}{remedy}"


def _drop_replaced_settings(notes: Iterable[str], settings: Settings) -> tuple[str, ...]:
    """As at MinIO, a variable takes the place of a stored setting."""
    replaced = [] if settings.any_region else [*_STORED_REGIONS]
    if settings.cors_origins != ("*",):
        replaced.append(_STORED_ORIGINS)
    replaced += (
        f"{_STORED_OPENID}:{name}".removesuffix(f":{DEFAULT_NAME}")
        for name in settings.openid_providers
    )
    prefixes = tuple(f"{SERVER_SETTING} {name}: " for name in replaced)
    if settings.ldap is not None:
        prefixes += (f"{SERVER_SETTING} {_STORED_LDAP}: ", _WITHOUT_LDAP)
    return tuple(
        note
        for note in notes
        if not note.startswith(prefixes) and _find_event_target(note) not in settings.event_targets
    )


def _find_event_target(note: str) -> str:
    name = note.removeprefix(f"{SERVER_SETTING} ").partition(": ")[0]
    return stored_settings.name_event_target(name)


def _check_restart(
    folders: tuple[str, ...],
    drives: Sequence[MinioDrive],
    settings: Settings,
    state: TakeoverState | None,
) -> TakeoverLaunch:
    """Without its state, a node cannot know what MinIO did, nor whether originals were deleted."""
    changed = state.find_changed_drive(drives) if state else folders[0]
    if state and state.live_target:
        changed = folders[0]
    if changed and not settings.merges_minio_changes:
        afresh = (
            f". To start again from MinIO's data alone, rename {BESIDE_MINIO} in each folder"
            if state and not state.deletes_originals
            else ""
        )
        if state and state.live_target:
            afresh += (
                f". To continue the live migration, start MinIO as the target {state.live_target}"
            )
        raise ConfigError(
            f"MinIO has run on {changed} since Holdfast took it over, or the folder was copied, so Holdfast's "
            f"copies may be outdated. To keep the writes of both, start once with HOLDFAST_MINIO_CHANGES=merge{afresh}"
        )
    if state is None:
        state = TakeoverState(deployment_id=drives[0].format.id, buckets=(), deletes_originals=True)
    own = [drive for drive in drives if drive.format.id == state.deployment_id]
    stamps = state.stamps | take_stamps(own)
    state = _with(
        state,
        stamps=stamps,
        needs_import=state.needs_import or bool(changed),
        notes=_drop_replaced_settings(state.notes, settings),
    )
    return TakeoverLaunch(folders, state)


def _is_listening(target: RemoteTargetConfig | None) -> bool:
    """Once MinIO has stopped, its last changes reach this node only through a merge."""
    if target is None:
        return False
    url = urlsplit(target.endpoint)
    address = url.hostname, url.port or (443 if url.scheme == "https" else 80)
    try:
        socket.create_connection(address, INSPECTION_TIMEOUT_S).close()
    except OSError:
        return False
    return True


def _find_running_minio(folders: Sequence[str]) -> int:
    """Returns a process id, or 0. A MinIO in another container is invisible here, and is noticed at its next write."""
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError, HoldfastError, ValueError):
            if not (process / "comm").read_text().startswith("minio"):
                continue
            for path in _iter_named_paths(process):
                if os.path.isdir(path) and any(os.path.samefile(path, each) for each in folders):
                    return int(process.name)
    return 0


def _iter_named_paths(process: Path) -> Iterator[str]:
    words = os.fsdecode((process / "cmdline").read_bytes()).split("\0")
    if "server" not in words or int(process.name) in (os.getpid(), os.getppid()):
        return
    for variable in os.fsdecode((process / "environ").read_bytes()).split("\0"):
        if variable.startswith("MINIO_VOLUMES="):
            words += variable.partition("=")[2].split()
    for word in words[words.index("server") + 1 :]:
        base = process / ("root" if word.startswith("/") else "cwd")
        with contextlib.suppress(HoldfastError, ValueError):
            if word and not word.startswith("-"):
                entry = make_entry_absolute(f"{base}/{word.lstrip('/')}")
                yield from (volume.path for volume in parse_volume_entries([entry]))
