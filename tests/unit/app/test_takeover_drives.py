"""When a takeover stops needing MinIO's disks."""

import asyncio
from types import SimpleNamespace

import pytest

from node.app.takeover_drives import explain_held_drives, has_takeover_ended, is_takeover_running
from node.cluster.drives.members import LayoutDrive
from node.migration.minio_drives.state import TakeoverState, write_state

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
