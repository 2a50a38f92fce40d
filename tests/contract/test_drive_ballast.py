"""A file system that others have filled to the last byte: the drive opens, reads and deletes, and room comes back."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from node.limits import MIB
from node.protocol import drive_ops
from node.runtime.drive_client import DriveSettings
from node.storage_engine.catalog.ballast import PARTS, Ballast
from tests.contract.drive_world import drive_world, new_epoch, object_record, tombstone


class Room:
    """node.storage_engine.layout.FreeSpace, with as much room as is said."""

    reserve_bytes = 8 * MIB
    free = 0

    def refresh(self) -> tuple[int, int]:
        return 100 * MIB, self.free


def test_it_gives_room_in_parts_and_takes_it_again(tmp_path: Path) -> None:
    space = Room()
    ballast = Ballast(str(tmp_path), space)  # type: ignore[arg-type]

    def balance(free: int) -> None:
        space.free = free
        ballast.balance()

    balance(100 * MIB)
    assert ballast.size_bytes == 4 * MIB
    balance(5 * MIB)  # little, and more than a part of it
    assert ballast.size_bytes == 4 * MIB
    for left in (3, 2, 1, 0):
        balance(0)
        assert ballast.size_bytes == left * MIB
    assert not ballast.give()
    balance(9 * MIB)  # the reserve comes first
    assert ballast.size_bytes == 0
    balance(100 * MIB)
    assert ballast.size_bytes == 4 * MIB == PARTS * MIB
    space.reserve_bytes = 0  # the operator wants none from now on
    assert [ballast.give() for _ in range(5)] == [True] * 4 + [False]


@pytest.fixture
def small(tmp_path: Path) -> Iterator[Path]:
    """An ext4 file system of its own, of 256 MiB."""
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
    """To the last byte, as a log that nobody rotates."""
    with path.open("ab", buffering=0) as file:
        for size in (MIB, 4096, 512, 1):
            try:
                while file.write(bytes(size)) == size:
                    pass
            except OSError:
                continue


async def test_a_drive_filled_by_others_opens_again_reads_and_deletes(small: Path) -> None:
    key, epoch = b"bucket\0key", new_epoch(1)
    async with drive_world(small, settings=DriveSettings(unlink_after_s=0.0)) as world:
        committed = await world.ask(drive_ops.Commit(key, object_record(epoch), b"shard"))
        assert isinstance(committed, drive_ops.Committed) and committed.accepted
        assert isinstance(await world.ask(drive_ops.Check()), drive_ops.Usage)
        fill(small / "foreign.log")
        assert os.statvfs(small).f_bavail == 0
        for _ in range(2):
            await world.crash()
            state = await world.ask(drive_ops.Read(key, True))
            assert isinstance(state, drive_ops.State) and state.entries[0].shard == b"shard"
        marker = tombstone(new_epoch(2), epoch)
        deleted = await world.ask(drive_ops.Commit(key, marker, b""))
        assert isinstance(deleted, drive_ops.Committed) and deleted.accepted
