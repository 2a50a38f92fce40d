"""Decides which folders a start may use if some are copies of the store (decision 0068)."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from node.app.launch.folder_threads import run_on_each_folder
from node.app.launch.folders import (
    Folder,
    find_newest_format,
    identify_folder,
    inspect_added_drives,
    inspect_folders,
    select_own_drives,
)
from node.app.launch.secrets_file import write_private_file
from node.base.errors import ConfigError
from node.cluster.drives.divergence import Copy, describe_choice, find_live_copy, group_into_copies
from node.cluster.drives.drive_matching import list_expected_drives
from node.cluster.drives.format_file import encode_format
from node.cluster.drives.lineage import Lineage
from node.cluster.state.copy_check import Origin
from node.storage_engine.folder_files import CHOICE_NAME, FORMAT_NAME


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """The folders of the copy that is served. With a `question`, the owner must choose first."""

    listed: Sequence[Folder]
    added: Sequence[Folder]  # by `holdfast drive add`
    rivals: Sequence[Folder] = ()
    originals: tuple[str, ...] = ()
    is_copy: bool = False
    question: str = ""

    def build_origin(self, *, is_single: bool) -> Origin:
        """Call it once the folders exist."""
        paths = [each.path for each in (*self.listed, *self.added) if not each.problem]
        ids = run_on_each_folder(paths, identify_folder) if is_single or self.originals else {}
        lineage = Lineage(
            folders=tuple(sorted(ids.items())), originals=self.originals, is_copy=self.is_copy
        )
        return Origin(lineage=lineage, rivals=tuple(f.format for f in self.rivals if f.format))


def select_folders(listed: Sequence[Folder]) -> Selection:
    """Writes nothing."""
    added: dict[str, Folder] = {}
    originals: dict[str, tuple[str, ...]] = {}
    for copy in _group(listed):  # each has its own list of paths
        own = [each for each in listed if each.path in copy.formats]
        found = inspect_added_drives(own, skipped=[each.path for each in listed])
        paths = _list_originals(own, [*listed, *found], listed)
        originals |= dict.fromkeys(copy.formats, paths)
        added |= {each.path: each for each in found if each.path not in paths}
    folders = [*listed, *added.values()]
    copies = [c for c in _group(folders) if any(each.path in c.formats for each in listed)]
    if not copies:
        return Selection(listed=listed, added=())
    if not (live := _find_chosen_copy(copies, folders) or find_live_copy(copies)):
        return Selection(listed=listed, added=(), question=describe_choice(copies))
    rivals = [f for f in select_own_drives(folders) if f.format and f.path not in live.formats]
    return Selection(
        listed=[each for each in listed if each not in rivals],
        added=[each for each in added.values() if each not in rivals],
        rivals=rivals,
        originals=next(originals[path] for path in live.formats if path in originals),
        is_copy=_is_unchosen_copy([f for f in folders if f.path in live.formats], folders),
    )


def _group(folders: Sequence[Folder]) -> list[Copy]:
    return group_into_copies({f.path: f.format for f in select_own_drives(folders) if f.format})


def _list_originals(
    own: Sequence[Folder], known: Sequence[Folder], listed: Sequence[Folder]
) -> tuple[str, ...]:
    """Returns the unlisted paths of the layout that lead to the store from which `own` was copied."""
    layout = find_newest_format(own)
    assert layout is not None
    paths = {drive.path for drive in list_expected_drives(layout, layout.node)}
    if not all(_is_copy(each, known) for each in own):
        paths &= {path for each in own if each.format for path in each.format.lineage.originals}
    return tuple(sorted(paths - {"", *(each.path for each in listed)}))


def _is_copy(folder: Folder, known: Sequence[Folder]) -> bool:
    """Tells a copy from a drive that is only mounted at another path."""
    stored = folder.format
    assert stored is not None
    drive, ids = stored.drives_by_id.get(stored.drive_id), dict(stored.lineage.folders)
    if folder.path in ids or (drive and drive.path == folder.path):
        return False
    for other in known:  # a clone of a whole file system keeps the folder's id
        if (
            drive
            and other.path == drive.path
            and other.format
            and other.format.drive_id == drive.id
        ):
            return (other.device, other.id) != (folder.device, folder.id)
    was_seen = ids.get(drive.path) if drive else ids
    return bool(was_seen) and folder.id not in ids.values()


def _is_unchosen_copy(own: Sequence[Folder], known: Sequence[Folder]) -> bool:
    """The original may still be in use, even if it is not mounted here. Only the owner knows."""
    if any(_mark_place(each) in each.choice.split() for each in own):
        return False
    was_copy = any(each.format and each.format.lineage.is_copy for each in own)
    return was_copy or all(_is_copy(each, known) for each in own)


def _mark_place(folder: Folder) -> bytes:
    """Differs in a copy of the folder, which must not inherit the choice."""
    place = os.fsencode(os.path.realpath(folder.path)) + folder.id.encode()
    return hashlib.sha256(place).hexdigest().encode()


def _find_chosen_copy(copies: Sequence[Copy], folders: Sequence[Folder]) -> Copy | None:
    def is_preferred(one: Copy, two: Copy) -> bool:
        mine, theirs = one.formats.keys() - two.formats, two.formats.keys() - one.formats
        rejected = {line for each in folders if each.path in mine for line in each.choice.split()}
        return any(_fingerprint(each) in rejected for each in folders if each.path in theirs)

    chosen = [one for one in copies if all(is_preferred(one, c) for c in copies if c is not one)]
    return chosen[0] if len(chosen) == 1 else None


def _fingerprint(folder: Folder) -> bytes:
    """Changes when the drive is served or chosen, so an earlier choice against it lapses."""
    assert folder.format is not None
    return hashlib.sha256(encode_format(folder.format) + folder.choice).hexdigest().encode()


def record_choice(path: str, rivals: Sequence[str]) -> None:
    """Makes one drive's copy the store, in preference to `rivals`. Writes only to that drive. Raises ConfigError."""
    chosen, *others = inspect_folders([os.path.realpath(each) for each in (path, *rivals)])
    if len(others) < len(rivals):
        raise ConfigError("a folder is named twice: name one drive of each copy")
    for each in (chosen, *others):
        if each.format is None:
            raise ConfigError(f"{each.path} has no readable {FORMAT_NAME}: name a mounted drive")
        if each.cluster_id != chosen.cluster_id:
            raise ConfigError(f"{each.path} and {chosen.path} belong to different stores")
    lines = {*chosen.choice.split(), _mark_place(chosen), *map(_fingerprint, others)}
    data = b"\n".join(sorted(lines)) + b"\n"
    try:
        write_private_file(Path(chosen.path, CHOICE_NAME), data, Path(chosen.path, FORMAT_NAME))
    except OSError as error:
        raise ConfigError(f"the choice cannot be stored on {path}: {error.strerror}") from error
