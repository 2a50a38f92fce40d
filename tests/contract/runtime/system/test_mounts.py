"""Checks which empty drives a node may format automatically, with real mounts in a private namespace."""

import subprocess
import sys

import pytest

UNSHARE = ["unshare", "--map-root-user", "--mount"]
SETUP = """
disk() { mkdir -p "$1" && mount -t tmpfs none "$1"; }
bind() { mkdir -p "$1" "$2" && mount --bind "$1" "$2"; }
disk host
"""
CHECK = "from node.runtime.system.mounts import *; print(may_auto_format_drive('drive'))"
LAYOUTS = {
    "directory": ("mkdir drive", False),
    "missing": ("true", False),
    "disk": ("disk drive", True),
    "link to a disk": ("disk 'my disk'; ln -s 'my disk' drive", True),
    "bound disk": ("disk host/disk; bind host/disk drive", True),
    "bound mount point without its disk": ("bind host/disk drive", False),
    "disk over that": ("bind host/disk drive; disk drive", True),
    "that over a disk": ("disk drive; bind host/disk drive", False),
    "named volume": ("bind host/docker/volumes/disk1/_data drive", True),
    "named volume on its parent's device": ("bind docker/volumes/disk1/_data drive", True),
}


@pytest.mark.parametrize(("mounts", "expected"), LAYOUTS.values(), ids=LAYOUTS)
def test_only_a_dedicated_mount_is_formatted_automatically(tmp_path, mounts, expected):
    if subprocess.run([*UNSHARE, "true"], timeout=60).returncode:
        pytest.skip("requires mount namespaces")
    script = f'{SETUP}{mounts}; exec "$@"'
    command = [*UNSHARE, "sh", "-ec", script, "-", sys.executable, "-c", CHECK]
    assert subprocess.check_output(command, cwd=tmp_path, text=True, timeout=60) == f"{expected}\n"
