"""When a takeover stops needing MinIO's disks."""

import asyncio
import os
from types import SimpleNamespace

import pytest

from node.app.takeover_drives import explain_held_drives, has_takeover_ended, is_takeover_running
from node.base.protocol.drive_ops import DriveFault
from node.cluster.drives.members import LayoutDrive
from node.migration.minio_drives.state import TakeoverState, write_state
from node.storage_engine import folder_files
from node.storage_engine.errors import DriveError

IMPORTED = {"needs_import": False}


@pytest.mark.parametrize(
    ("state", "has_ended"),
    [
        (None, None),
        ({}, False),
        ({**IMPORTED, "buckets": ("data",)}, False),
        ({**IMPORTED, "buckets": ("data",), "has_ended": True}, True),
        ({**IMPORTED, "buckets": ()}, True),
        ({**IMPORTED, "buckets": ("lost+found",)}, True),
        ({**IMPORTED, "buckets": (), "deletes_originals": True}, False),  # its state was lost
    ],
)
def test_only_a_stored_state_releases_a_disk_with_minios_data(tmp_path, state, has_ended):
    for name in (".minio.sys", ".holdfast"):
        (tmp_path / name).mkdir()
    (tmp_path / ".holdfast/format.json").touch()
    if state is not None:
        write_state([str(tmp_path)], TakeoverState(**state))
    assert has_takeover_ended((str(tmp_path),)) is has_ended


def test_an_unmounted_disk_is_held_but_keeps_no_node_from_joining(tmp_path):
    async def run(work, *arguments):
        return work(*arguments)

    core = SimpleNamespace(
        settings=SimpleNamespace(node="n"), machine=SimpleNamespace(files=SimpleNamespace(run=run))
    )
    drive = LayoutDrive(id="d", node="n", number=0, path=f"{tmp_path}/.holdfast")
    layout = SimpleNamespace(drives=[drive])
    assert list(asyncio.run(explain_held_drives(core, layout))) == ["d"]
    assert not asyncio.run(is_takeover_running(core, layout))


def test_only_an_empty_disk_without_the_hidden_folder_is_an_empty_drive(tmp_path):
    drive = str(tmp_path / ".holdfast")
    (tmp_path / "lost+found").mkdir()
    assert folder_files.read_format(drive) == b""
    assert not os.path.exists(drive)
    (tmp_path / "letter.txt").touch()
    for path in (drive, f"{tmp_path}/unmounted/.holdfast"):
        with pytest.raises(DriveError) as raised:
            folder_files.read_format(path)
        assert raised.value.fault is DriveFault.NOT_FOUND
