"""Walks the folders of a bucket on MinIO's drives in the byte order of their keys.

A folder `a` stands for the key `a` and for the keys below `a/`, and `a-b` sorts between the two. So each folder gives
two items, which are sorted separately.
"""

from __future__ import annotations

import threading
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass

from node.migration.minio_drives.installation import DIRECTORY_SUFFIX, Installation, key_to_path

LAST_CHARACTER = "\U0010ffff"
WINDOW_ITEMS = 200_000  # of one folder, that are sorted at a time
_CACHED_ITEMS = 2 * WINDOW_ITEMS
_SMALLEST_CACHED = 256
_BELOW = "/\0"  # sorts after the key that ends with the slash, and before all other keys below it


@dataclass(frozen=True, slots=True)
class _Window:
    """The items of a folder from `low` on. Unless `is_last`, there are more after these."""

    low: str
    items: list[str]
    is_last: bool

    def covers(self, low: str) -> bool:
        return self.low <= low and (self.is_last or low <= self.items[-1])


class KeyWalker:
    """Thread-safe. Large folders are cached, which is right for as long as nothing is added to them."""

    def __init__(self) -> None:
        self._windows: OrderedDict[tuple[str, str], _Window] = OrderedDict()
        self._lock = threading.Lock()

    def iter_candidates(
        self, installation: Installation, bucket: str, prefix: str = "", after: str = ""
    ) -> Iterator[str]:
        """Yields every possible key with this prefix after `after`. Most folders that lead to keys are none."""

        def walk(folder: str, stem: str) -> Iterator[str]:
            if after > folder and not after.startswith(folder):
                return
            rest = after[len(folder) :] if after.startswith(folder) else ""
            name, slash, below = rest.partition("/")
            if slash and below != LAST_CHARACTER and name.startswith(stem) and _is_folder(name):
                yield from walk(f"{folder}{name}/", "")
            passed = name + _BELOW if slash else rest
            for item in self._iter_items(installation, f"{bucket}/{folder}", max(passed, stem)):
                if not item.startswith(stem):
                    return
                if item == passed:
                    continue
                if item.endswith(_BELOW):
                    yield from walk(folder + item[:-1], "")
                else:
                    yield folder + item

        folder = prefix[: prefix.rfind("/") + 1]
        if folder and not key_to_path(folder):
            return
        if folder == prefix > after:
            yield prefix
        yield from walk(folder, prefix[len(folder) :])

    def _iter_items(self, installation: Installation, path: str, low: str) -> Iterator[str]:
        while True:
            window = self._find_window(path, low) or self._read_window(installation, path, low)
            for position in range(bisect_left(window.items, low), len(window.items)):
                yield window.items[position]
            if window.is_last:
                return
            low = window.items[-1] + "\0"

    def _find_window(self, path: str, low: str) -> _Window | None:
        with self._lock:
            for name, window in self._windows.items():
                if name[0] == path and window.covers(low):
                    self._windows.move_to_end(name)
                    return window
        return None

    def _read_window(self, installation: Installation, path: str, low: str) -> _Window:
        found: set[str] = set()
        high, scanned = None, 0
        for name in installation.iter_subfolders(path):
            scanned += 1
            found.update(
                item for item in _to_items(name) if low <= item and (high is None or item <= high)
            )
            if len(found) > 2 * WINDOW_ITEMS:
                kept = sorted(found)[:WINDOW_ITEMS]
                found, high = set(kept), kept[-1]
        is_last = high is None and len(found) <= WINDOW_ITEMS
        window = _Window(low, sorted(found)[:WINDOW_ITEMS], is_last)
        if scanned >= _SMALLEST_CACHED:
            with self._lock:
                self._windows[path, low] = window
                while sum(map(_weigh, self._windows.values())) > _CACHED_ITEMS:
                    self._windows.popitem(last=False)
        return window


def _weigh(window: _Window) -> int:
    return max(len(window.items), _CACHED_ITEMS // 256)  # limits the search for a window


def _is_folder(name: str) -> bool:
    return bool(key_to_path(f"{name}/"))


def _to_items(name: str) -> tuple[str, ...]:
    if name.encode(errors="replace").decode() != name:  # not UTF-8, so not written by MinIO
        return ()
    if name.endswith(DIRECTORY_SUFFIX):
        return name.removesuffix(DIRECTORY_SUFFIX) + "/", name + _BELOW
    return name, name + _BELOW
