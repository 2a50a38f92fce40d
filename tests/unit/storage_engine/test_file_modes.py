"""Opening a drive makes it private without visiting its objects."""

from __future__ import annotations

import errno
import os
import stat

from node.storage_engine import folder_files


def test_a_volume_with_fs_group_keeps_its_root_and_its_group(tmp_path):
    modes = {
        tmp_path: 0o2775,
        tmp_path / "catalog": 0o2700,
        tmp_path / "catalog/below": 0o2775,
        tmp_path / "lost+found": 0o2775,
    }
    for path in modes:
        path.mkdir(exist_ok=True)
        path.chmod(0o2775)
    folder_files.make_drive_private(str(tmp_path))
    assert {path: stat.S_IMODE(path.stat().st_mode) for path in modes} == modes


def test_a_refused_chmod_does_not_stop_the_drive(tmp_path, monkeypatch):
    tried = []

    def refuse(path, _):
        tried.append(os.path.basename(path))
        raise OSError(errno.EPERM, "Operation not permitted")

    for name in ("catalog", "shards"):
        (tmp_path / name).mkdir()
        (tmp_path / name).chmod(0o755)
    monkeypatch.setattr(os, "chmod", refuse)
    folder_files.make_drive_private(str(tmp_path))
    assert sorted(tried) == ["catalog", "shards"]
