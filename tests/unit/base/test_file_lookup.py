"""An I/O error must not look like a missing file, because callers then create, skip or replace it."""

from __future__ import annotations

import errno
import os
import re
from pathlib import Path

import pytest

from node.base import file_lookup
from node.storage_engine.salvage.catalog_remains import list_catalog_files
from tests.unit.project.documents import ROOT

CHECKS = ("exists", "is_file", "is_dir", "is_symlink")
NAMES = ("a", "a/0", "a/0/x", ".hidden", "link", "dangling", "loop", "missing", "nul\0")
PATTERNS = ("*", "*/*", "*/0", "a/0*", "[ab]/?", "missing/*", "*/0/*", "*.sst")
# They read only the program's own files, /proc or /sys, or call the methods of os.DirEntry.
MAY_USE_PATH = {
    "api/admin/runbooks.py",
    "api/console/pages/rendering.py",
    "app/launch/minio_takeover.py",
    "app/recovery/folders.py",
    "cli/client_config.py",
    "cli/dev.py",
    "runtime/network/verification.py",
    "runtime/system/file_systems.py",
    "runtime/system/memory_usage.py",
    "storage_engine/catalog/rocksdb.py",
    "storage_engine/rest.py",
}


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "a").mkdir()
    for name in ("a/0", "a/01", ".hidden", "7.sst"):
        (tmp_path / name).touch()
    for name, target in (("link", "a"), ("dangling", "missing"), ("loop", "loop")):
        (tmp_path / name).symlink_to(target)
    return tmp_path


def test_a_healthy_drive_gives_the_results_of_pathlib(folder):
    for check in CHECKS:
        for name in NAMES:
            assert getattr(file_lookup, check)(folder / name) == getattr(Path, check)(folder / name)
    for pattern in PATTERNS:
        assert sorted(file_lookup.glob(folder, pattern)) == sorted(folder.glob(pattern)), pattern
    assert sorted(file_lookup.walk(folder)) == sorted(folder.rglob("*"))


@pytest.mark.parametrize("call", ["stat", "listdir"])
def test_an_io_error_is_raised(folder, monkeypatch, call):
    def fail(*_, **__):
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as failing:
        failing.setattr(os, call, fail)
        for check in CHECKS if call == "stat" else ():
            with pytest.raises(OSError, match="Input/output"):
                getattr(file_lookup, check)(folder / "a")
        with pytest.raises(OSError, match="Input/output"):
            list_catalog_files(folder)


def test_other_modules_do_not_use_the_methods_of_path():
    call = re.compile(rf"\.({'|'.join(CHECKS)})\(\)|(?<!file_lookup)\.r?glob\(")
    node = ROOT / "node"
    found = {
        str(each.relative_to(node)) for each in node.rglob("*.py") if call.search(each.read_text())
    }
    assert found == MAY_USE_PATH, "use node.base.file_lookup"
