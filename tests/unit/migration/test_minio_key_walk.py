"""The listing of MinIO's folders, compared with a sorted list of their keys."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from node.base.model.listings import ListRequest
from node.migration.minio_drives import key_walk
from node.migration.minio_drives.drive_source import DriveLister
from node.migration.minio_drives.installation import key_to_path
from node.migration.minio_drives.versions import Original
from node.migration.minio_drives.xl_meta import VersionMetadata

LETTERS = "ab-./0é"


class Folders:
    """An installation with these keys, and with folders that lead to none."""

    def __init__(self, keys, empty):
        self.keys, self.scanned = keys, []
        self.paths = [f"b/{key_to_path(key)}" for key in (*keys, *empty)]

    def iter_subfolders(self, path):
        self.scanned.append(path)
        return (each[len(path) :].split("/")[0] for each in self.paths if each.startswith(path))

    def read_key(self, bucket, key):
        return (Original(VersionMetadata(version_id="null", mtime_ns=1)),) * (key in self.keys)


async def list_all(folders, after, **options):
    async def run(work):
        return work(folders)

    drives = SimpleNamespace(run=run, clock=SimpleNamespace(monotonic=float))
    lister, found = DriveLister(drives, key_walk.KeyWalker(), "b", False), []
    while after is not None:
        page = await lister.list_page(ListRequest(after=after, **options))
        found += sorted([*page.keys, *page.prefixes])
        after = page.after
    return found


@pytest.mark.parametrize("window", [3, 1000])
def test_pages_are_the_sorted_keys(monkeypatch, window):
    monkeypatch.setattr(key_walk, "WINDOW_ITEMS", window)
    monkeypatch.setattr(key_walk, "_SMALLEST_CACHED", 2)
    rng = random.Random(window)

    def text(longest):
        return "".join(rng.choices(LETTERS, [3, 1, 1, 1, 3, 1, 1], k=rng.randint(0, longest)))

    async def compare():
        keys, empty = ({key for _ in range(n) if key_to_path(key := text(5))} for n in (80, 20))
        prefix, after, delimiter = text(2), text(4), rng.choice(("", "/", "/", "-", "a/"))
        expected = set()
        for key in keys:
            if key.startswith(prefix) and key > after:
                end = key.find(delimiter, len(prefix)) if delimiter else -1
                expected.add(key if end < 0 else key[: end + len(delimiter)])
        options = {"prefix": prefix, "delimiter": delimiter, "limit": rng.choice((1, 3, 100))}
        found = await list_all(Folders(keys, empty), after, **options)
        assert found == sorted(expected - {after}), (after, options)
        return len(found)

    async def compare_many():
        return sum([await compare() for _ in range(400)])

    assert asyncio.run(compare_many()) > 1000


def test_a_large_folder_is_not_read_again_for_each_page():
    folders = Folders({f"{number:04}" for number in range(300)}, ())
    assert len(asyncio.run(list_all(folders, "", limit=10))) == 300
    assert folders.scanned.count("b/") == 1


@pytest.mark.parametrize("key", ["../x", "a/../../x", "/etc", "a//b", ".", "a\0", "a__XLDIR__", ""])
def test_a_key_that_minio_cannot_store_has_no_folder(key):
    assert key_to_path(key) == ""
