"""When a takeover stops needing MinIO's disks."""

import pytest

from node.app.takeover_drives import has_takeover_ended
from node.migration.minio_drives.state import TakeoverState, write_state

IMPORTED = {"needs_import": False}


@pytest.mark.parametrize(
    ("state", "has_ended"),
    [
        (None, False),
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
    assert has_takeover_ended((str(tmp_path),)) == has_ended


def test_an_unmounted_disk_is_still_needed(tmp_path):
    assert not has_takeover_ended((str(tmp_path),))
