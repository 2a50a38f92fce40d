"""Lists the paths that a content may get in the target. A file in BUCKET/ always has exactly its key's name."""

from __future__ import annotations

import re
from collections.abc import Iterator

from node.app.recovery.messages import OWN_FOLDER, Entry, Status

RENAMED = f"{OWN_FOLDER}/renamed"
_NO_NAMES = frozenset({"", ".", ".."})
_UNPORTABLE = re.compile(r"[^A-Za-z0-9._-]")


def is_plain_path(path: str) -> bool:
    return "\0" not in path and _NO_NAMES.isdisjoint(path.split("/"))


def list_paths(entry: Entry, content_id: str) -> Iterator[str]:
    """Yields relative paths, the best first. The file system refuses those that are too long or taken."""
    name = f"{entry.bucket}/{entry.key}"
    if is_plain_path(name) and entry.bucket != OWN_FOLDER:
        if entry.status is Status.OTHER:
            yield f"{OWN_FOLDER}/other/{name}~{content_id[:12]}"
        elif entry.noncurrent:
            yield f"{OWN_FOLDER}/versions/{name}~{_UNPORTABLE.sub('_', entry.version_id or 'null')}"
        else:
            yield name
            yield f"{RENAMED}/{name}"
    yield make_unique_path(name, content_id)


def make_unique_path(name: str, content_id: str) -> str:
    """Returns a path that any file system accepts. It keeps the end of the name, which has the extension."""
    return (
        f"{RENAMED}/_{content_id[:2]}/{content_id}-{_UNPORTABLE.sub('_', name[-60:]).rstrip('.')}"
    )
