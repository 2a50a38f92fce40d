"""Tests the ballast file, which lets a drive open, read and delete on a completely full file system."""

from __future__ import annotations

import os
import subprocess
import zlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from node.base.limits import MIB
from node.base.protocol import drive_ops
from node.runtime.drive_client import DriveProcessOptions
from node.storage_engine.catalog.ballast import PARTS, BallastFile
from tests.contract.drive_harness import new_epoch, object_record, running_drive, tombstone


class FakeFreeSpace:
    """Stub of `FreeSpace` that reports `free` bytes."""

    reserve_bytes = 8 * MIB
    free = 0

    def refresh(self) -> tuple[int, int]:
        return 100 * MIB, self.free


def test_ballast_is_released_in_parts_and_regrown(tmp_path: Path) -> None:
    space = FakeFreeSpace()
    ballast = BallastFile(str(tmp_path), space)  # type: ignore[arg-type]

    def balance(free: int) -> None:
        space.free = free
        ballast.adjust_size()

    balance(100 * MIB)
    assert ballast.size_bytes == 4 * MIB
    balance(5 * MIB)  # low, but more than one ballast part
    assert ballast.size_bytes == 4 * MIB
    for left in (3, 2, 1, 0):
        balance(0)
        assert ballast.size_bytes == left * MIB
    assert not ballast.shrink()
    balance(9 * MIB)  # the reserve comes first
    assert ballast.size_bytes == 0
    balance(100 * MIB)
    assert ballast.size_bytes == 4 * MIB == PARTS * MIB
    space.reserve_bytes = 0  # the operator disables the reserve
    assert [ballast.shrink() for _ in range(5)] == [True] * 4 + [False]


def test_ballast_takes_space_where_preallocation_takes_none(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "posix_fallocate", lambda file, _, size: os.ftruncate(file, size))
    space, file = FakeFreeSpace(), tmp_path / "ballast"
    space.free, space.reserve_bytes = 100 * MIB, 12 * MIB
    file.touch()
    os.truncate(file, 6 * MIB)  # as an older release left it
    ballast = BallastFile(str(tmp_path), space)  # type: ignore[arg-type]
    for _ in range(3):
        ballast.adjust_size()
    assert len(zlib.compress(file.read_bytes(), 1)) >= ballast.size_bytes == 6 * MIB


@pytest.fixture
def small(tmp_path: Path) -> Iterator[Path]:
    """Mounts a private ext4 file system of 256 MiB."""
    if os.geteuid() != 0:
        pytest.skip("a mount needs root")
    image, path = tmp_path / "image", tmp_path / "drive"
    path.mkdir()
    with image.open("wb") as file:
        file.truncate(256 * MIB)
    make = ["mkfs.ext4", "-q", "-m", "0", str(image)]
    mount = ["mount", "-o", "loop", str(image), str(path)]
    for command in (make, mount):
        done = subprocess.run(command, capture_output=True)
        if done.returncode:
            pytest.skip(f"no loop mounts here: {done.stderr.decode()}")
    try:
        yield path
    finally:
        subprocess.run(["umount", "-l", str(path)], check=False)


def fill(path: Path) -> None:
    """Writes to `path` until the file system has no free byte."""
    with path.open("ab", buffering=0) as file:
        for size in (MIB, 4096, 512, 1):
            try:
                while file.write(bytes(size)) == size:
                    pass
            except OSError:
                continue


async def test_full_file_system_still_allows_open_read_and_delete(small: Path) -> None:
    key, epoch = b"bucket\0key", new_epoch(1)
    async with running_drive(small, settings=DriveProcessOptions(unlink_after_s=0.0)) as world:
        committed = await world.ask(drive_ops.Commit(key, object_record(epoch), b"shard"))
        assert isinstance(committed, drive_ops.CommitVote) and committed.accepted
        assert isinstance(await world.ask(drive_ops.HealthCheck()), drive_ops.DriveHealthReport)
        fill(small / "foreign.log")
        assert os.statvfs(small).f_bavail == 0
        for _ in range(2):
            await world.crash()
            state = await world.ask(drive_ops.Read(key, True))
            assert isinstance(state, drive_ops.KeyState) and state.entries[0].shard == b"shard"
        marker = tombstone(new_epoch(2), epoch)
        deleted = await world.ask(drive_ops.Commit(key, marker, b""))
        assert isinstance(deleted, drive_ops.CommitVote) and deleted.accepted
