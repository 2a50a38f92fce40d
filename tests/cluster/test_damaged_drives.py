"""Checks that clients get correct data and redundancy is restored after drive files are corrupted or rolled back.

Each case damages the drives of one or two killed nodes and restarts them. tests/sim/test_sim_rollback.py covers
collected tombstones and writes in flight.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from .dev_cluster import DevCluster

pytestmark = pytest.mark.timeout(400)
LARGE = bytes(range(256)) * 8192


def flip(file: Path, position: float = 0.5) -> None:
    data = bytearray(file.read_bytes())
    data[int(len(data) * position)] ^= 1
    file.write_bytes(data)


def largest(drive: Path, pattern: str) -> Path:
    return max(drive.glob(pattern), key=lambda file: file.stat().st_size)


def log(drive: Path, _older: Path) -> None:
    flip(largest(drive, "catalog/*.log"))


def table(drive: Path, _older: Path) -> None:
    flip(largest(drive, "catalog/*.sst"))


def manifest(drive: Path, _older: Path) -> None:
    flip(largest(drive, "catalog/MANIFEST-*"), 0.2)


def shards(drive: Path, _older: Path) -> None:
    for file in drive.glob("shards/*/*"):
        flip(file)


def format_json(drive: Path, _older: Path) -> None:
    (drive / "format.json").write_bytes(b"{")


def older_format(drive: Path, older: Path) -> None:
    shutil.copy(older / "format.json", drive / "format.json")


def older_catalog(drive: Path, older: Path) -> None:
    shutil.rmtree(drive / "catalog")
    shutil.copytree(older / "catalog", drive / "catalog")


def older_copy(drive: Path, older: Path) -> None:
    shutil.rmtree(drive)
    shutil.copytree(older, drive)


def no_manifest(drive: Path, _older: Path) -> None:
    largest(drive, "catalog/MANIFEST-*").unlink()


Damage = Callable[[Path, Path], None]
REPAIRED_AUTOMATICALLY = (log, shards, older_format, older_catalog, older_copy)
NEEDS_COMMAND = (table, manifest, format_json, no_manifest)
QUICK = {(log, 1)}  # in CI, test_bad_drives has damage that needs a command
CASES = [
    pytest.param(
        damage,
        drives,
        id=f"{damage.__name__}-{drives}",
        marks=() if (damage, drives) in QUICK else pytest.mark.full,
    )
    for damage in (*REPAIRED_AUTOMATICALLY, *NEEDS_COMMAND)
    for drives in (1, 4, 8)
]


@pytest.fixture
def world() -> Iterator[DevCluster]:
    with DevCluster() as world:
        yield world


def cut_power(world: DevCluster, node: int) -> None:
    """Kills the node and its drive processes together, so that none of them can shut down cleanly."""
    world.signal(node, signal.SIGSTOP)
    paths = {str(world.drive(node, drive)).encode() for drive in range(1, 5)}
    for process in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            if paths.intersection(process.read_bytes().split(b"\0")):
                os.kill(int(process.parent.name), signal.SIGKILL)
    world.kill(node)


def read(client: Any, key: str) -> bytes:
    return client.get_object(Bucket="bucket", Key=key)["Body"].read()


def listed(client: Any) -> list[str]:
    return [each["Key"] for each in client.list_objects_v2(Bucket="bucket").get("Contents", [])]


@pytest.mark.parametrize(("damage", "drives"), CASES)
def test_reads_stay_correct_and_redundancy_is_restored(
    world: DevCluster, damage: Damage, drives: int
) -> None:
    client = world.client(1)
    client.create_bucket(Bucket="bucket")
    client.put_object(Bucket="bucket", Key="large", Body=LARGE)
    for number in range(20):
        client.put_object(Bucket="bucket", Key=f"deleted{number}", Body=b"old")
        client.put_object(Bucket="bucket", Key=f"replaced{number}", Body=b"old")
    nodes = (2, 3) if drives > 4 else (2,)
    chosen = [(node, drive) for node in nodes for drive in range(1, 5)][:drives]
    for node in nodes:
        world.stop(node)
    older = {each: world.dir / "older-{}-{}".format(*each) for each in chosen}
    for each, copy in older.items():
        shutil.copytree(world.drive(*each), copy)
    for node in nodes:
        world.start(node)
    world.wait_ready(*world.pool(1))
    for number in range(20):
        client.delete_object(Bucket="bucket", Key=f"deleted{number}")
        client.put_object(Bucket="bucket", Key=f"replaced{number}", Body=b"new")
    for node in nodes:
        cut_power(world, node)
    for each in chosen:
        damage(world.drive(*each), older[each])
    for node in nodes:
        world.start(node)
    expected = ["large", *sorted(f"replaced{number}" for number in range(20))]
    commands_run: set[str] = set()

    def is_healthy() -> bool:
        """Checks the data, runs the commands that `status` suggests, and returns whether all objects are healthy."""
        assert listed(client) == expected
        assert read(client, "replaced7") == b"new"
        for command in re.findall("`holdfast (drive [^`]*)`", world.run("status").stdout):
            if command not in commands_run:
                commands_run.add(command)
                world.run(*command.split())
        return world.scan_is_healthy()

    world.until(is_healthy, "all objects to be healthy", 200, step_s=0.5)
    assert read(client, "large") == LARGE
    assert bool(commands_run) == (damage in NEEDS_COMMAND)


@pytest.mark.full  # in CI: test_sim_rollback
@pytest.mark.light
def test_too_many_drives_restored_from_snapshots_serve_once_they_are_accepted() -> None:
    restored = (2, 3, 4)
    with DevCluster(drives=1) as world:

        def restart_after(change: Callable[[Path, Path], object]) -> None:
            for node in restored:
                world.stop(node)
            for node in restored:
                change(world.drive(node, 1), world.dir / f"snapshot{node}")
                world.start(node)

        client = world.client(1)
        client.create_bucket(Bucket="bucket")
        client.put_object(Bucket="bucket", Key="before", Body=LARGE)
        restart_after(shutil.copytree)
        world.wait_redundant()
        for number in range(20):
            client.put_object(Bucket="bucket", Key=f"after{number}", Body=b"may be lost")
        restart_after(older_copy)

        blocked = "rebuild of rolled-back drive blocked"
        world.until(lambda: all(blocked in world.log(node) for node in restored), "the warning")
        assert not world.ready(1)
        for node in restored:
            world.command("drive", "accept", f"{world.name(node)}{world.drive(node, 1)}")
        world.wait_ready(*world.numbers)
        assert read(world.client(4), "before") == LARGE
        client.put_object(Bucket="bucket", Key="new", Body=b"new")
        assert read(world.client(4), "new") == b"new"
