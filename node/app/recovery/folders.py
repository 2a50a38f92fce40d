"""Finds the folders of the drives that may hold catalogs or shards, and the layout that each one knows."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from xxhash import xxh3_64_digest

from node.app.recovery.watch import Watch
from node.base.config.minio_names import BESIDE_MINIO
from node.cluster.drives.format_file import (
    MAX_FORMAT_BYTES,
    ClusterLayout,
    FormatError,
    decode_format,
)
from node.storage_engine import format_copy
from node.storage_engine.folder_files import (
    CATALOG,
    FORMAT_NAME,
    IDENTITY_LOG,
    JOURNAL,
    OWN_NAMES,
    SEGMENTS,
    SHARDS,
    SLOTS,
)

_LEAVES = frozenset({CATALOG, JOURNAL, SHARDS, SEGMENTS, IDENTITY_LOG})
_CLUSTER_ID = re.compile(rb'"cluster_id": *"([0-9a-f]{32})"')
# The files in quarantine/ and in a salvage's unnamed/: a prefix, and a data id or a segment's number.
_LOOSE_FILE = re.compile(r"(shards-..-|(?:[a-z]+-)*)([0-9a-f]{32,40}|[0-9]{10})")


@dataclass(kw_only=True, eq=False)
class Folder:
    path: str
    drive: str
    names: set[str]  # of the entries that Holdfast creates
    loose_prefixes: set[str]
    is_set_aside: bool
    layout: ClusterLayout | None = None
    cluster_id: str = ""

    @property
    def is_slot(self) -> bool:
        return not self.names.isdisjoint((CATALOG, JOURNAL, SHARDS, SEGMENTS))

    def list_shard_paths(self, name: str) -> Iterator[str]:
        if SHARDS in self.names:
            yield f"{self.path}/{SHARDS}/{name[:2]}/{name}"
        for prefix in self.loose_prefixes:
            yield f"{self.path}/{prefix.format(name[:2])}{name}"

    def list_segment_paths(self, number: int) -> Iterator[str]:
        if SEGMENTS in self.names:
            yield f"{self.path}/{SEGMENTS}/{number:010d}"
        for prefix in self.loose_prefixes:
            yield f"{self.path}/{prefix}{number:010d}"


def find_folders(drives: Iterable[str], watch: Watch, warn: Callable[[str], None]) -> list[Folder]:
    """Returns each folder once, in an order that does not depend on that of `drives`."""
    found: dict[tuple[int, int], Folder] = {}

    def visit(path: str, drive: str, parent: Folder | None) -> None:
        name = os.path.basename(path)
        is_top = parent is None or name == BESIDE_MINIO
        is_live = is_top or SLOTS in (name, os.path.basename(os.path.dirname(path)))
        folder = Folder(
            path=path,
            drive=drive,
            names=set(),
            loose_prefixes=set(),
            is_set_aside=parent is not None and (parent.is_set_aside or not is_live),
        )
        try:
            with watch(path):
                status = os.stat(path)
                if found.setdefault((status.st_dev, status.st_ino), folder) is not folder:
                    return
                children = _read_entries(folder, watch)
        except OSError as error:
            warn(f"{path} cannot be read: {error.strerror}")
            return
        _read_layout(folder, watch, warn)
        if parent and not folder.cluster_id:
            folder.layout, folder.cluster_id = parent.layout, parent.cluster_id
        if is_top:  # other folders may be MinIO's buckets
            children &= OWN_NAMES | {BESIDE_MINIO}
            if not children:
                warn(f"{path} holds no Holdfast data: check that the drive is mounted there")
        for child in sorted(children - _LEAVES):
            visit(f"{path}/{child}", drive, folder)

    for drive in sorted(drives):
        visit(drive, drive, None)
    return list(found.values())


def _read_entries(folder: Folder, watch: Watch) -> set[str]:
    """Returns the names of the subfolders."""
    children = set()
    with os.scandir(folder.path) as entries:
        for entry in entries:
            watch.note_progress()
            if entry.name in OWN_NAMES:
                folder.names.add(entry.name)
            if entry.is_dir():
                children.add(entry.name)
            elif loose := _LOOSE_FILE.fullmatch(entry.name):
                folder.loose_prefixes.add(re.sub("^shards-..-", "shards-{}-", loose[1]))
    return children


def _read_layout(folder: Folder, watch: Watch, warn: Callable[[str], None]) -> None:
    texts = []
    for name in sorted(folder.names & {CATALOG, JOURNAL}):
        stored = watch.read(f"{folder.path}/{name}/{format_copy.NAME}", MAX_FORMAT_BYTES)
        if stored[:8] == xxh3_64_digest(stored[8:]):
            texts.append(stored[8:])
    if FORMAT_NAME in folder.names:
        texts.append(watch.read(f"{folder.path}/{FORMAT_NAME}", MAX_FORMAT_BYTES))
    for text in texts:  # the copies come first, because they have checksums
        with contextlib.suppress(FormatError):
            layout, known = decode_format(text), folder.layout
            # Releases without a stored layout rewrite format.json, but not its copies.
            if known is None or (not known.has_layout and known.is_compatible(layout)):
                folder.layout = layout
        if not folder.cluster_id and (match := _CLUSTER_ID.search(text)):
            folder.cluster_id = match[1].decode()
    if texts and not folder.layout:
        warn(f"{folder.path}/{FORMAT_NAME} is damaged, or from a newer release")
