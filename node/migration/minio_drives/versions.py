"""Decides which versions a key has, from what each drive of one erasure set says. No I/O.

MinIO acknowledges a write or a delete once more than half of the set has applied it. So a version with enough shards
to be read is not the remainder of a delete, and one that half lack and fewer have was deleted or never written.
Anything between the two is reported as unreadable: it is never served, and never taken for absent.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

from node.base.model.versions import NULL
from node.migration.minio_drives.xl_meta import DriveVersion, VersionMetadata

TOO_FEW_DRIVES = "is on too few of MinIO's drives"
DAMAGED_METADATA = "has a damaged or unreadable xl.meta"
OLDER_FORMAT = "has the format of a MinIO from before 2022"


class Unparsed(Enum):
    """Why a drive's file for a key gave no versions."""

    DAMAGED = auto()
    OLDER = auto()


# By the key's folder on each drive that has an opinion. An empty list means that the drive lacks the key.
KeyFiles = Mapping[str, Sequence[DriveVersion] | Unparsed]
_Holders = dict[str, DriveVersion]  # by the key's folder


@dataclass(frozen=True, slots=True)
class Original:
    """A version of a key, with the drives that have its shards. `problem` says why its data cannot be read."""

    metadata: VersionMetadata
    holders: Mapping[str, DriveVersion] = field(default_factory=dict)
    problem: str = ""

    @property
    def is_in_memory(self) -> bool:
        return all(isinstance(held.inline, bytes) for held in self.holders.values())


def resolve_versions(files: KeyFiles, set_size: int) -> list[Original]:
    """Returns the versions in one erasure set of `set_size` drives."""
    parsed = {folder: each for folder, each in files.items() if not isinstance(each, Unparsed)}
    writes: dict[str, dict[tuple[int, str], _Holders]] = {}
    for folder, versions in parsed.items():
        for version in versions:
            write = (version.metadata.mtime_ns, version.metadata.data_folder)
            by_write = writes.setdefault(version.metadata.version_id, {})
            by_write.setdefault(write, {})[folder] = version
    is_older = Unparsed.OLDER in files.values()
    if not writes and may_exist(len(files) - len(parsed), len(parsed), set_size):
        unknown = VersionMetadata(version_id=NULL, mtime_ns=0)
        return [Original(unknown, problem=OLDER_FORMAT if is_older else DAMAGED_METADATA)]
    found = []
    for by_write in writes.values():
        candidates = [_choose_metadata(by_write[write]) for write in sorted(by_write, reverse=True)]
        readable = [each for each in candidates if len(each.holders) >= _needed(each, set_size)]
        having = sum(map(len, by_write.values()))
        if readable:
            found.append(readable[0])
        elif may_exist(having, len(parsed) - having, set_size):
            newest = candidates[0]
            problem = newest.problem or (OLDER_FORMAT if is_older else TOO_FEW_DRIVES)
            found.append(Original(newest.metadata, newest.holders, problem))
    return [each for each in found if not each.metadata.is_deleted]


def may_exist(having: int, lacking: int, set_size: int) -> bool:
    return having > 0 and not 2 * having < set_size <= 2 * lacking


def _choose_metadata(holders: _Holders) -> Original:
    """Tags and retention change without a new time, so a stale drive has the right data but not the right metadata."""
    ((metadata, _count),) = Counter(each.metadata for each in holders.values()).most_common(1)
    return Original(metadata, holders, metadata.obstacle)


def _needed(original: Original, set_size: int) -> int:
    return original.metadata.data_shards or (set_size + 1) // 2


def has_history(originals: Iterable[Original]) -> bool:
    return any(each.metadata.version_id != NULL or each.metadata.is_marker for each in originals)


def sort_newest_first(originals: Iterable[Original]) -> tuple[Original, ...]:
    """Merges the versions of several sets. A pool that is being emptied shares versions with another."""
    by_id: dict[str, Original] = {}
    for each in sorted(originals, key=lambda one: (-one.metadata.mtime_ns, bool(one.problem))):
        by_id.setdefault(each.metadata.version_id, each)
    return tuple(by_id.values())
