"""What a starting node concludes from the mount table, /etc/fstab and sysfs."""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

from node.app.launch import drive_keeper, mount_checks
from node.app.launch.banner import describe_tolerance
from node.app.launch.drive_keeper import DriveKeeper
from node.runtime.system import file_systems
from node.runtime.system.drive_locations import locate_drives
from node.runtime.system.file_systems import MEMORY_KINDS
from node.runtime.system.folder_inspection import inspect_folder
from tests.fakes.virtual_time import run_virtual
from tests.unit.app.launching import OWN, mark_formatted, serve, server


@pytest.fixture
def set_mounts(tmp_path, monkeypatch):
    """Returns a function that replaces the mount table with `folder="DEVICE KIND SOURCE"`."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", f"{tmp_path}/state")
    monkeypatch.setattr(mount_checks, "FSTAB", "fstab")
    monkeypatch.setattr(file_systems, "MOUNT_TABLE", "mountinfo")
    monkeypatch.setattr(file_systems, "SYSFS", "sys")

    def write(**mounts):
        lines = ["1 0 9:9 / / rw shared:1 - ext4 /dev/root rw\n"]
        for name, text in mounts.items():
            device, rest = text.split(" ", 1)
            lines.append(f"2 1 {device} / {tmp_path}/{name} rw - {rest} rw\n")
        Path("mountinfo").write_text("".join(lines))

    write()
    return write


@pytest.mark.parametrize("start", [serve, server])
def test_a_node_waits_for_a_mount_in_fstab(tmp_path, set_mounts, start):
    Path("fstab").write_text(f"#old {tmp_path}/free\nLABEL=x {tmp_path}/my\\040disk/ xfs nofail\n")
    waiting = start("my disk/data")
    assert waiting.awaited_drives and waiting.settings.root_user != "minioadmin"
    assert not Path("my disk").exists()
    assert start("free").is_first_start
    set_mounts(**{"my\\040disk": "8:1 xfs /dev/sda1"})
    assert start("my disk/data").is_first_start


def test_a_node_waits_for_a_mount_that_it_has_used_until_the_record_is_deleted(set_mounts):
    set_mounts(disk="8:1 xfs /dev/sda1")
    for _ in range(2):  # deleting the folder on a mounted disk starts afresh
        launch = serve("disk/data", **OWN)
        assert launch.is_first_start
        mark_formatted(launch)
        shutil.rmtree("disk/data")
    set_mounts()
    (reason,) = serve("disk/data", **OWN).awaited_drives
    Path(reason.partition("or delete ")[2].split()[0]).unlink()
    assert serve("disk/data", **OWN).is_first_start


@pytest.mark.parametrize("event", ["added", "moved"])
def test_a_node_waits_for_a_mount_that_it_began_to_use_after_its_start(
    tmp_path, set_mounts, monkeypatch, event
):
    launch, new = serve("old", **OWN), tmp_path / "new"
    mark_formatted(launch)
    new.mkdir()
    set_mounts(new="8:1 xfs /dev/sda1")

    async def run(work, *arguments):
        return work(*arguments)

    core = Mock(settings=launch.settings, clock=asyncio)
    core.machine.files.run = run
    core.dispatcher.local_drives.return_value = [Mock(path=str(new), resting=False)]

    async def use_drive():
        keeper = DriveKeeper(launch, core)
        if event == "added":
            assert await keeper.prepare_empty_drive(str(new)) == ""
        else:
            monkeypatch.setattr(drive_keeper, "read_drive_format", lambda _: Mock(cluster_id="own"))
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(keeper.run("own", bool), 20)

    run_virtual(use_drive())
    shutil.rmtree(new)
    set_mounts()
    (reason,) = serve("new", **OWN).awaited_drives
    assert "no longer mounted" in reason


@pytest.mark.parametrize(
    ("kind", "warnings"),
    [("fuse.mergerfs", 1), ("fuseblk", 1), ("nfs4", 1), ("cifs", 1), ("zfs", 0)],
)
def test_file_systems_that_may_ignore_syncs_get_one_warning(set_mounts, kind, warnings):
    set_mounts(pool=f"0:50 {kind} source")
    assert len(serve("pool/disk{1...2}").settings.warnings) == warnings


@pytest.mark.parametrize("mounted", ["tmpfs shm", "ramfs none", "ext4 /dev/zram0", "xfs /dev/ram1"])
def test_a_drive_in_memory_gets_a_warning_and_no_promise(
    tmp_path, set_mounts, monkeypatch, mounted
):
    monkeypatch.setattr(file_systems, "MEMORY_KINDS", MEMORY_KINDS)
    set_mounts(pool=f"0:50 {mounted}")
    (warning,) = serve("pool/a").settings.warnings
    Path("pool/b").mkdir()
    assert "in memory" in warning and warning in inspect_folder(f"{tmp_path}/pool/b", []).warnings
    in_memory = file_systems.list_folders_in_memory(["pool/a", "disk"])
    assert in_memory == ["pool/a"]
    assert describe_tolerance([], [["pool/a"]], in_memory).startswith("Not durable")


def test_subvolumes_datasets_partitions_and_logical_volumes_share_their_disk(
    tmp_path, set_mounts, monkeypatch
):
    devices = {
        "8:1": "sda/sda1",
        "8:2": "sda/sda2",
        "8:3": "sda/sda3",
        "8:16": "sdb",
        "253:0": "dm-0",
    }
    links = {"devices/dm-0/slaves/sda2": "sda/sda2", "class/block/sda3": "sda/sda3"}
    for link, name in (links | {f"dev/block/{n}": name for n, name in devices.items()}).items():
        device = tmp_path / "sys/devices" / name
        for folder in (device, Path("sys", link).parent):
            folder.mkdir(parents=True, exist_ok=True)
        Path("sys", link).symlink_to(device)
        if "/" in name:
            (device / "partition").touch()
    set_mounts(
        a="8:1 ext4 /dev/sda1",
        b="253:0 xfs /dev/mapper/lv",
        c="0:40 btrfs /dev/sda3",
        d="8:16 xfs /dev/sdb",
        e="0:41 zfs tank/e",
        f="0:42 zfs tank",
        g="0:43 zfs other/g",
    )
    groups = file_systems.group_by_disk(["a", "d", "b", "c/1", "c/2", "e", "f", "g"])
    assert sorted(groups) == [("a", "b", "c/1", "c/2"), ("d",), ("e", "f"), ("g",)]
    assert [file_systems.list_disks(each) for each in "abc"] == [["sda"]] * 3

    Path("sys/class/block/sdb").symlink_to(tmp_path / "sys/devices/sdb")
    for name in ("sda3", "sdb"):
        Path("sys/fs/btrfs/uuid/devices", name).mkdir(parents=True)
    assert file_systems.list_disks("c") == ["sda", "sdb"]

    listing = r"tank\t9G\n\tmirror-0\t9G\n\t/dev/sda3\t9G\ncache  -\n\t/dev/sdb\t1G\n"
    Path("zpool").write_text(f"#!/bin/sh\nprintf '{listing}'")
    Path("zpool").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert file_systems.list_disks("e") == ["sda"]


@pytest.mark.parametrize(
    ("free_gib", "spaces"),
    [
        ({"tank": 90.5, "a": 90.5, "b": 90.5}, 1),
        ({"tank": 90.5, "a": 20.5, "b": 20.5}, 2),
        ({"tank": 90.5, "a": 20, "b": 90.5}, 2),
        ({"tank": 90.5, "a": 60, "b": 60}, 1),
        ({"a": 20, "b": 20}, 2),
        ({"a": 90.5, "b": 90.5}, 1),
    ],
)
def test_datasets_share_space_unless_their_quotas_fit(set_mounts, monkeypatch, free_gib, spaces):
    def measure(path):
        blocks = int(free_gib[Path(path).name] * 1024)
        return Mock(f_blocks=blocks, f_bavail=blocks, f_frsize=1 << 20)

    set_mounts(**{name: f"0:41 zfs tank/{name}".removesuffix("/tank") for name in free_gib})
    monkeypatch.setattr("os.statvfs", measure)
    found = locate_drives(["a/1", "a/2", "b"]).values()
    assert len({each.file_system for each in found}) == spaces
    assert len({each.disk for each in found}) == 1
